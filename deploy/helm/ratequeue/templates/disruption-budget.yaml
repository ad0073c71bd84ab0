{{- $name := include "ratequeue.name" . -}}
# Evict one pod at a time, because two of three nodes down means no quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
  labels: {{ include "ratequeue.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "ratequeue.labels" . }}
