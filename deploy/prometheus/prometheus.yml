# For the nodes of ../compose.yaml. docs/monitoring.md has the settings for a cluster with TLS and tokens.
global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: clusterkit
    static_configs:
      - targets: ["node-1:8080", "node-2:8080", "node-3:8080"]
