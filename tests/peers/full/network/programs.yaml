# Only the database is tied to a host. The other single instances have to follow it.
x-tools: &tools {image: "tools:1", init: true, restart: always}
x-redis: &redis {image: "redis:7.4", restart: always}

services:
  db:
    image: postgres:17.5
    entrypoint: [sh, -c, "until [ -e /tmp/go ]; do sleep 0.2; done; exec docker-entrypoint.sh postgres"]
    environment: {POSTGRES_PASSWORD: test}
    volumes: ["db:/var/lib/postgresql/data"]
    restart: always
    deploy: {placement: {constraints: ["node.hostname == m${MACHINE}"]}}
  master: {<<: *redis, command: redis-server --repl-diskless-sync-delay 0}
  replica: {<<: *redis, command: redis-server --replicaof master 6379}
  sentinel:
    <<: *redis
    command: [sh, -c, "cat /sentinel.conf >/tmp/conf; exec redis-server /tmp/conf --sentinel"]
    configs: [{source: sentinel, target: /sentinel.conf}]
  logs:
    <<: *tools
    command: /usr/sbin/rsyslogd -n -i NONE -f /rsyslog.conf
    environment: {VERSION: "${VERSION}"}
    expose: [8125/udp]
    configs: [{source: rsyslog, target: /rsyslog.conf}]
  web: &nginx
    <<: *tools
    command: /usr/sbin/nginx -e stderr -c /nginx.conf
    configs: [{source: nginx, target: /nginx.conf}]
  api: {<<: *nginx, deploy: {replicas: 3}}
  prometheus:
    <<: *tools
    command: prometheus --config.file /prometheus.yml --storage.tsdb.path /tmp/data
    configs: [{source: prometheus, target: /prometheus.yml}]

volumes:
  db:

configs:
  sentinel:
    content: |
      sentinel resolve-hostnames yes
      sentinel monitor main master 6379 1
      sentinel down-after-milliseconds main 5000
  rsyslog:
    content: |
      module(load="imudp")
      input(type="imudp" port="8125")
      action(type="omfile" file="/proc/self/fd/1")
  nginx:
    content: |
      daemon off;
      pid /tmp/pid;
      events {}
      http {
        access_log off;
        server {
          location /metrics { return 200 'replica{name="$$hostname"} 1\n'; }
          location / { access_log syslog:server=logs:8125; return 200; }
        }
      }
  prometheus:
    content: |
      scrape_configs:
        - job_name: api
          scrape_interval: 2s
          dns_sd_configs: [{names: [tasks.api], type: A, port: 80, refresh_interval: 2s}]
