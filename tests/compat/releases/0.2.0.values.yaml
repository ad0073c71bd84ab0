replicas: 3
image:
  repository: ratequeue
  tag: ""
  pullPolicy: ""
imagePullSecrets: []
fullnameOverride: ""
storage:
  size: 10Gi
  className: ""
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}
certs: ratequeue-certs
insecure: false
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
clusterFile: ""
oneNodePerMachine: true
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
schedulerName: ""
runtimeClassName: ""
updateStrategy:
  type: RollingUpdate
  rollingUpdate: {maxUnavailable: 1}
podLabels: {}
podAnnotations: {}
serviceAccountName: ""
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
