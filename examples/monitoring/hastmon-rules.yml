# Prometheus alerts for hastmon. Severity "page" needs action at once; "ticket" can wait. Check changes with: promtool check rules FILE
# The first three alerts require one Prometheus server to scrape all nodes of a resource.

groups:
  - name: hastmon
    rules:
      - alert: HastmonNobodyRuns
        expr: sum by (resource) (hastmon_state{state="run"} * on (instance, resource) hastmon_role{role="primary"}) < 1 unless on (resource) hastmon_stopped == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No node runs {{ $labels.resource }}"
          description: "Run on each node: hastmonctl status {{ $labels.resource }}, hastmonctl history --since 30m --resource {{ $labels.resource }}"

      - alert: HastmonTwoRun
        expr: sum by (resource) (hastmon_state{state="run"} * on (instance, resource) hastmon_role{role="primary"}) > 1
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} nodes run {{ $labels.resource }} at once"
          description: "Data that they write may be lost or corrupted. (A single scrape during a switchover cannot trigger this alert.)"

      - alert: HastmonNodeGone
        expr: up{job="hastmon"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "hastmon on {{ $labels.instance }} cannot be scraped"

      - alert: HastmonStopFailed
        expr: hastmon_state{state="failed"} == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.resource }} could not be stopped on {{ $labels.instance }} and may still run there"
          description: "Stop the resource by hand. hastmon detects that at the next heartbeat."

      - alert: HastmonForced
        expr: hastmon_lease_forced == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} runs {{ $labels.resource }} without a quorum, because an operator forced it"

      - alert: HastmonPausedLong
        expr: max by (resource) (hastmon_paused) == 1
        for: 4h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.resource }} has been paused for more than 4 hours and will not fail over"
          description: "To see who paused it: hastmonctl status {{ $labels.resource }}. To end the pause: hastmonctl resume {{ $labels.resource }}"

      - alert: HastmonDrainedLong
        expr: max by (instance) (hastmon_drained) == 1
        for: 1d
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has been drained for over a day and takes nothing over"
          description: "To end the drain: hastmonctl undrain NODE"

      - alert: HastmonPausedVotesMissing
        expr: hastmon_paused == 1 and (hastmon_lease_held == 1) and hastmon_votes_kept * 2 <= hastmon_voters
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.resource }} is paused, but no quorum has pinned its votes for {{ $labels.instance }}"
          description: "Despite the pause, the resource is stopped if hastmon stops or the lease expires."

      - alert: HastmonNoTakeoverPossible
        expr: (hastmon_votes_reachable > 0) * 2 <= hastmon_voters
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum of the voters for {{ $labels.resource }}"

      - alert: HastmonVoteMissing
        expr: (hastmon_votes_reachable > 0) < hastmon_voters
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} reaches only {{ $value }} of the voters for {{ $labels.resource }}"

      - alert: HastmonFailover
        expr: increase(hastmon_failovers_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has taken over {{ $labels.resource }}"

      - alert: HastmonFlapping
        expr: sum by (resource) (increase(hastmon_failovers_total[1h])) > 3
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.resource }} has failed over more than 3 times in an hour"

      - alert: HastmonLeaseLost
        expr: increase(hastmon_events_total{kind="lease_lost"}[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has lost a lease: a quorum did not reply in time"

      - alert: HastmonVotesNotRecorded
        expr: min by (instance) (hastmon_gives_votes) == 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot vote: check its state directory"

      - alert: HastmonHookFails
        expr: increase(hastmon_hook_failures_total{hook=~"start|stop"}[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.hook }} of {{ $labels.resource }} fails on {{ $labels.instance }}"
          description: "To see its output: hastmonctl history --since 15m --resource {{ $labels.resource }}"

      - alert: HastmonStatusSlow
        expr: >-
          histogram_quantile(0.95, sum by (instance, resource, le) (rate(hastmon_hook_duration_seconds_bucket{hook="status"}[10m])))
          > on (instance, resource) hastmon_heartbeat_interval_seconds / 2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "status of {{ $labels.resource }} takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"

      - alert: HastmonLate
        expr: hastmon_heartbeat_lateness_seconds > hastmon_heartbeat_interval_seconds / 2
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "hastmon on {{ $labels.instance }} sends heartbeats {{ $value | humanizeDuration }} late: an overloaded host can be mistaken for a dead one"

      - alert: HastmonWorkerStuck
        expr: hastmon_worker_silent_seconds > 0
        for: 30s
        labels: {severity: ticket}
        annotations:
          summary: "The worker of {{ $labels.resource }} on {{ $labels.instance }} does not respond"

      - alert: HastmonProbeFailing
        # Each restart in place resets a check, so look back instead of waiting for an unbroken failure.
        expr: max_over_time(hastmon_probe_failing[5m]) == 1
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.keyword }} {{ $labels.probe }} of {{ $labels.resource }} has failed on {{ $labels.instance }}"

      - alert: HastmonOnlyOneCopyInSync
        expr: sum by (resource) (hastmon_copy_in_sync and on (instance, resource) hastmon_lease_held == 1) == 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Only the primary has all data of {{ $labels.resource }}, so no other node can take over"

      - alert: HastmonReplicaDown
        expr: max by (resource, copy) (hastmon_copy_up) == 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The copy of {{ $labels.resource }} on {{ $labels.copy }} is not replicating"

      - alert: HastmonStandbyNotReady
        expr: max by (resource, standby, cause) (hastmon_standby_problem) == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.standby }} is not ready to run {{ $labels.resource }}: {{ $labels.cause }}"

      - alert: HastmonRefusesCallers
        expr: sum by (instance) (rate(hastmon_refused_callers_total[10m])) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing connections: a wrong key or address, or a port scan"

      - alert: HastmonHistoryIncomplete
        expr: >-
          increase(hastmon_events_lost_total[1h]) > 0
          or on (instance) increase(hastmon_events_total{kind="history_failed"}[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "The history of {{ $labels.instance }} is incomplete"

      - alert: HastmonNotifyFails
        expr: increase(hastmon_notifications_total{result="failed"}[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "The notify script on {{ $labels.instance }} fails"
