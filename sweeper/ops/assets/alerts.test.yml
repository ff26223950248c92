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
    alert_rule_test:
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
