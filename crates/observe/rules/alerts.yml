# What matters, in the order in which it does. Every observer judges by what all data centers have sent: whichever is asked
# tells of all of them.
#
# severity: critical wakes somebody, now; warning is for the next working day; heartbeat is no alert (below).
groups:
  - name: service
    rules:
      - alert: SiteSilent
        expr: max by (site) (up{job="sites"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No other data center hears {{ $labels.site }}"
          runbook_url: docs/runbooks/site-silent.md
      - alert: UnitNotServing
        expr: max by (unit) (dujiang_control_unit_serving) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Requests of {{ $labels.unit }} have waited for half a minute"
          runbook_url: docs/runbooks/unit-not-serving.md
      - alert: LeaseLost
        expr: time() - max by (dc, unit) (dujiang_agent_lease_lost_timestamp_seconds > 0) < 3600
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.dc }} had to give {{ $labels.unit }} up {{ $value | humanizeDuration }} ago: nobody had renewed its lease"
          runbook_url: docs/runbooks/lease-lost.md
      - alert: CustomersGetErrors
        expr: |
          sum by (dc) (rate(dujiang_gateway_requests_total{status="5xx"}[2m]))
            / sum by (dc) (rate(dujiang_gateway_requests_total[2m])) > 0.01
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests at {{ $labels.dc }} fail"
          runbook_url: docs/runbooks/customers-get-errors.md
      - alert: AnswersSlow
        expr: histogram_quantile(0.99, sum by (unit, le) (rate(dujiang_gateway_request_seconds_bucket[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "One request of {{ $labels.unit }} in a hundred takes {{ $value | humanizeDuration }} or longer"
          runbook_url: docs/runbooks/answers-slow.md

  # What customers may expect (`objectives:` in the manifest) is judged by what they get over 14 days. Whoever misses too much
  # of it within a short time is found by two windows, so that it is serious and still going on: Google's Site Reliability
  # Workbook, chapter 5, "Multiwindow, Multi-Burn-Rate Alerts".
  - name: objectives
    interval: 1m
    rules:
      - record: unit:requests:rate2m
        expr: sum by (unit) (rate(dujiang_gateway_requests_total[2m]))
      - record: unit:missed:rate2m
        labels: { objective: available }
        expr: sum by (unit) (rate(dujiang_gateway_requests_total{status="5xx"}[2m])) or 0 * unit:requests:rate2m
      - record: unit:missed:rate2m
        labels: { objective: fast }
        expr: |
          sum by (unit) (rate(dujiang_gateway_request_seconds_count[2m])) - on (unit) max by (unit) (
            sum by (unit, le) (rate(dujiang_gateway_request_seconds_bucket[2m]))
              and on (unit, le) dujiang_objective_share{objective="fast"})
      - record: unit:may_miss:share
        expr: 1 - max by (unit, objective) (dujiang_objective_share)
      # A fiftieth of what may be missed in 14 days, within an hour.
      - alert: BudgetBurnsFast
        expr: |
          sum_over_time(unit:missed:rate2m[1h]) / on (unit) group_left sum_over_time(unit:requests:rate2m[1h])
              > on (unit, objective) 6.72 * unit:may_miss:share
            and on (unit, objective)
              sum_over_time(unit:missed:rate2m[5m]) / on (unit) group_left sum_over_time(unit:requests:rate2m[5m])
              > on (unit, objective) 6.72 * unit:may_miss:share
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests of {{ $labels.unit }} in the last hour were not {{ $labels.objective }}"
          runbook_url: docs/runbooks/budget-burns.md
      # A twentieth of it, within six hours.
      - alert: BudgetBurns
        expr: |
          sum_over_time(unit:missed:rate2m[6h]) / on (unit) group_left sum_over_time(unit:requests:rate2m[6h])
              > on (unit, objective) 2.8 * unit:may_miss:share
            and on (unit, objective)
              sum_over_time(unit:missed:rate2m[30m]) / on (unit) group_left sum_over_time(unit:requests:rate2m[30m])
              > on (unit, objective) 2.8 * unit:may_miss:share
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests of {{ $labels.unit }} in six hours were not {{ $labels.objective }}"
          runbook_url: docs/runbooks/budget-burns.md

  - name: durability
    rules:
      - alert: DurabilityDegraded
        expr: |
          max by (unit) (dujiang_control_unit_durability_kept) == 0
            and on (unit) max by (unit) (dujiang_control_unit_durability_wanted) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.unit }} acknowledges with fewer replicas than it should"
          runbook_url: docs/runbooks/durability-degraded.md
      # A timestamp, not a rate: the alert also fires for drift that was repaired between two scrapes.
      - alert: ConfigurationDrift
        expr: time() - max by (dc, unit, setting) (max_over_time(dujiang_agent_config_drift_timestamp_seconds[1h]) > 0) < 3600
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.setting }} of {{ $labels.unit }} was overridden in {{ $labels.dc }}"
          runbook_url: docs/runbooks/configuration-drift.md
      - alert: FailoverNeedsOperator
        expr: |
          max by (unit) (dujiang_control_unit_failover_automatic) == 0
            and on (unit) max by (unit) (dujiang_control_unit_durability_wanted) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "If the home of {{ $labels.unit }} fails now, somebody has to decide"
          runbook_url: docs/runbooks/failover-needs-operator.md
      - alert: ReplicaBehind
        expr: max by (unit, replica) (dujiang_control_replica_behind_seconds) > 30
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.replica }} is {{ $value | humanizeDuration }} behind for {{ $labels.unit }}"
          runbook_url: docs/runbooks/replica-behind.md
      - alert: ReplayLagHigh
        expr: max by (unit, dc) (dujiang_agent_replay_lag_seconds > 30 or dujiang_agent_replay_held == 1)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "WAL replay of {{ $labels.unit }} in {{ $labels.dc }} is paused, delayed or lagging"
          runbook_url: docs/runbooks/replay-lag-high.md
      - alert: ReplicaDamaged
        expr: max by (unit, dc) (max_over_time(dujiang_agent_replica_damaged[15m])) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Damaged files were found in the replica of {{ $labels.unit }} in {{ $labels.dc }}"
          runbook_url: docs/runbooks/replica-damaged.md

  - name: control
    rules:
      - alert: NobodyLeads
        expr: max(dujiang_control_leads) == 0 or absent(dujiang_control_leads)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No control server decides; the bank serves, but nothing moves or fails over"
          runbook_url: docs/runbooks/nobody-leads.md
      # A data center that is silent as a whole is told of by SiteSilent.
      - alert: StoreMemberSilent
        expr: max by (site) (up{job="etcd"}) == 0 unless on (site) max by (site) (up{job="sites"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The member of the control store at {{ $labels.site }} does not answer; with one more lost nobody may decide"
          runbook_url: docs/runbooks/store-member-silent.md
      - alert: StoreFull
        expr: max by (dc) (dujiang_control_store_size_bytes / dujiang_control_store_quota_bytes) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The control store in {{ $labels.dc }} has used {{ $value | humanizePercentage }} of its room"
          runbook_url: docs/runbooks/store-full.md
      - alert: ProcessSilent
        expr: up{job!~"sites|etcd"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.process }} in {{ $labels.dc }} ({{ $labels.instance }}) does not answer"
          runbook_url: docs/runbooks/process-silent.md

      # Identities are renewed by themselves when half of their time has passed. This one is not, and half of what was left then
      # has passed, too.
      - alert: CertificateExpires
        expr: |
          dujiang_agent_identity_expiry_timestamp_seconds - time()
            < 0.5 * (dujiang_agent_identity_expiry_timestamp_seconds - dujiang_agent_identity_renewal_timestamp_seconds)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.identity }} in {{ $labels.dc }} is not renewed, and holds for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/certificate-expires.md
      - alert: DrillFailed
        expr: time() - max(dujiang_control_drill_failed_timestamp_seconds > 0) < 24 * 3600
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: "A drill failed {{ $value | humanizeDuration }} ago: what it tried would not work when it is needed"
          runbook_url: docs/runbooks/drill-failed.md

  - name: host
    rules:
      - alert: DiskFull
        expr: node_filesystem_avail_bytes / node_filesystem_size_bytes < 0.05
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }} in {{ $labels.dc }} has {{ $value | humanizePercentage }} left"
          runbook_url: docs/runbooks/disk-full.md
      - alert: DiskFilling
        expr: |
          predict_linear(node_filesystem_avail_bytes[3h], 24 * 3600) < 0
            and node_filesystem_avail_bytes / node_filesystem_size_bytes < 0.3
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }} in {{ $labels.dc }} will be full within a day"
          runbook_url: docs/runbooks/disk-full.md
      - alert: MemoryShort
        expr: node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes < 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A host in {{ $labels.dc }} has {{ $value | humanizePercentage }} of its memory left"
          runbook_url: docs/runbooks/memory-short.md

  - name: observation
    rules:
      # It always fires, and is told every minute to the URL that the manifest names for it: whoever is there misses it if all
      # observers are dead, or what they run. People see it nowhere.
      - alert: Heartbeat
        expr: vector(1)
        for: 0s
        labels: { severity: heartbeat }
        annotations:
          summary: Alerting works
          runbook_url: docs/runbooks/no-heartbeat.md
      - alert: FiguresNotSent
        expr: |
          max by (dc, remote_name) (
            prometheus_remote_storage_highest_timestamp_in_seconds
              - ignoring (remote_name, url) group_right prometheus_remote_storage_queue_highest_sent_timestamp_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "What {{ $labels.dc }} has collected has not reached {{ $labels.remote_name }} for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/figures-not-sent.md
