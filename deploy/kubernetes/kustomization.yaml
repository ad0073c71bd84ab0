# One region of three nodes: kubectl apply -k deploy/kubernetes
# It needs the Secret `ratequeue-certs`: see docs/operating/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

# The addresses in cluster.toml also contain the namespace.
namespace: default

resources: [services.yaml, statefulset.yaml, disruption-budget.yaml]

configMapGenerator:
  - name: ratequeue
    files: [cluster.toml]

generatorOptions:
  # A hash in the name would restart all nodes on every change. A node reads the file when it starts.
  disableNameSuffixHash: true
  labels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}

# The image is not published. Build it (docs/operating/containers.md), push it to your registry and set newName.
images:
  - name: ratequeue
    newTag: 0.9.0
