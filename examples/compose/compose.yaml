# A shop that stores orders in PostgreSQL and counts visits in Redis. `docker compose up` and `platformd deploy` both run it.
name: shop

services:
  web:
    image: python:${TAG}-slim
    command: python /app/server.py
    user: nobody
    restart: unless-stopped
    ports:
      - "${WEB_PORT:-8000}:8000"
    environment:
      DATABASE_URL: postgres://shop:${DB_PASSWORD}@db:5432/shop
      REDIS_URL: redis://cache:6379
    volumes:
      - ./web:/app:ro
    depends_on:
      migrate:
        condition: service_completed_successfully
      cache:
        condition: service_healthy
    healthcheck:
      test: ["CMD", "python", "-c", "import urllib.request; urllib.request.urlopen('http://localhost:8000/health')"]
      interval: 5s
      start_period: 30s

  migrate:
    image: postgres:${POSTGRES_TAG}
    command: psql --host db --username shop --set ON_ERROR_STOP=1 --single-transaction --file /schema.sql
    environment:
      PGPASSWORD: ${DB_PASSWORD}
    volumes:
      - ./schema.sql:/schema.sql:ro
    depends_on:
      db:
        condition: service_healthy

  db:
    image: postgres:${POSTGRES_TAG}
    restart: unless-stopped
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD:?set it in .env}
      # The small client in web/stores.py knows no other method.
      POSTGRES_HOST_AUTH_METHOD: password
    volumes:
      - db-data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready --host localhost --username $$POSTGRES_USER
      interval: 5s
      start_period: 60s

  cache:
    image: redis:7.4
    command: redis-server --appendonly yes
    restart: unless-stopped
    volumes:
      - cache-data:/data
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 5s

volumes:
  db-data:
  cache-data:
