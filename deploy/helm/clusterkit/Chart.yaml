apiVersion: v2
name: clusterkit
description: A replicated key-value store, work queues and graph store
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.27.0-0"
home: https://github.com/clusterkit/clusterkit
