# Scrapes a cluster whose master answers on 127.0.0.1:8080, as that of `platformd dev` does. For a cluster from
# `platformd init`, use prometheus-cluster.yml. The rules and dashboards need the label `cluster`, and the names of the jobs.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: platformd-masters
    # List every master here. Prometheus scrapes a target once, however many of them name it.
    http_sd_configs:
      - url: http://127.0.0.1:8080/v1/prometheus/targets?kind=master&stale=true
        refresh_interval: 15s
    relabel_configs:
      - &cluster { target_label: cluster, replacement: dc1 }

  - job_name: platformd-agents
    http_sd_configs:
      - url: http://127.0.0.1:8080/v1/prometheus/targets?kind=agent&stale=true
        refresh_interval: 15s
    relabel_configs: [*cluster]

  # Instances with a port named `metrics`. Give this job no credentials: the apps would get them.
  - job_name: platformd-apps
    # With Prometheus 3, for apps that send no known content type:
    # fallback_scrape_protocol: PrometheusText0.0.4
    http_sd_configs:
      - url: http://127.0.0.1:8080/v1/prometheus/targets?kind=app&stale=true
        refresh_interval: 15s
    relabel_configs: [*cluster]
