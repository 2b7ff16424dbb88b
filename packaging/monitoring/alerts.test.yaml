# Tests of alerts.yaml for `promtool test rules`, which tools/test/check-monitoring.sh runs.
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - name: only a shard that has waiting commands and applies none is stalled
    interval: 15s
    input_series:
      - &scraped { series: 'up{job="breccia"}', values: 1x3000 }
      - { series: 'breccia_shard_applied_index{instance="a", shard="busy"}', values: 1+9x20 }
      - { series: 'breccia_shard_waiting_commands{instance="a", shard="busy"}', values: 5x20 }
      - { series: 'breccia_shard_applied_index{instance="a", shard="idle"}', values: 7x20 }
      - { series: 'breccia_shard_waiting_commands{instance="a", shard="idle"}', values: 0x20 }
      - { series: 'breccia_shard_applied_index{instance="a", shard="stuck"}', values: 7x20 }
      - { series: 'breccia_shard_waiting_commands{instance="a", shard="stuck"}', values: 5x20 }
    promql_expr_test:
      - expr: count by (alertname, alertstate, shard) (ALERTS)
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="BrecciaShardStalled", alertstate="firing", shard="stuck"}', value: 1 }

  - name: a lost node causes one alert, however many nodes report it, and a restart causes none
    interval: 15s
    input_series:
      - *scraped
      - { series: 'breccia_member_heard{instance="a", node="lost"}', values: 1 0x20 }
      - { series: 'breccia_member_heard{instance="b", node="lost"}', values: 1 0x20 }
      - { series: 'breccia_member_heard{instance="a", node="restarted"}', values: 1x5 0 0 1x14 }
    promql_expr_test:
      - expr: count by (alertname, node) (ALERTS{alertstate="firing"})
        eval_time: 105s
        exp_samples:
          - { labels: '{alertname="BrecciaMemberUnreachable", node="lost"}', value: 1 }

  - name: backups are overdue only if no node knows of a recent one
    interval: 1m
    input_series:
      - *scraped
      - { series: 'breccia_backup_last_timestamp_seconds{job="daily", instance="a"}', values: 100000x3000 }
      - { series: 'breccia_backup_last_timestamp_seconds{job="daily", instance="b"}', values: 0x3000 }
      - { series: 'breccia_backup_last_timestamp_seconds{job="never", instance="c"}', values: 0x3000 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 50h
        exp_samples:
          - { labels: '{alertname="BrecciaBackupOverdue", job="never"}', value: 1 }

  - name: growing memory causes an alert before it reaches the bound, and a brief peak causes none
    interval: 1m
    input_series:
      - *scraped
      - { series: 'process_resident_memory_bytes{instance="leaking"}', values: 420+2x20 }
      - { series: 'breccia_memory_resident_max_bytes{instance="leaking"}', values: 480x20 }
      - { series: 'process_resident_memory_bytes{instance="peak"}', values: 200x16 470x3 }
      - { series: 'breccia_memory_resident_max_bytes{instance="peak"}', values: 480x20 }
      - { series: 'process_resident_memory_bytes{instance="another-program"}', values: 9000x20 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="BrecciaResidentMemoryHigh", instance="leaking"}', value: 1 }

  - name: a disabled method causes one alert for the cluster, and a briefly stuck method causes none
    interval: 1m
    input_series:
      - *scraped
      - { series: 'breccia_service_method_disabled{instance="a", method="Parse"}', values: 1x5 }
      - { series: 'breccia_service_method_disabled{instance="b", method="Parse"}', values: 1x5 }
      - { series: 'breccia_service_crashed_threads{instance="a", method="Parse"}', values: 1x5 }
      - { series: 'breccia_service_stuck_calls{instance="a", method="Loop"}', values: 2x5 }
      - { series: 'breccia_service_stuck_calls{instance="a", method="Slow"}', values: 0x4 1 }
    promql_expr_test:
      - expr: count by (alertname, method) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="BrecciaMethodDisabled", method="Parse"}', value: 1 }
          - { labels: '{alertname="BrecciaMethodCrashed", method="Parse"}', value: 1 }
          - { labels: '{alertname="BrecciaMethodStuck", method="Loop"}', value: 1 }

  - name: with samples 61s apart, a stuck shard is stalled and a busy one never is
    interval: 61s
    input_series:
      - *scraped
      - { series: 'breccia_shard_applied_index{shard="busy"}', values: 1+9x20 }
      - { series: 'breccia_shard_waiting_commands{shard="busy"}', values: 5x20 }
      - { series: 'breccia_shard_applied_index{shard="stuck"}', values: 7x20 }
      - { series: 'breccia_shard_waiting_commands{shard="stuck"}', values: 5x20 }
    promql_expr_test:
      - expr: count by (alertname, shard) (count_over_time(ALERTS{alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="BrecciaShardStalled", shard="stuck"}', value: 1 }

  - name: with samples 2m apart, a stuck shard is stalled and a busy one never is
    interval: 2m
    input_series:
      - *scraped
      - { series: 'breccia_shard_applied_index{shard="busy"}', values: 1+9x20 }
      - { series: 'breccia_shard_waiting_commands{shard="busy"}', values: 5x20 }
      - { series: 'breccia_shard_applied_index{shard="stuck"}', values: 7x20 }
      - { series: 'breccia_shard_waiting_commands{shard="stuck"}', values: 5x20 }
    promql_expr_test:
      - expr: count by (alertname, shard) (count_over_time(ALERTS{alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="BrecciaShardStalled", shard="stuck"}', value: 1 }

  - name: the loss of all targets causes an alert
    interval: 1m
    input_series:
      - { series: 'up{job="breccia"}', values: 1 1 stale }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="BrecciaNodesMissing"}', value: 1 }

  - name: a certificate causes a warning two weeks before its end, and pages on its last day
    interval: 1m
    input_series:
      - *scraped
      - { series: 'breccia_certificate_expiry_timestamp_seconds{instance="none"}', values: 0x2 }
      - { series: 'breccia_certificate_issuer_expiry_timestamp_seconds{instance="none"}', values: 0x2 }
      - { series: 'breccia_certificate_expiry_timestamp_seconds{instance="month"}', values: 2592000x2 }
      - { series: 'breccia_certificate_expiry_timestamp_seconds{instance="week"}', values: 604800x2 }
      - { series: 'breccia_certificate_expiry_timestamp_seconds{instance="hour"}', values: 3600x2 }
      - { series: 'breccia_certificate_issuer_expiry_timestamp_seconds{instance="issuer"}', values: 3600x2 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS)
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="BrecciaCertificateExpiring", instance="week"}', value: 1 }
          - { labels: '{alertname="BrecciaCertificateExpiring", instance="hour"}', value: 1 }
          - { labels: '{alertname="BrecciaCertificateExpiring", instance="issuer"}', value: 1 }
          - { labels: '{alertname="BrecciaCertificateExpiresToday", instance="hour"}', value: 1 }
