# Scrapes a department's nodes. See docs/guides/monitoring.md for how to create the token.
rule_files:
  - alerts.yml

scrape_configs:
  - job_name: concordat
    metrics_path: /v1/metrics
    authorization:
      credentials_file: concordat.token
    static_configs:
      - targets: ["127.0.0.1:8400"]
