# Run with `promtool test rules`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'strandline_disk_stage{instance="a"}'
        values: '0x5 2x10'
      - series: 'strandline_lost_batches_total{instance="a"}'
        values: '0x10 3x5'
      - series: 'strandline_pass_done_timestamp_seconds{instance="a", worker="retention"}'
        values: '60x60'
      - series: 'strandline_pass_done_timestamp_seconds{instance="new", worker="retention"}'
        values: '0x60'
      - series: 'strandline_remote_backlog_age_seconds{instance="a"}'
        values: '0+60x60'
      - series: 'strandline_drive_online{instance="a", drive="1"}'
        values: '1 0 1 0 0 0 1'
    alert_rule_test:
      - { eval_time: 1m, alertname: StrandlineDriveOffline, exp_alerts: [] }
      - eval_time: 5m
        alertname: StrandlineDriveOffline
        exp_alerts:
          - exp_labels: { instance: a, drive: '1', severity: critical }
            exp_annotations:
              summary: 'Drive 1 is offline'
              description: 'Its partitions are unavailable. Run `strandline drive list` for the cause. It is reopened as soon as it works.'
      - { eval_time: 6m, alertname: StrandlineDriveOffline, exp_alerts: [] }
      - { eval_time: 19m, alertname: StrandlineUploadBacklog, exp_alerts: [] }
      - eval_time: 22m
        alertname: StrandlineUploadBacklog
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: 'Sealed data has waited more than 15 minutes for its upload'
              description: 'It would be lost with this disk. Check the bucket and the network.'
      - { eval_time: 5m, alertname: StrandlineAppendsRefused, exp_alerts: [] }
      - eval_time: 8m
        alertname: StrandlineAppendsRefused
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: 'Appends are rejected: the disk is almost full'
              description: 'Free disk space or shorten retention. Appends resume automatically.'
      - { eval_time: 9m, alertname: StrandlineBatchesLost, exp_alerts: [] }
      - eval_time: 12m
        alertname: StrandlineBatchesLost
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: 'Accepted batches could not be written'
              description: 'The application was notified. Check the drive.'
      - { eval_time: 15m, alertname: StrandlineNothingSwept, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineNothingSwept
        exp_alerts:
          - exp_labels: { instance: a, severity: warning, worker: retention }
            exp_annotations:
              summary: 'No retention pass has completed in 15 minutes'
              description: 'Data is not expiring. See GET /sweep for the cause.'
  - interval: 1m
    input_series:
      - series: 'up{instance="a"}'
        values: '1x5 0x40'
      - series: 'strandline_logs{instance="a"}'
        values: '1x5'
    alert_rule_test:
      - { eval_time: 4m, alertname: StrandlineDown, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineDown
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: 'The store does not respond to scrapes'
              description: 'Check that its process runs, and read its log.'
  - interval: 1m
    input_series:
      - series: 'strandline_segments_unreadable{instance="a"}'
        values: '0x5 1x40'
    alert_rule_test:
      - { eval_time: 4m, alertname: StrandlineReadsFail, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineReadsFail
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: 'Consumers are stuck at unreadable segments'
              description: 'Run `strandline doctor` for the segments and the cause.'
  - interval: 1m
    input_series:
      - series: 'strandline_consumer_expired_offsets_total{instance="a"}'
        values: '0x5 9x40'
    alert_rule_test:
      - { eval_time: 4m, alertname: StrandlineExpiredUnread, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineExpiredUnread
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: 'Records were deleted before a group read them'
              description: 'Run `strandline doctor` for the groups. Lengthen the retention. If a group has left the topic, run `strandline group delete GROUP --topic TOPIC`.'
  - interval: 1m
    input_series:
      - series: 'strandline_consumer_lag{instance="a"}'
        values: '0+500x45'
    alert_rule_test:
      - { eval_time: 4m, alertname: StrandlineConsumerLag, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineConsumerLag
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: 'A consumer group is behind and is not catching up'
              description: 'Run `strandline group list` and check its consumers.'
  - interval: 1m
    input_series:
      - series: 'strandline_consumer_groups{instance="a"}'
        values: '1x5 10x40'
      - series: 'strandline_consumer_groups_max{instance="a"}'
        values: '10x45'
    alert_rule_test:
      - { eval_time: 4m, alertname: StrandlineGroupLimit, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineGroupLimit
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: 'The limit on consumer groups is near or reached'
              description: 'Run `strandline group delete`, or raise --groups.'
  - interval: 1m
    input_series:
      - series: 'strandline_append_delay_seconds_total{instance="a"}'
        values: '0x5 0+30x40'
    alert_rule_test:
      - { eval_time: 4m, alertname: StrandlineAppendsSlowed, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineAppendsSlowed
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: 'Appends are slowed because deletion, compaction or uploads cannot keep up'
              description: 'Run `strandline du` to see what is waiting.'
  - interval: 1h
    input_series:
      - series: 'strandline_backup_age_seconds{instance="a"}'
        values: '0+3600x24 0+3600x40'
    alert_rule_test:
      - { eval_time: 50h, alertname: StrandlineBackupOld, exp_alerts: [] }
      - eval_time: 63h
        alertname: StrandlineBackupOld
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: 'There has been no complete backup for 36 hours'
              description: 'Run `journalctl -u strandline-backup` for the cause, or run the backup by hand.'
  - interval: 1m
    input_series:
      - series: 'strandline_replication_conflicts{instance="a"}'
        values: '0x5 1x40'
    alert_rule_test:
      - { eval_time: 4m, alertname: StrandlineReplicaConflict, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineReplicaConflict
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: 'A replica refuses to follow its leader'
              description: 'Run `strandline doctor` on the replica. Elect another leader, or reset that replica.'
  - interval: 1m
    input_series:
      - series: 'strandline_replication_stalled{instance="a"}'
        values: '0x5 1x40'
    alert_rule_test:
      - { eval_time: 4m, alertname: StrandlineReplicationStalled, exp_alerts: [] }
      - eval_time: 30m
        alertname: StrandlineReplicationStalled
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: 'Replication is held up, and with it reads and retention'
              description: 'Run `strandline replication list`. Bring the replica back, or remove it from the in-sync set.'
  - interval: 1m
    input_series:
      - series: 'strandline_queue_backlog_percent{instance="a", topic="jobs"}'
        values: '10x4 80x2 75x6 5x20'
      - series: 'strandline_queue_backlog_percent{instance="a", topic="below"}'
        values: '74x30'
      - series: 'strandline_queue_backlog_percent{instance="a", topic="burst"}'
        values: '0x8 100x3 0x20'
      - series: 'strandline_queue_backlog_percent{instance="a", topic="unread"}'
        values: '0x14 100x15'
    alert_rule_test:
      - { eval_time: 9m, alertname: StrandlineQueueNearLimit, exp_alerts: [] }
      - eval_time: 11m
        alertname: StrandlineQueueNearLimit
        exp_alerts:
          - exp_labels: { instance: a, topic: jobs, severity: warning }
            exp_annotations:
              summary: 'Queue jobs is at 75% of its backlog limit'
              description: 'A full queue refuses appends. Run `strandline doctor` for the group that it waits for, and check the consumers of that group.'
      - { eval_time: 16m, alertname: StrandlineQueueNearLimit, exp_alerts: [] }
      - eval_time: 25m
        alertname: StrandlineQueueNearLimit
        exp_alerts:
          - exp_labels: { instance: a, topic: unread, severity: warning }
            exp_annotations:
              summary: 'Queue unread is at 100% of its backlog limit'
              description: 'A full queue refuses appends. Run `strandline doctor` for the group that it waits for, and check the consumers of that group.'
