replicas: 3
image: ratequeue:0.1.0
storage:
  size: 10Gi
  className: ""
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}
certs: ratequeue-certs
insecure: false
extraArgs: []
clusterFile: ""
