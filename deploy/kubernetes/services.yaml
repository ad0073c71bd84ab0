# Gives each pod a stable DNS name, by which the nodes find each other.
apiVersion: v1
kind: Service
metadata:
  name: ratequeue
  labels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
spec:
  clusterIP: None
  # No node is ready before it has found the others.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
  ports:
    - {name: http, port: 7600, targetPort: http}
    - {name: peer, port: 7700, targetPort: peer}
---
# Routes clients to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: ratequeue-api
  labels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
spec:
  selector: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
  ports:
    - {name: http, port: 7600, targetPort: http}
