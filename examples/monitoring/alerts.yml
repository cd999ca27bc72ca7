# Alerts for Prometheus, with the metrics of holdfast/prometheus.
groups:
  - name: holdfast
    rules:
      - alert: LockLost
        # The second half sees the first loss of a process: its series begins with 1, which is no increase.
        expr: sum by (group, reason) (increase(holdfast_lock_losses_total{reason!="closed"}[5m])) > 0 or sum by (group, reason) (holdfast_lock_losses_total{reason!="closed"} unless holdfast_lock_losses_total offset 5m) > 0
        labels: { severity: warning }
        annotations:
          summary: 'A lease on {{ $labels.group }} was lost: {{ $labels.reason }}'
          description: 'Somebody else may have worked at the same time. Check whether the resource compares fences.'
      - alert: LockStuck
        # Those who stand by in an election wait for as long as its leader lives. The second part sees callers that soon give up: often, nobody is
        # waiting when Prometheus looks.
        expr: (sum by (group) (holdfast_lock_pending_requests{kind!="election"}) > 0 or sum by (group) (increase(holdfast_lock_wait_time_seconds_count{kind!="election",outcome=~"timeout|aborted"}[10m])) > 0) unless sum by (group) (increase(holdfast_lock_wait_time_seconds_count{outcome="acquired"}[10m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Callers are waiting for {{ $labels.group }}, and nobody has got it for ten minutes'
          description: 'holdfast ls shows who holds it, and holdfast release NAME --request asks the holder to release it.'
