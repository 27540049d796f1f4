# Minimal Prometheus configuration: scrapes the HTTP API and loads the alerting rules.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files:
  - alerts.yaml
scrape_configs:
  - job_name: understudy
    static_configs:
      - targets: ["127.0.0.1:8008"]
  # On several machines, list every member above and every proxy here, such as 10.0.0.1:8018. With the files of
  # `understudy init`, both jobs need `scheme: https` and `tls_config: { ca_file: ca.crt }`.
  - job_name: understudy-proxy
    static_configs:
      - targets: []
