FROM python:3.13-slim
COPY index.html /srv/
WORKDIR /srv
CMD ["python", "-m", "http.server", "8000"]
