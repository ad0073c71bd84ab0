{{- $name := include "ratequeue.name" . -}}
# Neither the name nor the pod annotations contain a hash of the file, so that changing it does not
# restart the nodes. A node reads the file when it starts.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $name }}
  labels: {{ include "ratequeue.labels" . }}
data:
  cluster.toml: |
  {{- if .Values.clusterFile }}
    {{- .Values.clusterFile | nindent 4 }}
  {{- else }}
    name = "ratequeue"

    [regions.main]
    nodes = [
    {{- range $pod := until (int .Values.replicas) }}
      {{- $host := printf "%s-%d.%s.%s.svc" $name $pod $name $.Release.Namespace }}
      { id = {{ add $pod 1 }}, http = "{{ $host }}:7600", peer = "{{ $host }}:7700" },
    {{- end }}
    ]
  {{- end }}
