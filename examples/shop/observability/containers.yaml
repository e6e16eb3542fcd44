# Elasticsearch, Logstash, Kibana and Grafana for dev. These definitions are validated, but have not been run.
id: /tools
apps:
  - id: elasticsearch
    cpus: 0.2
    mem: 2048
    networks: &bridge [{mode: container/bridge}]
    container:
      docker: {image: docker.elastic.co/elasticsearch/elasticsearch:8.17.0}
      portMappings: [{containerPort: 9200, servicePort: 9201}]
      volumes:
        - {containerPath: data, mode: RW, persistent: {size: 1024}}
        - {containerPath: /usr/share/elasticsearch/data, mode: RW, hostPath: data}
    env: {ES_SETTING_DISCOVERY_TYPE: single-node, ES_SETTING_XPACK_SECURITY_ENABLED: false}
    healthChecks: [{path: /_cluster/health, intervalSeconds: 5}]

  # Gives the id of an order a field of its own.
  - id: logstash
    cpus: 0.2
    mem: 1536
    dependencies: [elasticsearch]
    networks: *bridge
    container:
      docker: {image: docker.elastic.co/logstash/logstash:8.17.0}
      portMappings: [{containerPort: 5000, servicePort: 5000}]
    env: {XPACK_MONITORING_ENABLED: false}
    args:
      - -e
      - |
        input { tcp { port => 5000 codec => json_lines } }
        filter { grok { match => { "message" => "^order placed id=%{NOTSPACE:order}" } tag_on_failure => [] } }
        output { elasticsearch { hosts => ["http://tools-elasticsearch.service.consul:9201"] index => "shop" manage_template => false } }
    healthChecks: [{protocol: TCP, intervalSeconds: 5}]

  - id: kibana
    cpus: 0.2
    mem: 1024
    dependencies: [elasticsearch]
    networks: *bridge
    container:
      docker: {image: docker.elastic.co/kibana/kibana:8.17.0}
      portMappings: [{containerPort: 5601, servicePort: 5601}]
    env: {ELASTICSEARCH_HOSTS: "http://tools-elasticsearch.service.consul:9201"}
    healthChecks: [{path: /api/status, intervalSeconds: 5}]

  # Add http://monitoring-prometheus.service.consul:9090 as a data source, and import examples/monitoring/dashboards.
  - id: grafana
    cpus: 0.1
    mem: 512
    networks: *bridge
    container:
      docker: {image: grafana/grafana:11.4.0}
      portMappings: [{containerPort: 3000, servicePort: 3000}]
    healthChecks: [{path: /api/health, intervalSeconds: 5}]
