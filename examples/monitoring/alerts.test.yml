# promtool test rules examples/monitoring/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: the first loss of a process, whose series begins with 1
    interval: 15s
    input_series:
      - series: 'holdfast_lock_losses_total{group="deploy",kind="lock",reason="expired",instance="a"}'
        values: '_x20 1x100'
    alert_rule_test:
      - eval_time: 6m
        alertname: LockLost
        exp_alerts:
          - exp_labels: { severity: warning, group: deploy, reason: expired }
            exp_annotations:
              summary: 'A lease on deploy was lost: expired'
              description: 'The work may have overlapped with another holder. Check whether the resource enforces fencing tokens.'
              runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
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
  - name: an overdue run is reported by an old or a new process, and the alert ends an hour later
    interval: 1m
    input_series:
      - series: 'holdfast_job_overdue_reports_total{job_name="sync",instance="a"}'
        values: '0x100 1x100'
      - series: 'holdfast_job_overdue_reports_total{job_name="report",instance="b"}'
        values: '_x100 1x100'
      - series: 'holdfast_job_overdue_reports_total{job_name="healthy",instance="b"}'
        values: '_x100 0x100'
    alert_rule_test:
      - eval_time: 110m
        alertname: JobOverdue
        exp_alerts:
          - exp_labels: { severity: warning, job_name: sync }
            exp_annotations:
              summary: 'A run of sync is overdue'
              description: 'No other run can start until it ends. holdfast show NAME prints its process, and the command that stops it.'
          - exp_labels: { severity: warning, job_name: report }
            exp_annotations:
              summary: 'A run of report is overdue'
              description: 'No other run can start until it ends. holdfast show NAME prints its process, and the command that stops it.'
      - eval_time: 190m
        alertname: JobOverdue
        exp_alerts: []
  - name: a weekday job is quiet from Friday to Monday, even with a stale replica, and alerts if its process is gone by then
    interval: 1h
    input_series:
      - series: 'holdfast_job_due_timestamp_seconds{job_name="healthy",instance="a"}'
        values: '0x80'
      - series: 'holdfast_job_due_timestamp_seconds{job_name="healthy",instance="b"}'
        values: '259200x71 345600x8'
      - series: 'holdfast_job_due_timestamp_seconds{job_name="report",instance="a"}'
        values: '259200x3'
    alert_rule_test:
      - eval_time: 50h
        alertname: JobNotSucceeding
        exp_alerts: []
      - eval_time: 72h10m
        alertname: JobNotSucceeding
        exp_alerts: []
      - eval_time: 72h20m
        alertname: JobNotSucceeding
        exp_alerts:
          - exp_labels: { severity: warning, job_name: report }
            exp_annotations:
              summary: 'report is due, and has not succeeded'
              description: 'Its runs fail or hang, or no replica starts it. holdfast show NAME prints its last success and failure.'
  - name: a run may take three hours, but not more than a day
    interval: 1m
    input_series:
      - series: 'holdfast_job_due_timestamp_seconds{job_name="backup",instance="a"}'
        values: '0x180 86400x1259 172800x100'
      - series: 'holdfast_job_running{job_name="backup",instance="a"}'
        values: '1x180 0x1360'
      - series: 'holdfast_job_running{job_name="backup",instance="b"}'
        values: '0x1540'
      - series: 'holdfast_job_due_timestamp_seconds{job_name="hung",instance="a"}'
        values: '0x1540'
      - series: 'holdfast_job_running{job_name="hung",instance="a"}'
        values: '1x1540'
    alert_rule_test:
      - eval_time: 3h
        alertname: JobNotSucceeding
        exp_alerts: []
      - eval_time: 4h
        alertname: JobNotSucceeding
        exp_alerts: []
      - eval_time: 25h
        alertname: JobNotSucceeding
        exp_alerts:
          - exp_labels: { severity: warning, job_name: hung }
            exp_annotations:
              summary: 'hung is due, and has not succeeded'
              description: 'Its runs fail or hang, or no replica starts it. holdfast show NAME prints its last success and failure.'
  - name: a job that runs every minute is quiet, although each scrape finds it due
    interval: 1m
    input_series:
      - series: 'holdfast_job_due_timestamp_seconds{job_name="poll",instance="a"}'
        values: '-30+60x60'
    alert_rule_test:
      - eval_time: 1h
        alertname: JobNotSucceeding
        exp_alerts: []
  - name: a job that keeps running and failing alerts, in a new process too, and one whose retry succeeds does not
    interval: 1m
    input_series:
      - series: 'holdfast_job_due_timestamp_seconds{job_name="sync",instance="a"}'
        values: '0x60'
      - series: 'holdfast_job_running{job_name="sync",instance="a"}'
        values: '1x60'
      - series: 'holdfast_job_failures_total{job_name="sync",instance="a"}'
        values: '0+1x60'
      - series: 'holdfast_job_due_timestamp_seconds{job_name="report",instance="b"}'
        values: '_x10 0x50'
      - series: 'holdfast_job_running{job_name="report",instance="b"}'
        values: '_x10 1x50'
      - series: 'holdfast_job_failures_total{job_name="report",instance="b"}'
        values: '_x10 1x50'
      - series: 'holdfast_job_due_timestamp_seconds{job_name="retried",instance="a"}'
        values: '0x3 86400x56'
      - series: 'holdfast_job_failures_total{job_name="retried",instance="a"}'
        values: '0 1x59'
    alert_rule_test:
      - eval_time: 2m
        alertname: JobFailing
        exp_alerts: []
      - eval_time: 20m
        alertname: JobFailing
        exp_alerts:
          - exp_labels: { severity: warning, job_name: sync }
            exp_annotations:
              summary: 'sync has failed, and has not succeeded since'
              description: 'holdfast show NAME prints the error and the process, whose log has the details.'
          - exp_labels: { severity: warning, job_name: report }
            exp_annotations:
              summary: 'report has failed, and has not succeeded since'
              description: 'holdfast show NAME prints the error and the process, whose log has the details.'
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
  - name: one stuck name alerts while others work, unlike a moving queue or a burst of timeouts
    interval: 1m
    input_series:
      - series: 'holdfast_lock_wait_time_seconds_count{group="timeouts",kind="lock",outcome="acquired",instance="a"}'
        values: '0+60x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="endless",kind="lock",outcome="acquired",instance="a"}'
        values: '0+60x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="moving",kind="lock",outcome="acquired",instance="a"}'
        values: '0+60x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="burst",kind="lock",outcome="acquired",instance="a"}'
        values: '0+60x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="timeouts",kind="lock",outcome="timeout",instance="a"}'
        values: '0+1x40'
      - series: 'holdfast_lock_wait_time_seconds_count{group="burst",kind="lock",outcome="timeout",instance="a"}'
        values: '0x15 10+10x4 50x20'
      - series: 'holdfast_lock_pending_requests{group="endless",kind="lock",instance="a"}'
        values: '1x40'
      - series: 'holdfast_lock_wait_time_seconds_sum{group="endless",kind="lock",outcome="acquired",instance="a"}'
        values: '0+1x40'
      - series: 'holdfast_lock_pending_requests{group="moving",kind="lock",instance="a"}'
        values: '5x40'
      - series: 'holdfast_lock_wait_time_seconds_sum{group="moving",kind="lock",outcome="acquired",instance="a"}'
        values: '0+300x40'
    alert_rule_test:
      - eval_time: 23m
        alertname: LockWaitersBlocked
        exp_alerts:
          - exp_labels: { severity: warning, group: timeouts }
            exp_annotations:
              summary: 'Some callers of timeouts keep waiting or timing out, while others get their locks'
              description: 'One name may be stuck or overloaded. holdfast ls shows the waiters, and who blocks them.'
              runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
          - exp_labels: { severity: warning, group: endless }
            exp_annotations:
              summary: 'Some callers of endless keep waiting or timing out, while others get their locks'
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
