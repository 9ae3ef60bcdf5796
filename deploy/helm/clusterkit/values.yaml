# Number of nodes. An upgrade to fewer nodes first drains those that go away; `kubectl scale` and `helm rollback` don't.
replicas: 3

# Set it to false for one upgrade if you have drained these nodes yourself.
drainsNodes: true

# After a rotation of the CA: the name of the entry in tokenSecret that has the new CA certificate. The job that drains nodes
# then trusts only this CA.
caKey: ""

# The number of nodes before this upgrade. Set it only for tools that don't let charts read the cluster, such as Argo CD.
previousReplicas: null

# After the permanent loss of the majority; see docs/deployment.md. Needs `replicas: 0`.
recover:
  # A pod, such as kv-0. A job prints the state that is stored on this pod's volume.
  pod: ""
  # If true, the job also makes this pod the only member of a new cluster.
  confirmed: false

image:
  # Build the image with deploy/Dockerfile, and push it to your registry.
  repository: clusterkit
  # Default: the version of the chart.
  tag: ""
  pullSecrets: []

# Required: the name of a secret whose key `token` has a founding token. With it, the nodes use TLS with each other and with
# clients. The chart also uses the token to drain nodes, and to check whether they can stop.
tokenSecret: ""

tls:
  # A secret of the type kubernetes.io/tls with your own certificate for clients. Default: certificates of the cluster's CA.
  # Clients connect to the pods directly, so the certificate also needs the name *.RELEASE-nodes.NAMESPACE.svc.cluster.local.
  # For reads after the loss of the majority, add RELEASE-nodes.
  publicSecret: ""
  # Further host names under which clients reach the cluster.
  hosts: []

# Further settings of docs/configuration.md, such as `partitions: 256` or `cluster_id: "2d5dd10ae99a758b"`.
# The chart's defaults are `gone_after: 5m` and `join_timeout: 1h`.
settings: {}

# Address on which the pods listen. Use "[::]" if they have IPv6 addresses. The limits per client then count a /64 network as one client.
listenHost: 0.0.0.0

# Before a pod stops, it waits at most this long until no partition depends on it.
stopWaitSeconds: 120

# Further time for the stop itself, before the pod is killed. Keep it above the sum of the settings shutdown_delay and grace.
stopSeconds: 45

storage:
  size: 20Gi
  # Default: the default storage class.
  className: ""

resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
# Default: pods prefer different machines. In production, require that.
affinity: {}
