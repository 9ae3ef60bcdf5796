# Three nodes on one machine, for development:
#
#   docker compose --file deploy/compose.yaml up                         the admin page is at http://127.0.0.1:8080
#   docker compose --file deploy/compose.yaml --profile monitoring up    also Prometheus (9090) and Grafana (3000)
#
# The nodes have no TLS and no tokens, so their ports are published only on loopback. Don't change that without a founding
# token: see docs/deployment.md.

name: clusterkit

x-node: &node
  image: clusterkit:0.1.0
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 40s
  read_only: true
  cap_drop: [ALL]

x-settings: &settings
  CK_EXPECT: "3"
  CK_SEEDS: node-1:7000,node-2:7000,node-3:7000
  CK_INSECURE: "true"
  CK_SHUTDOWN_DELAY: 0s

services:
  node-1:
    <<: *node
    build: { context: .., dockerfile: deploy/Dockerfile }
    environment:
      <<: *settings
      CK_NODE_ID: node-1
      CK_ADVERTISE: node-1:7000
      CK_ADVERTISE_HTTP: 127.0.0.1:8080
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["node-1:/data"]

  node-2:
    <<: *node
    environment:
      <<: *settings
      CK_NODE_ID: node-2
      CK_ADVERTISE: node-2:7000
      CK_ADVERTISE_HTTP: 127.0.0.1:8081
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["node-2:/data"]

  node-3:
    <<: *node
    environment:
      <<: *settings
      CK_NODE_ID: node-3
      CK_ADVERTISE: node-3:7000
      CK_ADVERTISE_HTTP: 127.0.0.1:8082
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["node-3:/data"]

  prometheus:
    profiles: [monitoring]
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./prometheus:/etc/prometheus:ro"]

  grafana:
    profiles: [monitoring]
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/clusterkit.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana/datasource.yaml:/etc/grafana/provisioning/datasources/prometheus.yaml:ro
      - ./grafana/dashboard.json:/etc/grafana/dashboards/clusterkit.json:ro

volumes:
  node-1:
  node-2:
  node-3:
