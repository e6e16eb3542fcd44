# YAML has the same fields as JSON.
id: /web
cmd: exec /proc/$PPID/exe hello
instances: 2
cpus: 0.1
mem: 32 # MiB
env:
  GREETING: good morning
  WORKERS: 4
healthChecks:
  - protocol: MESOS_HTTP
    path: /
    intervalSeconds: 5
