# Prometheus for a cluster on this machine: prometheus --config.file=cluster/monitoring/prometheus.yml
# With tokens, add `authorization: { credentials: TOKEN }`. The token needs the permission `metrics`.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: onceward
    static_configs:
      - targets: ["localhost:4001", "localhost:4002", "localhost:4003"]
        labels: { onceward_cluster: local }
