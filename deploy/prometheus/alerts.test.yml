# For `promtool test rules`. Each check lists all alerts that fire at a time.
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: one node that is cut off doesn't make the cluster unavailable
    interval: 1m
    input_series:
      - { series: 'clusterkit_health{job="clusterkit", instance="a", state="unavailable"}', values: 1x10 }
      - { series: 'clusterkit_health{job="clusterkit", instance="b", state="unavailable"}', values: 0x4 1x5 }
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 7m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitUnavailable", severity="critical", job="clusterkit"}' }

  - name: one node that is down doesn't make the cluster unavailable
    interval: 1m
    input_series:
      - { series: 'up{job="clusterkit", instance="a"}', values: 0x10 }
      - { series: 'up{job="clusterkit", instance="b"}', values: 1x10 }
    promql_expr_test:
      - eval_time: 2m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []

  - name: no node responds
    interval: 1m
    input_series:
      - { series: 'up{job="clusterkit", instance="a"}', values: 0x10 }
    promql_expr_test:
      - eval_time: 2m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitUnavailable", severity="critical", job="clusterkit"}' }
      - eval_time: 6m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitUnavailable", severity="critical", job="clusterkit"}' }
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitNodeNotReady", severity="warning", job="clusterkit", instance="a"}' }

  - name: a restart causes no alert, and a node that stays unready does
    interval: 1m
    input_series:
      - { series: 'up{job="clusterkit", instance="a"}', values: 1x20 }
      - { series: 'clusterkit_ready{job="clusterkit", instance="a"}', values: 1 0 0 1x3 0x12 }
    promql_expr_test:
      - eval_time: 6m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 14m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitNodeNotReady", severity="warning", job="clusterkit", instance="a"}' }

  - name: a loss of data from before the start of a node is reported until it is dismissed
    interval: 1m
    input_series:
      - { series: 'clusterkit_partitions_with_data_loss{job="clusterkit", instance="a"}', values: _x5 1x20 0x20 }
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 6m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitDataLoss", severity="critical", job="clusterkit"}' }
      - eval_time: 30m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []

  - name: missing keys are no errors of the cluster
    interval: 1m
    input_series:
      - { series: 'clusterkit_service_calls_total{job="clusterkit", instance="a"}', values: 0+1000x30 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", instance="a", code="not_found_key"}', values: 0+500x30 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", instance="a", code="unavailable"}', values: 0x14 0+50x15 }
    promql_expr_test:
      - eval_time: 14m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 25m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitErrors", severity="critical", job="clusterkit"}' }

  - name: the errors exceed the limit only if each code counts
    interval: 1m
    input_series:
      - { series: 'clusterkit_service_calls_total{job="clusterkit"}', values: 0+850x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="internal"}', values: 0+1x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="no_space"}', values: 0+1x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="node_stopped"}', values: 0+1x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="not_all_replicas"}', values: 0+1x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="not_enough_replicas"}', values: 0+1x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="not_formed"}', values: 0+1x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="outcome_unknown"}', values: 0+1x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="overloaded"}', values: 0+1x10 }
      - { series: 'clusterkit_service_call_errors_total{job="clusterkit", code="unavailable"}', values: 0+1x10 }
    promql_expr_test:
      - eval_time: 10m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitErrors", severity="critical", job="clusterkit"}' }

  - name: a cluster stays degraded
    interval: 1m
    input_series:
      - { series: 'clusterkit_health{job="clusterkit", instance="a", state="degraded"}', values: 1x15 }
    promql_expr_test:
      - eval_time: 9m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 11m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitDegraded", severity="warning", job="clusterkit"}' }

  - name: nodes fail again and again
    interval: 1m
    input_series:
      - { series: 'clusterkit_events_total{job="clusterkit", instance="a", kind="node_failed"}', values: 1x9 2x4 3x4 4x4 5x9 }
    promql_expr_test:
      - eval_time: 14m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 30m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitNodesFailOften", severity="warning", job="clusterkit"}' }

  - name: a large disk fills up quickly
    interval: 1m
    input_series:
      - { series: 'clusterkit_data_disk_reserve_bytes{job="clusterkit", instance="a"}', values: 100x120 }
      - { series: 'clusterkit_data_disk_free_bytes{job="clusterkit", instance="a"}', values: 100000x59 100000-500x60 }
    promql_expr_test:
      - eval_time: 55m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 115m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitDiskFillsUp", severity="warning", job="clusterkit", instance="a"}' }

  - name: a disk stays close to its reserve
    interval: 1m
    input_series:
      - { series: 'clusterkit_data_disk_reserve_bytes{job="clusterkit", instance="a"}', values: 100x20 }
      - { series: 'clusterkit_data_disk_free_bytes{job="clusterkit", instance="a"}', values: 300x20 }
    promql_expr_test:
      - eval_time: 16m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitDiskFillsUp", severity="warning", job="clusterkit", instance="a"}' }

  - name: a node refuses requests for a moment, and later all the time
    interval: 1m
    input_series:
      - { series: 'clusterkit_request_memory_refusals_total{job="clusterkit", instance="a"}', values: 0 50x19 60+10x15 }
    promql_expr_test:
      - eval_time: 20m
        expr: count_over_time(ALERTS{alertstate="firing"}[20m])
        exp_samples: []
      - eval_time: 33m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitRequestMemoryFull", severity="warning", job="clusterkit", instance="a"}' }

  - name: a certificate is not renewed
    interval: 1m
    input_series:
      - { series: 'clusterkit_certificate_expiry_timestamp_seconds{job="clusterkit", instance="a", port="node"}', values: 605100x10 }
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 6m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitCertificateExpires", severity="warning", job="clusterkit", instance="a"}' }

  - name: one rotation of the CA finishes, and the next one doesn't
    interval: 1m
    input_series:
      - { series: 'clusterkit_trusted_authorities{job="clusterkit", instance="a"}', values: 1 2 1 2x15 }
    promql_expr_test:
      - eval_time: 12m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 14m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitRotationUnfinished", severity="warning", job="clusterkit"}' }

  - name: one clock is right, one jumps ahead and one is behind
    interval: 1m
    input_series:
      - { series: 'clusterkit_time_seconds{job="clusterkit", instance="a"}', values: 2+60x5 }
      - { series: 'clusterkit_time_seconds{job="clusterkit", instance="b"}', values: 0 60 3720+60x3 }
      - { series: 'clusterkit_time_seconds{job="clusterkit", instance="c"}', values: 0 30+60x4 }
    promql_expr_test:
      - eval_time: 4m30s
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitClockSkew", severity="warning", job="clusterkit", instance="b"}' }
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitClockSkew", severity="warning", job="clusterkit", instance="c"}' }

  - name: a disk becomes slow
    interval: 1m
    input_series:
      - { series: 'clusterkit_data_sync_duration_seconds_bucket{job="clusterkit", instance="a", le="0.1"}', values: 0+100x14 1400x20 }
      - { series: 'clusterkit_data_sync_duration_seconds_bucket{job="clusterkit", instance="a", le="1"}', values: 0+100x35 }
      - { series: 'clusterkit_data_sync_duration_seconds_bucket{job="clusterkit", instance="a", le="+Inf"}', values: 0+100x35 }
    promql_expr_test:
      - eval_time: 14m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 30m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitSlowDisk", severity="warning", job="clusterkit", instance="a"}' }

  - name: jobs wait, and jobs are dead, also across a change of the leader
    interval: 1m
    input_series:
      - { series: 'clusterkit_queue_oldest_ready_seconds{job="clusterkit", instance="a", queue="mail"}', values: 0+60x22 stale 1440+60x6 }
      - { series: 'clusterkit_queue_dead_jobs{job="clusterkit", instance="a", queue="mail"}', values: 2x22 stale 2x6 }
    promql_expr_test:
      - eval_time: 14m
        expr: ALERTS{alertstate="firing"}
        exp_samples: []
      - eval_time: 25m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitQueueBacklog", severity="warning", job="clusterkit", queue="mail"}' }
          - { value: 1, labels: 'ALERTS{alertstate="firing", alertname="ClusterKitDeadJobs", severity="info", job="clusterkit", queue="mail"}' }
