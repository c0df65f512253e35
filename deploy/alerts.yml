# Alerting rules for Prometheus. docs/raft/operations.md explains how to respond.
groups:
  - name: quorum
    rules:
      - alert: NoLeader
        expr: quorum_has_leader == 0
        for: 30s
        annotations:
          summary: "{{ $labels.server }} has no leader: a majority is down or unreachable"
      - alert: ServerBehind
        expr: quorum_cluster_commit - quorum_applied > 10000
        for: 5m
        annotations:
          summary: "{{ $labels.server }} is falling behind"
      - alert: ManyElections
        expr: increase(quorum_leader_changes_total[15m]) > 3
        annotations:
          summary: "{{ $labels.server }} is seeing frequent leader changes"
      - alert: SnapshotsNotSaved
        expr: increase(quorum_snapshots_not_saved_total[15m]) > 0 or quorum_state_not_saved > 0
        annotations:
          summary: "{{ $labels.server }} cannot save a snapshot, so its log grows; `quorum status` says why"
      - alert: StateDiffers
        expr: quorum_state_differs > 0 or delta(quorum_difference_last_index[15m]) > 0
        annotations:
          summary: "{{ $labels.server }} has diverged from other servers, now or recently; its log names the entries"
      - alert: CertificateExpiresSoon
        expr: quorum_certificate_expiry_seconds < 30 * 86400
        annotations:
          summary: "{{ $labels.server }}: a certificate ({{ $labels.certificate }}) expires within 30 days; its log names the file"
      - alert: JobOverdue
        expr: time() - max by (job, name) (quorum_job_next_due_timestamp_seconds) > 300
        annotations:
          summary: "{{ $labels.name }} is five minutes overdue: its last run hangs, or the cluster is down"
      - alert: JobRunsLong
        expr: time() - max by (job, name) (quorum_job_running_since_timestamp_seconds) > 3600
        annotations:
          summary: "{{ $labels.name }} has been running for an hour; if it hangs, use `quorum jobs --end`"
      - alert: JobFailed
        expr: max by (job, name, copy) (quorum_job_last_run_timestamp_seconds{outcome="failed"})
        annotations:
          summary: "the last run of {{ $labels.name }} has failed on {{ $labels.copy }}; `quorum jobs` shows why"
  - name: catalog
    rules:
      - alert: ChecksCritical
        expr: catalog_checks{status="critical"} > 0
        for: 5m
        annotations:
          summary: "{{ $labels.agent }} has critical health checks; its log has the reason"
      - alert: CertificateExpiresSoon
        expr: catalog_certificate_expiry_seconds < 30 * 86400
        annotations:
          summary: "{{ $labels.agent }}: a certificate ({{ $labels.protocol }}, {{ $labels.certificate }}) expires within 30 days; its log names the file"
