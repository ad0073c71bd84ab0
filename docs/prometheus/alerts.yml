# Alerts for RateQueue. docs/operating/monitoring.md shows how to load them.
# The thresholds are starting points. Rules compare within a job, so give each cluster its own job.
groups:
  - name: ratequeue-service
    rules:
      - alert: RateQueueNodeDown
        expr: up{job=~"ratequeue.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "Its metrics could not be scraped for a minute. The cluster stays available while a majority is up."

      - alert: RateQueueClusterDown
        expr: max by (job) (up{job=~"ratequeue.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} responds"
          description: "All nodes are down, or Prometheus has lost its network path or its API key."

      - alert: RateQueueNodeOutsideCluster
        expr: ratequeue_build_info unless on (job, instance) ratequeue_leader
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs, but belongs to no cluster"
          description: "It has lost its volume, or was never added. Run ratequeue doctor."

      # The average also catches a problem that comes and goes.
      - alert: RateQueueNodeUnhealthy
        expr: avg_over_time(ratequeue_node_unhealthy[2m]) >= 0.25
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is unhealthy: {{ $labels.cause }}"
          description: "Leadership moves to a healthier node, if there is one. Run ratequeue doctor for the details."

      - alert: RateQueueOverloaded
        expr: avg_over_time(ratequeue_overloaded[2m]) >= 0.25
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          description: "New acquires wait for their turn, and some may time out. The node's log names the heaviest caller."

      - alert: RateQueueNoLeader
        expr: max by (job, group) (ratequeue_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has no leader"
          description: "The group cannot decide anything, and acquires fail with no-quorum. Bring a majority of its nodes back."

      - alert: RateQueueRestarts
        expr: changes(process_start_time_seconds{job=~"ratequeue.*"}[30m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times in half an hour"
          description: "The last line of its log says why it ended."

      - alert: RateQueueSlowDecisions
        expr: |
          histogram_quantile(0.99, sum by (job, group, le) (rate(ratequeue_decision_seconds_bucket[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Decisions of group {{ $labels.group }} take {{ $value | humanizeDuration }}"
          description: "This is the 99th percentile. Check the disks, the network and the CPU load."

      - alert: RateQueueRegionUnreachable
        expr: ratequeue_region_reachable == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot reach the region {{ $labels.region }}"
          description: "The region is down or partitioned."

  - name: ratequeue-resources
    rules:
      - alert: RateQueueTimeouts
        expr: sum by (job, resource) (rate(ratequeue_acquires_total{outcome="timed_out"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Clients of {{ $labels.resource }} time out in the queue"
          description: "Demand exceeds its limits: {{ $value | humanize }} acquires per second time out."

      - alert: RateQueueExpiries
        expr: |
          sum by (job, resource) (rate(ratequeue_leases_ended_total{outcome="expired"}[10m]))
            > 0.01 * sum by (job, resource) (rate(ratequeue_acquires_total{outcome="granted"}[10m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Leases of {{ $labels.resource }} expire"
          description: "Holders crash, or their ttl_ms is too short. Their work may still run while others get their slots."

      - alert: RateQueueLapses
        expr: |
          sum by (job, resource) (rate(ratequeue_leases_ended_total{outcome="lapsed"}[10m]))
            > 0.01 * sum by (job, resource) (rate(ratequeue_acquires_total{outcome="granted"}[10m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Clients of {{ $labels.resource }} disconnect while waiting"
          description: "Each disconnect leaves a slot unused for up to claim_ms."

      - alert: RateQueueBudgetLow
        expr: |
          max by (job, resource, limit) (
            ratequeue_quota_utilization_ratio and ratequeue_limit_window_seconds >= 86400
          ) >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.resource }} has used {{ $value | humanizePercentage }} of {{ $labels.limit }}"
          description: "This limit lasts a day or longer. Raise it, or expect rejections once it is exhausted."

      - alert: RateQueueProviderRejecting
        expr: |
          sum by (job, resource) (rate(ratequeue_throttled_total[5m]))
            > 0.25 * sum by (job, resource) (rate(ratequeue_acquires_total{outcome="granted"}[5m]))
          or
          sum by (job, resource) (rate(ratequeue_instance_throttled_total[5m]))
            > 0.25 * sum by (job, resource) (rate(ratequeue_instance_acquires_total{outcome="granted"}[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The provider of {{ $labels.resource }} keeps rejecting requests"
          description: "Over a quarter of the grants end in a 429. Check the provider's status, its quota, and who else uses it."

      # The last requests of a long window often overshoot a little, and that lasts until it resets.
      - alert: RateQueueOverdrawn
        expr: |
          ratequeue_utilization_ratio > 1
            unless (ratequeue_utilization_ratio <= 1.1 and ratequeue_limit_window_seconds >= 900)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.limit }} of {{ $labels.resource }} is at {{ $value | humanizePercentage }} of its quota"
          description: "Clients use more than they acquire, or the quota was lowered."

  - name: ratequeue-replication
    rules:
      - alert: RateQueueFollowerBehind
        expr: ratequeue_follower_lag_entries > 5000
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A node of group {{ $labels.group }} is {{ $value }} entries behind"
          description: "It is down or partitioned, or its disk is too slow."

      - alert: RateQueueApplyBehind
        expr: ratequeue_log_lag_entries > 1000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lags behind group {{ $labels.group }}"
          description: "{{ $value }} committed entries have not been applied on this node."

      - alert: RateQueueLeaderChanges
        expr: max by (job, group) (increase(ratequeue_leader_changes_total[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} changes its leader repeatedly"
          description: "Nodes are starved of CPU, or the network between them is unreliable."

  - name: ratequeue-state
    rules:
      - alert: RateQueueDiskLow
        expr: ratequeue_disk_free_bytes < 1073741824
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left"
          description: "Free some space before it reaches the reserve."

      - alert: RateQueueDiskFull
        expr: ratequeue_disk_free_bytes < ratequeue_disk_reserve_bytes
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects new leases for group {{ $labels.group }}"
          description: "The disk reserve is reached. Acquires fail with storage-full, unless another node can lead."

      - alert: RateQueueSlowDisk
        expr: |
          rate(ratequeue_log_fsync_seconds_total[5m]) / rate(ratequeue_log_fsyncs_total[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "An fsync takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "Every decision waits for the disks of a majority."

      - alert: RateQueueCheckpointOld
        expr: |
          ratequeue_checkpoint_age_seconds > 3900
            and ratequeue_log_applied_index > ratequeue_checkpoint_index
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} makes no checkpoints of group {{ $labels.group }}"
          description: "Its log grows, and a restart takes longer. The log says why."

      - alert: RateQueueCertificateExpiring
        expr: ratequeue_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days"
          description: "Replace its file. The node reloads it without a restart."

      - alert: RateQueueCertificateExpired
        expr: ratequeue_certificate_expiry_timestamp_seconds - time() <= 0
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} has expired"
          description: "New connections fail. Replace its file; the node reloads it without a restart."

      - alert: RateQueueApiKeyExpiring
        expr: min by (job, lifetime) (ratequeue_api_key_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "An API key of {{ $labels.job }} expires within 14 days, or has just expired"
          description: "ratequeue doctor names it. Create a new key for its clients, and then revoke it."

      # RateQueueUsageTableFilling covers the rows.
      - alert: RateQueueBoundFilling
        expr: max by (job, group, bound) (ratequeue_bound_used_ratio{bound!~"daily_rows|monthly_rows"}) >= 0.8
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} has reached {{ $value | humanizePercentage }} of its bound on {{ $labels.bound }}"
          description: "New ones are rejected at the bound. Run ratequeue doctor for advice."

      - alert: RateQueueForgetsEarly
        expr: increase(ratequeue_forgotten_early_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} evicts ended leases too early"
          description: "Retried requests may be counted twice."

      - alert: RateQueueUsageTableFilling
        expr: |
          label_replace(ratequeue_usage_rows / 1000000, "table", "daily", "", "") >= 0.8
            or label_replace(ratequeue_usage_monthly_rows / 1500000, "table", "monthly", "", "") >= 0.8
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.table }} usage table of group {{ $labels.group }} is {{ $value | humanizePercentage }} full"
          description: "A full table counts new rows as (other). Free rows with ratequeue usage delete, and use fewer lanes."

      - alert: RateQueueBudgetReportOverdue
        expr: ratequeue_budget_report_age_seconds > 10
        labels: { severity: warning }
        annotations:
          summary: "Region {{ $labels.group }} has not reported to the global budgets for {{ $value | humanizeDuration }}"
          description: "Until it reaches the global leader, this region and the others each grant what they last knew to remain."

      - alert: RateQueueDefect
        expr: ratequeue_defects_total > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} detected an invariant violation in group {{ $labels.group }}"
          description: "Please report this bug with the node's log. The command failed with unknown-outcome."
