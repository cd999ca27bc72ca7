# Alerts for Prometheus, with the metrics of holdfast/prometheus.
#
# Each rule keeps environments apart by "cluster, namespace", and also works without those labels. To use others, replace
# that text throughout this file.
groups:
  - name: holdfast
    rules:
      - alert: LockServerUnavailable
        # The first half covers candidates, holders and instrument({ locks }), and the second calls
        # that fail. "for" exceeds two failovers of up to a minute, with the range after each.
        expr: |
          sum by (cluster, namespace) (increase(holdfast_server_failures_total[2m])) > 0
          or sum by (cluster, namespace) (
            increase(holdfast_lock_wait_time_seconds_count{error="UNAVAILABLE"}[2m])
          ) > 0
        for: 6m
        labels: { severity: critical }
        annotations:
          summary: 'Requests to the lock server keep failing'
          description: 'The server is down, unreachable or too slow. Run holdfast doctor where the application runs.'
          runbook_url: 'docs/troubleshooting.md#lock-server-outage'
      - alert: LockLost
        # "closed" means that the application has closed its client, as in a shutdown.
        expr: |
          sum by (cluster, namespace, group, reason) (
            increase(holdfast_lock_losses_total{reason!="closed"}[5m])
          ) > 0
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
        # Callers wait or give up, and none acquires a lock. Elections are excluded, because
        # candidates wait for as long as the leader lives.
        expr: |
          (
            sum by (cluster, namespace, group) (holdfast_lock_pending_requests{kind!="election"}) > 0
            or sum by (cluster, namespace, group) (
              increase(holdfast_lock_wait_time_seconds_count{kind!="election",outcome=~"timeout|aborted"}[10m])
            ) > 0
          )
          unless sum by (cluster, namespace, group) (
            increase(holdfast_lock_wait_time_seconds_count{outcome="acquired"}[10m])
          ) > 0
          unless on (cluster, namespace) ALERTS{alertname="LockServerUnavailable",alertstate="firing"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Callers are waiting for {{ $labels.group }}, and none has acquired it for ten minutes'
          description: 'holdfast ls shows who holds it, and holdfast release NAME --request asks the holder to release it.'
          runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
      - alert: LockWaitersBlocked
        # Over 2% of the calls time out, while others succeed. If none does, LockStuck fires.
        expr: |
          sum by (cluster, namespace, group) (
            rate(holdfast_lock_wait_time_seconds_count{kind!="election",outcome="timeout"}[5m])
          ) / sum by (cluster, namespace, group) (
            rate(holdfast_lock_wait_time_seconds_count{kind!="election"}[5m])
          ) > 0.02
          and sum by (cluster, namespace, group) (
            increase(holdfast_lock_wait_time_seconds_count{outcome="acquired"}[10m])
          ) > 0
          unless on (cluster, namespace) ALERTS{alertname="LockServerUnavailable",alertstate="firing"}
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the calls for {{ $labels.group }} time out'
          description: 'One name may be stuck or overloaded. holdfast ls shows the waiters, and who blocks them.'
          runbook_url: 'docs/troubleshooting.md#a-lock-is-stuck'
      - alert: LeaderFailing
        # The sum covers replicas that fail in turn. "for" exceeds the range, so that one burst, as
        # in a database restart, does not fire.
        expr: sum by (cluster, namespace, group) (increase(holdfast_leader_failures_total[10m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The leader of {{ $labels.group }} keeps failing'
          description: 'Its work throws, so it resigns and campaigns again. Search the logs for HOLDFAST_CAMPAIGN_RETRYING.'
          runbook_url: 'docs/troubleshooting.md#a-leader-keeps-failing'
      - alert: LeaderMissing
        # There are candidates, but none leads. An election without candidates has no series: to
        # require one, add a rule with absent(), as in docs/monitoring.md.
        expr: |
          sum by (cluster, namespace, election) (holdfast_leader_status) == 0
          unless on (cluster, namespace) ALERTS{alertname="LockServerUnavailable",alertstate="firing"}
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.election }} has had no leader for ten minutes'
          description: 'Each leader fails at once, or the campaigns have failed. Search the logs for HOLDFAST_CAMPAIGN.'
          runbook_url: 'docs/troubleshooting.md#no-leader'
      - alert: SeveralLeaders
        # max counts a process once, even if it is scraped twice. "for" outlasts the five minutes
        # for which Prometheus may repeat the last sample of a leader that is gone.
        expr: |
          sum by (cluster, namespace, election) (
            max by (cluster, namespace, election, instance) (holdfast_leader_status)
          ) > 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.election }} has {{ $value }} leaders'
          description: 'The replicas probably store their locks in different places. Compare their URLs and prefixes.'
          runbook_url: 'docs/troubleshooting.md#several-leaders'
      - alert: JobPaused
        # 0 means that the job is not paused, so the first process that sees a resume ends the
        # alert. The range bridges a deploy.
        expr: |
          time() - (
            min by (cluster, namespace, job_name) (
              last_over_time(holdfast_job_paused_timestamp_seconds[5m])
            ) > 0
          ) > 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.job_name }} has been paused for a day'
          description: 'holdfast show NAME prints who paused it and why. holdfast job resume NAME ends the pause.'
          runbook_url: 'docs/troubleshooting.md#paused-job'
      - alert: JobNeedsAttention
        # Needs instrument({ locks }). The ranges of 5m bridge a deploy.
        expr: |
          max by (cluster, namespace, job_name, status) (
            max_over_time(holdfast_job_status{status=~"failing|missed|overdue"}[5m])
            # An operator who has paused the job knows of the problem. The pause comes from the same
            # instance as the status, because other replicas may not have seen a resume.
            unless ignoring (status) max_over_time(holdfast_job_paused_timestamp_seconds[5m]) > 0
          ) > 0
          # In over 15 of the last 20 minutes. "for" would start again whenever the status changes.
          and on (cluster, namespace, job_name) sum_over_time(
            max by (cluster, namespace, job_name) (
              holdfast_job_status{status=~"failing|missed|overdue"}
            )[20m:1m]
          ) > 15
        labels: { severity: warning }
        annotations:
          summary: 'The job {{ $labels.job_name }} is {{ $labels.status }}'
          description: 'holdfast show NAME prints its current run, and its last success and failure.'
          runbook_url: 'docs/troubleshooting.md#a-job-is-not-succeeding'
      - alert: JobStatusMissing
        # Processes have jobs, but none exports their status, so JobNeedsAttention cannot fire.
        expr: |
          count by (cluster, namespace) (holdfast_job_running)
          unless count by (cluster, namespace) (holdfast_job_status)
          unless on (cluster, namespace) ALERTS{alertname="LockServerUnavailable",alertstate="firing"}
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: 'No service exports the status of jobs, so a failing job fires no alert'
          description: 'Call instrument({ locks }) in one service for each prefix.'
          runbook_url: 'docs/troubleshooting.md#no-job-status'
