# Tests the checks that src/collisions.rs adds to alerts.yml. The test of that module generates rules.json.
# In `by (unit)`, the units unit-1 and em9hd2h0o2t--p4ynx3ggaxuw have the same hash.
rule_files: [rules.json]
evaluation_interval: 1m
tests:
  - name: a tenant's unit hides a fault of another unit
    interval: 1m
    input_series:
      - { series: 'dujiang_control_logical_replication_lag_bytes{unit="unit-1"}', values: "1e9x2" }
      - { series: 'dujiang_control_logical_replication_lag_bytes{unit="em9hd2h0o2t--p4ynx3ggaxuw"}', values: "0 stale" }
      - { series: 'dujiang_agent_backup_failing{unit="unit-1",host="a1"}', values: "1x2" }
      - { series: 'dujiang_agent_backup_failing{unit="unit-2",host="a2"}', values: "1x2" }
    alert_rule_test:
      - eval_time: 2m
        alertname: RuleEvaluationFailing
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, rule: LogicalReplicationLagging }
            exp_annotations:
              summary: "The rule LogicalReplicationLagging merges series with colliding label hashes, so some faults may raise no alerts"
              runbook_url: docs/runbooks/monitoring.md#ruleevaluationfailing

  - name: a host's series takes the place of another host's series
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_backup_failing{unit="unit-1",host="a1"}', values: "1x2" }
      - { series: 'dujiang_agent_backup_failing{unit="em9hd2h0o2t--p4ynx3ggaxuw",host="a2"}', values: "1x2" }
    alert_rule_test:
      - eval_time: 0m
        alertname: RuleEvaluationFailing
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, rule: BackupFailing }
            exp_annotations:
              summary: "The rule BackupFailing merges series with colliding label hashes, so some faults may raise no alerts"
              runbook_url: docs/runbooks/monitoring.md#ruleevaluationfailing
