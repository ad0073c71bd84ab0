{{- $name := include "ratequeue.name" . -}}
# Gives each pod a stable DNS name, by which the nodes find each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {{ include "ratequeue.labels" . }}
spec:
  clusterIP: None
  # No node is ready before it has found the others.
  publishNotReadyAddresses: true
  selector: {{ include "ratequeue.labels" . }}
  ports:
    - {name: http, port: 7600, targetPort: http}
    - {name: peer, port: 7700, targetPort: peer}
---
# Routes clients to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-api
  labels: {{ include "ratequeue.labels" . }}
spec:
  selector: {{ include "ratequeue.labels" . }}
  ports:
    - {name: http, port: 7600, targetPort: http}
