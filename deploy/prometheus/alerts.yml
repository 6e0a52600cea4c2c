# Alert rules for altmail. Scrape admin.http of every node under the job name "altmail".
groups:
  - name: altmail
    rules:
      - alert: AltmailNodeDown
        expr: up{job="altmail"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Run: systemctl status altmail"
      - alert: AltmailNoLeader
        expr: min by (instance) (altmail_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "Run: altmail cluster status"
      - alert: AltmailMailPortsClosed
        expr: altmail_mail_ports_closed == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has closed its mail ports"
          description: "Run: altmail cluster status"
      - alert: AltmailReplicaAlarm
        expr: max by (instance) (altmail_raft_alarm) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A replica on {{ $labels.instance }} needs attention"
          description: "Run: altmail cluster status"
      - alert: AltmailCondition
        expr: max by (job, code, node) (altmail_cluster_conditions{severity!="note"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster reports {{ $labels.code }}{{ with $labels.node }} for {{ . }}{{ end }}"
          description: "Run: altmail cluster status"
      - alert: AltmailBackupOld
        expr: max by (job) (altmail_backup_age_seconds) > max by (job) (altmail_backup_within_seconds > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is too old"
          description: "Run: altmail backup grant list"
      - alert: AltmailDNSWrong
        expr: max by (job) (altmail_dns_wrong_domains) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "DNS records are missing or wrong"
          description: "Run: altmail domain dns --check"
      - alert: AltmailCertificateEnds
        expr: altmail_tls_certificate_end_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} ends within a week"
          description: "Run: altmail cluster status"
      - alert: AltmailQueueStuck
        expr: max by (job) (altmail_queue_oldest_seconds) > 3600 and max by (job) (altmail_queue_entries - altmail_queue_held_entries) >= 100
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Outgoing mail waits"
          description: "Run: altmail queue list"
      - alert: AltmailQueueHeld
        expr: max by (job) (altmail_queue_held_entries) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Outgoing mail is held for review"
          description: "Run: altmail queue list"
      - alert: AltmailCannotSend
        expr: altmail_outbound_can_send == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leaves outgoing mail to the other nodes"
          description: "Run: journalctl -u altmail"
      - alert: AltmailBlocklisted
        expr: altmail_outbound_blocklisted > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Destinations refuse the address of {{ $labels.instance }}"
          description: "Run: altmail cluster status"
      - alert: AltmailDiskLow
        expr: increase(altmail_disk_reserve_refusals_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} defers mail for lack of disk space"
          description: "Run: df"
      - alert: AltmailDiskDamaged
        expr: increase(altmail_body_damaged_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged messages on its disk"
          description: "Run: altmail check"
      - alert: AltmailPanic
        expr: increase(altmail_panics_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A bug has caused a panic in {{ $labels.part }} on {{ $labels.instance }}"
          description: "Run: journalctl -u altmail -g panic"
      - alert: AltmailClockSkew
        expr: max by (job) (altmail_cluster_clock_skew_seconds) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of the nodes differ"
          description: "Run: timedatectl"
