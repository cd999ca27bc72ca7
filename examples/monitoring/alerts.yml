# Alerts for Prometheus, with the metrics of holdfast/prometheus.
#
# Each rule keeps environments apart by "cluster, namespace", and also works without those labels. To use others, replace
# that text throughout this file.
groups:
  - name: holdfast
    rules:
      - alert: LockServerUnavailable
        # The first half covers candidates, holders and instrument({ locks }), and the second calls that fail. for exceeds the
        # range, so that a restart or failover does not fire. While this alert fires, those for stuck locks and missing leaders do not.
        expr: sum by (cluster, namespace) (increase(holdfast_server_failures_total[3m])) > 0 or sum by (cluster, namespace) (increase(holdfast_lock_wait_time_seconds_count{error="UNAVAILABLE"}[3m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: 'Requests to the lock server keep failing'
          description: 'The server is down, unreachable or too slow. Run holdfast doctor where the application runs.'
          runbook_url: 'docs/troubleshooting.md#lock-server-outage'
      - alert: LockLost
        # The second half covers the first loss in a process, whose series starts at 1 and so has no increase.
        expr: sum by (cluster, namespace, group, reason) (increase(holdfast_lock_losses_total{reason!="closed"}[5m])) > 0 or sum by (cluster, namespace, group, reason) (holdfast_lock_losses_total{reason!="closed"} unless holdfast_lock_losses_total offset 5m) > 0
        labels: { severity: warning }
        annotations:
          summary: 'A lease on {{ $labels.group }} was lost: {{ $labels.reason }}'
          description: 'The work may have overlapped with another holder. Check whether the resource enforces fencing tokens.'
          runbook_url: 'docs/troubleshooting.md#lost-lease'
      - alert: LockHeldTooLong
        # Holds with a maxHold are not counted, and neither are elections, jobs and detached leases.
        expr: holdfast_lock_oldest_hold_seconds > 5 * 60
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has held a lock of {{ $labels.group }} for over five minutes'
          description: 'Search its log for HOLDFAST_LONG_HOLD. If the hold is intended, set maxHold.'
          runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
      - alert: LockStuck
        # Elections are excluded, because candidates wait for as long as the leader lives. The second part covers callers that
        # time out between two scrapes.
        expr: (sum by (cluster, namespace, group) (holdfast_lock_pending_requests{kind!="election"}) > 0 or sum by (cluster, namespace, group) (increase(holdfast_lock_wait_time_seconds_count{kind!="election",outcome=~"timeout|aborted"}[10m])) > 0) unless sum by (cluster, namespace, group) (increase(holdfast_lock_wait_time_seconds_count{outcome="acquired"}[10m])) > 0 unless on (cluster, namespace) ALERTS{alertname="LockServerUnavailable",alertstate="firing"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Callers are waiting for {{ $labels.group }}, and none has acquired it for ten minutes'
          description: 'holdfast ls shows who holds it, and holdfast release NAME --request asks the holder to release it.'
          runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
      - alert: LockWaitersBlocked
        # Finds one stuck name in a working group, whoever holds it. The first part covers callers that time out, and the second
        # those that wait without end: by Little's law, completed waits explain rate(wait time) waiters, so any others are stuck.
        expr: (sum by (cluster, namespace, group) (increase(holdfast_lock_wait_time_seconds_count{kind!="election",outcome="timeout"}[5m])) > 0 or sum by (cluster, namespace, group) (min_over_time(holdfast_lock_pending_requests{kind!="election"}[5m])) - sum by (cluster, namespace, group) (rate(holdfast_lock_wait_time_seconds_sum{kind!="election"}[5m])) > 0.5) and sum by (cluster, namespace, group) (increase(holdfast_lock_wait_time_seconds_count{outcome="acquired"}[10m])) > 0 unless on (cluster, namespace) ALERTS{alertname="LockServerUnavailable",alertstate="firing"}
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'Some callers of {{ $labels.group }} keep waiting or timing out, while others get their locks'
          description: 'One name may be stuck or overloaded. holdfast ls shows the waiters, and who blocks them.'
          runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
      - alert: LeaderFailing
        # The sum covers replicas that fail in turn. for exceeds the range, so that one burst, as in a database restart, does not fire.
        expr: sum by (cluster, namespace, group) (increase(holdfast_leader_failures_total[10m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The leader of {{ $labels.group }} keeps failing'
          description: 'Its work throws, so it resigns and campaigns again. Search the logs for HOLDFAST_CAMPAIGN_RETRYING.'
          runbook_url: 'docs/troubleshooting.md#a-leader-keeps-failing'
      - alert: LeaderMissing
        # last_over_time remembers an election for a week after its last candidate is gone. An outage explains a missing leader
        # only if it affects a candidate.
        expr: count by (cluster, namespace, election) (last_over_time(holdfast_leader_status[7d])) unless sum by (cluster, namespace, election) (holdfast_leader_status) > 0 unless on (cluster, namespace, election) (holdfast_leader_status and on (cluster, namespace, instance) increase(holdfast_server_failures_total[5m]) > 0 and on (cluster, namespace) ALERTS{alertname="LockServerUnavailable",alertstate="firing"})
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.election }} has had no leader for ten minutes'
          description: 'No replica campaigns, or each leader fails at once. Search the logs for HOLDFAST_CAMPAIGN.'
          runbook_url: 'docs/troubleshooting.md#no-leader'
      - alert: SeveralLeaders
        # max counts a process once, even if it is scraped twice. for outlasts the five minutes for which Prometheus may repeat
        # the last sample of a leader that is gone.
        expr: sum by (cluster, namespace, election) (max by (cluster, namespace, election, instance) (holdfast_leader_status)) > 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.election }} has {{ $value }} leaders'
          description: 'The replicas probably store their locks in different places. Compare their URLs and prefixes.'
          runbook_url: 'docs/troubleshooting.md#several-leaders'
      - alert: JobPaused
        # 0 means that the job is not paused. A process that has not seen a resume yet does not count. The range bridges a deploy.
        expr: time() - (min by (cluster, namespace, job_name) (last_over_time(holdfast_job_paused_timestamp_seconds[5m])) > 0) > 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.job_name }} has been paused for a day'
          description: 'holdfast show NAME prints who paused it and why. holdfast job resume NAME ends the pause.'
          runbook_url: 'docs/troubleshooting.md#paused-job'
      - alert: JobOverdue
        # The second half covers a new process, whose series starts at 1 and so has no increase.
        expr: sum by (cluster, namespace, job_name) (increase(holdfast_job_overdue_reports_total[1h])) > 0 or sum by (cluster, namespace, job_name) (holdfast_job_overdue_reports_total unless holdfast_job_overdue_reports_total offset 1h) > 0
        labels: { severity: warning }
        annotations:
          summary: 'A run of {{ $labels.job_name }} is overdue'
          description: 'No other run can start until it ends. holdfast show NAME prints its process, and the command that stops it.'
          runbook_url: 'docs/troubleshooting.md#overdue-job'
      # The seconds since a job became due: negative from a success until the next occurrence, whatever its schedule.
      # max takes the replica that knows the latest success. last_over_time remembers a process that is gone for a week.
      - record: job_name:due_for_seconds:min
        expr: time() - max by (cluster, namespace, job_name) (last_over_time(holdfast_job_due_timestamp_seconds[7d]))
      - alert: JobNotSucceeding
        # A run in progress gets a day. The threshold covers the scrape interval, and for covers the backoff between attempts.
        expr: (job_name:due_for_seconds:min > 5 * 60 unless sum by (cluster, namespace, job_name) (holdfast_job_running) > 0) or job_name:due_for_seconds:min > 24 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.job_name }} is due, and has not succeeded'
          description: 'Its runs fail or hang, or no replica starts it. holdfast show NAME prints its last success and failure.'
          runbook_url: 'docs/troubleshooting.md#a-job-is-not-succeeding'
      - alert: JobFailing
        # Covers a job that keeps running and failing, but not one whose retry succeeds within 15 minutes of its occurrence.
        # The second part covers a new process, whose series starts at 1 and so has no increase.
        expr: (sum by (cluster, namespace, job_name) (increase(holdfast_job_failures_total[1h])) > 0 or sum by (cluster, namespace, job_name) (holdfast_job_failures_total unless holdfast_job_failures_total offset 1h) > 0) and job_name:due_for_seconds:min > 15 * 60
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.job_name }} has failed, and has not succeeded since'
          description: 'holdfast show NAME prints the error and the process, whose log has the details.'
          runbook_url: 'docs/troubleshooting.md#a-job-keeps-failing'
      - alert: JobNeedsAttention
        # Needs instrument({ locks }). Covers the jobs that the rules above do not know, such as those of a crontab, unless they are
        # paused. max_over_time bridges a deploy, because a new process has no statuses until it has read the server.
        expr: max by (cluster, namespace, job_name) (max_over_time(holdfast_job_status{status=~"failing|missed|overdue"}[5m])) > 0 unless job_name:due_for_seconds:min unless max by (cluster, namespace, job_name) (max_over_time(holdfast_job_paused_timestamp_seconds[5m])) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.job_name }} has been failing, missed or overdue for 15 minutes'
          description: 'holdfast show NAME prints its status, and its last success and failure.'
          runbook_url: 'docs/troubleshooting.md#a-job-is-not-succeeding'
