# promtool test rules examples/monitoring/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: the first loss of a process
    interval: 15s
    input_series:
      - series: 'holdfast_lock_losses_total{group="deploy",kind="lock",reason="expired",instance="a"}'
        values: '0x20 1x100'
    alert_rule_test:
      - eval_time: 6m
        alertname: LockLost
        exp_alerts:
          - exp_labels: { severity: warning, group: deploy, reason: expired }
            exp_annotations:
              summary: 'A lease on deploy was lost: expired'
              description: 'The work may have overlapped with another holder. Check whether the resource enforces fencing tokens.'
              runbook_url: 'docs/troubleshooting.md#lost-lease'
  - name: an election that has a leader and a waiting candidate
    interval: 1m
    input_series:
      - series: 'holdfast_lock_pending_requests{group="scheduler",kind="election",instance="b"}'
        values: '1x100'
    alert_rule_test:
      - eval_time: 40m
        alertname: LockStuck
        exp_alerts: []
  - name: callers wait, and none was ever granted the lock
    interval: 1m
    input_series:
      - series: 'holdfast_lock_pending_requests{group="job",kind="lock",instance="b"}'
        values: '3x100'
    alert_rule_test:
      - eval_time: 40m
        alertname: LockStuck
        exp_alerts:
          - exp_labels: { severity: warning, group: job }
            exp_annotations:
              summary: 'Callers are waiting for job, and none has acquired it for ten minutes'
              description: 'holdfast ls shows who holds it, and holdfast release NAME --request asks the holder to release it.'
              runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
  - name: callers time out after ten seconds, often between two scrapes
    interval: 1m
    input_series:
      - series: 'holdfast_lock_pending_requests{group="page",kind="lock",instance="b"}'
        values: '1 0 0 1 0 1 0 0 1 0 0 1 0 1 0 0 1 0 0 1 0 1 0 0 1 0 0 1 0 1 0 0 1 0 0 1 0 1 0 0 1'
      - series: 'holdfast_lock_wait_time_seconds_count{group="page",kind="lock",outcome="timeout",instance="b"}'
        values: '0+2x40'
    alert_rule_test:
      - eval_time: 40m
        alertname: LockStuck
        exp_alerts:
          - exp_labels: { severity: warning, group: page }
            exp_annotations:
              summary: 'Callers are waiting for page, and none has acquired it for ten minutes'
              description: 'holdfast ls shows who holds it, and holdfast release NAME --request asks the holder to release it.'
              runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
  - name: a forgotten pause alerts, and a job that is not paused does not
    interval: 1m
    input_series:
      - series: 'holdfast_job_paused_timestamp_seconds{job_name="invoices",instance="a"}'
        values: '60x1500'
      - series: 'holdfast_job_paused_timestamp_seconds{job_name="report",instance="a"}'
        values: '0x1500'
    alert_rule_test:
      - eval_time: 23h
        alertname: JobPaused
        exp_alerts: []
      - eval_time: 25h
        alertname: JobPaused
        exp_alerts:
          - exp_labels: { severity: warning, job_name: invoices }
            exp_annotations:
              summary: 'invoices has been paused for a day'
              description: 'holdfast show NAME prints who paused it and why. holdfast job resume NAME ends the pause.'
              runbook_url: 'docs/troubleshooting.md#paused-job'
  - name: a hold alerts after five minutes, until its release
    interval: 1m
    input_series:
      - series: 'holdfast_lock_oldest_hold_seconds{group="order",kind="lock",instance="a"}'
        values: '0+60x10 0x10'
    alert_rule_test:
      - eval_time: 5m
        alertname: LockHeldTooLong
        exp_alerts: []
      - eval_time: 6m
        alertname: LockHeldTooLong
        exp_alerts:
          - exp_labels: { severity: warning, group: order, kind: lock, instance: a }
            exp_annotations:
              summary: 'a has held a lock of order for over five minutes'
              description: 'Search its log for HOLDFAST_LONG_HOLD. If the hold is intended, set maxHold.'
              runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
      - eval_time: 11m
        alertname: LockHeldTooLong
        exp_alerts: []
  - name: one stuck name alerts while others work, unlike a moving queue, a burst of timeouts or a few of them
    interval: 1m
    input_series:
      - series: 'holdfast_lock_wait_time_seconds_count{group="timeouts",kind="lock",outcome="acquired",instance="a"}'
        values: '0+60x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="moving",kind="lock",outcome="acquired",instance="a"}'
        values: '0+60x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="burst",kind="lock",outcome="acquired",instance="a"}'
        values: '0+60x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="timeouts",kind="lock",outcome="timeout",instance="a"}'
        values: '0+2x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="burst",kind="lock",outcome="timeout",instance="a"}'
        values: '0x15 10+10x4 50x20'
      - series: 'holdfast_lock_pending_requests{group="moving",kind="lock",instance="a"}'
        values: '5x40'
      - series: 'holdfast_lock_wait_time_seconds_sum{group="moving",kind="lock",outcome="acquired",instance="a"}'
        values: '0+300x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="few",kind="lock",outcome="acquired",instance="a"}'
        values: '0+60x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="few",kind="lock",outcome="timeout",instance="a"}'
        values: '0x3 1x3 2x3 3x3 4x3 5x20'
    alert_rule_test:
      - eval_time: 23m
        alertname: LockWaitersBlocked
        exp_alerts:
          - exp_labels: { severity: warning, group: timeouts }
            exp_annotations:
              summary: '3.226% of the calls for timeouts time out'
              description: 'One name may be stuck or overloaded. holdfast ls shows the waiters, and who blocks them.'
              runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
  - name: leaders that keep failing alert until they recover, also in turns, unlike one burst
    interval: 1m
    input_series:
      - series: 'holdfast_leader_failures_total{group="broken",kind="election",instance="a"}'
        values: '1+8x20 161x20'
      - series: 'holdfast_leader_failures_total{group="turns",kind="election",instance="a"}'
        values: '0 1x11 2x27'
      - series: 'holdfast_leader_failures_total{group="turns",kind="election",instance="b"}'
        values: '0x6 1x11 2x21'
      - series: 'holdfast_leader_failures_total{group="restart",kind="election",instance="a"}'
        values: '0x10 4 9x28'
    alert_rule_test:
      - eval_time: 18m
        alertname: LeaderFailing
        exp_alerts:
          - exp_labels: { severity: warning, group: broken }
            exp_annotations:
              summary: 'The leader of broken keeps failing'
              description: 'Its work throws, so it resigns and campaigns again. Search the logs for HOLDFAST_CAMPAIGN_RETRYING.'
              runbook_url: 'docs/troubleshooting.md#a-leader-keeps-failing'
          - exp_labels: { severity: warning, group: turns }
            exp_annotations:
              summary: 'The leader of turns keeps failing'
              description: 'Its work throws, so it resigns and campaigns again. Search the logs for HOLDFAST_CAMPAIGN_RETRYING.'
              runbook_url: 'docs/troubleshooting.md#a-leader-keeps-failing'
      - eval_time: 35m
        alertname: LeaderFailing
        exp_alerts: []

  # Each alert in its incident, beside a healthy environment. No other alert may fire.
  - name: an outage is no stuck lock, missing leader or missing job status
    interval: 1m
    input_series:
      - series: 'holdfast_server_failures_total{cluster="eu",namespace="production",instance="a"}'
        values: '0x5 10+10x54'
      - series: 'holdfast_lock_pending_requests{cluster="eu",namespace="production",instance="a",group="order",kind="lock"}'
        values: '0x5 3x54'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="a",group="order",kind="lock",outcome="acquired"}'
        values: '0+60x5 300x54'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="a",election="outbox"}'
        values: '1x5 0x54'
      - series: 'holdfast_server_failures_total{cluster="eu",namespace="staging",instance="a"}'
        values: '0x60'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="staging",instance="a",group="order",kind="lock",outcome="acquired"}'
        values: '0+60x60'
      - series: 'holdfast_leader_status{cluster="eu",namespace="staging",instance="a",election="outbox"}'
        values: '1x60'
      - series: 'holdfast_job_running{cluster="eu",namespace="production",instance="a",job_name="sync"}'
        values: '0x60'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="idle"}'
        values: '1x5 stale'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="LockServerUnavailable",alertstate="firing",severity="critical",cluster="eu",namespace="production"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 18m
        exp_samples:
          - labels: 'ALERTS{alertname="LockServerUnavailable",alertstate="firing",severity="critical",cluster="eu",namespace="production"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="LockServerUnavailable",alertstate="firing",severity="critical",cluster="eu",namespace="production"}'
            value: 1
  - name: a server is so slow that most calls fail
    interval: 1m
    input_series:
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="a",group="order",kind="lock",outcome="error",error="UNAVAILABLE"}'
        values: '_x5 1+50x54'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="a",group="order",kind="lock",outcome="acquired"}'
        values: '0+1x60'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="a",group="order",kind="lock",outcome="timeout"}'
        values: '0+5x60'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="staging",instance="a",group="order",kind="lock",outcome="acquired"}'
        values: '0+60x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="LockServerUnavailable",alertstate="firing",severity="critical",cluster="eu",namespace="production"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="LockServerUnavailable",alertstate="firing",severity="critical",cluster="eu",namespace="production"}'
            value: 1
  - name: a lease is lost
    interval: 1m
    input_series:
      - series: 'holdfast_lock_losses_total{cluster="eu",namespace="production",instance="a",group="order",kind="lock",reason="expired"}'
        values: '0x10 1x49'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="staging",instance="a",group="order",kind="lock",outcome="acquired"}'
        values: '0+60x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="LockLost",alertstate="firing",severity="warning",cluster="eu",namespace="production",group="order",reason="expired"}'
            value: 1
  - name: a holder hangs
    interval: 1m
    input_series:
      - series: 'holdfast_lock_oldest_hold_seconds{cluster="eu",namespace="production",instance="a",group="order",kind="lock"}'
        values: '0+60x60'
      - series: 'holdfast_lock_oldest_hold_seconds{cluster="eu",namespace="staging",instance="a",group="order",kind="lock"}'
        values: '0x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="LockHeldTooLong",alertstate="firing",severity="warning",cluster="eu",namespace="production",instance="a",group="order",kind="lock"}'
            value: 1
  - name: a lock is stuck, and works in another cluster
    interval: 1m
    input_series:
      - series: 'holdfast_lock_pending_requests{cluster="eu",namespace="production",instance="a",group="order",kind="lock"}'
        values: '3x60'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="us",namespace="production",instance="a",group="order",kind="lock",outcome="acquired"}'
        values: '0+60x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="LockStuck",alertstate="firing",severity="warning",cluster="eu",namespace="production",group="order"}'
            value: 1
  - name: one name of a group is stuck
    interval: 1m
    input_series:
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="a",group="order",kind="lock",outcome="timeout"}'
        values: '0+2x60'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="a",group="order",kind="lock",outcome="acquired"}'
        values: '0+60x60'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="staging",instance="a",group="order",kind="lock",outcome="acquired"}'
        values: '0+60x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="LockWaitersBlocked",alertstate="firing",severity="warning",cluster="eu",namespace="production",group="order"}'
            value: 1
  - name: each leader fails after a while
    interval: 1m
    input_series:
      - series: 'holdfast_leader_failures_total{cluster="eu",namespace="production",instance="a",group="outbox",kind="election"}'
        values: '0+1x60'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="a",election="outbox"}'
        values: '1x60'
      - series: 'holdfast_leader_failures_total{cluster="eu",namespace="staging",instance="a",group="outbox",kind="election"}'
        values: '0x60'
      - series: 'holdfast_leader_status{cluster="eu",namespace="staging",instance="a",election="outbox"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="LeaderFailing",alertstate="firing",severity="warning",cluster="eu",namespace="production",group="outbox"}'
            value: 1
  - name: the candidates have never had a leader
    interval: 1m
    input_series:
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="a",election="outbox"}'
        values: '0x60'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="b",election="outbox"}'
        values: '0x60'
      - series: 'holdfast_leader_status{cluster="eu",namespace="staging",instance="a",election="outbox"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="LeaderMissing",alertstate="firing",severity="critical",cluster="eu",namespace="production",election="outbox"}'
            value: 1
  - name: two replicas lead
    interval: 1m
    input_series:
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="a",election="outbox"}'
        values: '1x60'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="b",election="outbox"}'
        values: '1x60'
      - series: 'holdfast_leader_status{cluster="eu",namespace="staging",instance="a",election="outbox"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="SeveralLeaders",alertstate="firing",severity="critical",cluster="eu",namespace="production",election="outbox"}'
            value: 1
  - name: a job is no longer started, and alerts until it is removed
    interval: 1m
    input_series:
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="idle"}'
        values: '1x9 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="missed"}'
        values: '_x10 1x30 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="staging",instance="a",job_name="sync",status="idle"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 24m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 26m
        exp_samples:
          - labels: 'ALERTS{alertname="JobNeedsAttention",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="sync",status="missed"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 46m
        exp_samples: []
  - name: a job keeps failing, and alerts once although two replicas report it
    interval: 1m
    input_series:
      - series: 'holdfast_job_running{cluster="eu",namespace="production",instance="a",job_name="sync"}'
        values: '1x60'
      - series: 'holdfast_job_failures_total{cluster="eu",namespace="production",instance="a",job_name="sync"}'
        values: '0x10 1+1x49'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="failing"}'
        values: '_x10 1x50'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="b",job_name="sync",status="failing"}'
        values: '_x10 1x50'
      - series: 'holdfast_job_status{cluster="eu",namespace="staging",instance="a",job_name="sync",status="idle"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 50m
        exp_samples:
          - labels: 'ALERTS{alertname="JobNeedsAttention",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="sync",status="failing"}'
            value: 1
  - name: a run is overdue
    interval: 1m
    input_series:
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="running"}'
        values: '1x9 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="overdue"}'
        values: '_x10 1x50'
      - series: 'holdfast_job_status{cluster="eu",namespace="staging",instance="a",job_name="sync",status="idle"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="JobNeedsAttention",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="sync",status="overdue"}'
            value: 1
  - name: each run hangs until its maxHold, so that no status lasts
    interval: 1m
    input_series:
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="overdue"}'
        values: '1x8 stale _x8 1x8 stale _x8 1x8'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="failing"}'
        values: '_x9 1x8 stale _x8 1x8 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="staging",instance="a",job_name="sync",status="idle"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="JobNeedsAttention",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="sync",status="overdue"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 34m
        exp_samples:
          - labels: 'ALERTS{alertname="JobNeedsAttention",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="sync",status="failing"}'
            value: 1
  - name: a service with a job does not pass locks, until a deploy adds the option
    interval: 1m
    input_series:
      - series: 'holdfast_job_running{cluster="eu",namespace="production",instance="a",job_name="sync"}'
        values: '0x60'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="sync",status="idle"}'
        values: '_x40 1x20'
      - series: 'holdfast_job_status{cluster="eu",namespace="staging",instance="a",job_name="sync",status="idle"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 29m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 31m
        exp_samples:
          - labels: 'ALERTS{alertname="JobStatusMissing",alertstate="firing",severity="warning",cluster="eu",namespace="production"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 41m
        exp_samples: []
  - name: a failing job of a crontab is paused and forgotten, and its exporter restarts
    interval: 1m
    input_series:
      - series: 'holdfast_job_paused_timestamp_seconds{cluster="eu",namespace="production",instance="a",job_name="backup"}'
        values: '60x1498 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="backup",status="failing"}'
        values: '1x1500'
      - series: 'holdfast_job_paused_timestamp_seconds{cluster="eu",namespace="staging",instance="a",job_name="backup"}'
        values: '0x1500'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 23h
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25h
        exp_samples:
          - labels: 'ALERTS{alertname="JobPaused",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="backup"}'
            value: 1
  - name: a job of a crontab fails, hangs and is missed, while its exporter is replaced, until it recovers
    interval: 1m
    input_series:
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="a",job_name="backup",status="failing"}'
        values: '1x9 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="b",job_name="backup",status="overdue"}'
        values: '_x13 1x5 0x41'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="b",job_name="backup",status="missed"}'
        values: '_x19 1x20 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="b",job_name="backup",status="idle"}'
        values: '_x40 1x20'
      - series: 'holdfast_job_paused_timestamp_seconds{cluster="eu",namespace="production",instance="b",job_name="backup"}'
        values: '_x13 0x47'
      - series: 'holdfast_job_status{cluster="eu",namespace="staging",instance="a",job_name="backup",status="idle"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="JobNeedsAttention",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="backup",status="missed"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 39m
        exp_samples:
          - labels: 'ALERTS{alertname="JobNeedsAttention",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="backup",status="missed"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 46m
        exp_samples: []
  - name: a resumed job is missed, although an idle replica still reports its pause
    interval: 1m
    input_series:
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="exporter",job_name="sync",status="missed"}'
        values: '1x60'
      - series: 'holdfast_job_paused_timestamp_seconds{cluster="eu",namespace="production",instance="exporter",job_name="sync"}'
        values: '0x60'
      - series: 'holdfast_job_paused_timestamp_seconds{cluster="eu",namespace="production",instance="idle",job_name="sync"}'
        values: '5x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="JobNeedsAttention",alertstate="firing",severity="warning",cluster="eu",namespace="production",job_name="sync",status="missed"}'
            value: 1
  - name: a failover and a failback of 20 s or 60 s each, 150 s apart, do not page
    interval: 15s
    input_series:
      - series: 'holdfast_server_failures_total{cluster="us",namespace="production",instance="a"}'
        values: '0x39 10+10x4 50x4 60+10x4 100x60'
      - series: 'holdfast_server_failures_total{cluster="eu",namespace="production",instance="a"}'
        values: '0x40 10 30x8 40 60x60'
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[25m])
        eval_time: 25m
        exp_samples: []

  # The server restarts in minute 11. In minute 30, a rolling deploy interrupts a job, a holder and the leaders. The samples
  # of one old leader get no staleness marker, as if they were pushed.
  - name: no alert fires in healthy events
    interval: 1m
    input_series:
      - series: 'holdfast_server_failures_total{cluster="eu",namespace="production",instance="old"}'
        values: '0x10 4 6x18 stale'
      - series: 'holdfast_server_failures_total{cluster="eu",namespace="production",instance="new"}'
        values: '_x30 1x90'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="old",group="order",kind="lock",outcome="error",error="UNAVAILABLE"}'
        values: '_x11 2 3x18 stale'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="old",group="order",kind="lock",outcome="acquired"}'
        values: '0+60x30 stale'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="new",group="order",kind="lock",outcome="acquired"}'
        values: '_x30 0+60x90'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="old",group="order",kind="lock",outcome="timeout"}'
        values: '_x29 1 2 stale'
      - series: 'holdfast_lock_wait_time_seconds_count{cluster="eu",namespace="production",instance="old",group="order",kind="lock",outcome="aborted"}'
        values: '_x30 3 stale'
      - series: 'holdfast_lock_wait_time_seconds_sum{cluster="eu",namespace="production",instance="old",group="order",kind="lock",outcome="acquired"}'
        values: '0+120x30 stale'
      - series: 'holdfast_lock_wait_time_seconds_sum{cluster="eu",namespace="production",instance="new",group="order",kind="lock",outcome="acquired"}'
        values: '_x30 0+120x90'
      - series: 'holdfast_lock_pending_requests{cluster="eu",namespace="production",instance="old",group="order",kind="lock"}'
        values: '2x30 stale'
      - series: 'holdfast_lock_pending_requests{cluster="eu",namespace="production",instance="new",group="order",kind="lock"}'
        values: '_x30 2x90'
      - series: 'holdfast_lock_pending_requests{cluster="eu",namespace="production",instance="standby",group="outbox",kind="election"}'
        values: '1x120'
      - series: 'holdfast_lock_oldest_hold_seconds{cluster="eu",namespace="production",instance="old",group="order",kind="lock"}'
        values: '1x30 stale'
      - series: 'holdfast_lock_oldest_hold_seconds{cluster="eu",namespace="production",instance="new",group="order",kind="lock"}'
        values: '_x30 1x90'
      - series: 'holdfast_lock_losses_total{cluster="eu",namespace="production",instance="old",group="order",kind="lock",reason="closed"}'
        values: '0x29 1 stale'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="old",election="outbox"}'
        values: '1x30'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="new",election="outbox"}'
        values: '_x30 0 1x89'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="standby",election="outbox"}'
        values: '0x120'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="old",election="relay"}'
        values: '1x27 stale'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="new",election="relay"}'
        values: '_x30 0 0 1x88'
      - series: 'holdfast_leader_failures_total{cluster="eu",namespace="production",instance="old",group="outbox",kind="election"}'
        values: '0x30 stale'
      - series: 'holdfast_leader_failures_total{cluster="eu",namespace="production",instance="new",group="outbox",kind="election"}'
        values: '_x30 0 1x89'
      - series: 'holdfast_job_running{cluster="eu",namespace="production",instance="old",job_name="sync"}'
        values: '0x29 1 stale'
      - series: 'holdfast_job_running{cluster="eu",namespace="production",instance="new",job_name="sync"}'
        values: '_x30 0 0 1x2 0x55 1 0x28'
      - series: 'holdfast_job_failures_total{cluster="eu",namespace="production",instance="old",job_name="sync"}'
        values: '0x29 1 stale'
      - series: 'holdfast_job_failures_total{cluster="eu",namespace="production",instance="new",job_name="sync"}'
        values: '_x30 0x90'
      - series: 'holdfast_job_paused_timestamp_seconds{cluster="eu",namespace="production",instance="old",job_name="sync"}'
        values: '0x19 1200x5 0x4 stale'
      - series: 'holdfast_job_paused_timestamp_seconds{cluster="eu",namespace="production",instance="new",job_name="sync"}'
        values: '_x30 0x90'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="old",job_name="backup",status="idle"}'
        values: '1x24 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="old",job_name="backup",status="failing"}'
        values: '_x25 1x5 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="new",job_name="backup",status="failing"}'
        values: '_x30 _ 1x3 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="new",job_name="backup",status="idle"}'
        values: '_x30 _x5 1x85'
      - series: 'holdfast_leader_status{cluster="eu",namespace="staging",instance="a",election="outbox"}'
        values: '1x120'
      # The deploy removes the job "legacy", which an operator removes from the server ten minutes later.
      - series: 'holdfast_job_running{cluster="eu",namespace="production",instance="old",job_name="legacy"}'
        values: '0x30 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="old",job_name="legacy",status="idle"}'
        values: '1x30 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="new",job_name="legacy",status="missed"}'
        values: '_x32 1x8 stale'
      # Another environment removes its last job in minute 20, without a restart.
      - series: 'holdfast_job_running{cluster="eu",namespace="tenants",instance="a",job_name="sync"}'
        values: '0x120'
      - series: 'holdfast_job_status{cluster="eu",namespace="tenants",instance="a",job_name="sync",status="idle"}'
        values: '1x19 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="tenants",instance="a"}'
        values: '0x120'
      # The deploy retires the election "legacy". Its standby stops last.
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="old",election="legacy"}'
        values: '1x30 stale'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="standby",election="legacy"}'
        values: '0x32 stale'
      # A third environment scales to zero in minute 20. In minute 90, it returns, and its job catches up.
      - series: 'holdfast_leader_status{cluster="eu",namespace="preview",instance="a",election="outbox"}'
        values: '1x19 stale _x69 0 1x29'
      - series: 'holdfast_job_running{cluster="eu",namespace="preview",instance="a",job_name="sync"}'
        values: '0x19 stale _x69 0 1 0x28'
      - series: 'holdfast_job_status{cluster="eu",namespace="preview",instance="a",job_name="sync",status="idle"}'
        values: '1x19 stale _x71 1x28'
      - series: 'holdfast_job_status{cluster="eu",namespace="preview",instance="a",job_name="sync",status="missed"}'
        values: '_x91 1 stale'
      # One slow run is overdue from minute 50 to 62.
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="new",job_name="sync",status="idle"}'
        values: '_x31 1x8 stale _x22 1x57'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="new",job_name="sync",status="running"}'
        values: '_x40 1x9 stale'
      - series: 'holdfast_job_status{cluster="eu",namespace="production",instance="new",job_name="sync",status="overdue"}'
        values: '_x50 1x12 stale'
      # Prometheus misses the scrape of a leader in minute 70. Its counters have old increments.
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="unscraped",election="billing"}'
        values: '1x69 stale 1x49'
      - series: 'holdfast_leader_status{cluster="eu",namespace="production",instance="standby",election="billing"}'
        values: '0x120'
      - series: 'holdfast_lock_losses_total{cluster="eu",namespace="production",instance="unscraped",group="order",kind="lock",reason="expired"}'
        values: '1x69 stale 1x49'
      - series: 'holdfast_server_failures_total{cluster="eu",namespace="production",instance="unscraped"}'
        values: '5x69 stale 5x49'
      # The server fails over in minute 100, and back 150 s later.
      - series: 'holdfast_server_failures_total{cluster="eu",namespace="production",instance="standby"}'
        values: '0x99 30x2 60x17'
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[2h])
        eval_time: 2h
        exp_samples: []
