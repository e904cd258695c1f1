# Like rules.test.yaml, for what takes hours or days. To save time, the rules are evaluated only four times an hour.
rule_files: [rules.yaml]
evaluation_interval: 15m
tests:
  # A healthy cluster raises no alert in thirty hours.
  - interval: 1m
    input_series:
      - series: 'up{job="revolve", instance="n1:7800"}'
        values: '1x1800'
      - series: 'up{job="revolve", instance="n2:7800"}'
        values: '1x1800'
      - series: 'up{job="revolve", instance="n3:7800"}'
        values: '1x1800'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n1:7800"}'
        values: '1x1800'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n2:7800"}'
        values: '1x1800'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n3:7800"}'
        values: '1x1800'
      - series: 'revolve_raft_voters{job="revolve", instance="n1:7800"}'
        values: '3x1800'
      - series: 'revolve_raft_voters{job="revolve", instance="n2:7800"}'
        values: '3x1800'
      - series: 'revolve_raft_voters{job="revolve", instance="n3:7800"}'
        values: '3x1800'
      - series: 'revolve_raft_peer_reachable{job="revolve", instance="n1:7800", node="node-2"}'
        values: '1x1800'
      - series: 'revolve_raft_peer_lag_entries{job="revolve", instance="n1:7800", node="node-2"}'
        values: '12x1800'
      - series: 'revolve_storage_admitted{job="revolve", instance="n1:7800"}'
        values: '1x1800'
      - series: 'revolve_storage_admitted{job="revolve", instance="n2:7800"}'
        values: '1x1800'
      - series: 'revolve_storage_admitted{job="revolve", instance="n3:7800"}'
        values: '1x1800'
      - series: 'revolve_storage_full{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_storage_full{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_storage_full{job="revolve", instance="n3:7800"}'
        values: '0x1800'
      - series: 'revolve_storage_free_bytes{job="revolve", instance="n1:7800"}'
        values: '50000000000-4000x1800'
      - series: 'revolve_storage_free_bytes{job="revolve", instance="n2:7800"}'
        values: '50000000000-4000x1800'
      - series: 'revolve_storage_free_bytes{job="revolve", instance="n3:7800"}'
        values: '50000000000-4000x1800'
      - series: 'revolve_clock_off_seconds{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_clock_off_seconds{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_clock_off_seconds{job="revolve", instance="n3:7800"}'
        values: '0x1800'
      - series: 'revolve_members_kept{job="revolve", instance="n1:7800"}'
        values: '1x1800'
      - series: 'revolve_certificate_expiry_seconds{job="revolve", instance="n1:7800", kind="peer"}'
        values: '2592000x1800'
      - series: 'revolve_certificate_expiry_seconds{job="revolve", instance="n2:7800", kind="peer"}'
        values: '2592000x1800'
      - series: 'revolve_certificate_expiry_seconds{job="revolve", instance="n3:7800", kind="peer"}'
        values: '2592000x1800'
      - series: 'revolve_build_info{job="revolve", instance="n1:7800", version="0.1.0"}'
        values: '1x1800'
      - series: 'revolve_build_info{job="revolve", instance="n2:7800", version="0.1.0"}'
        values: '1x1800'
      - series: 'revolve_build_info{job="revolve", instance="n3:7800", version="0.1.0"}'
        values: '1x1800'
      - series: 'revolve_restore_observing{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_restore_observing{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_restore_observing{job="revolve", instance="n3:7800"}'
        values: '0x1800'
      - series: 'revolve_schedules_overdue{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_schedules_overdue{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_schedules_overdue{job="revolve", instance="n3:7800"}'
        values: '0x1800'
      - series: 'revolve_rotations_quarantined{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_rotations_quarantined{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_rotations_quarantined{job="revolve", instance="n3:7800"}'
        values: '0x1800'
      - series: 'revolve_steps_waiting{job="revolve", instance="n1:7800", node="node-1"}'
        values: '0x1800'
      - series: 'revolve_steps_waiting{job="revolve", instance="n2:7800", node="node-1"}'
        values: '0x1800'
      - series: 'revolve_steps_waiting{job="revolve", instance="n3:7800", node="node-1"}'
        values: '0x1800'
      - series: 'revolve_consumer_overdue_events{job="revolve", instance="n1:7800", consumer="demo"}'
        values: '0x1800'
      - series: 'revolve_consumer_overdue_events{job="revolve", instance="n2:7800", consumer="demo"}'
        values: '0x1800'
      - series: 'revolve_consumer_overdue_events{job="revolve", instance="n3:7800", consumer="demo"}'
        values: '0x1800'
      - series: 'revolve_grants_active{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_grants_active{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_grants_active{job="revolve", instance="n3:7800"}'
        values: '0x1800'
      - series: 'revolve_grants_past_end{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_grants_past_end{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_grants_past_end{job="revolve", instance="n3:7800"}'
        values: '0x1800'
      - series: 'revolve_grants_awaiting_review{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_grants_awaiting_review{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_grants_awaiting_review{job="revolve", instance="n3:7800"}'
        values: '0x1800'
      - series: 'revolve_last_backup_timestamp_seconds{job="revolve", instance="n1:7800"}'
        values: '60x1800'
      - series: 'revolve_reviews_overdue{job="revolve", instance="n1:7800"}'
        values: '0x1800'
      - series: 'revolve_reviews_overdue{job="revolve", instance="n2:7800"}'
        values: '0x1800'
      - series: 'revolve_reviews_overdue{job="revolve", instance="n3:7800"}'
        values: '0x1800'
    alert_rule_test:
      - eval_time: 30h
        alertname: RevolveQuorumLost
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveNoLeader
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveNodeDown
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolvePeerUnreachable
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveNodeLags
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveNodeExcluded
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveDiskFull
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveDiskFilling
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveClockOff
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveMembersNotKept
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveCertificateExpires
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveVersionsMixed
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveRestoreObserving
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveRotationOverdue
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveRotationQuarantined
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveStepsPileUp
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveUnacknowledged
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveBreakGlassOpen
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveBreakGlassPastItsEnd
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveBreakGlassUnreviewed
        exp_alerts: []
      - eval_time: 30h
        alertname: RevolveReviewOverdue
        exp_alerts: []

  # Reviews that are overdue for a day.
  - interval: 1m
    input_series:
      - series: 'revolve_grants_awaiting_review{job="revolve", instance="n1:7800"}'
        values: '1x2000'
      - series: 'revolve_grants_awaiting_review{job="revolve", instance="n2:7800"}'
        values: '1x2000'
      - series: 'revolve_grants_awaiting_review{job="revolve", instance="n3:7800"}'
        values: '1x2000'
      - series: 'revolve_reviews_overdue{job="revolve", instance="n1:7800"}'
        values: '3x2000'
      - series: 'revolve_reviews_overdue{job="revolve", instance="n2:7800"}'
        values: '3x2000'
      - series: 'revolve_reviews_overdue{job="revolve", instance="n3:7800"}'
        values: '3x2000'
    alert_rule_test:
      - eval_time: 23h
        alertname: RevolveBreakGlassUnreviewed
        exp_alerts: []
      - eval_time: 25h
        alertname: RevolveBreakGlassUnreviewed
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve'}
            exp_annotations: {summary: '1 break-glass grants wait for a review.', runbook: revolve help RevolveBreakGlassUnreviewed}
      - eval_time: 23h
        alertname: RevolveReviewOverdue
        exp_alerts: []
      - eval_time: 25h
        alertname: RevolveReviewOverdue
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve'}
            exp_annotations: {summary: '3 identities or exceptions are past their review date.', runbook: revolve help RevolveReviewOverdue}

  - interval: 1m
    input_series:
      - series: 'revolve_findings_open{job="revolve", instance="n1:7800", kind="backup-old", severity="warning"}'
        values: '0x60 1x180'
      - series: 'revolve_findings_open{job="revolve", instance="n1:7800", kind="admin-recovered", severity="critical"}'
        values: '0x60 1x180'
    alert_rule_test:
      - eval_time: 1h
        alertname: RevolveFinding
        exp_alerts: []
      - eval_time: 3h
        alertname: RevolveFinding
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve', kind: 'admin-recovered'}
            exp_annotations: {summary: '1 findings of kind admin-recovered need a person.', runbook: revolve help RevolveFinding}
      - eval_time: 1h
        alertname: RevolveBackupOld
        exp_alerts: []
      - eval_time: 3h
        alertname: RevolveBackupOld
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve'}
            exp_annotations: {summary: 'The last backup is too old or needs a former root key, or there is none.', runbook: revolve help RevolveBackupOld}
