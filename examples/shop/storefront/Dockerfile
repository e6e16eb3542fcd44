ARG BASE=python:3.13-slim

FROM $BASE
COPY carts.py cluster.py main.py page.py resp.py web.py /app/
USER nobody
CMD ["python3", "-u", "/app/main.py"]
