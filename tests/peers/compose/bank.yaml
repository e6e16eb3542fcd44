# A busy database whose files change all the time, and a second task of its volume that takes a while to stop.
name: bank

services:
  db:
    image: postgres:17.5
    command: postgres -c checkpoint_timeout=30s -c max_wal_size=${WAL_SIZE:-32MB} -c min_wal_size=32MB
    restart: unless-stopped
    ports: ["5432:5432"]
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: only-for-this-example, POSTGRES_HOST_AUTH_METHOD: password}
    volumes: ["db-data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready --host localhost --username shop, interval: 5s, start_period: 60s}
    x-platformd: {backup: {pauseSeconds: 45}}

  slow:
    image: postgres:17.5
    command: sleep 100000
    restart: unless-stopped
    stop_grace_period: 3s
    volumes: ["other:/other"]

volumes:
  db-data:
  other:
