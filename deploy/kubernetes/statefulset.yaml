apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ratequeue
  labels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
spec:
  serviceName: ratequeue
  replicas: 3
  # Start all pods at once, because the first cannot become ready without the others.
  podManagementPolicy: Parallel
  # With maxUnavailable, an update waits while any pod is unready. Kubernetes drops the field unless
  # the MaxUnavailableStatefulSet feature gate is on.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  # /readyz does not wait for the global group's log. This gives it time to catch up during an
  # update. Kubernetes before 1.34 ignores it with Parallel; see docs/operating/containers.md.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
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
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # A pod from a drained machine waits for an empty one instead of joining another node.
          # With fewer than three machines, remove this whole constraint. Two of five nodes may
          # share a machine, unless this is 5. Changing it restarts the pods, so never change it
          # together with `replicas`.
          minDomains: 3
          nodeTaintsPolicy: Honor
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
        # Spread the pods over zones too, where possible.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: ratequeue, app.kubernetes.io/instance: ratequeue}
      containers:
        - name: ratequeue
          image: ratequeue
          args:
            - node
            - --form
            - --data=/data
            - --http=:7600
            - --peer=:7700
            # Long enough for the Service to stop routing to a terminating pod.
            - --drain=5s
            - --certs=/certs
          # Also used by `kubectl exec ratequeue-0 -- /ratequeue ...`.
          env:
            - {name: RATEQUEUE_CLUSTER, value: /etc/ratequeue/cluster.toml}
            - {name: RATEQUEUE_URL, value: "https://localhost:7600"}
            - {name: RATEQUEUE_CA, value: /certs/ca.crt}
          ports:
            - {name: http, containerPort: 7600}
            - {name: peer, containerPort: 7700}
          # Allows ten minutes to load the newest checkpoint and replay the log.
          startupProbe:
            httpGet: {path: /startupz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 300
          # Checks only the process, because a restart fixes neither a full disk nor a lost quorum.
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # No CPU limit: a throttled node misses heartbeats and causes elections.
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: cluster, mountPath: /etc/ratequeue, readOnly: true}
            - {name: certs, mountPath: /certs, readOnly: true}
      volumes:
        - name: cluster
          configMap: {name: ratequeue}
        - name: certs
          secret: {secretName: ratequeue-certs, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        # Choose a storageClassName with SSDs, because every decision waits for an fsync.
        resources: {requests: {storage: 10Gi}}
