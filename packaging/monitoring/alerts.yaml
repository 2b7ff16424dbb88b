# Prometheus alerting rules for Breccia. See docs/monitoring.md for the setup and the remedies.
#
# The rules expect one scrape job for each cluster, with an interval of at most two minutes.
# BrecciaNodeDown and BrecciaNodesMissing expect its name to be `breccia`, and BrecciaBackupOverdue
# expects at least one backup a day.
groups:
  - name: breccia
    rules:
      - alert: BrecciaNodeDown
        expr: up{job="breccia"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: Check that the process is running, and that Prometheus has a valid token.

      - alert: BrecciaNodesMissing
        expr: absent(up{job="breccia"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Prometheus knows no Breccia node
          description: Check that the nodes exist, and that service discovery finds them.

      # After the expiry, Prometheus cannot scrape the node, so this pages a day before it.
      - alert: BrecciaCertificateExpiresToday
        expr: (breccia_certificate_expiry_timestamp_seconds > 0) - time() < 86400
        labels: { severity: critical }
        annotations:
          summary: The certificate of {{ $labels.instance }} has expired, or expires within a day
          description: Renew it, and replace the file of `--tls-cert`.

      - alert: BrecciaCertificateExpiring
        expr: >-
          (breccia_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
          or (breccia_certificate_issuer_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.instance }}, or one of its issuers, expires within 14 days
          description: Renew it, and replace the file of `--tls-cert`.

      - alert: BrecciaNodeNotReady
        expr: breccia_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not serving requests"
          description: Run `breccia doctor`, which reports the cause and what to do.

      - alert: BrecciaNodeReadOnly
        expr: breccia_read_only == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects writes"
          description: The usual cause is a full disk. Run `breccia doctor`, which reports the cause and what to do.

      - alert: BrecciaShardQuarantined
        expr: breccia_shard_quarantined == 1
        labels: { severity: critical }
        annotations:
          summary: Shard {{ $labels.shard }} on {{ $labels.instance }} is damaged or stuck
          description: Run `breccia doctor`, which reports the cause and what to do.

      # A window with a single sample has no changes either, so the last two samples must also agree.
      - alert: BrecciaShardStalled
        expr: >-
          idelta(breccia_shard_applied_index[5m]) == 0
          and breccia_shard_waiting_commands > 0
          and breccia_shard_waiting_commands offset 1m > 0
          unless changes(breccia_shard_applied_index[1m]) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Shard {{ $labels.shard }} on {{ $labels.instance }} is making no progress
          description: Run `breccia doctor`, which reports the cause and what to do.

      - alert: BrecciaMemberUnreachable
        expr: min by (job, node) (breccia_member_heard) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} is down or unreachable
          description: Restart the node, or remove it with `breccia drain`.

      - alert: BrecciaReplicaDamaged
        expr: breccia_shard_damaged == 1
        labels: { severity: warning }
        annotations:
          summary: Shard {{ $labels.shard }} on {{ $labels.instance }} has a damaged file
          description: Check that node's disk. `breccia doctor` reports whether the replica can be rebuilt.

      - alert: BrecciaDiskHung
        expr: breccia_disk_hung == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} does not complete writes
          description: The node's replicas do not count toward a majority. Repair the disk, or replace the node.

      - alert: BrecciaDiskSlow
        expr: histogram_quantile(0.5, rate(breccia_log_sync_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Most syncs on {{ $labels.instance }} take over 100 ms
          description: Check the volume's I/O limits, and what else uses the disk.

      - alert: BrecciaClockWrong
        expr: breccia_clock_correction_seconds != 0
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.instance }} is wrong
          description: Check the time synchronization of that host.

      - alert: BrecciaDiskFilling
        expr: breccia_disk_free_bytes < 0.1 * breccia_disk_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less than 10 % of its disk free"
          description: Free disk space, or add a node.

      - alert: BrecciaBackupOverdue
        expr: time() - max by (job) (breccia_backup_last_timestamp_seconds) > 2 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: No backup has completed for two days
          description: Run `breccia doctor`, which reports the cause and what to do.

      - alert: BrecciaRestoreDrillOverdue
        expr: time() - max by (job) (breccia_backup_drill_last_timestamp_seconds) > 2 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: No restore drill has passed for two days
          description: Run `breccia doctor`, which reports the cause and what to do.

      - alert: BrecciaWritesStopped
        expr: breccia_storage_writes_stopped == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} blocks writes until flushes or compactions catch up"
          description: Reduce the rate of writes, or add a node.

      - alert: BrecciaWritesThrottled
        expr: breccia_storage_write_throttle_bytes_per_second > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} throttles writes because compactions are behind"
          description: Reduce the rate of writes, or add a node.

      - alert: BrecciaTransactionStuck
        expr: breccia_transaction_oldest_seconds > 60
        labels: { severity: warning }
        annotations:
          summary: A transaction on {{ $labels.instance }} has been unfinished for a minute
          description: Run `breccia doctor`, and bring back the shard that the transaction waits for.

      - alert: BrecciaSnapshotOld
        expr: max by (job) (breccia_read_snapshot_oldest_seconds) > 3600
        labels: { severity: warning }
        annotations:
          summary: A snapshot has been held for an hour, and retains disk space
          description: Unless a dump or an export is running, end the client's open transaction or cursor.

      - alert: BrecciaSplitBlocked
        expr: max by (job) (breccia_blocked_splits) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A shard is due for a split, but cannot be split
          description: Run `breccia doctor`, which reports the cause and what to do.

      - alert: BrecciaResidentMemoryHigh
        expr: process_resident_memory_bytes > 0.9 * breccia_memory_resident_max_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses nearly all the memory that its budget allows"
          description: Look for very large values, many connections or a leak in a service. If memory keeps growing, restart the nodes one at a time.

      - alert: BrecciaRequestsWaitingForMemory
        expr: breccia_request_memory_waiting > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Requests on {{ $labels.instance }} are waiting for memory
          description: Increase `--memory`, or send smaller requests.

      - alert: BrecciaUnknownOutcomes
        expr: increase(breccia_router_outcomes_unknown_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Writes through {{ $labels.instance }} keep failing with an unknown outcome
          description: Run `breccia doctor`, which reports the cause and what to do.

      - alert: BrecciaCallsFailing
        expr: sum by (job) (increase(breccia_service_later_failed_total[10m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A send, timer or scheduled call keeps failing
          description: Run `breccia calls --state failing` to identify it.

      - alert: BrecciaEffectsFailing
        expr: sum by (job) (increase(breccia_service_effects_failed_total[10m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: An effect keeps failing
          description: Check that the system which it calls is available.

      - alert: BrecciaCallsNeedAttention
        expr: sum by (job) (breccia_service_dead_letters + breccia_service_parked_calls) > 0
        labels: { severity: warning }
        annotations:
          summary: Pending calls are waiting to be retried or dropped
          description: Run `breccia calls` to list them.

      - alert: BrecciaMethodStuck
        expr: breccia_service_stuck_calls > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }}/{{ $labels.method }} is stuck on {{ $labels.instance }}"
          description: Look for an endless loop or a blocking call. If the calls do not return, restart the node.

      - alert: BrecciaMethodDisabled
        expr: max by (job, service, method) (breccia_service_method_disabled) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }}/{{ $labels.method }} is disabled because it crashed"
          description: Fix the method, and then run `breccia calls retry --method {{ $labels.method }}`.

      - alert: BrecciaMethodCrashed
        expr: breccia_service_crashed_threads > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }}/{{ $labels.method }} has crashed on {{ $labels.instance }}"
          description: Restart the node, to release the memory and locks that the call held.

      - alert: BrecciaEffectsHeld
        expr: sum by (job) (breccia_service_held_effects) > 0
        labels: { severity: warning }
        annotations:
          summary: The restored cluster runs no effects
          description: Run `breccia calls resume` when it is safe to do so.

      - alert: BrecciaIndexIncomplete
        expr: sum by (job) (breccia_service_incomplete_indexes) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: An index has been incomplete for an hour
          description: Run `breccia doctor`, which reports the cause and what to do.
