{{- $name := include "ratequeue.name" . -}}
{{- $spread := include "ratequeue.spread" . -}}
{{- $update := .Values.updateStrategy | default dict -}}
{{- /* --reuse-values keeps the values.yaml of the first installation, which may lack the security contexts. */ -}}
{{- if not (or (hasKey .Values "schedulerName") (hasKey .Values "runtimeClassName")) -}}
{{- fail "The reused values lack this chart's defaults. Upgrade once with --reset-then-reuse-values." -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{ include "ratequeue.labels" . }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ .Values.replicas }}
  # Start all pods at once, because the first cannot become ready without the others.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ $update.type | default "RollingUpdate" }}
    {{- if eq $update.type "RollingUpdate" }}
    rollingUpdate: {{ toJson $update.rollingUpdate }}
    {{- end }}
  # /readyz does not wait for the global group's log. This gives it time to catch up during an
  # update. Kubernetes before 1.34 ignores it with Parallel; see docs/operating/containers.md.
  minReadySeconds: 10
  selector:
    matchLabels: {{ include "ratequeue.labels" . }}
  template:
    metadata:
      labels: {{ merge (include "ratequeue.labels" . | fromYaml) (.Values.podLabels | default dict) | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- range list "imagePullSecrets" "serviceAccountName" "priorityClassName" "schedulerName" "runtimeClassName" "nodeSelector" "tolerations" "affinity" }}
      {{- if get $.Values . }}
      {{ . }}: {{ get $.Values . | toJson }}
      {{- end }}
      {{- end }}
      # Covers --drain, up to 10 s for requests in flight, and a checkpoint.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # Service links would add environment variables that start with RATEQUEUE_.
      enableServiceLinks: false
      securityContext: {{ include "ratequeue.withoutNulls" .Values.podSecurityContext }}
      {{- if .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      {{- else }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          {{- if eq $spread "exclusive" }}
          # A pod from a drained machine waits for an empty one instead of joining another node.
          # Any number from `replicas` up has that effect. This is the most that the schema allows,
          # because a pod template that depended on `replicas` would make scaling restart the pods.
          minDomains: 5
          {{- end }}
          {{- if eq $spread "preferred" }}
          whenUnsatisfiable: ScheduleAnyway
          {{- else }}
          nodeTaintsPolicy: Honor
          whenUnsatisfiable: DoNotSchedule
          {{- end }}
          labelSelector:
            matchLabels: {{ include "ratequeue.labels" . }}
        # Spread the pods over zones too, where possible.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "ratequeue.labels" . }}
      {{- end }}
      containers:
        - name: ratequeue
          {{- if kindIs "string" .Values.image }}
          image: {{ quote .Values.image }}
          {{- else }}
          {{- $image := .Values.image }}
          image: "{{ $image.repository }}:{{ $image.tag | default .Chart.AppVersion }}"
          {{- with $image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          {{- end }}
          args:
            - node
            - --form
            - --data=/data
            - --http=:7600
            - --peer=:7700
            # Long enough for the Service to stop routing to a terminating pod.
            - --drain=5s
            {{- if .Values.certs }}
            - --certs=/certs
            {{- end }}
            {{- if .Values.insecure }}
            - --insecure
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          # Also used by `kubectl exec {{ $name }}-0 -- /ratequeue ...`.
          env:
            - {name: RATEQUEUE_CLUSTER, value: /etc/ratequeue/cluster.toml}
            - {name: RATEQUEUE_URL, value: "{{ include "ratequeue.scheme" . }}://localhost:7600"}
            {{- if .Values.certs }}
            - {name: RATEQUEUE_CA, value: /certs/ca.crt}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: http, containerPort: 7600}
            - {name: peer, containerPort: 7700}
          # Allows ten minutes to load the newest checkpoint and replay the log.
          startupProbe:
            httpGet: {path: /startupz, port: http, scheme: {{ include "ratequeue.scheme" . | upper }}}
            periodSeconds: 2
            failureThreshold: 300
          # Checks only the process, because a restart fixes neither a full disk nor a lost quorum.
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ include "ratequeue.scheme" . | upper }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ include "ratequeue.scheme" . | upper }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources: {{ toJson .Values.resources }}
          securityContext: {{ include "ratequeue.withoutNulls" .Values.securityContext }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: cluster, mountPath: /etc/ratequeue, readOnly: true}
            {{- if .Values.certs }}
            - {name: certs, mountPath: /certs, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: cluster
          configMap: {name: {{ quote $name }}}
        {{- if .Values.certs }}
        - name: certs
          secret: {secretName: {{ quote .Values.certs }}, defaultMode: 0440}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
