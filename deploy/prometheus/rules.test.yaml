# When each alert fires, and when it does not: `promtool test rules deploy/prometheus/*.test.yaml`.
rule_files: [rules.yaml]
evaluation_interval: 15s
tests:
  # The leader dies and another leads after two seconds: nobody is woken, but the node is missed.
  - interval: 15s
    input_series:
      - series: 'up{job="revolve", instance="n1:7800"}'
        values: '1x4 0x40'
      - series: 'up{job="revolve", instance="n2:7800"}'
        values: '1x60'
      - series: 'up{job="revolve", instance="n3:7800"}'
        values: '1x60'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n1:7800"}'
        values: '1x4'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n2:7800"}'
        values: '1x4 0 1x60'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n3:7800"}'
        values: '1x4 0 1x60'
      - series: 'revolve_raft_voters{job="revolve", instance="n1:7800"}'
        values: '3x4'
      - series: 'revolve_raft_voters{job="revolve", instance="n2:7800"}'
        values: '3x60'
      - series: 'revolve_raft_voters{job="revolve", instance="n3:7800"}'
        values: '3x60'
      - series: 'revolve_raft_peer_reachable{job="revolve", instance="n2:7800", node="node-1"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: RevolveQuorumLost
        exp_alerts: []
      - eval_time: 5m
        alertname: RevolveNoLeader
        exp_alerts: []
      - eval_time: 5m
        alertname: RevolveNodeDown
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n1:7800'}
            exp_annotations: {summary: 'n1:7800 does not answer.', runbook: revolve help RevolveNodeDown}
      - eval_time: 5m
        alertname: RevolvePeerUnreachable
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n2:7800', node: 'node-1'}
            exp_annotations: {summary: 'The leader does not hear node-1.', runbook: revolve help RevolvePeerUnreachable}

  # Two of three nodes die: the third knows no leader, and the quorum is gone.
  - interval: 15s
    input_series:
      - series: 'up{job="revolve", instance="n1:7800"}'
        values: '1x4 0x40'
      - series: 'up{job="revolve", instance="n2:7800"}'
        values: '1x4 0x40'
      - series: 'up{job="revolve", instance="n3:7800"}'
        values: '1x60'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n1:7800"}'
        values: '1x4'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n2:7800"}'
        values: '1x4'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n3:7800"}'
        values: '1x4 0x60'
      - series: 'revolve_raft_voters{job="revolve", instance="n1:7800"}'
        values: '3x4'
      - series: 'revolve_raft_voters{job="revolve", instance="n2:7800"}'
        values: '3x4'
      - series: 'revolve_raft_voters{job="revolve", instance="n3:7800"}'
        values: '3x60'
    alert_rule_test:
      - eval_time: 1m15s
        alertname: RevolveQuorumLost
        exp_alerts: []
      - eval_time: 7m
        alertname: RevolveQuorumLost
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve'}
            exp_annotations: {summary: 'No majority of the nodes knows a leader. Nothing is decided, no credential rotates, no revocation is taken.', runbook: revolve help RevolveQuorumLost}
      - eval_time: 7m
        alertname: RevolveNoLeader
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n3:7800'}
            exp_annotations: {summary: 'n3:7800 knows no leader.', runbook: revolve help RevolveNoLeader}

  # Two of three nodes cannot be scraped and the third believes in a leader: that is not a majority either.
  - interval: 15s
    input_series:
      - series: 'up{job="revolve", instance="n1:7800"}'
        values: '1x4 0x40'
      - series: 'up{job="revolve", instance="n2:7800"}'
        values: '1x4 0x40'
      - series: 'up{job="revolve", instance="n3:7800"}'
        values: '1x60'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n1:7800"}'
        values: '1x4'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n2:7800"}'
        values: '1x4'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n3:7800"}'
        values: '1x60'
      - series: 'revolve_raft_voters{job="revolve", instance="n1:7800"}'
        values: '3x4'
      - series: 'revolve_raft_voters{job="revolve", instance="n2:7800"}'
        values: '3x4'
      - series: 'revolve_raft_voters{job="revolve", instance="n3:7800"}'
        values: '3x60'
    alert_rule_test:
      - eval_time: 7m
        alertname: RevolveQuorumLost
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve'}
            exp_annotations: {summary: 'No majority of the nodes knows a leader. Nothing is decided, no credential rotates, no revocation is taken.', runbook: revolve help RevolveQuorumLost}

  # Nothing answers at all.
  - interval: 15s
    input_series:
      - series: 'up{job="revolve", instance="n1:7800"}'
        values: '1x4 0x40'
      - series: 'up{job="revolve", instance="n2:7800"}'
        values: '1x4 0x40'
      - series: 'up{job="revolve", instance="n3:7800"}'
        values: '1x4 0x40'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n1:7800"}'
        values: '1x4'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n2:7800"}'
        values: '1x4'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n3:7800"}'
        values: '1x4'
      - series: 'revolve_raft_voters{job="revolve", instance="n1:7800"}'
        values: '3x4'
      - series: 'revolve_raft_voters{job="revolve", instance="n2:7800"}'
        values: '3x4'
      - series: 'revolve_raft_voters{job="revolve", instance="n3:7800"}'
        values: '3x4'
    alert_rule_test:
      - eval_time: 7m
        alertname: RevolveQuorumLost
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve'}
            exp_annotations: {summary: 'No majority of the nodes knows a leader. Nothing is decided, no credential rotates, no revocation is taken.', runbook: revolve help RevolveQuorumLost}

  # One node alone is a cluster.
  - interval: 15s
    input_series:
      - series: 'up{job="revolve", instance="n1:7800"}'
        values: '1x60'
      - series: 'revolve_raft_has_leader{job="revolve", instance="n1:7800"}'
        values: '1x60'
      - series: 'revolve_raft_voters{job="revolve", instance="n1:7800"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: RevolveQuorumLost
        exp_alerts: []

  # A node that is behind, excluded, full, or whose clock is wrong.
  - interval: 15s
    input_series:
      - series: 'revolve_raft_peer_lag_entries{job="revolve", instance="n1:7800", node="node-3"}'
        values: '6000x60'
      - series: 'revolve_storage_admitted{job="revolve", instance="n1:7800"}'
        values: '1x60'
      - series: 'revolve_storage_admitted{job="revolve", instance="n2:7800"}'
        values: '1x60'
      - series: 'revolve_storage_admitted{job="revolve", instance="n3:7800"}'
        values: '0x60'
      - series: 'revolve_storage_full{job="revolve", instance="n1:7800"}'
        values: '0x60'
      - series: 'revolve_storage_full{job="revolve", instance="n2:7800"}'
        values: '0x60'
      - series: 'revolve_storage_full{job="revolve", instance="n3:7800"}'
        values: '0 1x60'
      - series: 'revolve_clock_off_seconds{job="revolve", instance="n1:7800"}'
        values: '0x60'
      - series: 'revolve_clock_off_seconds{job="revolve", instance="n2:7800"}'
        values: '0x60'
      - series: 'revolve_clock_off_seconds{job="revolve", instance="n3:7800"}'
        values: '600x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: RevolveNodeLags
        exp_alerts: []
      - eval_time: 6m
        alertname: RevolveNodeLags
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n1:7800', node: 'node-3'}
            exp_annotations: {summary: 'node-3 lacks 6000 entries and does not catch up.', runbook: revolve help RevolveNodeLags}
      - eval_time: 1m
        alertname: RevolveNodeExcluded
        exp_alerts: []
      - eval_time: 3m
        alertname: RevolveNodeExcluded
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n3:7800'}
            exp_annotations: {summary: 'n3:7800 does not take part: its storage is not the one that the cluster knows.', runbook: revolve help RevolveNodeExcluded}
      - eval_time: 0m
        alertname: RevolveDiskFull
        exp_alerts: []
      - eval_time: 15s
        alertname: RevolveDiskFull
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve', instance: 'n3:7800'}
            exp_annotations: {summary: 'The disk of n3:7800 is full: it takes on nothing more.', runbook: revolve help RevolveDiskFull}
      - eval_time: 30s
        alertname: RevolveClockOff
        exp_alerts: []
      - eval_time: 2m
        alertname: RevolveClockOff
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n3:7800'}
            exp_annotations: {summary: 'The wall clock of n3:7800 is 600 s off and is not followed.', runbook: revolve help RevolveClockOff}

  # A node that can write to nothing but its data folder.
  - interval: 15s
    input_series:
      - series: 'revolve_members_kept{job="revolve", instance="n3:7800"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 4m
        alertname: RevolveMembersNotKept
        exp_alerts: []
      - eval_time: 6m
        alertname: RevolveMembersNotKept
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n3:7800'}
            exp_annotations: {summary: 'n3:7800 could not find its cluster again if its disk were replaced.', runbook: revolve help RevolveMembersNotKept}

  # A disk that fills by 1 MB in a minute and has 300 MB left.
  - interval: 1m
    input_series:
      - series: 'revolve_storage_free_bytes{job="revolve", instance="n3:7800"}'
        values: '360000000-1000000x90'
    alert_rule_test:
      - eval_time: 70m
        alertname: RevolveDiskFilling
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n3:7800'}
            exp_annotations: {summary: 'The disk of n3:7800 will be full within six hours.', runbook: revolve help RevolveDiskFilling}

  # A certificate that was not renewed.
  - interval: 15s
    input_series:
      - series: 'revolve_certificate_expiry_seconds{job="revolve", instance="n3:7800", kind="peer"}'
        values: '86400x60'
    alert_rule_test:
      - eval_time: 9m
        alertname: RevolveCertificateExpires
        exp_alerts: []
      - eval_time: 11m
        alertname: RevolveCertificateExpires
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', instance: 'n3:7800', kind: 'peer'}
            exp_annotations: {summary: 'A peer certificate of n3:7800 ends in 1d 0h 0m 0s.', runbook: revolve help RevolveCertificateExpires}

  # Certificates that are good for three days are renewed when one is left.
  - interval: 15s
    input_series:
      - series: 'revolve_certificate_expiry_seconds{job="revolve", instance="n1:7800", kind="peer"}'
        values: '86400x60'
      - series: 'revolve_certificate_lifetime_seconds{job="revolve", instance="n1:7800"}'
        values: '259200x60'
    alert_rule_test:
      - eval_time: 11m
        alertname: RevolveCertificateExpires
        exp_alerts: []

  # An upgrade takes an hour, and another is never finished.
  - interval: 1m
    input_series:
      - series: 'revolve_build_info{job="revolve", instance="n1:7800", version="0.2.0"}'
        values: '1x300'
      - series: 'revolve_build_info{job="revolve", instance="n2:7800", version="0.2.0"}'
        values: '1x300'
      - series: 'revolve_build_info{job="revolve", instance="n3:7800", version="0.1.0"}'
        values: '1x300'
    alert_rule_test:
      - eval_time: 1h
        alertname: RevolveVersionsMixed
        exp_alerts: []
      - eval_time: 3h
        alertname: RevolveVersionsMixed
        exp_alerts:
          - exp_labels: {severity: 'info', job: 'revolve'}
            exp_annotations: {summary: 'Nodes have run different versions for two hours. An upgrade was not finished.', runbook: revolve help RevolveVersionsMixed}

  # What waits for people: counted once, though every node says it.
  - interval: 1m
    input_series:
      - series: 'revolve_restore_observing{job="revolve", instance="n1:7800"}'
        values: '1x20'
      - series: 'revolve_restore_observing{job="revolve", instance="n2:7800"}'
        values: '1x20'
      - series: 'revolve_restore_observing{job="revolve", instance="n3:7800"}'
        values: '1x20'
      - series: 'revolve_schedules_overdue{job="revolve", instance="n1:7800"}'
        values: '2x20'
      - series: 'revolve_schedules_overdue{job="revolve", instance="n2:7800"}'
        values: '2x20'
      - series: 'revolve_schedules_overdue{job="revolve", instance="n3:7800"}'
        values: '2x20'
      - series: 'revolve_rotations_quarantined{job="revolve", instance="n1:7800"}'
        values: '1x20'
      - series: 'revolve_rotations_quarantined{job="revolve", instance="n2:7800"}'
        values: '1x20'
      - series: 'revolve_rotations_quarantined{job="revolve", instance="n3:7800"}'
        values: '0x20'
      - series: 'revolve_steps_waiting{job="revolve", instance="n1:7800", node="node-1"}'
        values: '150x20'
      - series: 'revolve_steps_waiting{job="revolve", instance="n2:7800", node="node-1"}'
        values: '150x20'
      - series: 'revolve_steps_waiting{job="revolve", instance="n3:7800", node="node-1"}'
        values: '150x20'
      - series: 'revolve_consumer_overdue_events{job="revolve", instance="n1:7800", consumer="billing"}'
        values: '4x20'
      - series: 'revolve_consumer_overdue_events{job="revolve", instance="n2:7800", consumer="billing"}'
        values: '4x20'
      - series: 'revolve_consumer_overdue_events{job="revolve", instance="n3:7800", consumer="billing"}'
        values: '4x20'
      - series: 'revolve_grants_active{job="revolve", instance="n1:7800"}'
        values: '1x20'
      - series: 'revolve_grants_active{job="revolve", instance="n2:7800"}'
        values: '1x20'
      - series: 'revolve_grants_active{job="revolve", instance="n3:7800"}'
        values: '1x20'
      - series: 'revolve_grants_past_end{job="revolve", instance="n1:7800"}'
        values: '1x20'
      - series: 'revolve_grants_past_end{job="revolve", instance="n2:7800"}'
        values: '1x20'
      - series: 'revolve_grants_past_end{job="revolve", instance="n3:7800"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: RevolveRestoreObserving
        exp_alerts: []
      - eval_time: 16m
        alertname: RevolveRestoreObserving
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve'}
            exp_annotations: {summary: 'The cluster was restored from a backup and only observes. Nothing fires until somebody confirms it.', runbook: revolve help RevolveRestoreObserving}
      - eval_time: 1m
        alertname: RevolveRotationOverdue
        exp_alerts: []
      - eval_time: 3m
        alertname: RevolveRotationOverdue
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve'}
            exp_annotations: {summary: '2 schedules are past their instant and no rotation has begun.', runbook: revolve help RevolveRotationOverdue}
      - eval_time: 2m
        alertname: RevolveRotationQuarantined
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve'}
            exp_annotations: {summary: '1 rotations wait for a person.', runbook: revolve help RevolveRotationQuarantined}
      - eval_time: 4m
        alertname: RevolveStepsPileUp
        exp_alerts: []
      - eval_time: 6m
        alertname: RevolveStepsPileUp
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', node: 'node-1'}
            exp_annotations: {summary: '150 steps wait for the workers of node-1.', runbook: revolve help RevolveStepsPileUp}
      - eval_time: 2m
        alertname: RevolveUnacknowledged
        exp_alerts:
          - exp_labels: {severity: 'warning', job: 'revolve', consumer: 'billing'}
            exp_annotations: {summary: 'billing has not answered 4 events by their deadline.', runbook: revolve help RevolveUnacknowledged}
      - eval_time: 0m
        alertname: RevolveBreakGlassOpen
        exp_alerts:
          - exp_labels: {severity: 'info', job: 'revolve'}
            exp_annotations: {summary: '1 break-glass grants are in force.', runbook: revolve help RevolveBreakGlassOpen}
      - eval_time: 1m
        alertname: RevolveBreakGlassPastItsEnd
        exp_alerts: []
      - eval_time: 3m
        alertname: RevolveBreakGlassPastItsEnd
        exp_alerts:
          - exp_labels: {severity: 'critical', job: 'revolve'}
            exp_annotations: {summary: '1 break-glass grants have ended and their users are not removed.', runbook: revolve help RevolveBreakGlassPastItsEnd}
