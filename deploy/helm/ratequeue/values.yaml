# Nodes, each with a volume of its own: 3 go on without any one of them, 5 without any two.
replicas: 3

# There is no public registry: build the image (docs/containers.md), push it to yours, and name it here.
image: ratequeue:0.2.0

storage:
  size: 10Gi
  # That of the Kubernetes cluster when it is empty. Every decision waits for a write to the disk: choose one with SSDs.
  className: ""

# No limit of CPU: a node that is throttled misses heartbeats, and its group elects another leader.
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}

# The Secret with ca.crt, and node-N.crt and node-N.key of each node: docs/containers.md makes it. Empty: no TLS.
certs: ratequeue-certs

# Takes plain text from other machines. Whoever reaches the peer port may then change everything.
insecure: false

# Further flags of `ratequeue node`, like --open-metrics.
extraArgs: []

# A cluster file in the place of the one that the chart writes, for several regions or after a node was replaced:
# --set-file clusterFile=cluster.toml
clusterFile: ""
