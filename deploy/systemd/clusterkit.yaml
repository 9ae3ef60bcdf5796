# Settings of the node; see clusterkit-serve(1). As it is, the node forms a cluster alone, and only this machine reaches it.
# Choose the id and the cluster before the first start: the data directory keeps both.
node_id: node-1
# Another directory also needs ReadWritePaths= in the unit: `systemctl edit clusterkit`.
data_dir: /var/lib/clusterkit
log_format: text

# For a cluster of three machines:
# listen: ":7000"
# http_addr: ":8080"
# expect: 3
# seeds: ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"]
# join_token_file: /etc/clusterkit/founding.token
# Longer than a reboot, so that the other nodes don't start to replace the node's replicas:
# gone_after: 5m
