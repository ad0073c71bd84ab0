{{/* The name of all objects. A pod's name and revision label add up to 11 characters to it. */}}
{{- define "ratequeue.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name a Service: use up to 52 lower-case letters, digits and hyphens, starting with a letter. Choose another release name, or set fullnameOverride." $name) -}}
{{- end -}}
{{ $name }}
{{- end }}

{{- define "ratequeue.labels" -}}
{app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{- define "ratequeue.scheme" -}}
{{ if .Values.certs }}https{{ else }}http{{ end }}
{{- end }}

{{/* A map as JSON. Helm keeps a null that a parent chart sets, so it is dropped here. */}}
{{- define "ratequeue.withoutNulls" -}}
{{- $kept := dict -}}
{{- range $key, $value := . -}}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $kept $key $value }}{{ end -}}
{{- end -}}
{{ toJson $kept }}
{{- end }}
