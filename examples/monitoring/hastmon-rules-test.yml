# Tests that the alerts fire when they should, and no earlier. Run: promtool test rules hastmon-rules-test.yml

rule_files:
  - hastmon-rules.yml

evaluation_interval: 15s

tests:
  - name: a failover and nothing else
    interval: 15s
    input_series:
      - series: 'hastmon_role{instance="a",resource="web",role="primary"}'
        values: "1x20 0x60"
      - series: 'hastmon_state{instance="a",resource="web",state="run"}'
        values: "1x20 0x60"
      - series: 'hastmon_role{instance="b",resource="web",role="primary"}'
        values: "0x21 1x59"
      - series: 'hastmon_state{instance="b",resource="web",state="run"}'
        values: "0x21 1x59"
      # A witness reports the state of the resource for the whole cluster.
      - series: 'hastmon_role{instance="w",resource="web",role="primary"}'
        values: "0x80"
      - series: 'hastmon_state{instance="w",resource="web",state="run"}'
        values: "1x80"
      - series: 'hastmon_failovers_total{instance="b",resource="web"}'
        values: "0x21 1x59"
    alert_rule_test:
      - {eval_time: 4m, alertname: HastmonNobodyRuns}
      - {eval_time: 4m, alertname: HastmonFailover}
      - {eval_time: 6m, alertname: HastmonNobodyRuns}
      - {eval_time: 6m, alertname: HastmonTwoRun}
      - eval_time: 6m
        alertname: HastmonFailover
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, resource: web}
            exp_annotations: {summary: "b has taken over web"}

  - name: nobody runs it
    interval: 15s
    input_series:
      - series: 'hastmon_role{instance="a",resource="web",role="primary"}'
        values: "0x20"
      - series: 'hastmon_state{instance="a",resource="web",state="run"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 2m
        alertname: HastmonNobodyRuns
        exp_alerts:
          - exp_labels: {severity: page, resource: web}
            exp_annotations:
              summary: "No node runs web"
              description: "Run on each node: hastmonctl status web, hastmonctl history --since 30m --resource web"

  - name: votes
    interval: 15s
    input_series:
      - series: 'hastmon_voters{instance="a",resource="web"}'
        values: "3x80"
      - series: 'hastmon_votes_reachable{instance="a",resource="web"}'
        values: "2x60 1x20"
      # A node in the role init reaches no voters, which is not a fault.
      - series: 'hastmon_voters{instance="b",resource="web"}'
        values: "3x80"
      - series: 'hastmon_votes_reachable{instance="b",resource="web"}'
        values: "0x80"
    alert_rule_test:
      - {eval_time: 14m, alertname: HastmonNoTakeoverPossible}
      - eval_time: 14m
        alertname: HastmonVoteMissing
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, resource: web}
            exp_annotations: {summary: "a reaches only 2 of the voters for web"}
      - eval_time: 18m
        alertname: HastmonNoTakeoverPossible
        exp_alerts:
          - exp_labels: {severity: page, instance: a, resource: web}
            exp_annotations: {summary: "a cannot reach a quorum of the voters for web"}

  - name: paused
    interval: 5m
    input_series:
      - series: 'hastmon_paused{instance="a",resource="web"}'
        values: "0x1 1x60"
      - series: 'hastmon_paused{instance="b",resource="web"}'
        values: "0x1 1x60"
      - series: 'hastmon_lease_held{instance="a",resource="web"}'
        values: "1x61"
      - series: 'hastmon_lease_held{instance="b",resource="web"}'
        values: "0x61"
      - series: 'hastmon_voters{instance="a",resource="web"}'
        values: "3x61"
      - series: 'hastmon_votes_kept{instance="a",resource="web"}'
        values: "0x1 3x30 1x30"
    alert_rule_test:
      - {eval_time: 2h, alertname: HastmonPausedLong}
      - {eval_time: 2h, alertname: HastmonPausedVotesMissing}
      - eval_time: 4h30m
        alertname: HastmonPausedLong
        exp_alerts:
          - exp_labels: {severity: ticket, resource: web}
            exp_annotations:
              summary: "web has been paused for more than 4 hours and will not fail over"
              description: "To see who paused it: hastmonctl status web. To end the pause: hastmonctl resume web"
      - eval_time: 4h30m
        alertname: HastmonPausedVotesMissing
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, resource: web}
            exp_annotations:
              summary: "web is paused, but no quorum has pinned its votes for a"
              description: "Despite the pause, the resource is stopped if hastmon stops or the lease expires."

  - name: slow and late
    interval: 15s
    input_series:
      - series: 'hastmon_heartbeat_interval_seconds{instance="a",resource="web"}'
        values: "1x100"
      - series: 'hastmon_heartbeat_lateness_seconds{instance="a",resource="web"}'
        values: "0.75x100"
      - series: 'hastmon_hook_duration_seconds_bucket{instance="a",resource="web",hook="status",le="0.5"}'
        values: "0x100"
      - series: 'hastmon_hook_duration_seconds_bucket{instance="a",resource="web",hook="status",le="1"}'
        values: "0+15x100"
      - series: 'hastmon_hook_duration_seconds_bucket{instance="a",resource="web",hook="status",le="+Inf"}'
        values: "0+15x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: HastmonLate
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, resource: web}
            exp_annotations: {summary: "hastmon on a sends heartbeats 750ms late: an overloaded host can be mistaken for a dead one"}
      - eval_time: 20m
        alertname: HastmonStatusSlow
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, resource: web}
            exp_annotations: {summary: "status of web takes 975ms on a"}

  - name: a check fails between restarts
    interval: 15s
    input_series:
      - series: 'hastmon_probe_failing{instance="a",resource="web",keyword="check",probe="http://127.0.0.1/"}'
        values: "0x7 1 1 0 1 0x40"
    alert_rule_test:
      - {eval_time: 1m, alertname: HastmonProbeFailing}
      - eval_time: 2m30s
        alertname: HastmonProbeFailing
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, resource: web, keyword: check, probe: "http://127.0.0.1/"}
            exp_annotations: {summary: "check http://127.0.0.1/ of web has failed on a"}
      - {eval_time: 10m, alertname: HastmonProbeFailing}

  - name: a replica is lost
    interval: 1m
    input_series:
      - {series: 'hastmon_lease_held{instance="a",resource="db"}', values: "1x20"}
      - {series: 'hastmon_copy_in_sync{instance="a",resource="db",copy="a"}', values: "1x20"}
      - {series: 'hastmon_copy_in_sync{instance="a",resource="db",copy="b"}', values: "1x4 0x15"}
      - {series: 'hastmon_copy_up{instance="a",resource="db",copy="b"}', values: "1x4 0x15"}
      - {series: 'hastmon_standby_problem{instance="a",resource="db",standby="b",cause="port"}', values: "1x20"}
    alert_rule_test:
      - eval_time: 11m
        alertname: HastmonStandbyNotReady
        exp_alerts:
          - exp_labels: {severity: ticket, resource: db, standby: b, cause: port}
            exp_annotations: {summary: "b is not ready to run db: port"}
      - {eval_time: 4m, alertname: HastmonOnlyOneCopyInSync}
      - eval_time: 8m
        alertname: HastmonOnlyOneCopyInSync
        exp_alerts:
          - exp_labels: {severity: page, resource: db}
            exp_annotations: {summary: "Only the primary has all data of db, so no other node can take over"}
      - {eval_time: 8m, alertname: HastmonReplicaDown}
      - eval_time: 16m
        alertname: HastmonReplicaDown
        exp_alerts:
          - exp_labels: {severity: ticket, resource: db, copy: b}
            exp_annotations: {summary: "The copy of db on b is not replicating"}
