# Gets the output of all tasks from the agents' --log-sink. It has no passwords, so it is for dev only.
id: /monitoring/opensearch
cmd: |
  installed=$(dirname "$(readlink -f "$(command -v opensearch)")")/..
  export OPENSEARCH_JAVA_HOME=$(dirname "$(readlink -f "$(command -v java)")")/..
  # It writes to its home directory, so it gets one in the sandbox.
  export OPENSEARCH_HOME=$PWD OPENSEARCH_TMPDIR=$PWD/tmp
  ln -s "$installed/bin" "$installed/lib" "$installed/modules" . && cp -r "$installed/config" . && mkdir logs plugins tmp
  exec opensearch -E discovery.type=single-node -E http.port=$PORT0 -E transport.port=0 \
    -E cluster.routing.allocation.disk.threshold_enabled=false
user: nobody # OpenSearch refuses root. shop.sh drops this line for other users.
cpus: 0.1
mem: 1024
env:
  PATH: {kv: shop/path}
  OPENSEARCH_JAVA_OPTS: -Xms384m -Xmx384m -XX:TieredStopAtLevel=1
container:
  type: MESOS
  volumes: [{containerPath: data, mode: RW, persistent: {size: 256}}]
portDefinitions: [{name: http, port: 9200}]
labels: {PLATFORMD_0_PRIVATE: true}
healthChecks:
  - {path: /_cluster/health, intervalSeconds: 5}
taskKillGracePeriodSeconds: 10
