# One region of three nodes: kubectl apply -k deploy/kubernetes
# It needs the Secret `ratequeue-certs`: see docs/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

# The names in cluster.toml have it too.
namespace: default

resources: [services.yaml, statefulset.yaml, disruption-budget.yaml]

configMapGenerator:
  - name: ratequeue
    files: [cluster.toml]

generatorOptions:
  # A node reads the file when it starts. A name that changes with the content would restart all of them for each change.
  disableNameSuffixHash: true
  labels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}

# There is no public registry: build the image (docs/containers.md), push it to yours, and name it here (newName).
images:
  - name: ratequeue
    newTag: 0.2.0
