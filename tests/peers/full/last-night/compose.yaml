name: shop
services:
  web:
    image: python:${TAG}-slim
    command: python -u /server.py
    environment: {GREETING: "${GREETING}"}
    mem_limit: 500m
    volumes: ["./server.py:/server.py:ro", "uploads:/uploads"]
    expose: [8000]
    stop_grace_period: 1s
    x-platformd: {host: shop.example, httpsRedirect: false, overlap: true}
  my_cache:
    image: redis:7.4
    restart: always
    volumes: ["cache:/data"]
volumes: {uploads: {}, cache: {}}
