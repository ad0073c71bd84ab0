# promtool test rules docs/prometheus/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: a group without a leader, beside one that has one
    interval: 30s
    input_series:
      - series: 'ratequeue_leader{job="ratequeue", instance="a", group="eu"}'
        values: "1 0x10"
      - series: 'ratequeue_leader{job="ratequeue", instance="b", group="eu"}'
        values: "0x10"
      - series: 'ratequeue_leader{job="ratequeue", instance="a", group="global"}'
        values: "0x10"
      - series: 'ratequeue_leader{job="ratequeue", instance="b", group="global"}'
        values: "1x10"
    alert_rule_test:
      - eval_time: 30s
        alertname: RateQueueNoLeader
        exp_alerts: []
      - eval_time: 2m
        alertname: RateQueueNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: ratequeue, group: eu }
            exp_annotations:
              summary: "Group eu has no leader"
              description: "The group cannot decide anything, and acquires fail with no-quorum. Bring a majority of its nodes back."

  - name: the reserve is reached by one group, and both have little
    interval: 1m
    input_series:
      - series: 'ratequeue_disk_free_bytes{job="ratequeue", instance="a", group="eu"}'
        values: "104857600x5"
      - series: 'ratequeue_disk_reserve_bytes{job="ratequeue", instance="a", group="eu"}'
        values: "67108864 67108864 209715200x3"
    alert_rule_test:
      - eval_time: 1m
        alertname: RateQueueDiskFull
        exp_alerts: []
      - eval_time: 1m
        alertname: RateQueueDiskLow
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, instance: a, group: eu }
            exp_annotations:
              summary: "a has 100MiB of disk left"
              description: "Free some space before it reaches the reserve."
      - eval_time: 2m
        alertname: RateQueueDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, job: ratequeue, instance: a, group: eu }
            exp_annotations:
              summary: "a rejects new leases for group eu"
              description: "The disk reserve is reached. Acquires fail with storage-full, unless another node can lead."

  - name: one lease in ten expires, of a resource that moves between leaders
    interval: 1m
    input_series:
      - series: 'ratequeue_leases_ended_total{job="ratequeue", instance="a", resource="r", outcome="expired"}'
        values: "0+6x30"
      - series: 'ratequeue_acquires_total{job="ratequeue", instance="b", resource="r", outcome="granted"}'
        values: "0+60x30"
      - series: 'ratequeue_leases_ended_total{job="ratequeue", instance="a", resource="well", outcome="expired"}'
        values: "0x30"
      - series: 'ratequeue_acquires_total{job="ratequeue", instance="a", resource="well", outcome="granted"}'
        values: "0+60x30"
    alert_rule_test:
      - eval_time: 20m
        alertname: RateQueueExpiries
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, resource: r }
            exp_annotations:
              summary: "Leases of r expire"
              description: "Holders crash, or their ttl_ms is too short. Their work may still run while others get their slots."

  - name: an idle group makes no checkpoints, and that is well
    interval: 1m
    input_series:
      - series: 'ratequeue_checkpoint_age_seconds{job="ratequeue", instance="a", group="idle"}'
        values: "0+60x120"
      - series: 'ratequeue_checkpoint_index{job="ratequeue", instance="a", group="idle"}'
        values: "7x120"
      - series: 'ratequeue_log_applied_index{job="ratequeue", instance="a", group="idle"}'
        values: "7x120"
      - series: 'ratequeue_checkpoint_age_seconds{job="ratequeue", instance="a", group="busy"}'
        values: "0+60x120"
      - series: 'ratequeue_checkpoint_index{job="ratequeue", instance="a", group="busy"}'
        values: "7x120"
      - series: 'ratequeue_log_applied_index{job="ratequeue", instance="a", group="busy"}'
        values: "7+100x120"
    alert_rule_test:
      - eval_time: 110m
        alertname: RateQueueCheckpointOld
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, instance: a, group: busy }
            exp_annotations:
              summary: "a makes no checkpoints of group busy"
              description: "Its log grows, and a restart takes longer. The log says why."

  - name: a certificate that expires after an hour, beside one that lasts 30 days
    interval: 1m
    input_series:
      - series: 'ratequeue_certificate_expiry_timestamp_seconds{job="ratequeue", instance="a", certificate="http"}'
        values: "3600x120"
      - series: 'ratequeue_certificate_expiry_timestamp_seconds{job="ratequeue", instance="a", certificate="peer"}'
        values: "2592000x120"
    alert_rule_test:
      - eval_time: 30m
        alertname: RateQueueCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, instance: a, certificate: http }
            exp_annotations:
              summary: "The http certificate of a expires within 14 days"
              description: "Replace its file. The node reloads it without a restart."
      - eval_time: 30m
        alertname: RateQueueCertificateExpired
        exp_alerts: []
      - eval_time: 61m
        alertname: RateQueueCertificateExpired
        exp_alerts:
          - exp_labels: { severity: critical, job: ratequeue, instance: a, certificate: http }
            exp_annotations:
              summary: "The http certificate of a has expired"
              description: "New connections fail. Replace its file; the node reloads it without a restart."

  - name: the last node of a cluster stops, beside a healthy cluster
    interval: 1m
    input_series:
      - series: 'up{job="ratequeue", instance="a"}'
        values: "0x10"
      - series: 'up{job="ratequeue", instance="b"}'
        values: "1x4 0x5"
      - series: 'up{job="ratequeue-2", instance="a"}'
        values: "1x10"
    alert_rule_test:
      - eval_time: 4m
        alertname: RateQueueClusterDown
        exp_alerts: []
      - eval_time: 7m
        alertname: RateQueueClusterDown
        exp_alerts:
          - exp_labels: { severity: critical, job: ratequeue }
            exp_annotations:
              summary: "No node of ratequeue responds"
              description: "All nodes are down, or Prometheus has lost its network path or its API key."

  - name: a node restarts with an empty volume, and another joins in time
    interval: 1m
    input_series:
      - series: 'ratequeue_build_info{job="ratequeue", instance="a"}'
        values: "1x10"
      - series: 'ratequeue_leader{job="ratequeue", instance="a", group="eu"}'
        values: "0 stale"
      - series: 'ratequeue_build_info{job="ratequeue", instance="b"}'
        values: "1x10"
      - series: 'ratequeue_leader{job="ratequeue", instance="b", group="eu"}'
        values: "_x3 0x7"
    alert_rule_test:
      - eval_time: 4m
        alertname: RateQueueNodeOutsideCluster
        exp_alerts: []
      - eval_time: 7m
        alertname: RateQueueNodeOutsideCluster
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, instance: a }
            exp_annotations:
              summary: "a runs, but belongs to no cluster"
              description: "It has lost its volume, or was never added. Run ratequeue doctor."

  - name: a budget at 80 % moves between leaders, beside one at 79 % and a saturated rate
    interval: 1m
    input_series:
      - series: 'ratequeue_quota_utilization_ratio{job="ratequeue", instance="a", resource="acme", limit="cap"}'
        values: "0.8x2 stale"
      - series: 'ratequeue_limit_window_seconds{job="ratequeue", instance="a", resource="acme", limit="cap"}'
        values: "86400x20"
      - series: 'ratequeue_quota_utilization_ratio{job="ratequeue", instance="b", resource="acme", limit="cap"}'
        values: "_x3 0.8x17"
      - series: 'ratequeue_limit_window_seconds{job="ratequeue", instance="b", resource="acme", limit="cap"}'
        values: "86400x20"
      - series: 'ratequeue_quota_utilization_ratio{job="ratequeue", instance="a", resource="globex", limit="cap"}'
        values: "0.79x20"
      - series: 'ratequeue_limit_window_seconds{job="ratequeue", instance="a", resource="globex", limit="cap"}'
        values: "86400x20"
      - series: 'ratequeue_quota_utilization_ratio{job="ratequeue", instance="a", resource="model", limit="cap"}'
        values: "1x20"
      - series: 'ratequeue_limit_window_seconds{job="ratequeue", instance="a", resource="model", limit="cap"}'
        values: "60x20"
    alert_rule_test:
      - eval_time: 6m
        alertname: RateQueueBudgetLow
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, resource: acme, limit: cap }
            exp_annotations:
              summary: "acme has used 80% of cap"
              description: "This limit lasts a day or longer. Raise it, or expect rejections once it is exhausted."

  - name: a small overshoot is normal only in a long window
    interval: 1m
    input_series:
      - series: 'ratequeue_utilization_ratio{job="ratequeue", instance="a", resource="acme", limit="cap"}'
        values: "1.01x20"
      - series: 'ratequeue_limit_window_seconds{job="ratequeue", instance="a", resource="acme", limit="cap"}'
        values: "86400x20"
      - series: 'ratequeue_utilization_ratio{job="ratequeue", instance="a", resource="globex", limit="cap"}'
        values: "1.5x20"
      - series: 'ratequeue_limit_window_seconds{job="ratequeue", instance="a", resource="globex", limit="cap"}'
        values: "86400x20"
      - series: 'ratequeue_utilization_ratio{job="ratequeue", instance="a", resource="model", limit="cap"}'
        values: "1.01x20"
      - series: 'ratequeue_limit_window_seconds{job="ratequeue", instance="a", resource="model", limit="cap"}'
        values: "60x20"
    alert_rule_test:
      - eval_time: 16m
        alertname: RateQueueOverdrawn
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, resource: globex, limit: cap, instance: a }
            exp_annotations:
              summary: "cap of globex is at 150% of its quota"
              description: "Clients use more than they acquire, or the quota was lowered."
          - exp_labels: { severity: warning, job: ratequeue, resource: model, limit: cap, instance: a }
            exp_annotations:
              summary: "cap of model is at 101% of its quota"
              description: "Clients use more than they acquire, or the quota was lowered."

  - name: lasting 429s on a resource and an instance, beside occasional and brief ones
    interval: 1m
    input_series:
      - series: 'ratequeue_throttled_total{job="ratequeue", instance="a", resource="plain"}'
        values: "0+1x20"
      - series: 'ratequeue_acquires_total{job="ratequeue", instance="a", resource="plain", outcome="granted"}'
        values: "0+1x20"
      - series: 'ratequeue_instance_throttled_total{job="ratequeue", instance="a", resource="openai/down"}'
        values: "0+1x20"
      - series: 'ratequeue_instance_acquires_total{job="ratequeue", instance="a", resource="openai/down", outcome="granted"}'
        values: "0+1x20"
      - series: 'ratequeue_instance_throttled_total{job="ratequeue", instance="a", resource="openai/busy"}'
        values: "0+5x20"
      - series: 'ratequeue_instance_acquires_total{job="ratequeue", instance="a", resource="openai/busy", outcome="granted"}'
        values: "0+100x20"
      - series: 'ratequeue_throttled_total{job="ratequeue", instance="a", resource="brief"}'
        values: "0 100 200x18"
      - series: 'ratequeue_acquires_total{job="ratequeue", instance="a", resource="brief", outcome="granted"}'
        values: "0+100x20"
    alert_rule_test:
      - eval_time: 5m
        alertname: RateQueueProviderRejecting
        exp_alerts: []
      - eval_time: 15m
        alertname: RateQueueProviderRejecting
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, resource: plain }
            exp_annotations:
              summary: "The provider of plain keeps rejecting requests"
              description: "Over a quarter of the grants end in a 429. Check the provider's status, its quota, and who else uses it."
          - exp_labels: { severity: warning, job: ratequeue, resource: openai/down }
            exp_annotations:
              summary: "The provider of openai/down keeps rejecting requests"
              description: "Over a quarter of the grants end in a 429. Check the provider's status, its quota, and who else uses it."

  - name: a bound reaches 80 %, and a key is 14 days from its expiry
    interval: 1m
    input_series:
      - series: 'ratequeue_bound_used_ratio{job="ratequeue", instance="a", group="eu", bound="instances"}'
        values: "0.79x20 0.8x20"
      - series: 'ratequeue_bound_used_ratio{job="ratequeue", instance="a", group="eu", bound="daily_rows"}'
        values: "0.9x40"
      - series: 'ratequeue_api_key_expiry_timestamp_seconds{job="ratequeue", instance="a", lifetime="long"}'
        values: "1210800x40"
    alert_rule_test:
      - eval_time: 20m
        alertname: RateQueueBoundFilling
        exp_alerts: []
      - eval_time: 20m
        alertname: RateQueueApiKeyExpiring
        exp_alerts: []
      - eval_time: 40m
        alertname: RateQueueBoundFilling
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, group: eu, bound: instances }
            exp_annotations:
              summary: "Group eu has reached 80% of its bound on instances"
              description: "New ones are rejected at the bound. Run ratequeue doctor for advice."
      - eval_time: 40m
        alertname: RateQueueApiKeyExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, lifetime: long }
            exp_annotations:
              summary: "An API key of ratequeue expires within 14 days, or has just expired"
              description: "ratequeue doctor names it. Create a new key for its clients, and then revoke it."

  - name: both usage tables reach 80 %
    interval: 1m
    input_series:
      - series: 'ratequeue_usage_rows{job="ratequeue", instance="a", group="eu"}'
        values: "799999x20 800000x20"
      - series: 'ratequeue_usage_monthly_rows{job="ratequeue", instance="a", group="eu"}'
        values: "1199999x20 1200000x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: RateQueueUsageTableFilling
        exp_alerts: []
      - eval_time: 40m
        alertname: RateQueueUsageTableFilling
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, instance: a, group: eu, table: daily }
            exp_annotations:
              summary: "The daily usage table of group eu is 80% full"
              description: "A full table counts new rows as (other). Free rows with ratequeue usage delete, and use fewer lanes."
          - exp_labels: { severity: warning, job: ratequeue, instance: a, group: eu, table: monthly }
            exp_annotations:
              summary: "The monthly usage table of group eu is 80% full"
              description: "A full table counts new rows as (other). Free rows with ratequeue usage delete, and use fewer lanes."

  - name: a region cannot report to the global budgets
    interval: 1m
    input_series:
      - series: 'ratequeue_budget_report_age_seconds{job="ratequeue", instance="a", group="ap"}'
        values: "0.4 10 70"
    alert_rule_test:
      - eval_time: 1m
        alertname: RateQueueBudgetReportOverdue
        exp_alerts: []
      - eval_time: 2m
        alertname: RateQueueBudgetReportOverdue
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, instance: a, group: ap }
            exp_annotations:
              summary: "Region ap has not reported to the global budgets for 1m 10s"
              description: "Until it reaches the global leader, this region and the others each grant what they last knew to remain."

  - name: a hung disk and a link that comes and goes, beside one short stall
    interval: 15s
    input_series:
      - series: 'ratequeue_node_unhealthy{job="ratequeue", instance="a", cause="disk_hung"}'
        values: "0x7 1x12"
      - series: 'ratequeue_node_unhealthy{job="ratequeue", instance="b", cause="link_slow"}'
        values: "0x7 1 1 0 1 0 1 0 1 0 1 0 1 0"
      - series: 'ratequeue_node_unhealthy{job="ratequeue", instance="c", cause="cpu_starved"}'
        values: "0x7 1 0x11"
    alert_rule_test:
      - eval_time: 5m
        alertname: RateQueueNodeUnhealthy
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, instance: a, cause: disk_hung }
            exp_annotations:
              summary: "a is unhealthy: disk_hung"
              description: "Leadership moves to a healthier node, if there is one. Run ratequeue doctor for the details."
          - exp_labels: { severity: warning, job: ratequeue, instance: b, cause: link_slow }
            exp_annotations:
              summary: "b is unhealthy: link_slow"
              description: "Leadership moves to a healthier node, if there is one. Run ratequeue doctor for the details."

  - name: a lasting overload, beside one short surge
    interval: 15s
    input_series:
      - series: 'ratequeue_overloaded{job="ratequeue", instance="a"}'
        values: "0x7 1x12"
      - series: 'ratequeue_overloaded{job="ratequeue", instance="b"}'
        values: "0x7 1 0x11"
    alert_rule_test:
      - eval_time: 5m
        alertname: RateQueueOverloaded
        exp_alerts:
          - exp_labels: { severity: warning, job: ratequeue, instance: a }
            exp_annotations:
              summary: "a is overloaded"
              description: "New acquires wait for their turn, and some may time out. The node's log names the heaviest caller."
