# The number of nodes, each with its own volume. 3 tolerate one failure, and 5 tolerate two.
replicas: 3

# The image is not published. Build it (docs/operating/containers.md), push it to your registry and set it here.
image: ratequeue:0.2.0

storage:
  size: 10Gi
  # Empty selects the default class. Choose one with SSDs, because every decision waits for an fsync.
  className: ""

# No CPU limit: a throttled node misses heartbeats and causes elections.
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}

# The Secret with ca.crt and each node's node-N.crt and node-N.key (see docs/operating/containers.md).
# Empty disables TLS, and requires `insecure`.
certs: ratequeue-certs

# Accept plain text from other machines. Anyone who reaches the peer port then has full access.
insecure: false

# Additional flags for `ratequeue node`, such as --open-metrics.
extraArgs: []

# Overrides the generated cluster file, for several regions or after replacing a node:
# --set-file clusterFile=cluster.toml
clusterFile: ""
