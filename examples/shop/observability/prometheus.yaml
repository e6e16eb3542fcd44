# One Prometheus for each datacenter, with the settings and rules of examples/monitoring.
id: /monitoring/prometheus
cmd: exec prometheus --config.file="$CONFIG/prometheus.yml" --storage.tsdb.path=data --web.listen-address=$HOST:$PORT0
cpus: 0.1
mem: 512
env:
  PATH: {kv: shop/path}
  CONFIG: {kv: shop/prometheus-config}
container:
  type: MESOS
  volumes: [{containerPath: data, mode: RW, persistent: {size: 256}}]
portDefinitions: [{name: http, port: 9090}]
labels: {PLATFORMD_0_PRIVATE: true}
healthChecks:
  - {path: /-/ready, intervalSeconds: 5}
