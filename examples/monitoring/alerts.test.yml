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
              description: 'Somebody else may have worked at the same time. Check whether the resource compares fences.'
  - name: an election that has a leader and somebody who stands by
    interval: 1m
    input_series:
      - series: 'holdfast_lock_pending_requests{group="scheduler",kind="election",instance="b"}'
        values: '1x100'
    alert_rule_test:
      - eval_time: 40m
        alertname: LockStuck
        exp_alerts: []
  - name: callers wait, and nobody was ever granted the lock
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
              summary: 'Callers are waiting for job, and nobody has got it for ten minutes'
              description: 'holdfast ls shows who holds it, and holdfast release NAME --request asks the holder to release it.'
  - name: callers give up after ten seconds, one after the other, and often nobody waits when Prometheus looks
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
              summary: 'Callers are waiting for page, and nobody has got it for ten minutes'
              description: 'holdfast ls shows who holds it, and holdfast release NAME --request asks the holder to release it.'
