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

{{/*
How pods are spread over machines:
  exclusive  never two on one machine
  even       two on one machine only if there are too few machines
  preferred  apart if the scheduler can
*/}}
{{- define "ratequeue.spread" -}}
{{- $spread := "exclusive" -}}
{{- $setting := toString .Values.oneNodePerMachine -}}
{{- if eq $setting "false" -}}
{{- $spread = "preferred" -}}
{{- else if ne $setting "true" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ratequeue.name" .) -}}
{{- range dig "spec" "template" "spec" "topologySpreadConstraints" list $installed -}}
{{- if and (eq .topologyKey "kubernetes.io/hostname") (not .minDomains) -}}
{{- $spread = eq .whenUnsatisfiable "DoNotSchedule" | ternary "even" "preferred" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ $spread }}
{{- end }}
