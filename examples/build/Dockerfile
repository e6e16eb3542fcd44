FROM python:3.13-slim
COPY index.html /srv/
CMD ["python", "-m", "http.server", "--directory", "/srv", "8000"]
