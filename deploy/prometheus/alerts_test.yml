# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'altmail_raft_has_leader{instance="a",group="1"}', values: 1 0 1 1 0 0 0}
      - {series: 'altmail_raft_has_leader{instance="a",group="2"}', values: 1x6}
      - {series: 'altmail_backup_age_seconds{job="altmail"}', values: 172500+60x20}
      - {series: 'altmail_backup_within_seconds{job="altmail"}', values: 172800x20}
      - {series: 'altmail_backup_age_seconds{job="unwatched"}', values: 900000x20}
      - {series: 'altmail_backup_within_seconds{job="unwatched"}', values: 0x20}
    alert_rule_test:
      - {alertname: AltmailNoLeader, eval_time: 2m}
      - alertname: AltmailNoLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: a knows no leader, description: "Run: altmail cluster status"}
      - {alertname: AltmailBackupOld, eval_time: 5m}
      - alertname: AltmailBackupOld
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: altmail}
            exp_annotations: {summary: The last backup is too old, description: "Run: altmail backup grant list"}
  - interval: 1m
    input_series:
      - {series: 'altmail_cluster_conditions{job="altmail",instance="a",code="disk_full",severity="problem",node="n3"}', values: 1x6}
      - {series: 'altmail_cluster_conditions{job="altmail",instance="b",code="disk_full",severity="problem",node="n3"}', values: 1x6}
      - {series: 'altmail_cluster_conditions{job="altmail",instance="a",code="contact_local",severity="note"}', values: 1x6}
    alert_rule_test:
      - alertname: AltmailCondition
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: altmail, code: disk_full, node: n3}
            exp_annotations: {summary: The cluster reports disk_full for n3, description: "Run: altmail cluster status"}
