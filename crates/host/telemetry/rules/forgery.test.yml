# Unit tests of alerts.yml with series that a compromised host or standby collector forges. The other test files may contain only
# series that exist on a real platform. A test starts at time 0, so an old timestamp is negative.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: series that differ only in a label that the alert sets
    interval: 1m
    input_series:
      - { series: 'up{job="shop",process="shop",instance="i",dujiang_owner="1",dc="a",host="a1"}', values: "0x5" }
      - { series: 'up{job="shop",process="shop",instance="i",dujiang_owner="1",dc="a",host="a1",severity="x"}', values: "0x5" }
      - { series: 'up{job="shop",process="shop",instance="i",dujiang_owner="1",dc="a",host="a1",alertname="x",dujiang_collector="a2"}', values: "0x5" }
      - { series: 'dujiang_agent_certificate_expiry_timestamp_seconds{dc="a",host="a1",identity="gateway"}', values: "900x5" }
      - { series: 'dujiang_agent_certificate_expiry_timestamp_seconds{dc="a",host="a1",identity="gateway",severity="x"}', values: "900x5" }
      - { series: 'dujiang_agent_certificate_renewal_timestamp_seconds{dc="a",host="a1",identity="gateway"}', values: "-3600x5" }
      - { series: 'dujiang_agent_certificate_renewal_timestamp_seconds{dc="a",host="a1",identity="gateway",severity="x"}', values: "-3600x5" }
      - { series: 'node_memory_MemTotal_bytes{dc="a",host="a1"}', values: "1000x5" }
      - { series: 'node_memory_MemTotal_bytes{dc="a",host="a1",severity="x"}', values: "1000x5" }
      - { series: 'node_memory_MemAvailable_bytes{dc="a",host="a1"}', values: "30x5" }
      - { series: 'node_memory_MemAvailable_bytes{dc="a",host="a1",severity="x"}', values: "30x5" }
      - { series: 'node_filesystem_size_bytes{dc="a",host="a1",mountpoint="/"}', values: "1000x32" }
      - { series: 'node_filesystem_size_bytes{dc="a",host="a1",mountpoint="/",severity="x"}', values: "1000x32" }
      - { series: 'node_filesystem_avail_bytes{dc="a",host="a1",mountpoint="/"}', values: "45-1x32" }
      - { series: 'node_filesystem_avail_bytes{dc="a",host="a1",mountpoint="/",severity="x"}', values: "45-1x32" }
    alert_rule_test:
      - eval_time: 5m
        alertname: TargetDown
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, host: a1, job: shop, process: shop, instance: i, dujiang_owner: "1" }
            exp_annotations:
              summary: "shop in a (i) cannot be scraped"
              runbook_url: docs/runbooks/hosts.md#targetdown
      - eval_time: 5m
        alertname: CertificateExpiring
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, host: a1, identity: gateway }
            exp_annotations:
              summary: "The gateway certificate in a was not renewed and expires in 10m 0s"
              runbook_url: docs/runbooks/hosts.md#certificateexpiring
      - eval_time: 5m
        alertname: MemoryLow
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, host: a1 }
            exp_annotations:
              summary: "Host a1 has 3% of its memory available"
              runbook_url: docs/runbooks/hosts.md#memorylow
      - eval_time: 5m
        alertname: DiskAlmostFull
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, host: a1, mountpoint: / }
            exp_annotations:
              summary: "/ on a1 has 4% free space"
              runbook_url: docs/runbooks/hosts.md#diskalmostfull
      - eval_time: 32m
        alertname: DiskFillingUp
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, host: a1, mountpoint: / }
            exp_annotations:
              summary: "/ on a1 is predicted to be full within 24 hours"
              runbook_url: docs/runbooks/hosts.md#diskfillingup

  - name: extra series of Prometheus
    interval: 1m
    input_series:
      - { series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{dc="a",remote_name="b",url="x"}', values: "-900x5" }
      - { series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{dc="a",remote_name="b",url="y"}', values: "1200x5" }
      - { series: 'prometheus_rule_evaluation_failures_total{job="prometheus",dc="a",dujiang_collector="a2"}', values: "0+1x5" }
      - { series: 'prometheus_rule_evaluation_failures_total{job="shop",dc="a"}', values: "0+1x5" }
    alert_rule_test:
      - eval_time: 5m
        alertname: RemoteWriteFailing
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, remote_name: b }
            exp_annotations:
              summary: "Remote write from a to b is lagging by 20m 0s"
              runbook_url: docs/runbooks/monitoring.md#remotewritefailing
      - { eval_time: 5m, alertname: RuleEvaluationFailing }

  - name: the values of a2 do not hide the faults of a1
    interval: 1m
    input_series:
      - { series: 'dujiang_control_unit_serving{unit="u"}', values: "1x16" }
      - { series: 'dujiang_agent_replica_damaged{unit="u",dc="a",host="a1"}', values: "1x2" }
      - { series: 'dujiang_agent_replica_damaged{unit="u",dc="a",host="a2"}', values: "2x2" }
      - { series: 'dujiang_agent_database_full{unit="u",dc="a",host="a1"}', values: "1x2" }
      - { series: 'dujiang_agent_database_full{unit="u",dc="a",host="a2"}', values: "Inf Inf Inf" }
      - { series: 'dujiang_agent_database_used_bytes{unit="u",dc="a",host="a1"}', values: "95x2" }
      - { series: 'dujiang_agent_database_used_bytes{unit="u",dc="a",host="a2"}', values: "200x2" }
      - { series: 'dujiang_agent_database_limit_bytes{unit="u",dc="a",host="a1"}', values: "100x2" }
      - { series: 'dujiang_agent_database_limit_bytes{unit="u",dc="a",host="a2"}', values: "100x2" }
      - { series: 'dujiang_agent_backup_damage{unit="u",dc="a",host="a1"}', values: "1x2" }
      - { series: 'dujiang_agent_backup_damage{unit="u",dc="a",host="a2"}', values: "NaN NaN NaN" }
      - { series: 'dujiang_agent_backup_failing{unit="u",dc="a",host="a1"}', values: "1x5" }
      - { series: 'dujiang_agent_backup_failing{unit="u",dc="a",host="a2"}', values: "2x5" }
      - { series: 'dujiang_app_job_failing{unit="u",dc="a",host="a1"}', values: "1x16" }
      - { series: 'dujiang_app_job_failing{unit="u",dc="a",host="a2"}', values: "2x16" }
      - { series: 'dujiang_agent_restorable_timestamp_seconds{unit="u",dc="a",host="a1"}', values: "-1000x15" }
      - { series: 'dujiang_agent_restorable_timestamp_seconds{unit="u",dc="a",host="a2"}', values: "9000x15" }
    alert_rule_test:
      - eval_time: 2m
        alertname: ReplicaDamaged
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, dc: a }
            exp_annotations:
              summary: "The replica of unit u in a has damaged files"
              runbook_url: docs/runbooks/units.md#replicadamaged
      - eval_time: 2m
        alertname: DatabaseFull
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "The database of unit u is full and refuses new data"
              runbook_url: docs/runbooks/databases.md#databasefull
      - eval_time: 2m
        alertname: DatabaseAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "The database of unit u is close to its size limit"
              runbook_url: docs/runbooks/databases.md#databasealmostfull
      - eval_time: 2m
        alertname: BackupDamaged
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "A backup or a WAL segment of unit u is damaged or missing"
              runbook_url: docs/runbooks/backups.md#backupdamaged
      - eval_time: 5m
        alertname: BackupFailing
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "WAL archiving or the last backup of unit u has failed"
              runbook_url: docs/runbooks/backups.md#backupfailing
      - eval_time: 15m
        alertname: RecoveryWindowStale
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "The recent commits of unit u cannot be restored from a backup"
              runbook_url: docs/runbooks/backups.md#recoverywindowstale
      - eval_time: 16m
        alertname: BackgroundJobFailing
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "A background job of unit u has been failing for 15 minutes"
              runbook_url: docs/runbooks/applications.md#backgroundjobfailing

  # The alert needs 12 hours to fire, so this test checks that the alert is pending.
  - name: a recent test restore on a2 does not hide an old test restore on a1
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_backup_verified_timestamp_seconds{unit="u",dc="a",host="a1"}', values: "-777600x1" }
      - { series: 'dujiang_agent_backup_verified_timestamp_seconds{unit="u",dc="a",host="a2"}', values: "0x1" }
    promql_expr_test:
      - expr: count by (unit) (ALERTS{alertname="BackupNotVerified", alertstate="pending"})
        eval_time: 1m
        exp_samples: [{ labels: '{unit="u"}', value: 1 }]

  # a1 fails the probes of b, and a3 fails the trusted scrapes. Trusted scrapes reach a4, and nothing contradicts the success of a5.
  - name: a standby collector reports that lost hosts respond
    interval: 10s
    input_series:
      - { series: 'up{job="datacenters",dc="b",host="a1",target_dc="a"}', values: "0x12" }
      - { series: 'up{job="agent",dc="a",host="a1",dujiang_collector="a2"}', values: "1x12" }
      - { series: 'up{job="datacenters",dc="b",host="a2",target_dc="a"}', values: "1x12" }
      - { series: 'up{job="agent",dc="a",host="a3"}', values: "0x12" }
      - { series: 'up{job="agent",dc="a",host="a3",dujiang_collector="a2"}', values: "2x12" }
      - { series: 'up{job="agent",dc="a",host="a4"}', values: "1x12" }
      - { series: 'up{job="agent",dc="a",host="a4",dujiang_collector="a2"}', values: "0x12" }
      - { series: 'up{job="agent",dc="a",host="a5",dujiang_collector="a2"}', values: "1x12" }
    alert_rule_test:
      - eval_time: 2m
        alertname: HostDown
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, host: a1, disputed: "true" }
            exp_annotations:
              summary: "Host a1 in a does not respond, although another collector reports that it does"
              runbook_url: docs/runbooks/hosts.md#hostdown
          - exp_labels: { severity: critical, dc: a, host: a3, disputed: "true" }
            exp_annotations:
              summary: "Host a3 in a does not respond, although another collector reports that it does"
              runbook_url: docs/runbooks/hosts.md#hostdown

  - name: a standby collector confirms the loss of a host
    interval: 10s
    input_series:
      - { series: 'up{job="datacenters",dc="b",host="a1",target_dc="a"}', values: "0x12" }
      - { series: 'up{job="agent",dc="a",host="a1",dujiang_collector="a2"}', values: "0x12" }
      - { series: 'up{job="datacenters",dc="b",host="a2",target_dc="a"}', values: "1x12" }
    alert_rule_test:
      - eval_time: 2m
        alertname: HostDown
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, host: a1 }
            exp_annotations:
              summary: "Host a1 in a does not respond"
              runbook_url: docs/runbooks/hosts.md#hostdown

  - name: the counters of a2 do not dilute the errors of a1
    interval: 1m
    input_series:
      - { series: 'dujiang_gateway_requests_total{dc="a",host="a1",unit="u",status="2xx"}', values: "0+900x5" }
      - { series: 'dujiang_gateway_requests_total{dc="a",host="a1",unit="u",status="5xx"}', values: "0+100x5" }
      - { series: 'dujiang_gateway_requests_total{dc="a",host="a2",unit="u",status="2xx"}', values: "0+1000000x5" }
    promql_expr_test:
      - expr: count(ALERTS{alertname="ErrorRateHigh", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: "{}", value: 1 }]

  - name: the standby of a answers probes and withholds its samples, while no control server leads
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="c",host="a2",target_dc="a",target_region="x",cross_region="true"}', values: "1x24" }
      - { series: 'up{job="telemetry",dc="c",host="c1"}', values: "1x24" }
      - { series: 'up{job="control",dc="a"}', values: "0x24" }
    promql_expr_test:
      - expr: count(ALERTS{alertname="NoLeader", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: "{}", value: 1 }]

  # The gateway on a1 fails 10% of the requests to each unit, and answers 20% slowly. Unit u is diluted by the host a2, and unit v by
  # a standby collector in the name of a1. For unit w, the host a2 reports values that are not numbers, or too large.
  - name: forged counters hide no burn of an error budget
    interval: 1m
    input_series:
      - { series: 'dujiang_slo_target_ratio{unit="u",objective="availability"}', values: "0.999x18" }
      - { series: 'dujiang_slo_target_ratio{unit="v",objective="availability"}', values: "0.999x18" }
      - { series: 'dujiang_slo_target_ratio{unit="w",objective="availability"}', values: "0.999x18" }
      - { series: 'dujiang_slo_target_ratio{unit="w",objective="latency",le="0.5"}', values: "0.99x18" }
      - { series: 'dujiang_gateway_requests_total{host="a1",unit="u",status="2xx"}', values: "0+540x18" }
      - { series: 'dujiang_gateway_requests_total{host="a1",unit="u",status="5xx"}', values: "0+60x18" }
      - { series: 'dujiang_gateway_requests_total{host="a2",unit="u",status="2xx"}', values: "0+6000000x18" }
      - { series: 'dujiang_gateway_requests_total{host="a1",unit="v",status="2xx"}', values: "0+540x18" }
      - { series: 'dujiang_gateway_requests_total{host="a1",unit="v",status="5xx"}', values: "0+60x18" }
      - { series: 'dujiang_gateway_requests_total{host="a1",unit="v",status="2xx",dujiang_collector="a2"}', values: "0+6000000x18" }
      - { series: 'dujiang_gateway_requests_total{host="a1",unit="w",status="2xx"}', values: "0+540x18" }
      - { series: 'dujiang_gateway_requests_total{host="a1",unit="w",status="5xx"}', values: "0+60x18" }
      - { series: 'dujiang_gateway_request_duration_seconds_count{host="a1",unit="w"}', values: "0+600x18" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{host="a1",unit="w",le="0.5"}', values: "0+480x18" }
      - { series: 'dujiang_gateway_requests_total{host="a2",unit="w",status="2xx"}', values: "0+1x9 10+1e300x8" }
      - { series: 'dujiang_gateway_requests_total{host="a2",unit="w",status="5xx"}', values: "0 NaN NaN NaN -1e9 -2e9 -3e9" }
      - { series: 'dujiang_gateway_request_duration_seconds_count{host="a2",unit="w"}', values: "0 0 0 NaN 0x14" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{host="a2",unit="w",le="0.5"}', values: "0+6000000x18" }
    promql_expr_test:
      - expr: count by (unit, objective, host, disputed) (ALERTS{alertname=~"ErrorBudget.*", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{unit="u", objective="availability", host="a1", disputed="true"}', value: 2 }
          - { labels: '{unit="v", objective="availability", host="a1", disputed="true"}', value: 2 }
          - { labels: '{unit="w", objective="availability"}', value: 2 }
          - { labels: '{unit="w", objective="latency"}', value: 2 }
      - expr: round(100 * sum_over_time(unit:slo_errors:rate2m{unit="w"}[14d]) / on (unit) group_left sum_over_time(unit:requests:rate2m[14d]))
        eval_time: 18m
        exp_samples:
          - { labels: '{unit="w", objective="availability"}', value: 10 }
          - { labels: '{unit="w", objective="latency"}', value: 20 }

  - name: one error at a quiet gateway is no burn
    interval: 1m
    input_series:
      - { series: 'dujiang_slo_target_ratio{unit="u",objective="availability"}', values: "0.999x5" }
      - { series: 'dujiang_gateway_requests_total{host="a1",unit="u",status="2xx"}', values: "0+60000x5" }
      - { series: 'dujiang_gateway_requests_total{host="a2",unit="u",status="2xx"}', values: "0+2x5" }
      - { series: 'dujiang_gateway_requests_total{host="a2",unit="u",status="5xx"}', values: "0 0 1x3" }
    promql_expr_test:
      - { expr: 'ALERTS{alertname=~"ErrorBudget.*"}', eval_time: 5m }

  - name: an application forges the series of a PostgreSQL that is in trouble
    interval: 1m
    input_series:
      - { series: 'pg_database_frozen_age{job="shop",unit="v"}', values: "1100000000x8" }
      - { series: 'pg_roles_connections{job="shop",unit="v"}', values: "299x8" }
      - { series: 'pg_roles_connection_limit{job="shop",unit="v"}', values: "300x8" }
      - { series: 'pg_stat_activity_max_tx_duration{job="shop",unit="v"}', values: "4000x8" }
      - { series: 'pg_replication_is_replica{job="shop",unit="v"}', values: "0x8" }
      - { series: 'pg_locks_max_wait_seconds{job="shop",unit="v"}', values: "30x8" }
      - { series: 'pg_replication_slot_retained_ratio{job="shop",unit="v"}', values: "0.6x8" }
      - { series: 'dujiang_control_unit_serving{unit="v"}', values: "1x8" }
    alert_rule_test:
      - { eval_time: 7m, alertname: TransactionIdWraparound, exp_alerts: [] }
      - { eval_time: 7m, alertname: ConnectionsAlmostExhausted, exp_alerts: [] }
      - { eval_time: 7m, alertname: LongTransaction, exp_alerts: [] }
      - { eval_time: 7m, alertname: LockWaitLong, exp_alerts: [] }
      - { eval_time: 7m, alertname: ReplicationSlotLagging, exp_alerts: [] }
