# One certificate for all nodes of deploy/kubernetes, issued and renewed by cert-manager.
# Apply it instead of running `ratequeue cert`. Adapt the names if you changed the namespace, the
# release name or the cluster name.
#
# Anyone who can read the Secret, or request a certificate from this CA, can act as any node.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: ratequeue-self-signed}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: ratequeue-ca}
spec:
  isCA: true
  commonName: RateQueue CA
  duration: 87600h
  secretName: ratequeue-ca
  # A renewal must keep the key, or nodes stop trusting each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: ratequeue-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: ratequeue-ca}
spec:
  ca: {secretName: ratequeue-ca}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: ratequeue}
spec:
  secretName: ratequeue-certs
  # Nodes warn in the last 30 days, so renew before that.
  duration: 8760h
  renewBefore: 1440h
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {name: ratequeue-ca}
  # Nodes connect to each other with mutual TLS.
  usages: [digital signature, server auth, client auth]
  # The cluster name and each node id of cluster.toml. Add an id before you add or replace a node.
  uris:
    - ratequeue://ratequeue/node/1
    - ratequeue://ratequeue/node/2
    - ratequeue://ratequeue/node/3
  dnsNames:
    - "*.ratequeue.default.svc"
    - ratequeue-api
    - ratequeue-api.default
    - ratequeue-api.default.svc
    # For commands run with `kubectl exec`.
    - localhost
