# Each cluster needs its own job, whose name contains "clusterkit". docs/monitoring.md says what to do about each alert.
groups:
  - name: clusterkit
    rules:
      # A node that is cut off reports "unavailable" although the cluster works, so all nodes must agree.
      - alert: ClusterKitUnavailable
        expr: min by (job) (clusterkit_health{state="unavailable"}) == 1 or max by (job) (up{job=~".*clusterkit.*"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} refuses writes, or no node responds. Run clusterkit status."

      - alert: ClusterKitDataLoss
        expr: max by (job) (clusterkit_partitions_with_data_loss) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} may have lost acknowledged writes. Run clusterkit data-loss list."

      - alert: ClusterKitErrors
        expr: >
          sum by (job) (rate(clusterkit_service_call_errors_total{code=~"internal|no_space|node_stopped|not_all_replicas|not_enough_replicas|not_formed|outcome_unknown|overloaded|unavailable"}[5m]))
          / sum by (job) (rate(clusterkit_service_calls_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Over 1 % of the requests to {{ $labels.job }} fail. Look at the error codes."

      - alert: ClusterKitDegraded
        expr: max by (job) (clusterkit_health{state="degraded"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has been degraded for 10 minutes. Run clusterkit status."

      - alert: ClusterKitNodeNotReady
        expr: max by (job, instance) (clusterkit_ready or 0 * up{job=~".*clusterkit.*"}) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down or not ready. Read its log and /readyz."

      - alert: ClusterKitNodesFailOften
        expr: max by (job) (increase(clusterkit_events_total{kind="node_failed"}[30m])) >= 3
        labels: { severity: warning }
        annotations:
          summary: "Nodes of {{ $labels.job }} keep failing. Run clusterkit events."

      # Most of these requests are refused before they count as calls, so ClusterKitErrors misses them.
      - alert: ClusterKitRequestMemoryFull
        expr: rate(clusterkit_request_memory_refusals_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing requests for lack of memory. Find the clients, or raise request_memory."

      - alert: ClusterKitDiskFillsUp
        expr: >
          clusterkit_data_disk_free_bytes < 4 * clusterkit_data_disk_reserve_bytes
          or predict_linear(clusterkit_data_disk_free_bytes[1h], 6 * 3600) < clusterkit_data_disk_reserve_bytes
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, or will be within 6 hours. Delete data, or enlarge it."

      - alert: ClusterKitSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(clusterkit_data_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Syncs of {{ $labels.instance }} take over 100 ms. Check its disk."

      # The timestamp is the start of the scrape, so the limit must not be below the scrape timeout, 10 s by default.
      - alert: ClusterKitClockSkew
        expr: abs(clusterkit_time_seconds - timestamp(clusterkit_time_seconds)) > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The clocks of {{ $labels.instance }} and Prometheus differ by over 10 s. Check their time synchronization."

      - alert: ClusterKitCertificateExpires
        expr: min by (job, instance) (clusterkit_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 7 days. Check its renewal."

      - alert: ClusterKitRotationUnfinished
        expr: max by (job) (clusterkit_trusted_authorities) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "An earlier CA is still trusted. Run `clusterkit ca rotate` again."

      # After a change of its leader, a queue has no metrics for some seconds. `last_over_time` bridges the gap.
      - alert: ClusterKitQueueBacklog
        expr: max by (job, queue) (last_over_time(clusterkit_queue_oldest_ready_seconds[2m])) > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A job of {{ $labels.queue }} has waited for over 15 minutes. Check its workers."

      - alert: ClusterKitDeadJobs
        expr: sum by (job, queue) (last_over_time(clusterkit_queue_dead_jobs[2m])) > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.queue }} has dead jobs. Run clusterkit queue dlq list QUEUE; for NAMESPACE/QUEUE, add --ns NAMESPACE."
