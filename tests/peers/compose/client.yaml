# Adds PostgreSQL's clients on each machine to examples/compose/compose.yaml.
services:
  client:
    image: postgres:17.5
    command: sleep 86400
    init: true
    restart: always
    environment: {PGUSER: shop, PGPASSWORD: "${DB_PASSWORD}"}
    deploy: {mode: global}
