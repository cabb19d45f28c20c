# Unit tests of alerts.yml for `promtool test rules`. The end-to-end tests check that the input series really exist.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: undelivered notifications
    interval: 1m
    input_series:
      - { series: 'alertmanager_notifications_failed_total{job="alertmanager",dc="a",integration="webhook"}', values: "0x5 1x20" }
      - { series: 'alertmanager_notifications_failed_total{job="alertmanager",dc="a",integration="email"}', values: "0x26" }
    alert_rule_test:
      - eval_time: 8m
        alertname: NotificationsFailing
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, integration: webhook }
            exp_annotations:
              summary: "Notifications from a by webhook are not delivered"
              runbook_url: docs/runbooks/monitoring.md#notificationsfailing
      - { eval_time: 20m, alertname: NotificationsFailing }

  - name: expired lease
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_lease_lost_timestamp_seconds{dc="a",unit="u"}', values: "0x9 600x90" }
      - { series: 'dujiang_agent_lease_lost_timestamp_seconds{dc="b",unit="u"}', values: "0x100" }
    alert_rule_test:
      - { eval_time: 5m, alertname: LeaseLost }
      - eval_time: 30m
        alertname: LeaseLost
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, unit: u }
            exp_annotations:
              summary: "The lease of unit u in a expired 20m 0s ago"
              runbook_url: docs/runbooks/units.md#leaselost
      - { eval_time: 75m, alertname: LeaseLost }

  - name: drift alert survives an agent restart
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_config_drift_timestamp_seconds{dc="a",unit="u",setting="fsync"}', values: "_x10 590 stale" }
      - { series: 'dujiang_agent_config_drift_timestamp_seconds{dc="b",unit="u",setting="fsync"}', values: "0x100" }
    alert_rule_test:
      - { eval_time: 5m, alertname: ConfigurationDrift }
      - eval_time: 30m
        alertname: ConfigurationDrift
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, unit: u, setting: fsync }
            exp_annotations:
              summary: "fsync of unit u was overridden in a"
              runbook_url: docs/runbooks/units.md#configurationdrift
      - { eval_time: 75m, alertname: ConfigurationDrift }

  - name: degraded sync set of synchronous units only
    interval: 10s
    input_series:
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x60" }
      - { series: 'dujiang_control_unit_fully_replicated{dc="a",unit="sync"}', values: "0x60" }
      - { series: 'dujiang_control_unit_sync_replication_required{unit="sync"}', values: "1x60" }
      - { series: 'dujiang_control_unit_fully_replicated{dc="a",unit="async"}', values: "0x60" }
      - { series: 'dujiang_control_unit_sync_replication_required{unit="async"}', values: "0x60" }
    alert_rule_test:
      - eval_time: 5m
        alertname: DurabilityDegraded
        exp_alerts:
          - exp_labels: { severity: critical, unit: sync }
            exp_annotations:
              summary: "The sync set of unit sync is missing replicas"
              runbook_url: docs/runbooks/units.md#durabilitydegraded

  - name: commits in one region, despite the last samples of the lost region
    interval: 10s
    input_series:
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x36" }
      - { series: 'dujiang_control_unit_commits_in_one_region{dc="a",unit="u"}', values: "0x6 1x14 0x14" }
      - { series: 'dujiang_control_unit_commits_in_one_region{dc="lost",unit="u"}', values: "0x12" }
    alert_rule_test:
      - { eval_time: 1m, alertname: DurabilityDegraded }
      - eval_time: 3m
        alertname: DurabilityDegraded
        exp_alerts:
          - exp_labels: { severity: critical, protection: region, unit: u }
            exp_annotations:
              summary: "Unit u acknowledges commits that are in only one region"
              runbook_url: docs/runbooks/units.md#durabilitydegraded
      - { eval_time: 5m, alertname: DurabilityDegraded }

  - name: 5% error rate
    interval: 10s
    input_series:
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="2xx"}', values: "0+95x60" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="5xx"}', values: "0+5x60" }
      - { series: 'dujiang_gateway_requests_total{dc="b",unit="u",status="2xx"}', values: "0+95x60" }
    alert_rule_test:
      - eval_time: 5m
        alertname: ErrorRateHigh
        exp_alerts:
          - exp_labels: { severity: critical, dc: a }
            exp_annotations:
              summary: "The gateway error rate in a is 5%"
              runbook_url: docs/runbooks/applications.md#errorratehigh

  - name: a rule fails for a few minutes
    interval: 1m
    input_series:
      - { series: 'prometheus_rule_evaluation_failures_total{job="prometheus",dc="a",rule_group="alerts.yml;host"}', values: "0x3 1+1x2 3x8" }
    alert_rule_test:
      - { eval_time: 3m, alertname: RuleEvaluationFailing }
      - eval_time: 5m
        alertname: RuleEvaluationFailing
        exp_alerts:
          - exp_labels: { severity: critical, dc: a }
            exp_annotations:
              summary: "The collector in a cannot evaluate a rule, so some faults may raise no alerts"
              runbook_url: docs/runbooks/monitoring.md#ruleevaluationfailing
      - { eval_time: 12m, alertname: RuleEvaluationFailing }

  - name: stalled remote write
    interval: 1m
    input_series:
      - series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{dc="a",process="prometheus",remote_name="b",url="x"}'
        values: "0+60x10 600x50"
      - series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{dc="a",process="prometheus",remote_name="c",url="y"}'
        values: "0+60x60"
    alert_rule_test:
      - eval_time: 30m
        alertname: RemoteWriteFailing
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, remote_name: b }
            exp_annotations:
              summary: "Remote write from a to b is lagging by 20m 0s"
              runbook_url: docs/runbooks/monitoring.md#remotewritefailing

  # Unit u has a sustained 2% error rate; unit v is slow only briefly.
  - name: fast error budget burn
    interval: 1m
    input_series:
      - { series: 'dujiang_slo_target_ratio{dc="a",application="shop",unit="u",objective="availability"}', values: "0.999x120" }
      - { series: 'dujiang_slo_target_ratio{dc="b",application="shop",unit="u",objective="availability"}', values: "0.999x120" }
      - { series: 'dujiang_slo_target_ratio{dc="a",application="shop",unit="v",objective="latency",le="0.5"}', values: "0.99x120" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="2xx"}', values: "0+98x120" }
      - { series: 'dujiang_gateway_requests_total{dc="b",unit="u",status="5xx"}', values: "0+2x120" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="v",status="2xx"}', values: "0+100x120" }
      - { series: 'dujiang_gateway_request_duration_seconds_count{dc="a",unit="v"}', values: "0+100x120" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{dc="a",unit="v",le="0.5"}', values: "0+100x60 6000x5 6000+100x55" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{dc="a",unit="v",le="1.0"}', values: "0+100x120" }
    alert_rule_test:
      - eval_time: 110m
        alertname: ErrorBudgetFastBurn
        exp_alerts:
          - exp_labels: { severity: critical, unit: u, objective: availability }
            exp_annotations:
              summary: "2% of requests to unit u missed the availability SLO in the last hour"
              runbook_url: docs/runbooks/applications.md#errorbudgetfastburn

  # Unit u burns at five times the sustainable rate, below the fast threshold; unit v has recovered.
  - name: slow error budget burn
    interval: 1m
    input_series:
      - { series: 'dujiang_slo_target_ratio{dc="a",application="shop",unit="u",objective="availability"}', values: "0.999x90" }
      - { series: 'dujiang_slo_target_ratio{dc="a",application="shop",unit="v",objective="availability"}', values: "0.999x90" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="2xx"}', values: "0+995x90" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="5xx"}', values: "0+5x90" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="v",status="2xx"}', values: "0+995x90" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="v",status="5xx"}', values: "0+20x20 400x70" }
    alert_rule_test:
      - { eval_time: 80m, alertname: ErrorBudgetFastBurn }
      - eval_time: 80m
        alertname: ErrorBudgetSlowBurn
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, objective: availability }
            exp_annotations:
              summary: "0.5% of requests to unit u missed the availability SLO in the last six hours"
              runbook_url: docs/runbooks/applications.md#errorbudgetslowburn

  - name: p99 latency above one second
    interval: 1m
    input_series:
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{dc="a",unit="u",le="1.0"}', values: "0+900x30" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{dc="a",unit="u",le="2.5"}', values: "0+1000x30" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{dc="a",unit="u",le="+Inf"}', values: "0+1000x30" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{dc="a",unit="v",le="1.0"}', values: "0+999x30" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{dc="a",unit="v",le="2.5"}', values: "0+1000x30" }
      - { series: 'dujiang_gateway_request_duration_seconds_bucket{dc="a",unit="v",le="+Inf"}', values: "0+1000x30" }
    alert_rule_test:
      - { eval_time: 5m, alertname: LatencyHigh }
      - eval_time: 15m
        alertname: LatencyHigh
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "The p99 latency of unit u is 2.35s"
              runbook_url: docs/runbooks/applications.md#latencyhigh

  - name: failover unavailable for synchronous units only
    interval: 10s
    input_series:
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x66" }
      - { series: 'dujiang_control_unit_failover_automatic{dc="a",unit="sync"}', values: "1x6 0x60" }
      - { series: 'dujiang_control_unit_sync_replication_required{unit="sync"}', values: "1x66" }
      - { series: 'dujiang_control_unit_failover_automatic{dc="a",unit="async"}', values: "0x66" }
      - { series: 'dujiang_control_unit_sync_replication_required{unit="async"}', values: "0x66" }
    alert_rule_test:
      - { eval_time: 2m, alertname: AutomaticFailoverUnavailable }
      - eval_time: 5m
        alertname: AutomaticFailoverUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, unit: sync }
            exp_annotations:
              summary: "Unit sync cannot fail over automatically"
              runbook_url: docs/runbooks/units.md#automaticfailoverunavailable

  - name: sustained but not transient replication lag
    interval: 10s
    input_series:
      - { series: 'dujiang_control_replication_lag_seconds{unit="u",replica="b"}', values: "45x60" }
      - { series: 'dujiang_control_replication_lag_seconds{unit="u",replica="c"}', values: "45x6 0x54" }
    alert_rule_test:
      - eval_time: 5m
        alertname: ReplicationLagHigh
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, replica: b }
            exp_annotations:
              summary: "The replication lag of unit u in b is 45s"
              runbook_url: docs/runbooks/units.md#replicationlaghigh

  - name: damaged replica and stalled replay
    interval: 10s
    input_series:
      - { series: 'dujiang_agent_replica_damaged{unit="u",dc="b"}', values: "1x3 0x57" }
      - { series: 'dujiang_agent_replica_damaged{unit="u",dc="c"}', values: "0x60" }
      - { series: 'dujiang_agent_replay_lag_seconds{unit="u",dc="b"}', values: "1x60" }
      - { series: 'dujiang_agent_replay_lag_seconds{unit="u",dc="c"}', values: "0+10x60" }
    alert_rule_test:
      - eval_time: 5m
        alertname: ReplicaDamaged
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, dc: b }
            exp_annotations:
              summary: "The replica of unit u in b has damaged files"
              runbook_url: docs/runbooks/units.md#replicadamaged
      - eval_time: 5m
        alertname: ReplayLagHigh
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, dc: c }
            exp_annotations:
              summary: "WAL replay of unit u in c is paused, delayed or lagging"
              runbook_url: docs/runbooks/units.md#replaylaghigh

  - name: a database grows to its size limit
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_database_used_bytes{unit="u",dc="a"}', values: "95x4 101x5" }
      - { series: 'dujiang_agent_database_limit_bytes{unit="u",dc="a"}', values: "100x10" }
      - { series: 'dujiang_agent_database_full{unit="u",dc="a"}', values: "0x4 1x5" }
    alert_rule_test:
      - eval_time: 3m
        alertname: DatabaseAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "The database of unit u is close to its size limit"
              runbook_url: docs/runbooks/databases.md#databasealmostfull
      - { eval_time: 3m, alertname: DatabaseFull, exp_alerts: [] }
      - { eval_time: 8m, alertname: DatabaseAlmostFull, exp_alerts: [] }
      - eval_time: 8m
        alertname: DatabaseFull
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "The database of unit u is full and refuses new data"
              runbook_url: docs/runbooks/databases.md#databasefull

  - name: PostgreSQL is in trouble on one unit, and healthy on another unit
    interval: 1m
    input_series:
      - { series: 'pg_database_frozen_age{job="agent",unit="u",datname="bank"}', values: "1100000000x8" }
      - { series: 'pg_database_frozen_age{job="agent",unit="v",datname="bank"}', values: "200000000x8" }
      - { series: 'pg_roles_connections{job="agent",unit="u"}', values: "299x8" }
      - { series: 'pg_roles_connections{job="agent",unit="v"}', values: "200x8" }
      - { series: 'pg_roles_connection_limit{job="agent",unit="u"}', values: "300x8" }
      - { series: 'pg_roles_connection_limit{job="agent",unit="v"}', values: "300x8" }
      - { series: 'pg_stat_activity_max_tx_duration{job="agent",unit="u",state="active"}', values: "4000x8" }
      - { series: 'pg_stat_activity_max_tx_duration{job="agent",unit="v",state="active"}', values: "600x8" }
      - { series: 'pg_replication_is_replica{job="agent",unit="u"}', values: "0x8" }
      - { series: 'pg_replication_is_replica{job="agent",unit="v"}', values: "0x8" }
      - { series: 'pg_locks_max_wait_seconds{job="agent",unit="u"}', values: "0.4 1.9 0.7 1.2 0.3 1.8 0.9 1.5 0.6" }
      - { series: 'pg_locks_max_wait_seconds{job="agent",unit="v"}', values: "0.05 0.1 0 30 0 0.02 0 0.1 0" }
      - { series: 'pg_replication_slot_retained_ratio{job="agent",unit="u",slot_name="s"}', values: "0.6x8" }
      - { series: 'pg_replication_slot_retained_ratio{job="agent",unit="v",slot_name="s"}', values: "0.1x8" }
      - { series: 'dujiang_control_unit_serving{unit="u"}', values: "1x8" }
      - { series: 'dujiang_control_unit_serving{unit="v"}', values: "1x8" }
    alert_rule_test:
      - eval_time: 7m
        alertname: TransactionIdWraparound
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "The database of unit u has used half of its transaction IDs, and needs a vacuum"
              runbook_url: docs/runbooks/databases.md#transactionidwraparound
      - eval_time: 7m
        alertname: ConnectionsAlmostExhausted
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "The application of unit u uses more than 90% of its database connections"
              runbook_url: docs/runbooks/databases.md#connectionsalmostexhausted
      - eval_time: 7m
        alertname: LongTransaction
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "A transaction on the primary of unit u has been open for more than an hour"
              runbook_url: docs/runbooks/databases.md#longtransaction
      - eval_time: 7m
        alertname: LockWaitLong
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "Statements on unit u keep waiting for locks"
              runbook_url: docs/runbooks/databases.md#lockwaitlong
      - eval_time: 7m
        alertname: ReplicationSlotLagging
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "A replication slot of unit u retains more than half of the permitted WAL"
              runbook_url: docs/runbooks/databases.md#replicationslotlagging

  - name: the messages of one unit wait
    interval: 1m
    input_series:
      - { series: 'dujiang_app_message_backlog_age_seconds{unit="u",dc="a"}', values: "0+60x10" }
      - { series: 'dujiang_app_message_backlog_age_seconds{unit="v",dc="a"}', values: "1x10" }
      - { series: 'dujiang_control_unit_serving{unit="u",dc="a"}', values: "1x21" }
      - { series: 'dujiang_control_unit_serving{unit="v",dc="a"}', values: "1x21" }
    alert_rule_test:
      - { eval_time: 1m, alertname: MessageBacklogOld }
      - eval_time: 5m
        alertname: MessageBacklogOld
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "Messages from unit u to other units have been waiting for more than a minute"
              runbook_url: docs/runbooks/units.md#messagebacklogold

  - name: a job sets a record aside in one unit, and keeps failing in another
    interval: 1m
    input_series:
      - { series: 'dujiang_app_records_set_aside{unit="u",dc="a"}', values: "0 1x20" }
      - { series: 'dujiang_app_records_set_aside{unit="v",dc="a"}', values: "0x21" }
      - { series: 'dujiang_app_job_failing{unit="u",dc="a",task="end-of-day"}', values: "1x5 0x15" }
      - { series: 'dujiang_app_job_failing{unit="v",dc="a",task="end-of-day"}', values: "1x21" }
      - { series: 'dujiang_control_unit_serving{unit="u",dc="a"}', values: "1x21" }
      - { series: 'dujiang_control_unit_serving{unit="v",dc="a"}', values: "1x21" }
      - { series: 'dujiang_app_records_set_aside{unit="invented",dc="a"}', values: "1x21" }
    alert_rule_test:
      - { eval_time: 10m, alertname: BackgroundJobFailing }
      - eval_time: 5m
        alertname: RecordsSetAside
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "A background job of unit u skips records that it cannot process"
              runbook_url: docs/runbooks/applications.md#recordssetaside
      - eval_time: 20m
        alertname: BackgroundJobFailing
        exp_alerts:
          - exp_labels: { severity: critical, unit: v }
            exp_annotations:
              summary: "A background job of unit v has been failing for 15 minutes"
              runbook_url: docs/runbooks/applications.md#backgroundjobfailing

  - name: a change feed is pending, then late, then nearly full, and stops
    interval: 1m
    input_series:
      - { series: 'dujiang_control_change_feed_ready{unit="u",feed="f"}', values: "0x9 1x29 0x9" }
      - { series: 'dujiang_control_change_feed_stopped{unit="u",feed="f"}', values: "0x39 1x9" }
      - { series: 'dujiang_control_change_feed_lag_seconds{unit="u",feed="f"}', values: "0x19 700x9 0x19" }
      - { series: 'dujiang_control_change_feed_backlog_bytes{unit="u",feed="f"}', values: "0x29 60x9 0x9" }
      - { series: 'dujiang_control_change_feed_limit_bytes{unit="u",feed="f"}', values: "100x49" }
    alert_rule_test:
      - { eval_time: 18m, alertname: ChangeFeedLagging }
      - { eval_time: 48m, alertname: ChangeFeedLagging }
      - { eval_time: 38m, alertname: ChangeFeedStopped }
      - eval_time: 8m
        alertname: ChangeFeedLagging
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, feed: f }
            exp_annotations:
              summary: "The change feed f is behind or cannot be read in unit u"
              runbook_url: docs/runbooks/databases.md#changefeedlagging
      - eval_time: 28m
        alertname: ChangeFeedLagging
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, feed: f }
            exp_annotations:
              summary: "The change feed f is behind or cannot be read in unit u"
              runbook_url: docs/runbooks/databases.md#changefeedlagging
      - eval_time: 38m
        alertname: ChangeFeedLagging
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, feed: f }
            exp_annotations:
              summary: "The change feed f is behind or cannot be read in unit u"
              runbook_url: docs/runbooks/databases.md#changefeedlagging
      - eval_time: 42m
        alertname: ChangeFeedStopped
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, feed: f }
            exp_annotations:
              summary: "The change feed f has stopped in unit u"
              runbook_url: docs/runbooks/databases.md#changefeedstopped

  - name: the reverse replication of an upgrade stops
    interval: 1m
    input_series:
      - { series: 'dujiang_control_logical_replication_working{unit="u"}', values: "1x10 0x20" }
      - { series: 'dujiang_control_logical_replication_lag_bytes{unit="u"}', values: "0x10 0+100000000x20" }
    alert_rule_test:
      - { eval_time: 13m, alertname: LogicalReplicationStopped }
      - eval_time: 20m
        alertname: LogicalReplicationStopped
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "The logical replication of unit u has stopped"
              runbook_url: docs/runbooks/databases.md#logicalreplicationstopped
      - { eval_time: 13m, alertname: LogicalReplicationLagging }
      - eval_time: 20m
        alertname: LogicalReplicationLagging
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "The logical replication of unit u is more than 512 MiB behind"
              runbook_url: docs/runbooks/databases.md#logicalreplicationlagging

  - name: the archive of one unit stops
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_backup_failing{unit="u",dc="a"}', values: "0x10 1x60" }
      - { series: 'dujiang_agent_restorable_timestamp_seconds{unit="u",dc="a"}', values: "0+60x10 600x60" }
      - { series: 'dujiang_agent_restorable_timestamp_seconds{unit="v",dc="a"}', values: "0+60x70" }
    alert_rule_test:
      - eval_time: 20m
        alertname: BackupFailing
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "WAL archiving or the last backup of unit u has failed"
              runbook_url: docs/runbooks/backups.md#backupfailing
      - { eval_time: 30m, alertname: RecoveryWindowStale }
      - eval_time: 45m
        alertname: RecoveryWindowStale
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "The recent commits of unit u cannot be restored from a backup"
              runbook_url: docs/runbooks/backups.md#recoverywindowstale

  - name: a gap in the archive is found and repaired
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_backup_damage{unit="u",dc="a"}', values: "1x5 0x5" }
      - { series: 'dujiang_agent_backup_damage{unit="v",dc="a"}', values: "0x11" }
    alert_rule_test:
      - eval_time: 2m
        alertname: BackupDamaged
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "A backup or a WAL segment of unit u is damaged or missing"
              runbook_url: docs/runbooks/backups.md#backupdamaged
      - { eval_time: 9m, alertname: BackupDamaged }

  - name: the last test restore is nine days old
    interval: 4m
    input_series:
      - { series: 'dujiang_agent_backup_verified_timestamp_seconds{unit="u",dc="a"}', values: "-777600x200" }
      - { series: 'dujiang_agent_backup_verified_timestamp_seconds{unit="v",dc="a"}', values: "0x200" }
    alert_rule_test:
      - eval_time: 13h
        alertname: BackupNotVerified
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: "No test restore of unit u has succeeded in the last eight days"
              runbook_url: docs/runbooks/backups.md#backupnotverified

  - name: a changed collation library and a corrupt index
    interval: 1m
    input_series:
      - { series: 'dujiang_control_database_version_mismatch{unit="u"}', values: "1x5" }
      - { series: 'dujiang_control_database_version_mismatch{unit="v"}', values: "0x5" }
      - { series: 'dujiang_control_database_corrupt{unit="u"}', values: "0x5" }
      - { series: 'dujiang_control_database_corrupt{unit="v"}', values: "1x5" }
    alert_rule_test:
      - eval_time: 3m
        alertname: VersionMismatch
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "A replica of unit u has another version of a collation or an extension than the data"
              runbook_url: docs/runbooks/databases.md#versionmismatch
      - eval_time: 3m
        alertname: DatabaseCorrupt
        exp_alerts:
          - exp_labels: { severity: critical, unit: v }
            exp_annotations:
              summary: "A table or an index of unit v is corrupt"
              runbook_url: docs/runbooks/databases.md#databasecorrupt

  - name: discrepancies after a restore
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_restore_unresolved{unit="u",dc="a"}', values: "2x5" }
      - { series: 'dujiang_agent_restore_unresolved{unit="v",dc="a"}', values: "0x5" }
    alert_rule_test:
      - eval_time: 2m
        alertname: RestoreUnresolved
        exp_alerts:
          - exp_labels: { severity: critical, unit: u }
            exp_annotations:
              summary: "A restore has left discrepancies in unit u that need a correction"
              runbook_url: docs/runbooks/backups.md#restoreunresolved

  - name: a lasting and a passing reconciliation failure
    interval: 1m
    input_series:
      - { series: 'dujiang_control_reconcile_failing{controller="cloud"}', values: "2x20" }
      - { series: 'dujiang_control_reconcile_failing{controller="rollouts"}', values: "0x10 1x10" }
    alert_rule_test:
      - eval_time: 18m
        alertname: ReconciliationFailing
        exp_alerts:
          - exp_labels: { severity: warning, controller: cloud }
            exp_annotations:
              summary: "The cloud controller fails for 2 of its objects"
              runbook_url: docs/runbooks/control-plane.md#reconciliationfailing

  - name: an object store without one of its hosts
    interval: 1m
    input_series:
      - { series: 'dujiang_control_object_store_condition{condition="Ready"}', values: "1x10" }
      - { series: 'dujiang_control_object_store_condition{condition="Replicated"}', values: "0x10" }
    alert_rule_test:
      - eval_time: 4m
        alertname: ObjectStoreDegraded
        exp_alerts:
          - exp_labels: { severity: critical, condition: Replicated }
            exp_annotations:
              summary: "The object store is not Replicated"
              runbook_url: docs/runbooks/applications.md#objectstoredegraded

  - name: singletons and volumes
    interval: 1m
    input_series:
      - { series: 'dujiang_control_singleton_ready{application="a"}', values: "0x10" }
      - { series: 'dujiang_control_singleton_ready{application="b"}', values: "1x10" }
      - { series: 'dujiang_control_replicated_volume_used_bytes{application="a"}', values: "90x10" }
      - { series: 'dujiang_control_replicated_volume_used_bytes{application="b"}', values: "80x10" }
      - { series: 'dujiang_control_replicated_volume_quota_bytes{application="a"}', values: "100x10" }
      - { series: 'dujiang_control_replicated_volume_quota_bytes{application="b"}', values: "100x10" }
      - { series: 'dujiang_control_bucket_used_bytes{application="b"}', values: "90x10" }
      - { series: 'dujiang_control_bucket_quota_bytes{application="b"}', values: "100x10" }
      - { series: 'dujiang_control_application_files_used_bytes{application="b"}', values: "90x10" }
      - { series: 'dujiang_control_application_files_quota_bytes{application="b"}', values: "100x10" }
      - { series: 'dujiang_control_replicated_volume_backup_overdue{application="a"}', values: "1x10" }
      - { series: 'dujiang_control_replicated_volume_backup_overdue{application="b"}', values: "0x10" }
      - { series: 'dujiang_control_bucket_backup_overdue{application="a"}', values: "1x10" }
      - { series: 'dujiang_control_bucket_backup_overdue{application="b"}', values: "0x10" }
    alert_rule_test:
      - eval_time: 8m
        alertname: SingletonNotReady
        exp_alerts:
          - exp_labels: { severity: critical, application: a }
            exp_annotations:
              summary: "A singleton of a is not ready"
              runbook_url: docs/runbooks/applications.md#singletonnotready
      - eval_time: 8m
        alertname: VolumeAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, application: a, storage: volume }
            exp_annotations:
              summary: "The quota for the volume of a is almost used up"
              runbook_url: docs/runbooks/applications.md#volumealmostfull
          - exp_labels: { severity: warning, application: b, storage: bucket }
            exp_annotations:
              summary: "The quota for the bucket of b is almost used up"
              runbook_url: docs/runbooks/applications.md#volumealmostfull
          - exp_labels: { severity: warning, application: b, storage: files }
            exp_annotations:
              summary: "The quota for the files of b is almost used up"
              runbook_url: docs/runbooks/applications.md#volumealmostfull
      - eval_time: 8m
        alertname: VolumeBackupOverdue
        exp_alerts:
          - exp_labels: { severity: warning, application: a }
            exp_annotations:
              summary: "The volume of a has no recent backup"
              runbook_url: docs/runbooks/backups.md#volumebackupoverdue
      - eval_time: 8m
        alertname: BucketBackupOverdue
        exp_alerts:
          - exp_labels: { severity: warning, application: a }
            exp_annotations:
              summary: "The bucket of a has no recent backup"
              runbook_url: docs/runbooks/backups.md#bucketbackupoverdue

  - name: services that are closed, lack a member or lack a backup
    interval: 1m
    input_series:
      - { series: 'dujiang_control_service_ready{application="a"}', values: "0x15" }
      - { series: 'dujiang_control_service_replicated{application="a"}', values: "0x15" }
      - { series: 'dujiang_control_service_ready{application="b"}', values: "1x15" }
      - { series: 'dujiang_control_service_replicated{application="b"}', values: "0x15" }
      - { series: 'dujiang_control_service_ready{application="restarted"}', values: "1 0 0 1x12" }
      - { series: 'dujiang_control_service_replicated{application="restarted"}', values: "0x8 1x6" }
      - { series: 'dujiang_control_service_backup_overdue{application="a"}', values: "0x15" }
      - { series: 'dujiang_control_service_backup_overdue{application="b"}', values: "1x15" }
    alert_rule_test:
      - { eval_time: 2m, alertname: ServiceNotReady }
      - eval_time: 4m
        alertname: ServiceNotReady
        exp_alerts:
          - exp_labels: { severity: critical, application: a }
            exp_annotations:
              summary: "The service a accepts no writes"
              runbook_url: docs/runbooks/applications.md#servicenotready
      - { eval_time: 8m, alertname: ServiceNotReplicated }
      - eval_time: 12m
        alertname: ServiceNotReplicated
        exp_alerts:
          - exp_labels: { severity: warning, application: b }
            exp_annotations:
              summary: "A member of the service b is down or has not caught up"
              runbook_url: docs/runbooks/applications.md#servicenotreplicated
      - eval_time: 8m
        alertname: ServiceBackupOverdue
        exp_alerts:
          - exp_labels: { severity: warning, application: b }
            exp_annotations:
              summary: "The service or cache b has no recent backup"
              runbook_url: docs/runbooks/backups.md#servicebackupoverdue

  - name: volumes of members with too small a share or too few bytes free
    interval: 1m
    input_series:
      - { series: 'dujiang_sidecar_member_volume_available_bytes{process="small",dc="a"}', values: "2.5e8x5" }
      - { series: 'dujiang_sidecar_member_volume_size_bytes{process="small",dc="a"}', values: "1e9x5" }
      - { series: 'dujiang_sidecar_member_volume_available_bytes{process="small",dc="b"}', values: "3e8x5" }
      - { series: 'dujiang_sidecar_member_volume_size_bytes{process="small",dc="b"}', values: "1e9x5" }
      - { series: 'dujiang_sidecar_member_volume_available_bytes{process="large",dc="a"}', values: "1.4e10x5" }
      - { series: 'dujiang_sidecar_member_volume_size_bytes{process="large",dc="a"}', values: "1e11x5" }
      - { series: 'dujiang_sidecar_member_volume_available_bytes{process="large",dc="b"}', values: "1.6e10x5" }
      - { series: 'dujiang_sidecar_member_volume_size_bytes{process="large",dc="b"}', values: "1e11x5" }
      - { series: 'dujiang_sidecar_member_volume_available_bytes{process="tiny",dc="a"}', values: "5e7x5" }
      - { series: 'dujiang_sidecar_member_volume_size_bytes{process="tiny",dc="a"}', values: "6e7x5" }
    alert_rule_test:
      - eval_time: 3m
        alertname: MemberVolumeAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, application: small, process: small, dc: a }
            exp_annotations:
              summary: "The member of small in a has an almost full volume"
              runbook_url: docs/runbooks/applications.md#membervolumealmostfull
          - exp_labels: { severity: warning, application: large, process: large, dc: a }
            exp_annotations:
              summary: "The member of large in a has an almost full volume"
              runbook_url: docs/runbooks/applications.md#membervolumealmostfull

  - name: durable caches without a primary or a replica
    interval: 1m
    input_series:
      - { series: 'dujiang_control_durable_cache_ready{application="a"}', values: "0x10" }
      - { series: 'dujiang_control_durable_cache_replicated{application="a"}', values: "0x10" }
      - { series: 'dujiang_control_durable_cache_ready{application="b"}', values: "1x10" }
      - { series: 'dujiang_control_durable_cache_replicated{application="b"}', values: "0x10" }
    alert_rule_test:
      - eval_time: 8m
        alertname: CacheUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, application: a }
            exp_annotations:
              summary: "The cache of a has no primary"
              runbook_url: docs/runbooks/applications.md#cacheunavailable
      - eval_time: 8m
        alertname: CacheNotReplicated
        exp_alerts:
          - exp_labels: { severity: warning, application: b }
            exp_annotations:
              summary: "The cache of b has no in-sync replica in another data center"
              runbook_url: docs/runbooks/applications.md#cachenotreplicated

  - name: a process in a crash loop
    interval: 1m
    input_series:
      - { series: 'dujiang_control_application_crash_looping{application="a",dc="a"}', values: "1x10" }
    alert_rule_test:
      - { eval_time: 3m, alertname: ApplicationCrashLooping }
      - eval_time: 7m
        alertname: ApplicationCrashLooping
        exp_alerts:
          - exp_labels: { severity: warning, application: a }
            exp_annotations:
              summary: "A process of a keeps crashing"
              runbook_url: docs/runbooks/applications.md#applicationcrashlooping

  - name: applications without a host
    interval: 1m
    input_series:
      - { series: 'dujiang_control_applications_unplaced{dc="a"}', values: "2x20" }
    alert_rule_test:
      - eval_time: 18m
        alertname: ApplicationUnplaced
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Applications without enough suitable hosts: 2"
              runbook_url: docs/runbooks/applications.md#applicationunplaced

  - name: store at 90% of its quota
    interval: 1m
    input_series:
      - { series: 'dujiang_control_store_size_bytes{dc="a"}', values: "900x20" }
      - { series: 'dujiang_control_store_quota_bytes{dc="a"}', values: "1000x20" }
      - { series: 'dujiang_control_store_size_bytes{dc="b"}', values: "700x20" }
      - { series: 'dujiang_control_store_quota_bytes{dc="b"}', values: "1000x20" }
    alert_rule_test:
      - eval_time: 10m
        alertname: StoreAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, dc: a }
            exp_annotations:
              summary: "The control store in a has used 90% of its quota"
              runbook_url: docs/runbooks/control-plane.md#storealmostfull

  - name: failing archive
    interval: 1m
    input_series:
      - { series: 'dujiang_control_archive_lag_seconds{name="store"}', values: "3000+60x30" }
      - { series: 'dujiang_control_archive_complete{name="store"}', values: "1x10 0x20" }
      - { series: 'dujiang_control_store_backup_age_seconds{name="store"}', values: "21000+60x30" }
    alert_rule_test:
      - { eval_time: 10m, alertname: ArchiveLagging }
      - eval_time: 20m
        alertname: ArchiveLagging
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Records have not been archived for an hour"
              runbook_url: docs/runbooks/control-plane.md#archivelagging
      - { eval_time: 10m, alertname: ArchiveIncomplete }
      - eval_time: 20m
        alertname: ArchiveIncomplete
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "The repository lacks archived records"
              runbook_url: docs/runbooks/control-plane.md#archiveincomplete
      - { eval_time: 10m, alertname: StoreBackupStale }
      - eval_time: 20m
        alertname: StoreBackupStale
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "No store backup has passed its test restore for six hours"
              runbook_url: docs/runbooks/control-plane.md#storebackupstale

  # Both certificates are valid for two hours. Only the postgres certificate is renewed.
  - name: overdue certificate renewal
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_certificate_expiry_timestamp_seconds{dc="a",identity="gateway"}', values: "7200x110" }
      - { series: 'dujiang_agent_certificate_renewal_timestamp_seconds{dc="a",identity="gateway"}', values: "3600x110" }
      - { series: 'dujiang_agent_certificate_expiry_timestamp_seconds{dc="a",identity="postgres"}', values: "7200x59 10800x50" }
      - { series: 'dujiang_agent_certificate_renewal_timestamp_seconds{dc="a",identity="postgres"}', values: "3600x59 7200x50" }
    alert_rule_test:
      - { eval_time: 85m, alertname: CertificateExpiring }
      - eval_time: 100m
        alertname: CertificateExpiring
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, identity: gateway }
            exp_annotations:
              summary: "The gateway certificate in a was not renewed and expires in 20m 0s"
              runbook_url: docs/runbooks/hosts.md#certificateexpiring

  # One server has seen Wang's new certificate, and Gu's certificate has expired.
  - name: expiring certificate of an operator
    interval: 1m
    input_series:
      - { series: 'dujiang_control_operator_certificate_expiry_timestamp_seconds{dc="a",operator="li"}', values: "86400x10" }
      - { series: 'dujiang_control_operator_certificate_expiry_timestamp_seconds{dc="a",operator="wang"}', values: "86400x10" }
      - { series: 'dujiang_control_operator_certificate_expiry_timestamp_seconds{dc="b",operator="wang"}', values: "7776000x10" }
      - { series: 'dujiang_control_operator_certificate_expiry_timestamp_seconds{dc="a",operator="gu"}', values: "60x10" }
    alert_rule_test:
      - eval_time: 10m
        alertname: OperatorCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, operator: li }
            exp_annotations:
              summary: "The certificate of operator li expires within seven days"
              runbook_url: docs/runbooks/hosts.md#operatorcertificateexpiring

  - name: expiring certificate of an application
    interval: 1m
    input_series:
      - { series: 'dujiang_control_tls_certificate_expiry_timestamp_seconds{application="shop"}', values: "86400x10" }
      - { series: 'dujiang_control_tls_certificate_expiry_timestamp_seconds{application="rates"}', values: "8640000x10" }
    alert_rule_test:
      - eval_time: 10m
        alertname: TlsCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, application: shop }
            exp_annotations:
              summary: "The TLS certificate of application shop expires within 14 days, or has expired"
              runbook_url: docs/runbooks/applications.md#tlscertificateexpiring

  - name: exposed root key
    interval: 1m
    input_series:
      - { series: 'dujiang_control_root_key_rotation_due{dc="a",key="platform-ca"}', values: "1x40" }
      - { series: 'dujiang_control_root_key_rotation_due{dc="a",key="store-ca"}', values: "1x10 0x29" }
    alert_rule_test:
      - { eval_time: 20m, alertname: KeyRotationDue }
      - eval_time: 35m
        alertname: KeyRotationDue
        exp_alerts:
          - exp_labels: { severity: warning, key: platform-ca }
            exp_annotations:
              summary: "The root key platform-ca should be rotated"
              runbook_url: docs/runbooks/hosts.md#keyrotationdue

  - name: failed drill
    interval: 1m
    input_series:
      - { series: 'dujiang_control_drill_failed_timestamp_seconds{dc="a"}', values: "0x9 600x30" }
      - { series: 'dujiang_control_drill_failed_timestamp_seconds{dc="b"}', values: "0x40" }
    alert_rule_test:
      - { eval_time: 5m, alertname: DrillFailed }
      - eval_time: 30m
        alertname: DrillFailed
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "A drill failed 20m 0s ago"
              runbook_url: docs/runbooks/units.md#drillfailed

  - name: full, filling and stable disks
    interval: 1m
    input_series:
      - { series: 'node_filesystem_size_bytes{dc="a",host="a1",device="/dev/a",fstype="ext4",mountpoint="/full"}', values: "1000x60" }
      - { series: 'node_filesystem_avail_bytes{dc="a",host="a1",device="/dev/a",fstype="ext4",mountpoint="/full"}', values: "40x60" }
      - { series: 'node_filesystem_size_bytes{dc="a",host="a1",device="/dev/b",fstype="ext4",mountpoint="/fills"}', values: "1000x60" }
      - { series: 'node_filesystem_avail_bytes{dc="a",host="a1",device="/dev/b",fstype="ext4",mountpoint="/fills"}', values: "290-0.5x60" }
      - { series: 'node_filesystem_size_bytes{dc="a",host="a1",device="/dev/c",fstype="ext4",mountpoint="/stays"}', values: "1000x60" }
      - { series: 'node_filesystem_avail_bytes{dc="a",host="a1",device="/dev/c",fstype="ext4",mountpoint="/stays"}', values: "100x60" }
    alert_rule_test:
      - eval_time: 50m
        alertname: DiskAlmostFull
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, host: a1, device: /dev/a, fstype: ext4, mountpoint: /full }
            exp_annotations:
              summary: "/full on a1 has 4% free space"
              runbook_url: docs/runbooks/hosts.md#diskalmostfull
      - eval_time: 50m
        alertname: DiskFillingUp
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, host: a1, device: /dev/b, fstype: ext4, mountpoint: /fills }
            exp_annotations:
              summary: "/fills on a1 is predicted to be full within 24 hours"
              runbook_url: docs/runbooks/hosts.md#diskfillingup

  - name: low memory
    interval: 1m
    input_series:
      - { series: 'node_memory_MemTotal_bytes{dc="a",host="a1"}', values: "1000x20" }
      - { series: 'node_memory_MemAvailable_bytes{dc="a",host="a1"}', values: "30x20" }
      - { series: 'node_memory_MemTotal_bytes{dc="b",host="b1"}', values: "1000x20" }
      - { series: 'node_memory_MemAvailable_bytes{dc="b",host="b1"}', values: "300x20" }
    alert_rule_test:
      - eval_time: 10m
        alertname: MemoryLow
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, host: a1 }
            exp_annotations:
              summary: "Host a1 has 3% of its memory available"
              runbook_url: docs/runbooks/hosts.md#memorylow

  - name: pool and budget
    interval: 1m
    input_series:
      - { series: 'dujiang_control_pool_ready{name="down",zone="dmz"}', values: "0x10" }
      - { series: 'dujiang_control_pool_ready{name="up",zone="dmz"}', values: "1x10" }
      - { series: 'dujiang_control_tenant_cost{name="over"}', values: "110x10" }
      - { series: 'dujiang_control_tenant_budget{name="over"}', values: "100x10" }
      - { series: 'dujiang_control_tenant_cost{name="under"}', values: "90x10" }
      - { series: 'dujiang_control_tenant_budget{name="under"}', values: "100x10" }
    alert_rule_test:
      - eval_time: 5m
        alertname: PoolNotReady
        exp_alerts:
          - exp_labels: { severity: warning, name: down }
            exp_annotations:
              summary: "The engine of pool down is unreachable or unusable"
              runbook_url: docs/runbooks/hosts.md#poolnotready
      - eval_time: 5m
        alertname: BudgetExceeded
        exp_alerts:
          - exp_labels: { severity: warning, name: over }
            exp_annotations:
              summary: "Tenant over has used 110% of its monthly budget"
              runbook_url: docs/runbooks/hosts.md#budgetexceeded

  - name: a lost Incus host and overdue disk backups
    interval: 1m
    input_series:
      - { series: 'dujiang_control_pool_member_down{name="a",member="node1"}', values: "0x10" }
      - { series: 'dujiang_control_pool_member_down{name="a",member="node2"}', values: "1x10" }
      - { series: 'dujiang_control_machine_unknown{name="a",dujiang_owner="machines/a"}', values: "1x10" }
      - { series: 'dujiang_control_disk_backup_timestamp_seconds{name="a",dujiang_owner="machines/a"}', values: "0x130" }
      - { series: 'dujiang_control_disk_backup_interval_seconds{name="a",dujiang_owner="machines/a"}', values: "120x130" }
      - { series: 'dujiang_control_disk_backup_timestamp_seconds{name="b"}', values: "0+60x130" }
      - { series: 'dujiang_control_disk_backup_interval_seconds{name="b"}', values: "120x130" }
    alert_rule_test:
      - eval_time: 5m
        alertname: PoolMemberDown
        exp_alerts:
          - exp_labels: { severity: critical, name: a, member: node2 }
            exp_annotations:
              summary: "Host node2 of pool a does not respond"
              runbook_url: docs/runbooks/hosts.md#poolmemberdown
      - eval_time: 5m
        alertname: MachineUnknown
        exp_alerts:
          - exp_labels: { severity: warning, name: a, dujiang_owner: machines/a }
            exp_annotations:
              summary: "The state of machine a is unknown"
              runbook_url: docs/runbooks/hosts.md#machineunknown
      - eval_time: 125m
        alertname: DiskBackupStale
        exp_alerts:
          - exp_labels: { severity: warning, name: a, dujiang_owner: machines/a }
            exp_annotations:
              summary: "The scheduled backup of a is overdue"
              runbook_url: docs/runbooks/backups.md#diskbackupstale

  - name: a record that one server cannot read
    interval: 1m
    input_series:
      - { series: 'dujiang_control_records_unreadable{dc="a"}', values: "0 0 0 1x5" }
      - { series: 'dujiang_control_records_unreadable{dc="b"}', values: "0x8" }
    alert_rule_test:
      - eval_time: 2m
        alertname: RecordUnreadable
        exp_alerts: []
      - eval_time: 5m
        alertname: RecordUnreadable
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "A record of the control store is unreadable, which suspends most controllers"
              runbook_url: docs/runbooks/control-plane.md#recordunreadable

  - name: retention at risk before and after the first early deletion
    interval: 1m
    input_series:
      - { series: 'dujiang_telemetry_storage_usage_ratio{job="telemetry",process="prometheus",dc="a"}', values: "0.7x7 0.85x7 0.6x7" }
      - { series: 'prometheus_tsdb_size_retentions_total{job="prometheus",process="prometheus",dc="a"}', values: "0x15 1x7" }
      - { series: 'dujiang_logs_storage_usage_ratio{job="telemetry",dc="a",host="a1"}', values: "0.7x7 0.85x15" }
    alert_rule_test:
      - { eval_time: 7m, alertname: MetricsRetentionAtRisk }
      - { eval_time: 7m, alertname: LogRetentionAtRisk }
      - eval_time: 14m
        alertname: MetricsRetentionAtRisk
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, process: prometheus }
            exp_annotations:
              summary: "The metrics of prometheus in a have reached 80% of their size limit, at which old metrics are deleted early"
              runbook_url: docs/runbooks/monitoring.md#metricsretentionatrisk
      - eval_time: 22m
        alertname: MetricsRetentionAtRisk
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, process: prometheus }
            exp_annotations:
              summary: "The metrics of prometheus in a have reached 80% of their size limit, at which old metrics are deleted early"
              runbook_url: docs/runbooks/monitoring.md#metricsretentionatrisk
      - eval_time: 14m
        alertname: LogRetentionAtRisk
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, host: a1 }
            exp_annotations:
              summary: "The logs on a1 have reached 80% of their size limit, at which old logs are deleted early"
              runbook_url: docs/runbooks/monitoring.md#logretentionatrisk

  - name: log export that lags, and one whose lines are rejected
    interval: 1m
    input_series:
      - { series: 'dujiang_logs_export_lag_seconds{job="telemetry",dc="a",host="a1",exporter="loki"}', values: "0+60x20 0x20" }
      - { series: 'dujiang_logs_export_rejected_requests_total{job="telemetry",dc="a",host="a2",exporter="otlp"}', values: "0x24 1x20" }
    alert_rule_test:
      - { eval_time: 15m, alertname: LogExportFailing }
      - eval_time: 17m
        alertname: LogExportFailing
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, host: a1, exporter: loki }
            exp_annotations:
              summary: "The export from a1 to loki is lagging, or its lines are being rejected"
              runbook_url: docs/runbooks/monitoring.md#logexportfailing
      - { eval_time: 23m, alertname: LogExportFailing }
      - eval_time: 32m
        alertname: LogExportFailing
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, host: a2, exporter: otlp }
            exp_annotations:
              summary: "The export from a2 to otlp is lagging, or its lines are being rejected"
              runbook_url: docs/runbooks/monitoring.md#logexportfailing

  - name: heartbeat without any series
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 5m
        alertname: Heartbeat
        exp_alerts:
          - exp_labels: { severity: heartbeat }
            exp_annotations:
              summary: "The alerting pipeline is working"
              runbook_url: docs/runbooks/monitoring.md#heartbeat
