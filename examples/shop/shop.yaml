# The shop in one datacenter, as plain processes. shop.sh sets the keys and the secrets that it names.
id: /shop
apps:
  # The write side.
  - id: orders-db
    cmd: |
      [ -d data/db ] || {
        rm -rf data/new
        initdb -D data/new -U orders -E UTF8 -A scram-sha-256 --pwfile=password || exit
        echo 'host all all all scram-sha-256' >> data/new/pg_hba.conf && mv data/new data/db
      }
      exec postgres -D data/db -h '*' -p $PORT0 -k ''
    user: nobody # PostgreSQL refuses root. shop.sh drops this line for other users.
    cpus: 0.1
    mem: 256
    env: {PATH: {kv: shop/path}}
    secrets: {db: {source: /shop/db-password}}
    container:
      type: MESOS
      volumes:
        - {containerPath: data, mode: RW, persistent: {size: 256}}
        - {containerPath: password, secret: db}
    healthChecks:
      - {protocol: COMMAND, command: {value: pg_isready -h 127.0.0.1 -p $PORT0}, delaySeconds: 1, intervalSeconds: 5}
    labels: {PLATFORMD_0_PRIVATE: true}
    taskKillGracePeriodSeconds: 10

  - id: orders
    cmd: exec java -Xmx96m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$BUILD/*" shop.orders.Main
    instances: 2
    cpus: 0.1
    mem: 256
    dependencies: [orders-db, events]
    env:
      PATH: {kv: shop/path}
      BUILD: {kv: shop/build/orders}
      DNS_SERVER: {kv: shop/dns-server}
      DB_PASSWORD: {secret: db}
      REDIS_PASSWORD: {secret: redis}
    secrets: {db: {source: /shop/db-password}, redis: {source: /shop/redis-password}}
    portDefinitions: [{name: http, port: 10101}, {name: metrics}]
    labels: &private {PLATFORMD_0_PRIVATE: true, PLATFORMD_1_PRIVATE: true}
    healthChecks: &health
      - {path: /health, intervalSeconds: 2, timeoutSeconds: 10, gracePeriodSeconds: 120}

  # The stream of events. It needs no volume, since orders fills it again.
  - &redis
    id: events
    cmd: |
      exec redis-server - --port $PORT0 --save '' $OPTIONS <<END
      requirepass $REDIS_PASSWORD
      END
    cpus: 0.05
    mem: 128
    env: &redis-env
      PATH: {kv: shop/path}
      REDIS_PASSWORD: {secret: redis}
    secrets: {redis: {source: /shop/redis-password}}
    labels: {PLATFORMD_0_PRIVATE: true}
    healthChecks:
      - {protocol: TCP, intervalSeconds: 5}

  # The read side. Its database needs no volume either.
  - <<: *redis
    id: catalog-db

  - id: catalog
    cmd: exec dotnet "$BUILD/Catalog.dll"
    instances: 2
    cpus: 0.1
    mem: 256
    dependencies: [catalog-db, events]
    env:
      PATH: {kv: shop/path}
      BUILD: {kv: shop/build/catalog}
      REDIS_PASSWORD: {secret: redis}
    secrets: {redis: {source: /shop/redis-password}}
    portDefinitions: [{name: http, port: 10102}, {name: metrics}]
    labels: *private
    healthChecks: *health

  # The page and the carts.
  - <<: *redis
    id: carts-db
    env: {<<: *redis-env, OPTIONS: --dir data --appendonly yes}
    container:
      type: MESOS
      volumes: [{containerPath: data, mode: RW, persistent: {size: 64}}]

  - id: storefront
    cmd: exec python3 -u "$BUILD/main.py"
    # No instances: shop.sh turns on autoscaling.
    cpus: 0.1
    mem: 128
    dependencies: [carts-db, orders, catalog]
    env:
      PATH: {kv: shop/path}
      BUILD: {kv: shop/build/storefront}
      ORDERS_PORT: 10101
      CATALOG_PORT: 10102
      REDIS_PASSWORD: {secret: redis}
      REPLICATION_TOKEN: {secret: replication}
    secrets: {redis: {source: /shop/redis-password}, replication: {source: /shop/replication-token}}
    portDefinitions: [{name: http, port: 10100}, {name: metrics}]
    labels: {PLATFORMD_0_HOST: shop.localhost, PLATFORMD_1_PRIVATE: true}
    healthChecks: *health
    upgradeStrategy:
      canary: {share: 25, seconds: 15}
