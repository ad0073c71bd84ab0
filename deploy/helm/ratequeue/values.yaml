# The number of nodes, each with its own volume. 3 tolerate one failure, and 5 tolerate two.
# Changing it later also needs `cluster add-node` or `remove-node`: see docs/operating/containers.md.
replicas: 3

# The image is not published. Build it (docs/operating/containers.md) and push it to your registry.
# A string works too: --set image=REGISTRY/ratequeue:0.9.0
image:
  repository: ratequeue
  # Empty selects the chart's appVersion.
  tag: ""
  pullPolicy: ""
imagePullSecrets: []

# The name of the StatefulSet, its pods and its Services. Defaults to the release name, so set it
# when this chart is a dependency of another. It cannot be changed later.
fullnameOverride: ""

storage:
  size: 10Gi
  # Empty selects the default class. Choose one with SSDs, because every decision waits for an fsync.
  className: ""

# No CPU limit: a throttled node misses heartbeats and causes elections.
# 2 GiB holds about 500,000 resources and 1,000,000 leases (docs/operating/containers.md).
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}

# The Secret with ca.crt and either each node's node-N.crt and node-N.key, or one tls.crt and
# tls.key for all nodes (see docs/operating/containers.md).
# Empty disables TLS, and requires `insecure`.
certs: ratequeue-certs

# Accept plain text from other machines. Anyone who reaches the peer port then has full access.
insecure: false

# Additional flags for `ratequeue node`, such as --open-metrics.
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Overrides the generated cluster file, for several regions or after replacing a node:
# --set-file clusterFile=cluster.toml
clusterFile: ""

# true never puts two nodes on one machine, because losing it would lose the quorum. This needs as
# many machines as replicas. Set it to false for a smaller cluster, such as kind or minikube.
# auto is true for a new installation, and keeps the installed constraint in an upgrade.
oneNodePerMachine: auto

# Replaces the default constraints, which spread pods over machines and zones.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
schedulerName: ""
runtimeClassName: ""

# With maxUnavailable, an update waits while any pod is unready. Kubernetes drops the field unless
# the MaxUnavailableStatefulSet feature gate is on. With OnDelete, you delete each pod yourself.
updateStrategy:
  type: RollingUpdate
  rollingUpdate: {maxUnavailable: 1}

podLabels: {}
podAnnotations: {}

# An existing account. The nodes do not use the Kubernetes API.
serviceAccountName: ""

# null omits a field. On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
