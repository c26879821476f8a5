# Prometheus for the three machines of specs/guide/three-machines.md. The alerts expect the job to be named torpor.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: torpor
    static_configs:
      - targets: [10.0.0.1:8081, 10.0.0.2:8081, 10.0.0.3:8081]
