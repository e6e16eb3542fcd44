name: bench
x-first: &first {placement: {constraints: [node.hostname == m1]}}
x-second: &second {placement: {constraints: [node.hostname == m2]}}
x-client: &client {command: sleep 86400, init: true, restart: always, environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: bench}}
x-stream: &stream {<<: *client, image: "python:3.12-slim", volumes: ["./stream.py:/stream.py:ro"]}

services:
  db: {image: "postgres:17.5", environment: {POSTGRES_PASSWORD: bench}, volumes: ["db:/var/lib/postgresql/data"], restart: always, deploy: *first}
  cache: {image: "redis:7.4", command: "redis-server --save ''", restart: always, deploy: *first}
  postgres-client-1: {<<: *client, image: "postgres:17.5", deploy: *first}
  postgres-client-2: {<<: *client, image: "postgres:17.5", deploy: *second}
  redis-client-1: {<<: *client, image: "redis:7.4", deploy: *first}
  redis-client-2: {<<: *client, image: "redis:7.4", deploy: *second}
  source: {<<: *stream, command: python /stream.py, deploy: *first}
  stream-client-1: {<<: *stream, deploy: *first}
  stream-client-2: {<<: *stream, deploy: *second}

volumes:
  db:
