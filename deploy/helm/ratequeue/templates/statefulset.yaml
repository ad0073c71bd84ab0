apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ratequeue.labels" . }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  # Start all pods at once, because the first cannot become ready without the others.
  podManagementPolicy: Parallel
  # /readyz covers only the region's group. This gives the global group time to catch up during an
  # update. Kubernetes before 1.34 ignores it with Parallel; see docs/operating/containers.md.
  minReadySeconds: 10
  selector:
    matchLabels: {{ include "ratequeue.labels" . }}
  template:
    metadata:
      labels: {{ include "ratequeue.labels" . }}
    spec:
      # Covers --drain, up to 10 s for requests in flight, and a checkpoint.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # Service links would add environment variables that start with RATEQUEUE_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        # Spread pods over machines. They share one only if there are too few.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # Ignore machines whose taints exclude these pods.
          nodeTaintsPolicy: Honor
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "ratequeue.labels" . }}
        # Spread them over zones too, where possible.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "ratequeue.labels" . }}
      containers:
        - name: ratequeue
          image: {{ .Values.image }}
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
          # Also used by `kubectl exec {{ .Release.Name }}-0 -- /ratequeue ...`.
          env:
            - {name: RATEQUEUE_CLUSTER, value: /etc/ratequeue/cluster.toml}
            - {name: RATEQUEUE_URL, value: "{{ include "ratequeue.scheme" . }}://localhost:7600"}
            {{- if .Values.certs }}
            - {name: RATEQUEUE_CA, value: /certs/ca.crt}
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: cluster, mountPath: /etc/ratequeue, readOnly: true}
            {{- if .Values.certs }}
            - {name: certs, mountPath: /certs, readOnly: true}
            {{- end }}
      volumes:
        - name: cluster
          configMap: {name: {{ .Release.Name }}}
        {{- if .Values.certs }}
        - name: certs
          secret: {secretName: {{ .Values.certs }}, defaultMode: 0440}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
