# Evict one pod at a time, because two of three nodes down means no quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ratequeue
  labels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
