# Prometheus alert rules. tests/ops/metrics.rs checks the metric names.
groups:
  - name: strandline
    rules:
      - alert: StrandlineAppendsRefused
        expr: strandline_disk_stage == 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Appends are rejected: the disk is almost full'
          description: 'Free disk space or shorten retention. Appends resume automatically.'
      - alert: StrandlineDiskShort
        expr: strandline_disk_stage == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Disk space is low'
          description: 'Spare files have been released and deletion is accelerated. Free disk space or shorten retention.'
      - alert: StrandlineDriveOffline
        expr: strandline_drive_online == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Drive {{ $labels.drive }} is offline'
          description: 'Its partitions are unavailable. Run `strandline drive list` for the cause. It is reopened as soon as it works.'
      - alert: StrandlineShardGone
        expr: strandline_shards_gone > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} shards have stopped and their logs are unavailable'
          description: 'Check the server log. Restart the process only if the store does not reopen by itself. Acknowledged records are recovered.'
      - alert: StrandlineLogsFailed
        expr: strandline_logs_failed > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} logs have failed and reject appends'
          description: 'A write or a flush failed. Run `strandline doctor` and check the drive. It is reopened as soon as it works.'
      - alert: StrandlineBatchesLost
        expr: increase(strandline_lost_batches_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: 'Accepted batches could not be written'
          description: 'The application was notified. Check the drive.'
      - alert: StrandlineDamage
        expr: increase(strandline_scrub_damaged_total[1d]) > 0
        labels:
          severity: critical
        annotations:
          summary: 'Corruption detected in segments'
          description: 'Run `strandline verify` to locate it, then `strandline repair --plan`. If you have a backup, repair with `--from BACKUP` first: without an intact copy, a repair drops the corrupt records.'
      - alert: StrandlineBackupOld
        expr: strandline_backup_age_seconds > 36 * 3600
        labels:
          severity: warning
        annotations:
          summary: 'There has been no complete backup for 36 hours'
          description: 'Run `journalctl -u strandline-backup` for the cause, or run the backup by hand.'
      - alert: StrandlineCertificateExpiring
        expr: strandline_certificate_remaining_seconds < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: 'The TLS certificate has expired, or will within two weeks'
          description: 'Renew the certificate, and restart the broker.'
      - alert: StrandlineCommitsSlow
        expr: strandline_commit_p99_seconds > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Commit latency p99 is {{ $value | humanizeDuration }}'
          description: 'Check whether deletion, compaction or another process is saturating the disk.'
      - alert: StrandlineWorkerUnwell
        expr: strandline_worker_well == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Worker {{ $labels.worker }} is unhealthy'
          description: 'See its latest report in GET /sweep or on the dashboard.'
      - alert: StrandlineNothingSwept
        expr: time() - (strandline_pass_done_timestamp_seconds{worker="retention"} > 0) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'No retention pass has completed in 15 minutes'
          description: 'Data is not expiring. See GET /sweep for the cause.'
      - alert: StrandlineClockHeld
        expr: strandline_clock_held == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The wall clock is untrusted and age-based expiry is suspended'
          description: 'Correct the clock, or run `strandline clock confirm` if it is already correct.'
      - alert: StrandlineTopicsUnresolved
        expr: strandline_topics_unresolved > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} topics do not expire because their policy is undefined'
          description: 'Find them with `strandline policy list`, then define the policy or rebind them.'
      - alert: StrandlineExpiryFails
        expr: increase(strandline_expiry_failures_total[30m]) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'Expired segments cannot be deleted ({{ $labels.reply }})'
          description: 'See the retention report in GET /sweep.'
      - alert: StrandlineDescriptorsRefused
        expr: increase(strandline_descriptors_refused_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: 'The store has run out of file descriptors'
          description: 'Raise the open file limit (LimitNOFILE).'
      - alert: StrandlineRemoteFailing
        expr: strandline_remote_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Tiered storage is failing, so data stays on the local disk'
          description: 'Run `strandline doctor` for the cause.'
      - alert: StrandlineUploadBacklog
        expr: strandline_remote_backlog_age_seconds > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Sealed data has waited more than 15 minutes for its upload'
          description: 'It would be lost with this disk. Check the bucket and the network.'
      - alert: StrandlineDown
        expr: up == 0 and on (job, instance) (last_over_time(strandline_logs[1d]) or up{job="strandline"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The store does not respond to scrapes'
          description: 'Check that its process runs, and read its log.'
      - alert: StrandlineReadsFail
        expr: strandline_segments_unreadable > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Consumers are stuck at unreadable segments'
          description: 'Run `strandline doctor` for the segments and the cause.'
      - alert: StrandlineClusterOutage
        expr: strandline_cluster_quorum == 0 or strandline_cluster_groups_unavailable > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'A member has no majority, or a placement group takes no writes'
          description: 'The status of the cluster names the members to start.'
      - alert: StrandlineClusterDegraded
        expr: strandline_cluster_members_down > 0 or strandline_cluster_copies_missing > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'A member or a copy of the cluster is missing'
          description: 'Start, replace or remove the member. Take no other member away until the cluster is whole.'
      - alert: StrandlineReplicaConflict
        expr: strandline_replication_conflicts > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'A replica refuses to follow its leader'
          description: 'Run `strandline doctor` on the replica. Elect another leader, or reset that replica.'
      - alert: StrandlineReplicationStalled
        expr: strandline_replication_stalled > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Replication is held up, and with it reads and retention'
          description: 'Run `strandline replication list`. Bring the replica back, or remove it from the in-sync set.'
      - alert: StrandlineExpiredUnread
        expr: increase(strandline_consumer_expired_offsets_total[1h]) > 0 or (strandline_consumer_expired_offsets_total > 0 unless strandline_consumer_expired_offsets_total offset 1h)
        labels:
          severity: critical
        annotations:
          summary: 'Records were deleted before a group read them'
          description: 'Run `strandline doctor` for the groups. Lengthen the retention. If a group has left the topic, run `strandline group delete GROUP --topic TOPIC`.'
      - alert: StrandlineConsumerLag
        expr: sum without (partition) (strandline_consumer_lag) > 1000 and sum without (partition) (delta(strandline_consumer_lag[10m])) >= 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'A consumer group is behind and is not catching up'
          description: 'Run `strandline group list` and check its consumers.'
      - alert: StrandlineQueueNearLimit
        expr: strandline_queue_backlog_percent >= 75
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Queue {{ $labels.topic }} is at {{ $value }}% of its backlog limit'
          description: 'A full queue refuses appends. Run `strandline doctor` for the group that it waits for, and check the consumers of that group.'
      - alert: StrandlineGroupLimit
        expr: strandline_consumer_groups >= 0.9 * strandline_consumer_groups_max
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The limit on consumer groups is near or reached'
          description: 'Run `strandline group delete`, or raise --groups.'
      - alert: StrandlineAppendsSlowed
        expr: rate(strandline_append_delay_seconds_total[5m]) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Appends are slowed because deletion, compaction or uploads cannot keep up'
          description: 'Run `strandline du` to see what is waiting.'
