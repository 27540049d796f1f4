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
