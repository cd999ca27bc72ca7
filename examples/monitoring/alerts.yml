# Alerts for Prometheus, with the metrics of holdfast/prometheus.
groups:
  - name: holdfast
    rules:
      - alert: LockLost
        # The second half covers the first loss in a process, whose series starts at 1 and so has no increase.
        expr: sum by (group, reason) (increase(holdfast_lock_losses_total{reason!="closed"}[5m])) > 0 or sum by (group, reason) (holdfast_lock_losses_total{reason!="closed"} unless holdfast_lock_losses_total offset 5m) > 0
        labels: { severity: warning }
        annotations:
          summary: 'A lease on {{ $labels.group }} was lost: {{ $labels.reason }}'
          description: 'The work may have overlapped with another holder. Check whether the resource enforces fencing tokens.'
      - alert: LockStuck
        # Elections are excluded, because candidates wait for as long as the leader lives. The second part covers callers that
        # time out between two scrapes.
        expr: (sum by (group) (holdfast_lock_pending_requests{kind!="election"}) > 0 or sum by (group) (increase(holdfast_lock_wait_time_seconds_count{kind!="election",outcome=~"timeout|aborted"}[10m])) > 0) unless sum by (group) (increase(holdfast_lock_wait_time_seconds_count{outcome="acquired"}[10m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Callers are waiting for {{ $labels.group }}, and none has acquired it for ten minutes'
          description: 'holdfast ls shows who holds it, and holdfast release NAME --request asks the holder to release it.'
      - alert: JobOverdue
        # The second half covers a new process, whose series starts at 1 and so has no increase.
        expr: sum by (job_name) (increase(holdfast_job_overdue_reports_total[1h])) > 0 or sum by (job_name) (holdfast_job_overdue_reports_total unless holdfast_job_overdue_reports_total offset 1h) > 0
        labels: { severity: warning }
        annotations:
          summary: 'A run of {{ $labels.job_name }} is overdue'
          description: 'No other run can start until it ends. holdfast show NAME prints its process, and the command that stops it.'
      - alert: JobNotSucceeding
        # For daily jobs. Copy the rule for each period, with a job_name selector and a threshold above that period.
        # max takes the replica that knows the latest success. max_over_time keeps the value after a restart, until the job's next call.
        expr: time() - max by (job_name) (max_over_time(holdfast_job_last_success_timestamp_seconds[7d])) > 26 * 3600
        # The value is 0 during the first run of a new job.
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.job_name }} has not succeeded for more than a day'
          description: 'Its runs fail or hang, or its scheduler has stopped. holdfast show NAME prints its last success.'
