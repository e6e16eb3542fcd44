# Scrapes a cluster that `platformd init` has created. Replace the addresses with those of your masters, and create two
# files beside this one:
#
#   platformd token create prometheus --role viewer > platformd-token
#   platformd ca > platformd-ca.pem
#
# The rules and dashboards need the label `cluster`, and the names of the jobs.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: platformd-masters
    authorization: &token { type: Bearer, credentials_file: platformd-token }
    tls_config: &ca { ca_file: platformd-ca.pem }
    # One entry for each master, so that the list outlasts any of them.
    http_sd_configs:
      - url: https://10.0.0.1:8443/v1/prometheus/targets?kind=master&stale=true
        <<: &discovery { authorization: *token, tls_config: *ca, refresh_interval: 15s }
      - url: https://10.0.0.2:8443/v1/prometheus/targets?kind=master&stale=true
        <<: *discovery
      - url: https://10.0.0.3:8443/v1/prometheus/targets?kind=master&stale=true
        <<: *discovery
    relabel_configs:
      - &cluster { target_label: cluster, replacement: dc1 }

  # Masters pass on the metrics of agents, which never get the token.
  - job_name: platformd-agents
    authorization: *token
    tls_config: *ca
    http_sd_configs:
      - url: https://10.0.0.1:8443/v1/prometheus/targets?kind=agent&via=master&stale=true
        <<: *discovery
      - url: https://10.0.0.2:8443/v1/prometheus/targets?kind=agent&via=master&stale=true
        <<: *discovery
      - url: https://10.0.0.3:8443/v1/prometheus/targets?kind=agent&via=master&stale=true
        <<: *discovery
    relabel_configs: [*cluster]

  # Instances with a port named `metrics`. Give this job no credentials: the apps would get them. If Prometheus runs
  # outside the cluster, admit it with `platformd settings set trusted-networks ADDRESS`.
  - job_name: platformd-apps
    # With Prometheus 3, for apps that send no known content type:
    # fallback_scrape_protocol: PrometheusText0.0.4
    http_sd_configs:
      - url: https://10.0.0.1:8443/v1/prometheus/targets?kind=app&stale=true
        <<: *discovery
      - url: https://10.0.0.2:8443/v1/prometheus/targets?kind=app&stale=true
        <<: *discovery
      - url: https://10.0.0.3:8443/v1/prometheus/targets?kind=app&stale=true
        <<: *discovery
    relabel_configs: [*cluster]
