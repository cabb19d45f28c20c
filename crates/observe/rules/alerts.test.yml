# Run by `promtool test rules`: what each alert is about happens, and what looks like it does not. That our processes tell series with
# these names and labels is seen on a whole platform (crates/testkit/tests/it/platform/figures.rs); `instance` and `job` are left out.
rule_files: [alerts.yml]
evaluation_interval: 10s
tests:
  - name: a data center that nobody hears
    interval: 10s
    input_series:
      # Its own word counts for nothing: it may not hear the others, either.
      - { series: 'up{job="sites",dc="a",site="b"}', values: "1x3 0x20" }
      - { series: 'up{job="sites",dc="c",site="b"}', values: "1x3 0x20" }
      - { series: 'up{job="sites",dc="a",site="c"}', values: "1x3 0x20" }
      - { series: 'up{job="sites",dc="b",site="c"}', values: "1x30" }
    alert_rule_test:
      - { eval_time: 40s, alertname: SiteSilent }
      - eval_time: 90s
        alertname: SiteSilent
        exp_alerts:
          - exp_labels: { severity: critical, site: b }
            exp_annotations:
              summary: No other data center hears b
              runbook_url: docs/runbooks/site-silent.md

  - name: a unit that is moved, and one that stays away
    interval: 10s
    input_series:
      - { series: 'dujiang_control_unit_serving{unit="moved",dc="a"}', values: "1 0 1x30" }
      - { series: 'dujiang_control_unit_serving{unit="away",dc="a"}', values: "1 0x30" }
    alert_rule_test:
      - eval_time: 2m
        alertname: UnitNotServing
        exp_alerts:
          - exp_labels: { severity: critical, unit: away }
            exp_annotations:
              summary: Requests of away have waited for half a minute
              runbook_url: docs/runbooks/unit-not-serving.md

  - name: a primary was ended because nobody renewed its lease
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
              summary: "a had to give u up 20m 0s ago: nobody had renewed its lease"
              runbook_url: docs/runbooks/lease-lost.md
      - { eval_time: 75m, alertname: LeaseLost }

  - name: drift that was scraped once alerts for an hour, even if the agent restarts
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
              summary: "fsync of u was overridden in a"
              runbook_url: docs/runbooks/configuration-drift.md
      - { eval_time: 75m, alertname: ConfigurationDrift }

  - name: a unit that wants no durability is not degraded without it
    interval: 10s
    input_series:
      - { series: 'dujiang_control_unit_durability_kept{unit="money"}', values: "0x60" }
      - { series: 'dujiang_control_unit_durability_wanted{unit="money"}', values: "1x60" }
      - { series: 'dujiang_control_unit_durability_kept{unit="notes"}', values: "0x60" }
      - { series: 'dujiang_control_unit_durability_wanted{unit="notes"}', values: "0x60" }
    alert_rule_test:
      - eval_time: 5m
        alertname: DurabilityDegraded
        exp_alerts:
          - exp_labels: { severity: critical, unit: money }
            exp_annotations:
              summary: money acknowledges with fewer replicas than it should
              runbook_url: docs/runbooks/durability-degraded.md

  - name: one request in twenty fails
    interval: 10s
    input_series:
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="2xx"}', values: "0+95x60" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="5xx"}', values: "0+5x60" }
      - { series: 'dujiang_gateway_requests_total{dc="b",unit="u",status="2xx"}', values: "0+95x60" }
    alert_rule_test:
      - eval_time: 5m
        alertname: CustomersGetErrors
        exp_alerts:
          - exp_labels: { severity: critical, dc: a }
            exp_annotations:
              summary: 5% of the requests at a fail
              runbook_url: docs/runbooks/customers-get-errors.md

  - name: another data center's observer has not got anything for a quarter of an hour
    interval: 1m
    input_series:
      - { series: 'prometheus_remote_storage_highest_timestamp_in_seconds{dc="a",process="prometheus"}', values: "0+60x60" }
      - series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{dc="a",process="prometheus",remote_name="b",url="x"}'
        values: "0+60x10 600x50"
      - series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{dc="a",process="prometheus",remote_name="c",url="y"}'
        values: "0+60x60"
    alert_rule_test:
      - eval_time: 30m
        alertname: FiguresNotSent
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, remote_name: b }
            exp_annotations:
              summary: What a has collected has not reached b for 20m 0s
              runbook_url: docs/runbooks/figures-not-sent.md

  - name: nobody leads, or nobody says so
    interval: 10s
    input_series:
      - { series: 'dujiang_control_leads{dc="a"}', values: "1 0x30" }
    alert_rule_test:
      - eval_time: 3m
        alertname: NobodyLeads
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No control server decides; the bank serves, but nothing moves or fails over
              runbook_url: docs/runbooks/nobody-leads.md

  # 99.9 % are to be answered without a failure, 99 % within half a second: 2 % fail in one unit, in the other all are slow, for a moment.
  - name: what customers may expect is missed
    interval: 1m
    input_series:
      - { series: 'dujiang_objective_share{dc="a",application="bank",unit="u",objective="available"}', values: "0.999x120" }
      - { series: 'dujiang_objective_share{dc="b",application="bank",unit="u",objective="available"}', values: "0.999x120" }
      - { series: 'dujiang_objective_share{dc="a",application="bank",unit="v",objective="fast",le="0.5"}', values: "0.99x120" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="2xx"}', values: "0+98x120" }
      - { series: 'dujiang_gateway_requests_total{dc="b",unit="u",status="5xx"}', values: "0+2x120" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="v",status="2xx"}', values: "0+100x120" }
      - { series: 'dujiang_gateway_request_seconds_count{dc="a",unit="v"}', values: "0+100x120" }
      - { series: 'dujiang_gateway_request_seconds_bucket{dc="a",unit="v",le="0.5"}', values: "0+100x60 6000x5 6000+100x55" }
      - { series: 'dujiang_gateway_request_seconds_bucket{dc="a",unit="v",le="1.0"}', values: "0+100x120" }
    alert_rule_test:
      - eval_time: 110m
        alertname: BudgetBurnsFast
        exp_alerts:
          - exp_labels: { severity: critical, unit: u, objective: available }
            exp_annotations:
              summary: 2% of the requests of u in the last hour were not available
              runbook_url: docs/runbooks/budget-burns.md

  # Half a percent fails for hours, which is five times what may: too slow for the fast alert. In the other unit all is over.
  - name: what customers may expect is missed slowly
    interval: 1m
    input_series:
      - { series: 'dujiang_objective_share{dc="a",application="bank",unit="u",objective="available"}', values: "0.999x90" }
      - { series: 'dujiang_objective_share{dc="a",application="bank",unit="v",objective="available"}', values: "0.999x90" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="2xx"}', values: "0+995x90" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="u",status="5xx"}', values: "0+5x90" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="v",status="2xx"}', values: "0+995x90" }
      - { series: 'dujiang_gateway_requests_total{dc="a",unit="v",status="5xx"}', values: "0+20x20 400x70" }
    alert_rule_test:
      - { eval_time: 80m, alertname: BudgetBurnsFast }
      - eval_time: 80m
        alertname: BudgetBurns
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, objective: available }
            exp_annotations:
              summary: 0.5% of the requests of u in six hours were not available
              runbook_url: docs/runbooks/budget-burns.md

  - name: one answer in ten takes more than a second, and one in a thousand
    interval: 1m
    input_series:
      - { series: 'dujiang_gateway_request_seconds_bucket{dc="a",unit="u",le="1.0"}', values: "0+900x30" }
      - { series: 'dujiang_gateway_request_seconds_bucket{dc="a",unit="u",le="2.5"}', values: "0+1000x30" }
      - { series: 'dujiang_gateway_request_seconds_bucket{dc="a",unit="u",le="+Inf"}', values: "0+1000x30" }
      - { series: 'dujiang_gateway_request_seconds_bucket{dc="a",unit="v",le="1.0"}', values: "0+999x30" }
      - { series: 'dujiang_gateway_request_seconds_bucket{dc="a",unit="v",le="2.5"}', values: "0+1000x30" }
      - { series: 'dujiang_gateway_request_seconds_bucket{dc="a",unit="v",le="+Inf"}', values: "0+1000x30" }
    alert_rule_test:
      - { eval_time: 5m, alertname: AnswersSlow }
      - eval_time: 15m
        alertname: AnswersSlow
        exp_alerts:
          - exp_labels: { severity: warning, unit: u }
            exp_annotations:
              summary: One request of u in a hundred takes 2.35s or longer
              runbook_url: docs/runbooks/answers-slow.md

  - name: nobody could take a unit over, and nobody needs to take over what wants no durability
    interval: 10s
    input_series:
      - { series: 'dujiang_control_unit_failover_automatic{unit="money"}', values: "1x6 0x60" }
      - { series: 'dujiang_control_unit_durability_wanted{unit="money"}', values: "1x66" }
      - { series: 'dujiang_control_unit_failover_automatic{unit="notes"}', values: "0x66" }
      - { series: 'dujiang_control_unit_durability_wanted{unit="notes"}', values: "0x66" }
    alert_rule_test:
      - { eval_time: 2m, alertname: FailoverNeedsOperator }
      - eval_time: 5m
        alertname: FailoverNeedsOperator
        exp_alerts:
          - exp_labels: { severity: critical, unit: money }
            exp_annotations:
              summary: If the home of money fails now, somebody has to decide
              runbook_url: docs/runbooks/failover-needs-operator.md

  - name: one replica is behind, another one was for a moment
    interval: 10s
    input_series:
      - { series: 'dujiang_control_replica_behind_seconds{unit="u",replica="b"}', values: "45x60" }
      - { series: 'dujiang_control_replica_behind_seconds{unit="u",replica="c"}', values: "45x6 0x54" }
    alert_rule_test:
      - eval_time: 5m
        alertname: ReplicaBehind
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, replica: b }
            exp_annotations:
              summary: b is 45s behind for u
              runbook_url: docs/runbooks/replica-behind.md

  - name: one replica is damaged and another does not replay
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
              summary: Damaged files were found in the replica of u in b
              runbook_url: docs/runbooks/replica-damaged.md
      - eval_time: 5m
        alertname: ReplayLagHigh
        exp_alerts:
          - exp_labels: { severity: warning, unit: u, dc: c }
            exp_annotations:
              summary: WAL replay of u in c is paused, delayed or lagging
              runbook_url: docs/runbooks/replay-lag-high.md

  - name: the witness is gone; what else is silent has alerts of its own
    interval: 10s
    input_series:
      - { series: 'up{job="etcd",process="etcd",dc="a",site="w"}', values: "1x6 0x60" }
      - { series: 'up{job="etcd",process="etcd",dc="b",site="w"}', values: "1x6 0x60" }
      # One of them does not hear the other, who hears itself.
      - { series: 'up{job="etcd",process="etcd",dc="a",site="b"}', values: "0x66" }
      - { series: 'up{job="etcd",process="etcd",dc="b",site="b"}', values: "1x66" }
      - { series: 'up{job="etcd",process="etcd",dc="a",site="c"}', values: "0x66" }
      - { series: 'up{job="sites",dc="a",site="c"}', values: "0x66" }
      - { series: 'up{job="gateway",process="gateway",dc="a",instance="127.0.11.1:7201"}', values: "1x6 0x60" }
      - { series: 'up{job="gateway",process="gateway",dc="b",instance="127.0.12.1:7201"}', values: "1x6 0 1x60" }
    alert_rule_test:
      - { eval_time: 1m, alertname: StoreMemberSilent }
      - eval_time: 5m
        alertname: StoreMemberSilent
        exp_alerts:
          - exp_labels: { severity: critical, site: w }
            exp_annotations:
              summary: The member of the control store at w does not answer; with one more lost nobody may decide
              runbook_url: docs/runbooks/store-member-silent.md
      - eval_time: 5m
        alertname: ProcessSilent
        exp_alerts:
          - exp_labels: { severity: warning, job: gateway, process: gateway, dc: a, instance: "127.0.11.1:7201" }
            exp_annotations:
              summary: gateway in a (127.0.11.1:7201) does not answer
              runbook_url: docs/runbooks/process-silent.md

  - name: the control store has used nine tenths of its room in one data center
    interval: 1m
    input_series:
      - { series: 'dujiang_control_store_size_bytes{dc="a"}', values: "900x20" }
      - { series: 'dujiang_control_store_quota_bytes{dc="a"}', values: "1000x20" }
      - { series: 'dujiang_control_store_size_bytes{dc="b"}', values: "700x20" }
      - { series: 'dujiang_control_store_quota_bytes{dc="b"}', values: "1000x20" }
    alert_rule_test:
      - eval_time: 10m
        alertname: StoreFull
        exp_alerts:
          - exp_labels: { severity: warning, dc: a }
            exp_annotations:
              summary: The control store in a has used 90% of its room
              runbook_url: docs/runbooks/store-full.md

  # Two hours are given: after one it was to be renewed, and the other one was.
  - name: an identity is not renewed
    interval: 1m
    input_series:
      - { series: 'dujiang_agent_identity_expiry_timestamp_seconds{dc="a",identity="gateway"}', values: "7200x110" }
      - { series: 'dujiang_agent_identity_renewal_timestamp_seconds{dc="a",identity="gateway"}', values: "3600x110" }
      - { series: 'dujiang_agent_identity_expiry_timestamp_seconds{dc="a",identity="postgres"}', values: "7200x59 10800x50" }
      - { series: 'dujiang_agent_identity_renewal_timestamp_seconds{dc="a",identity="postgres"}', values: "3600x59 7200x50" }
    alert_rule_test:
      - { eval_time: 85m, alertname: CertificateExpires }
      - eval_time: 100m
        alertname: CertificateExpires
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, identity: gateway }
            exp_annotations:
              summary: The certificate of gateway in a is not renewed, and holds for 20m 0s
              runbook_url: docs/runbooks/certificate-expires.md

  - name: a drill has failed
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
              summary: "A drill failed 20m 0s ago: what it tried would not work when it is needed"
              runbook_url: docs/runbooks/drill-failed.md

  - name: a disk is full, one fills, one is almost full and stays so
    interval: 1m
    input_series:
      - { series: 'node_filesystem_size_bytes{dc="a",device="/dev/a",fstype="ext4",mountpoint="/full"}', values: "1000x60" }
      - { series: 'node_filesystem_avail_bytes{dc="a",device="/dev/a",fstype="ext4",mountpoint="/full"}', values: "40x60" }
      - { series: 'node_filesystem_size_bytes{dc="a",device="/dev/b",fstype="ext4",mountpoint="/fills"}', values: "1000x60" }
      - { series: 'node_filesystem_avail_bytes{dc="a",device="/dev/b",fstype="ext4",mountpoint="/fills"}', values: "290-0.5x60" }
      - { series: 'node_filesystem_size_bytes{dc="a",device="/dev/c",fstype="ext4",mountpoint="/stays"}', values: "1000x60" }
      - { series: 'node_filesystem_avail_bytes{dc="a",device="/dev/c",fstype="ext4",mountpoint="/stays"}', values: "100x60" }
    alert_rule_test:
      - eval_time: 50m
        alertname: DiskFull
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, device: /dev/a, fstype: ext4, mountpoint: /full }
            exp_annotations:
              summary: /full in a has 4% left
              runbook_url: docs/runbooks/disk-full.md
      - eval_time: 50m
        alertname: DiskFilling
        exp_alerts:
          - exp_labels: { severity: warning, dc: a, device: /dev/b, fstype: ext4, mountpoint: /fills }
            exp_annotations:
              summary: /fills in a will be full within a day
              runbook_url: docs/runbooks/disk-full.md

  - name: a host is short of memory
    interval: 1m
    input_series:
      - { series: 'node_memory_MemTotal_bytes{dc="a"}', values: "1000x20" }
      - { series: 'node_memory_MemAvailable_bytes{dc="a"}', values: "30x20" }
      - { series: 'node_memory_MemTotal_bytes{dc="b"}', values: "1000x20" }
      - { series: 'node_memory_MemAvailable_bytes{dc="b"}', values: "300x20" }
    alert_rule_test:
      - eval_time: 10m
        alertname: MemoryShort
        exp_alerts:
          - exp_labels: { severity: warning, dc: a }
            exp_annotations:
              summary: A host in a has 3% of its memory left
              runbook_url: docs/runbooks/memory-short.md

  - name: nothing at all is known, and alerting works
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 5m
        alertname: Heartbeat
        exp_alerts:
          - exp_labels: { severity: heartbeat }
            exp_annotations:
              summary: Alerting works
              runbook_url: docs/runbooks/no-heartbeat.md
