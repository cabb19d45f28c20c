# Recording and alerting rules. Every collector evaluates them over the metrics of all data centers.
# Severities: critical pages on-call, warning can wait for the next working day, heartbeat always fires.
#
# A lost data center sends no staleness markers. The collector therefore sets Prometheus' lookback delta to 70 s, after which no
# rule sees that data center's last samples. That is too long for the group `availability`, whose rules have their own windows.
#
# A compromised host can export its metrics with any extra labels and any values. Such series may raise false alerts, but must
# neither break a rule nor hide the series of another host. Rules over the metrics of hosts and applications therefore do this:
# - Aggregate by an explicit list of labels. A rule fails if two results differ only in a label that the alert sets, such as `severity`.
# - Compare before aggregating. For example, a forged 2 hides a real 1 in `max(x) == 1`, but not in `max(x == 1)`.
# - Sum only by labels whose values a host cannot choose freely. Prometheus groups by a weak hash, so a chosen value could add a
#   series to another host's sum. Two series with the same hash can also make a rule fail, which RuleEvaluationFailing reports.
# - Write every aggregation as `OPERATOR by (LABELS) (OPERAND)`. src/collisions.rs adds an alert to each group, which fires when such
#   an aggregation merges series with different labels.
#
# A standby collector is not trusted either. Every series that a standby collector writes gets the label `dujiang_collector`.
groups:
  # These alerts must reach the receiver within 60 s of the fault. An evaluation interval (5 s), Alertmanager's group_wait (5 s)
  # and its wait for two lost peers (6 s) leave 44 s for a rule's window and `for`.
  #
  # `max_over_time(up[25s]) == 0` means that no scrape has succeeded for 25 s, so an older success of a lost collector does not
  # count. `and up offset 20s` keeps a collector that has just started from judging by its first scrape.
  #
  # A region or data center counts as lost only while probes of it still arrive (`count_over_time(up[12s])`). After the probing
  # side is lost, its last sample may be the failed probe of one stopped host, which says nothing about the other hosts.
  #
  # The windows grow from region to data center to host. The widest loss thus fires first, and inhibits the others.
  - name: availability
    interval: 5s
    rules:
      # The loss of a region with one data center is that of a data center, and needs no recovery by an operator.
      - alert: RegionLoss
        expr: |
          max by (target_region) (max_over_time(up{job="datacenters", cross_region="true"}[20s])) == 0
            and count by (target_region) (
              count by (target_region, target_dc) (up{job="datacenters", cross_region="true"} offset 20s)) > 1
            and on (target_region) count_over_time(up{job="datacenters", cross_region="true"}[12s])
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "Region {{ $labels.target_region }} is unreachable from all other regions"
          runbook_url: docs/runbooks/regions.md#regionloss
      # Against forged probes, each data center is judged by its own probes alone: it reaches no data center of the region, and the
      # samples of these data centers do not arrive either. Another collector thus cannot claim to belong to the lost region.
      - alert: RegionLoss
        expr: |
          group by (target_region) (
            max by (dc, target_region) (max_over_time(up{job="datacenters", cross_region="true"}[20s])) == 0
              and count by (dc, target_region) (
                count by (dc, target_region, target_dc) (up{job="datacenters", cross_region="true"} offset 20s)) > 1
              unless on (dc, target_region) (
                count_over_time(up{job="datacenters", cross_region="true"}[20s]) and on (target_dc) label_replace(
                  group by (dc) (count_over_time(up{job="telemetry"}[25s])), "target_dc", "$1", "dc", "(.+)")))
            and max by (target_region) (max_over_time(up{job="datacenters", cross_region="true"}[20s])) != 0
        for: 15s
        labels: { severity: critical, disputed: "true" }
        annotations:
          summary: "Region {{ $labels.target_region }} fails a data center's probes and sends no metrics, although another data center reports that it responds"
          runbook_url: docs/runbooks/regions.md#regionloss
      - alert: DataCenterUnreachable
        expr: |
          max by (target_dc, target_region) (max_over_time(up{job="datacenters"}[25s])) == 0
            and on (target_dc) max by (target_dc) (max_over_time(up{job="datacenters"}[25s])) == 0
            and on (target_dc) up{job="datacenters"} offset 25s
            and on (target_dc) count_over_time(up{job="datacenters"}[12s])
        for: 0s
        labels: { severity: critical, dc: "{{ $labels.target_dc }}" }
        annotations:
          summary: "Data center {{ $labels.target_dc }} is unreachable from all other data centers"
          runbook_url: docs/runbooks/regions.md#datacenterunreachable
      # One collector could forge successful probes, but no collector can write the samples of another data center. So a failed
      # probe counts despite another's success, if the target's own samples do not arrive either. A partition between only two
      # data centers looks the same. `for` lets all probes notice a data center that returns.
      - alert: DataCenterUnreachable
        expr: |
          group by (target_dc, target_region) (max by (dc, target_dc, target_region) (max_over_time(up{job="datacenters"}[25s])) == 0)
            and on (target_dc) max by (target_dc) (max_over_time(up{job="datacenters"}[25s])) != 0
            unless on (target_dc) label_replace(
              group by (dc) (count_over_time(up{job="telemetry"}[25s])), "target_dc", "$1", "dc", "(.+)")
        for: 15s
        labels: { severity: critical, dc: "{{ $labels.target_dc }}", disputed: "true" }
        annotations:
          summary: "Data center {{ $labels.target_dc }} fails a probe and sends no metrics, although another data center reports that it responds"
          runbook_url: docs/runbooks/regions.md#datacenterunreachable
      # A host is scraped by its data center's collector. The host of a collector is also probed from the other data centers.
      - alert: HostDown
        expr: |
          max by (dc, host) (
            max_over_time(up{job=~"agent|gateway|telemetry", host!=""}[30s])
              or label_replace(
                max by (target_dc, host) (max_over_time(up{job="datacenters", host!=""}[30s])), "dc", "$1", "target_dc", "(.+)")) == 0
            and on (host) (up{job="telemetry"} offset 20s or up{job="datacenters"} offset 30s)
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "Host {{ $labels.host }} in {{ $labels.dc }} does not respond"
          runbook_url: docs/runbooks/hosts.md#hostdown
      # Against forged probes, the scrapes of the host's own data center decide. Without such scrapes, one failed probe does.
      # The scrapes of a standby collector never decide. A success that hides the rule above makes the alert disputed, whether
      # another data center or a standby collector reports the success.
      - alert: HostDown
        expr: |
          (
            max by (dc, host) (max_over_time(up{job=~"agent|gateway|telemetry", host!="", dujiang_collector=""}[30s]))
              or max by (dc, host) (label_replace(
                max by (target_dc, host) (max_over_time(up{job="datacenters", host!=""}[30s]) == 0), "dc", "$1", "target_dc", "(.+)"))
          ) == 0
            and on (dc, host) (
              max_over_time(up{job=~"agent|gateway|telemetry", host!="", dujiang_collector!=""}[30s]) > 0
                or label_replace(
                  max by (target_dc, host) (max_over_time(up{job="datacenters", host!=""}[30s])) != 0, "dc", "$1", "target_dc", "(.+)"))
        for: 20s
        labels: { severity: critical, disputed: "true" }
        annotations:
          summary: "Host {{ $labels.host }} in {{ $labels.dc }} does not respond, although another collector reports that it does"
          runbook_url: docs/runbooks/hosts.md#hostdown
      # This also reports the loss of a witness, which runs nothing else. DataCenterUnreachable covers a whole data center.
      - alert: StoreMemberDown
        expr: |
          max by (target_dc) (max_over_time(up{job="etcd"}[40s])) == 0
            and on (target_dc) up{job="etcd"} offset 30s
            unless on (target_dc) max by (target_dc) (max_over_time(up{job="datacenters"}[25s])) == 0
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "The control store member in {{ $labels.target_dc }} is down; another failure may lose the quorum"
          runbook_url: docs/runbooks/control-plane.md#storememberdown
      # A forged success of the member hides the rule above, and so does a forged failure of a witness's whole data center. Here
      # one data center's failed probes count, unless that same data center cannot reach the member's data center at all, or the
      # rule above fires. `for` lets all probes notice a member that fails or returns, and lets their samples arrive.
      - alert: StoreMemberDown
        expr: |
          group by (target_dc) (
            max by (dc, target_dc) (max_over_time(up{job="etcd"}[40s])) == 0
              unless max by (dc, target_dc) (max_over_time(up{job="datacenters"}[40s])) == 0)
            unless (
              max by (target_dc) (max_over_time(up{job="etcd"}[40s])) == 0
                unless max by (target_dc) (max_over_time(up{job="datacenters"}[25s])) == 0)
        for: 30s
        labels: { severity: critical, disputed: "true" }
        annotations:
          summary: "The control store member in {{ $labels.target_dc }} fails a data center's probes, although another data center reports otherwise"
          runbook_url: docs/runbooks/control-plane.md#storememberdown

      # The time of the leader's latest sample, if that is recent. After a failover the newest sample decides.
      - record: platform:leader:timestamp_seconds
        expr: topk(1, timestamp(dujiang_control_is_leader) > time() - 25 and dujiang_control_is_leader == 1)
      # The data centers whose samples arrive, and have done so for long enough to include the control servers.
      - record: platform:data_center:scraped
        expr: group by (dc) (timestamp(up{job="telemetry"}) > time() - 25 and up{job="telemetry"} offset 10s)
      # The data centers that respond, but whose samples do not arrive.
      - record: platform:data_center:unobserved
        expr: |
          group by (dc) (label_replace(
            max by (target_dc) (max_over_time(up{job="datacenters"}[15s])) == 1, "dc", "$1", "target_dc", "(.+)"))
            unless platform:data_center:scraped
      # While a data center is unobserved, the leader may be there, unless this collector scrapes that control server itself.
      - alert: NoLeader
        expr: |
          absent(platform:leader:timestamp_seconds)
            and on () platform:data_center:scraped
            unless on () (platform:data_center:unobserved unless on (dc) timestamp(up{job="control"}) > time() - 25)
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "No control server is known to be the leader; without a leader, units cannot move or fail over"
          runbook_url: docs/runbooks/control-plane.md#noleader
      # A collector on a full disk cannot record that its disk is full, so this alert waits no longer than DiskAlmostFull.
      - alert: MetricsMissing
        expr: platform:data_center:unobserved
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Data center {{ $labels.dc }} responds but sends no metrics, so its faults raise no alerts"
          runbook_url: docs/runbooks/monitoring.md#metricsmissing

      # Only the leader receives the hosts' reports, so only its verdict counts.
      - record: platform:unit:not_serving
        expr: group by (unit) (dujiang_control_unit_serving == 0 and on (dc, instance) platform:leader:timestamp_seconds)
      # An import, a restore or a reindex closes a unit on purpose. The requests that fail meanwhile page nobody either, so the
      # alerts on errors leave the unit out until those requests have left their windows.
      - record: platform:unit:planned_closure
        expr: group by (unit) (dujiang_control_unit_planned_closure == 1 and on (dc, instance) platform:leader:timestamp_seconds)
      # The label `fault` is `gateway@chengdu-1a`, or only the part if the fault has no host.
      - record: platform:unit:fault
        expr: |
          group by (unit, fault) (label_replace(
            label_join(
              dujiang_control_unit_fault == 1 and on (dc, instance) platform:leader:timestamp_seconds, "fault", "@", "part", "host"),
            "fault", "$1", "fault", "(.+)@"))
      # The failing part is not a label, because the alert would resolve and start again whenever the part changes.
      # `for` needs three scrapes in a row, so that a move or a successful failover pages nobody.
      - alert: UnitNotServing
        expr: platform:unit:not_serving unless on (unit) dujiang_control_unit_dev_test unless on (unit) platform:unit:planned_closure
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: 'Unit {{ $labels.unit }} is not serving (failing part: {{ printf `platform:unit:fault{unit=%q} or on () label_replace(vector(1), "fault", "?", "", "")` $labels.unit | query | sortByLabel "fault" | first | label "fault" }})'
          runbook_url: docs/runbooks/units.md#unitnotserving
      # A developer who breaks an application must not be able to page the operator.
      - alert: UnitNotServing
        expr: platform:unit:not_serving and on (unit) dujiang_control_unit_dev_test unless on (unit) platform:unit:planned_closure
        for: 20s
        labels: { severity: warning }
        annotations:
          summary: "Unit {{ $labels.unit }} in the zone dev-test is not serving"
          runbook_url: docs/runbooks/units.md#unitnotserving
      - alert: UnitDegraded
        expr: group by (unit) (platform:unit:fault) unless platform:unit:not_serving
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: 'Unit {{ $labels.unit }} is serving but degraded (failing part: {{ printf `platform:unit:fault{unit=%q}` $labels.unit | query | sortByLabel "fault" | first | label "fault" }})'
          runbook_url: docs/runbooks/units.md#unitdegraded
      # The share covers at most 10 s, so `for` outlasts the burst of requests that were held during a move.
      - alert: UnitOverloaded
        expr: |
          max by (unit) (dujiang_control_unit_shed_percent > 0 and on (dc, instance) platform:leader:timestamp_seconds)
            unless on (unit) dujiang_control_unit_dev_test
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "Unit {{ $labels.unit }} is overloaded, and rejects {{ $value }}% of its requests"
          runbook_url: docs/runbooks/units.md#unitoverloaded
      # `for` lets the hosts restart the instances.
      - alert: ApplicationNotServing
        expr: group by (application) (dujiang_control_application_unavailable == 1 and on (dc, instance) platform:leader:timestamp_seconds)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Application {{ $labels.application }} has no ready instance"
          runbook_url: docs/runbooks/applications.md#applicationnotserving

  - name: service
    rules:
      # The collector marks each minute in which it has stored a sample from an untrusted collector. This rule keeps a mark visible
      # until the long-term Prometheus has copied it, so that queries of old data get the warning about unverified samples too.
      - record: platform:collector:recently_unverified
        expr: last_over_time(platform:collector:unverified[10m])
      - alert: LeaseLost
        expr: time() - max by (dc, unit) (dujiang_agent_lease_lost_timestamp_seconds > 0) < 3600
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: "The lease of unit {{ $labels.unit }} in {{ $labels.dc }} expired {{ $value | humanizeDuration }} ago"
          runbook_url: docs/runbooks/units.md#leaselost
      # Here and in LatencyHigh, each host's gateways are judged alone, so that forged counters cannot dilute another host's.
      - alert: ErrorRateHigh
        expr: |
          max by (dc) (
            sum by (dc, host) (
              rate(dujiang_gateway_requests_total{status="5xx"}[2m]) unless on (unit) dujiang_control_unit_dev_test
                unless on (unit) last_over_time(platform:unit:planned_closure[2m]))
              / sum by (dc, host) (
                rate(dujiang_gateway_requests_total[2m]) unless on (unit) dujiang_control_unit_dev_test
                  unless on (unit) last_over_time(platform:unit:planned_closure[2m])) > 0.01)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The gateway error rate in {{ $labels.dc }} is {{ $value | humanizePercentage }}"
          runbook_url: docs/runbooks/applications.md#errorratehigh
      - alert: LatencyHigh
        expr: |
          max by (unit) (histogram_quantile(0.99, rate(dujiang_gateway_request_duration_seconds_bucket[5m])) > 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The p99 latency of unit {{ $labels.unit }} is {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/applications.md#latencyhigh

  # Multiwindow, multi-burn-rate alerts over a 14-day SLO period (The Site Reliability Workbook, chapter 5).
  #
  # The objectives apply to the sum over all gateways, and one host's forged counters can dilute that sum. The rates are therefore
  # recorded for each host, and for each collector that has supplied the host's samples. If the honest gateways together miss an
  # objective, at least one of them misses it alone, and the alert fires with the label `disputed`. That alert needs ten bad requests,
  # so that a single error at a quiet gateway raises no alert.
  #
  # The filters `>= 0` and `< 1e7` drop NaN, and rates that no gateway can reach. Such values would make every later sum useless.
  - name: slo
    interval: 1m
    rules:
      - record: unit:gateway_requests:rate2m
        expr: |
          sum by (unit, host, dujiang_collector) (rate(dujiang_gateway_requests_total[2m]) >= 0 and on (unit) dujiang_slo_target_ratio) < 1e7
      - record: unit:gateway_slo_errors:rate2m
        labels: { objective: availability }
        expr: |
          sum by (unit, host, dujiang_collector) (
            rate(dujiang_gateway_requests_total{status="5xx"}[2m]) >= 0
              and on (unit, host, dujiang_collector) unit:gateway_requests:rate2m)
            or 0 * unit:gateway_requests:rate2m
      - record: unit:gateway_slo_errors:rate2m
        labels: { objective: latency }
        expr: |
          clamp_min(
            sum by (unit, host, dujiang_collector) (
              rate(dujiang_gateway_request_duration_seconds_count[2m]) and on (unit, host, dujiang_collector) unit:gateway_requests:rate2m)
              - max by (unit, host, dujiang_collector) (
                sum by (unit, host, dujiang_collector, le) (
                  rate(dujiang_gateway_request_duration_seconds_bucket[2m]) and on (unit, le) dujiang_slo_target_ratio{objective="latency"})),
            0) < 1e7
      - record: unit:requests:rate2m
        expr: sum by (unit) (unit:gateway_requests:rate2m)
      - record: unit:slo_errors:rate2m
        expr: sum by (unit, objective) (unit:gateway_slo_errors:rate2m)
      - record: unit:error_budget:ratio
        expr: 1 - max by (unit, objective) (dujiang_slo_target_ratio)
      # 2% of the error budget in one hour: 0.02 * 336 h / 1 h = 6.72.
      - alert: ErrorBudgetFastBurn
        expr: |
          sum_over_time(unit:slo_errors:rate2m[1h]) / on (unit) group_left sum_over_time(unit:requests:rate2m[1h])
              > on (unit, objective) 6.72 * unit:error_budget:ratio
            and on (unit, objective)
              sum_over_time(unit:slo_errors:rate2m[5m]) / on (unit) group_left sum_over_time(unit:requests:rate2m[5m])
              > on (unit, objective) 6.72 * unit:error_budget:ratio
            unless on (unit) dujiang_control_unit_dev_test
            unless on (unit) last_over_time(platform:unit:planned_closure[8m])
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to unit {{ $labels.unit }} missed the {{ $labels.objective }} SLO in the last hour"
          runbook_url: docs/runbooks/applications.md#errorbudgetfastburn
      - alert: ErrorBudgetFastBurn
        expr: |
          max by (unit, objective, host) (
            sum_over_time(unit:gateway_slo_errors:rate2m[1h]) / ignoring (objective) group_left sum_over_time(unit:gateway_requests:rate2m[1h])
              > on (unit, objective) group_left 6.72 * unit:error_budget:ratio)
            and on (unit, objective, host)
              sum_over_time(unit:gateway_slo_errors:rate2m[5m]) / ignoring (objective) group_left sum_over_time(unit:gateway_requests:rate2m[5m])
              > on (unit, objective) group_left 6.72 * unit:error_budget:ratio
            and on (unit, objective, host) 60 * sum_over_time(unit:gateway_slo_errors:rate2m[1h]) >= 10
            unless on (unit, objective) ALERTS{alertname="ErrorBudgetFastBurn", alertstate="firing", disputed=""}
            unless on (unit) dujiang_control_unit_dev_test
            unless on (unit) last_over_time(platform:unit:planned_closure[8m])
        for: 2m
        labels: { severity: warning, disputed: "true" }
        annotations:
          summary: "At the gateway on {{ $labels.host }}, {{ $value | humanizePercentage }} of requests to unit {{ $labels.unit }} missed the {{ $labels.objective }} SLO in the last hour, although the sum over all gateways raises no alert"
          runbook_url: docs/runbooks/applications.md#errorbudgetfastburn
      # 5% of the error budget in six hours: 0.05 * 336 h / 6 h = 2.8.
      - alert: ErrorBudgetSlowBurn
        expr: |
          sum_over_time(unit:slo_errors:rate2m[6h]) / on (unit) group_left sum_over_time(unit:requests:rate2m[6h])
              > on (unit, objective) 2.8 * unit:error_budget:ratio
            and on (unit, objective)
              sum_over_time(unit:slo_errors:rate2m[30m]) / on (unit) group_left sum_over_time(unit:requests:rate2m[30m])
              > on (unit, objective) 2.8 * unit:error_budget:ratio
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to unit {{ $labels.unit }} missed the {{ $labels.objective }} SLO in the last six hours"
          runbook_url: docs/runbooks/applications.md#errorbudgetslowburn
      - alert: ErrorBudgetSlowBurn
        expr: |
          max by (unit, objective, host) (
            sum_over_time(unit:gateway_slo_errors:rate2m[6h]) / ignoring (objective) group_left sum_over_time(unit:gateway_requests:rate2m[6h])
              > on (unit, objective) group_left 2.8 * unit:error_budget:ratio)
            and on (unit, objective, host)
              sum_over_time(unit:gateway_slo_errors:rate2m[30m]) / ignoring (objective) group_left sum_over_time(unit:gateway_requests:rate2m[30m])
              > on (unit, objective) group_left 2.8 * unit:error_budget:ratio
            and on (unit, objective, host) 60 * sum_over_time(unit:gateway_slo_errors:rate2m[6h]) >= 10
            unless on (unit, objective) ALERTS{alertname="ErrorBudgetSlowBurn", alertstate="firing", disputed=""}
        for: 15m
        labels: { severity: warning, disputed: "true" }
        annotations:
          summary: "At the gateway on {{ $labels.host }}, {{ $value | humanizePercentage }} of requests to unit {{ $labels.unit }} missed the {{ $labels.objective }} SLO in the last six hours, although the sum over all gateways raises no alert"
          runbook_url: docs/runbooks/applications.md#errorbudgetslowburn

  - name: durability
    rules:
      # Only the leader's samples count, because the last samples of a lost data center say that all is well.
      - record: platform:unit:commits_in_one_region
        expr: group by (unit) (dujiang_control_unit_commits_in_one_region == 1 and on (dc, instance) platform:leader:timestamp_seconds)
      - alert: DurabilityDegraded
        expr: platform:unit:commits_in_one_region
        for: 15s
        labels: { severity: critical, protection: region }
        annotations:
          summary: "Unit {{ $labels.unit }} acknowledges commits that are in only one region"
          runbook_url: docs/runbooks/units.md#durabilitydegraded
      - alert: DurabilityDegraded
        expr: |
          group by (unit) (dujiang_control_unit_fully_replicated == 0 and on (dc, instance) platform:leader:timestamp_seconds)
            and on (unit) max by (unit) (dujiang_control_unit_sync_replication_required) == 1
            unless on (unit) platform:unit:commits_in_one_region
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The sync set of unit {{ $labels.unit }} is missing replicas"
          runbook_url: docs/runbooks/units.md#durabilitydegraded
      # A timestamp, not a rate: the alert also fires for drift that was repaired between two scrapes.
      - alert: ConfigurationDrift
        expr: time() - max by (dc, unit, setting) (max_over_time(dujiang_agent_config_drift_timestamp_seconds[1h]) > 0) < 3600
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.setting }} of unit {{ $labels.unit }} was overridden in {{ $labels.dc }}"
          runbook_url: docs/runbooks/units.md#configurationdrift
      - alert: AutomaticFailoverUnavailable
        expr: |
          group by (unit) (dujiang_control_unit_failover_automatic == 0 and on (dc, instance) platform:leader:timestamp_seconds)
            and on (unit) max by (unit) (dujiang_control_unit_sync_replication_required) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Unit {{ $labels.unit }} cannot fail over automatically"
          runbook_url: docs/runbooks/units.md#automaticfailoverunavailable
      - alert: ReplicationLagHigh
        expr: max by (unit, replica) (dujiang_control_replication_lag_seconds) > 30
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The replication lag of unit {{ $labels.unit }} in {{ $labels.replica }} is {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/units.md#replicationlaghigh
      - alert: ReplayLagHigh
        expr: max by (unit, dc) (dujiang_agent_replay_lag_seconds > 30 or dujiang_agent_replay_paused == 1)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "WAL replay of unit {{ $labels.unit }} in {{ $labels.dc }} is paused, delayed or lagging"
          runbook_url: docs/runbooks/units.md#replaylaghigh
      - alert: ReplicaDamaged
        expr: max by (unit, dc) (max_over_time(dujiang_agent_replica_damaged[15m]) == 1)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The replica of unit {{ $labels.unit }} in {{ $labels.dc }} has damaged files"
          runbook_url: docs/runbooks/units.md#replicadamaged
      - alert: DatabaseFull
        # In the zone dev-test, UnitNotServing warns instead.
        expr: max by (unit) (dujiang_agent_database_full == 1) unless on (unit) dujiang_control_unit_dev_test
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "The database of unit {{ $labels.unit }} is full and refuses new data"
          runbook_url: docs/runbooks/databases.md#databasefull
      - alert: DatabaseAlmostFull
        expr: max by (unit) (dujiang_agent_database_used_bytes / dujiang_agent_database_limit_bytes > 0.9 < 1)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The database of unit {{ $labels.unit }} is close to its size limit"
          runbook_url: docs/runbooks/databases.md#databasealmostfull

  # An application can export `pg_` metrics with any label `unit`, so only the agents' series count.
  # An overloaded database misses scrapes, so the rules about overload keep the last sample for two minutes.
  - name: postgresql
    interval: 30s
    rules:
      - alert: TransactionIdWraparound
        expr: >
          (max by (unit) (pg_database_frozen_age{job="agent"} > 1e9) or max by (unit) (pg_database_multixact_age{job="agent"} > 1e9))
          and on (unit) platform:unit:may_page
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The database of unit {{ $labels.unit }} has used half of its transaction IDs, and needs a vacuum"
          runbook_url: docs/runbooks/databases.md#transactionidwraparound
      - alert: ConnectionsAlmostExhausted
        expr: max by (unit) (last_over_time(pg_roles_connections{job="agent"}[2m]) / last_over_time(pg_roles_connection_limit{job="agent"}[2m]) > 0.9)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The application of unit {{ $labels.unit }} uses more than 90% of its database connections"
          runbook_url: docs/runbooks/databases.md#connectionsalmostexhausted
      - alert: LongTransaction
        expr: >
          max by (unit) (pg_stat_activity_max_tx_duration{job="agent"} > 3600
          and on (unit, instance) pg_replication_is_replica{job="agent"} == 0)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A transaction on the primary of unit {{ $labels.unit }} has been open for more than an hour"
          runbook_url: docs/runbooks/databases.md#longtransaction
      - alert: LockWaitLong
        # An application with a lock timeout, such as the bank, never waits long, but starts to wait again at once.
        expr: max by (unit) (quantile_over_time(0.5, pg_locks_max_wait_seconds{job="agent"}[1m]) > 0.25)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Statements on unit {{ $labels.unit }} keep waiting for locks"
          runbook_url: docs/runbooks/databases.md#lockwaitlong
      - alert: ReplicationSlotLagging
        expr: max by (unit) (pg_replication_slot_retained_ratio{job="agent"} > 0.5)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A replication slot of unit {{ $labels.unit }} retains more than half of the permitted WAL"
          runbook_url: docs/runbooks/databases.md#replicationslotlagging

  - name: backups
    interval: 30s
    rules:
      # An application chooses the label `unit` of its own metrics, so its alerts need a unit that exists outside dev-test.
      # These alerts aggregate first, which no series can make fail, so that one tenant cannot break another tenant's alerts.
      - record: platform:unit:may_page
        expr: |
          group by (unit) (last_over_time(dujiang_control_unit_serving[1h]) unless on (unit) last_over_time(dujiang_control_unit_dev_test[1h]))
            unless on (unit) last_over_time(platform:unit:planned_closure[2m])
      - alert: MessageBacklogOld
        expr: max by (unit) (dujiang_app_message_backlog_age_seconds) > 60 and on (unit) platform:unit:may_page
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Messages from unit {{ $labels.unit }} to other units have been waiting for more than a minute"
          runbook_url: docs/runbooks/units.md#messagebacklogold
      - alert: RecordsSetAside
        expr: max by (unit) (dujiang_app_records_set_aside) > 0 and on (unit) platform:unit:may_page
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A background job of unit {{ $labels.unit }} skips records that it cannot process"
          runbook_url: docs/runbooks/applications.md#recordssetaside
      - alert: BackgroundJobFailing
        expr: max by (unit) (dujiang_app_job_failing) > 0 and on (unit) platform:unit:may_page
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "A background job of unit {{ $labels.unit }} has been failing for 15 minutes"
          runbook_url: docs/runbooks/applications.md#backgroundjobfailing
      - alert: ChangeFeedStopped
        expr: max by (unit, feed) (dujiang_control_change_feed_stopped) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The change feed {{ $labels.feed }} has stopped in unit {{ $labels.unit }}"
          runbook_url: docs/runbooks/databases.md#changefeedstopped
      - alert: ChangeFeedLagging
        expr: >-
          max by (unit, feed) (dujiang_control_change_feed_lag_seconds) > 600
          or max by (unit, feed) (dujiang_control_change_feed_backlog_bytes / dujiang_control_change_feed_limit_bytes) > 0.5
          or max by (unit, feed) (dujiang_control_change_feed_ready + dujiang_control_change_feed_stopped) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The change feed {{ $labels.feed }} is behind or cannot be read in unit {{ $labels.unit }}"
          runbook_url: docs/runbooks/databases.md#changefeedlagging
      - alert: LogicalReplicationStopped
        expr: min by (unit) (dujiang_control_logical_replication_working) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The logical replication of unit {{ $labels.unit }} has stopped"
          runbook_url: docs/runbooks/databases.md#logicalreplicationstopped
      - alert: LogicalReplicationLagging
        expr: max by (unit) (dujiang_control_logical_replication_lag_bytes) > 512 * 1024 * 1024
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The logical replication of unit {{ $labels.unit }} is more than 512 MiB behind"
          runbook_url: docs/runbooks/databases.md#logicalreplicationlagging
      - alert: BackupFailing
        expr: max by (unit) (dujiang_agent_backup_failing == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "WAL archiving or the last backup of unit {{ $labels.unit }} has failed"
          runbook_url: docs/runbooks/backups.md#backupfailing
      # The oldest timestamp decides, here and in BackupNotVerified. Only a primary exports the timestamps, and `for` outlasts the
      # series of the old primary after a failover.
      - alert: RecoveryWindowStale
        expr: max by (unit) (time() - dujiang_agent_restorable_timestamp_seconds > 900)
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "The recent commits of unit {{ $labels.unit }} cannot be restored from a backup"
          runbook_url: docs/runbooks/backups.md#recoverywindowstale
      - alert: BackupDamaged
        expr: max by (unit) (dujiang_agent_backup_damage > 0)
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: "A backup or a WAL segment of unit {{ $labels.unit }} is damaged or missing"
          runbook_url: docs/runbooks/backups.md#backupdamaged
      - alert: BackupNotVerified
        expr: max by (unit) (time() - dujiang_agent_backup_verified_timestamp_seconds > 8 * 86400)
        for: 12h
        labels: { severity: warning }
        annotations:
          summary: "No test restore of unit {{ $labels.unit }} has succeeded in the last eight days"
          runbook_url: docs/runbooks/backups.md#backupnotverified
      - alert: VersionMismatch
        expr: max by (unit) (dujiang_control_database_version_mismatch) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A replica of unit {{ $labels.unit }} has another version of a collation or an extension than the data"
          runbook_url: docs/runbooks/databases.md#versionmismatch
      - alert: DatabaseCorrupt
        expr: max by (unit) (dujiang_control_database_corrupt) == 1
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "A table or an index of unit {{ $labels.unit }} is corrupt"
          runbook_url: docs/runbooks/databases.md#databasecorrupt
      - alert: RestoreUnresolved
        expr: max by (unit) (dujiang_agent_restore_unresolved > 0)
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "A restore has left discrepancies in unit {{ $labels.unit }} that need a correction"
          runbook_url: docs/runbooks/backups.md#restoreunresolved

  - name: control
    interval: 30s
    rules:
      - alert: StoreAlmostFull
        expr: max by (dc) (dujiang_control_store_size_bytes / dujiang_control_store_quota_bytes) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The control store in {{ $labels.dc }} has used {{ $value | humanizePercentage }} of its quota"
          runbook_url: docs/runbooks/control-plane.md#storealmostfull
      - alert: ArchiveLagging
        expr: max(dujiang_control_archive_lag_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Records have not been archived for an hour"
          runbook_url: docs/runbooks/control-plane.md#archivelagging
      - alert: ArchiveIncomplete
        expr: max(dujiang_control_archive_complete) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The repository lacks archived records"
          runbook_url: docs/runbooks/control-plane.md#archiveincomplete
      - alert: StoreBackupStale
        expr: max(dujiang_control_store_backup_age_seconds) > 6 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No store backup has passed its test restore for six hours"
          runbook_url: docs/runbooks/control-plane.md#storebackupstale
      - alert: RecordUnreadable
        expr: max(dujiang_control_records_unreadable) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A record of the control store is unreadable, which suspends most controllers"
          runbook_url: docs/runbooks/control-plane.md#recordunreadable
      - alert: ReconciliationFailing
        expr: max by (controller) (dujiang_control_reconcile_failing) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.controller }} controller fails for {{ $value }} of its objects"
          runbook_url: docs/runbooks/control-plane.md#reconciliationfailing
      - alert: ObjectStoreDegraded
        expr: max by (condition) (dujiang_control_object_store_condition) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The object store is not {{ $labels.condition }}"
          runbook_url: docs/runbooks/applications.md#objectstoredegraded
      - alert: SingletonNotReady
        expr: max by (application) (dujiang_control_singleton_ready) == 0 unless on (application) dujiang_control_application_planned_closure == 1
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "A singleton of {{ $labels.application }} is not ready"
          runbook_url: docs/runbooks/applications.md#singletonnotready
      - alert: VolumeAlmostFull
        expr: |
          max by (application, storage) (
            label_replace(dujiang_control_replicated_volume_used_bytes / dujiang_control_replicated_volume_quota_bytes, "storage", "volume", "", "")
            or label_replace(dujiang_control_bucket_used_bytes / dujiang_control_bucket_quota_bytes, "storage", "bucket", "", "")
            or label_replace(dujiang_control_application_files_used_bytes / dujiang_control_application_files_quota_bytes, "storage", "files", "", "")
          ) > 0.85
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The quota for the {{ $labels.storage }} of {{ $labels.application }} is almost used up"
          runbook_url: docs/runbooks/applications.md#volumealmostfull
      - alert: VolumeBackupOverdue
        expr: max by (application) (dujiang_control_replicated_volume_backup_overdue) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The volume of {{ $labels.application }} has no recent backup"
          runbook_url: docs/runbooks/backups.md#volumebackupoverdue
      - alert: BucketBackupOverdue
        expr: max by (application) (dujiang_control_bucket_backup_overdue) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The bucket of {{ $labels.application }} has no recent backup"
          runbook_url: docs/runbooks/backups.md#bucketbackupoverdue
      - alert: CacheUnavailable
        expr: max by (application) (dujiang_control_durable_cache_ready) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cache of {{ $labels.application }} has no primary"
          runbook_url: docs/runbooks/applications.md#cacheunavailable
      - alert: CacheNotReplicated
        expr: max by (application) (dujiang_control_durable_cache_replicated) == 0 and max by (application) (dujiang_control_durable_cache_ready) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cache of {{ $labels.application }} has no in-sync replica in another data center"
          runbook_url: docs/runbooks/applications.md#cachenotreplicated
      - alert: ServiceNotReady
        expr: max by (application) (dujiang_control_service_ready) == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "The service {{ $labels.application }} accepts no writes"
          runbook_url: docs/runbooks/applications.md#servicenotready
      # A rolling restart stops each of the three members in turn, which must not raise this alert.
      - alert: ServiceNotReplicated
        expr: max by (application) (dujiang_control_service_replicated) == 0 and max by (application) (dujiang_control_service_ready) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A member of the service {{ $labels.application }} is down or has not caught up"
          runbook_url: docs/runbooks/applications.md#servicenotreplicated
      - alert: ServiceBackupOverdue
        expr: max by (application) (dujiang_control_service_backup_overdue) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The service or cache {{ $labels.application }} has no recent backup"
          runbook_url: docs/runbooks/backups.md#servicebackupoverdue
      # Engines stop with about 100 MiB free, so 15 % of a small volume would be too late a warning.
      # An application can choose the label `application` of its own series, but not the label `process`, which is its id.
      - alert: MemberVolumeAlmostFull
        expr: |
          label_replace(
            min by (process, dc) (
              dujiang_sidecar_member_volume_available_bytes / dujiang_sidecar_member_volume_size_bytes < 0.15
              or dujiang_sidecar_member_volume_available_bytes / dujiang_sidecar_member_volume_size_bytes < 0.5
              and dujiang_sidecar_member_volume_available_bytes < 256 * 1024 * 1024
            ),
            "application", "$1", "process", "(.+)"
          )
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The member of {{ $labels.application }} in {{ $labels.dc }} has an almost full volume"
          runbook_url: docs/runbooks/applications.md#membervolumealmostfull
      - alert: ApplicationUnplaced
        expr: max(dujiang_control_applications_unplaced) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Applications without enough suitable hosts: {{ $value }}"
          runbook_url: docs/runbooks/applications.md#applicationunplaced
      - alert: ApplicationCrashLooping
        expr: group by (application) (dujiang_control_application_crash_looping == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A process of {{ $labels.application }} keeps crashing"
          runbook_url: docs/runbooks/applications.md#applicationcrashlooping
      - alert: TargetDown
        expr: |
          max by (dc, host, job, instance, process, revision, application, unit, dujiang_owner) (up{job!~"datacenters|etcd"} == 0)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.process }} in {{ $labels.dc }} ({{ $labels.instance }}) cannot be scraped"
          runbook_url: docs/runbooks/hosts.md#targetdown

      # Renewal starts at half of the lifetime. The alert fires halfway between that point and expiry.
      - alert: CertificateExpiring
        expr: |
          min by (dc, host, job, instance, process, identity) (
            dujiang_agent_certificate_expiry_timestamp_seconds - time()
              < 0.5 * (dujiang_agent_certificate_expiry_timestamp_seconds - dujiang_agent_certificate_renewal_timestamp_seconds))
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.identity }} certificate in {{ $labels.dc }} was not renewed and expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/hosts.md#certificateexpiring
      - alert: TlsCertificateExpiring
        expr: min by (application) (dujiang_control_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate of application {{ $labels.application }} expires within 14 days, or has expired"
          runbook_url: docs/runbooks/applications.md#tlscertificateexpiring
      - alert: OperatorCertificateExpiring
        expr: max by (operator) (dujiang_control_operator_certificate_expiry_timestamp_seconds) - time() < 7 * 86400 > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of operator {{ $labels.operator }} expires within seven days"
          runbook_url: docs/runbooks/hosts.md#operatorcertificateexpiring
      - alert: KeyRotationDue
        expr: max by (key) (dujiang_control_root_key_rotation_due) == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The root key {{ $labels.key }} should be rotated"
          runbook_url: docs/runbooks/hosts.md#keyrotationdue
      - alert: DrillFailed
        expr: time() - max(dujiang_control_drill_failed_timestamp_seconds > 0) < 24 * 3600
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: "A drill failed {{ $value | humanizeDuration }} ago"
          runbook_url: docs/runbooks/units.md#drillfailed

  - name: host
    interval: 30s
    rules:
      - alert: DiskAlmostFull
        expr: |
          min by (dc, host, job, instance, device, fstype, mountpoint) (node_filesystem_avail_bytes / node_filesystem_size_bytes < 0.05)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }} on {{ $labels.host }} has {{ $value | humanizePercentage }} free space"
          runbook_url: docs/runbooks/hosts.md#diskalmostfull
      - alert: DiskFillingUp
        expr: |
          min by (dc, host, job, instance, device, fstype, mountpoint) (
            predict_linear(node_filesystem_avail_bytes[3h], 24 * 3600) < 0
              and node_filesystem_avail_bytes / node_filesystem_size_bytes < 0.3)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }} on {{ $labels.host }} is predicted to be full within 24 hours"
          runbook_url: docs/runbooks/hosts.md#diskfillingup
      - alert: MemoryLow
        expr: min by (dc, host, job, instance) (node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes < 0.05)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Host {{ $labels.host }} has {{ $value | humanizePercentage }} of its memory available"
          runbook_url: docs/runbooks/hosts.md#memorylow

  - name: cloud
    interval: 30s
    rules:
      - alert: PoolNotReady
        expr: max by (name) (dujiang_control_pool_ready) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The engine of pool {{ $labels.name }} is unreachable or unusable"
          runbook_url: docs/runbooks/hosts.md#poolnotready
      - alert: PoolMemberDown
        expr: max by (name, member) (dujiang_control_pool_member_down) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Host {{ $labels.member }} of pool {{ $labels.name }} does not respond"
          runbook_url: docs/runbooks/hosts.md#poolmemberdown
      - alert: MachineUnknown
        expr: max by (name, dujiang_owner) (dujiang_control_machine_unknown) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The state of machine {{ $labels.name }} is unknown"
          runbook_url: docs/runbooks/hosts.md#machineunknown
      - alert: DiskBackupStale
        expr: >-
          time() - max by (name, dujiang_owner) (last_over_time(dujiang_control_disk_backup_timestamp_seconds[5m]))
          > max by (name, dujiang_owner) (last_over_time(dujiang_control_disk_backup_interval_seconds[5m]))
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "The scheduled backup of {{ $labels.name }} is overdue"
          runbook_url: docs/runbooks/backups.md#diskbackupstale
      - alert: BudgetExceeded
        expr: max by (name) (dujiang_control_tenant_cost) / max by (name) (dujiang_control_tenant_budget) > 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Tenant {{ $labels.name }} has used {{ $value | humanizePercentage }} of its monthly budget"
          runbook_url: docs/runbooks/hosts.md#budgetexceeded

  - name: telemetry
    rules:
      # Dead man's switch: always fires, so that an external monitor can detect a failed alerting pipeline.
      - alert: Heartbeat
        expr: vector(1)
        for: 0s
        labels: { severity: heartbeat }
        annotations:
          summary: "The alerting pipeline is working"
          runbook_url: docs/runbooks/monitoring.md#heartbeat
      - alert: NotificationsFailing
        expr: max by (dc, integration) (increase(alertmanager_notifications_failed_total{job="alertmanager"}[10m])) > 0
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: "Notifications from {{ $labels.dc }} by {{ $labels.integration }} are not delivered"
          runbook_url: docs/runbooks/monitoring.md#notificationsfailing
      - alert: RuleEvaluationFailing
        expr: max by (dc) (increase(prometheus_rule_evaluation_failures_total{job="prometheus", dujiang_collector=""}[5m]) > 0)
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "The collector in {{ $labels.dc }} cannot evaluate a rule, so some faults may raise no alerts"
          runbook_url: docs/runbooks/monitoring.md#ruleevaluationfailing
      # Prometheus deletes nothing early below its size limit, so this alert fires first. A deletion can bring the usage back under
      # 80%. The counter then keeps the alert firing until Prometheus restarts, which a change of the limit causes.
      - alert: MetricsRetentionAtRisk
        expr: |
          max by (dc, process) (dujiang_telemetry_storage_usage_ratio{job="telemetry", process=~"prometheus|history"} > 0.8)
          or max by (dc, process) (prometheus_tsdb_size_retentions_total{job=~"prometheus|history", dujiang_collector=""} > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The metrics of {{ $labels.process }} in {{ $labels.dc }} have reached 80% of their size limit, at which old metrics are deleted early"
          runbook_url: docs/runbooks/monitoring.md#metricsretentionatrisk
      - alert: LogRetentionAtRisk
        expr: max by (dc, host) (dujiang_logs_storage_usage_ratio{job="telemetry"} > 0.8)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The logs on {{ $labels.host }} have reached 80% of their size limit, at which old logs are deleted early"
          runbook_url: docs/runbooks/monitoring.md#logretentionatrisk
      - alert: LogExportFailing
        expr: >-
          max by (dc, host, exporter) (
            dujiang_logs_export_lag_seconds{job="telemetry"} > 600
            or increase(dujiang_logs_export_rejected_requests_total{job="telemetry"}[15m]) > 0
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The export from {{ $labels.host }} to {{ $labels.exporter }} is lagging, or its lines are being rejected"
          runbook_url: docs/runbooks/monitoring.md#logexportfailing
      # The lag is measured against the present. Prometheus' highest timestamp would count a forged sample from the future.
      - alert: RemoteWriteFailing
        expr: max by (dc, remote_name) (time() - prometheus_remote_storage_queue_highest_sent_timestamp_seconds > 600)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Remote write from {{ $labels.dc }} to {{ $labels.remote_name }} is lagging by {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/monitoring.md#remotewritefailing
