# A JSON patch for the StatefulSet of these manifests or of the Helm chart. It adds an init container
# that never ends, in which `kubectl exec` restores the volume: see docs/operating/containers.md.
#
# Separate pods would not do: a new volume is created where its first pod runs, so that pod must be
# spread over machines and zones as the nodes are.
- {op: add, path: /spec/template/spec/initContainers, value: []}
- {op: copy, from: /spec/template/spec/containers/0, path: /spec/template/spec/initContainers/0}
- {op: add, path: /spec/template/spec/initContainers/0/name, value: restore}
# The image has no `sleep`. This command waits for input that never comes, and does not lock /data.
- {op: add, path: /spec/template/spec/initContainers/0/args, value: [verify, --backup, "-"]}
- {op: add, path: /spec/template/spec/initContainers/0/stdin, value: true}
- {op: remove, path: /spec/template/spec/initContainers/0/ports}
- {op: remove, path: /spec/template/spec/initContainers/0/startupProbe}
- {op: remove, path: /spec/template/spec/initContainers/0/livenessProbe}
- {op: remove, path: /spec/template/spec/initContainers/0/readinessProbe}
