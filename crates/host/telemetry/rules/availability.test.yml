# Unit tests of the group `availability` in alerts.yml. They need a short evaluation interval, which would slow down the other tests.
rule_files: [alerts.yml]
evaluation_interval: 5s
tests:
  # In the following tests, a and b are the data centers of region x, and c is that of region y. The fault comes just after 60 s, and
  # the series of a lost data center end there without a staleness marker. An alert must fire by 110 s to arrive within a minute.
  - name: lost region
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="c",host="a1",target_dc="a",target_region="x",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="c",host="b1",target_dc="b",target_region="x",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="a",host="b1",target_dc="b",target_region="x",cross_region="false"}', values: "1x12" }
      - { series: 'up{job="datacenters",dc="b",host="a1",target_dc="a",target_region="x",cross_region="false"}', values: "1x12" }
      - { series: 'up{job="datacenters",dc="a",host="c1",target_dc="c",target_region="y",cross_region="true"}', values: "1x12" }
      - { series: 'up{job="telemetry",dc="a",host="a1"}', values: "1x12" }
      - { series: 'up{job="telemetry",dc="c",host="c1"}', values: "1x42" }
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x12" }
      - { series: 'dujiang_control_is_leader{dc="c"}', values: "0x42" }
    alert_rule_test:
      - { eval_time: 75s, alertname: RegionLoss }
      - { eval_time: 80s, alertname: DataCenterUnreachable }
      - eval_time: 85s
        alertname: RegionLoss
        exp_alerts:
          - exp_labels: { severity: critical, target_region: x }
            exp_annotations:
              summary: "Region x is unreachable from all other regions"
              runbook_url: docs/runbooks/regions.md#regionloss
      - eval_time: 90s
        alertname: DataCenterUnreachable
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, target_dc: a, target_region: x }
            exp_annotations:
              summary: "Data center a is unreachable from all other data centers"
              runbook_url: docs/runbooks/regions.md#datacenterunreachable
          - exp_labels: { severity: critical, dc: b, target_dc: b, target_region: x }
            exp_annotations:
              summary: "Data center b is unreachable from all other data centers"
              runbook_url: docs/runbooks/regions.md#datacenterunreachable
      - eval_time: 105s
        alertname: NoLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "No control server is known to be the leader; without a leader, units cannot move or fail over"
              runbook_url: docs/runbooks/control-plane.md#noleader

  - name: lost data center that is a whole region
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="a",host="c1",target_dc="c",target_region="y",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="b",host="c1",target_dc="c",target_region="y",cross_region="true"}', values: "1x12 0x30" }
      # b is unreachable from c, but not from a.
      - { series: 'up{job="datacenters",dc="c",host="b1",target_dc="b",target_region="x",cross_region="true"}', values: "0x12" }
      - { series: 'up{job="datacenters",dc="a",host="b1",target_dc="b",target_region="x",cross_region="false"}', values: "1x42" }
      - { series: 'up{job="telemetry",dc="b",host="b1"}', values: "1x42" }
    alert_rule_test:
      - { eval_time: 60s, alertname: DataCenterUnreachable }
      - eval_time: 90s
        alertname: DataCenterUnreachable
        exp_alerts:
          - exp_labels: { severity: critical, dc: c, target_dc: c, target_region: y }
            exp_annotations:
              summary: "Data center c is unreachable from all other data centers"
              runbook_url: docs/runbooks/regions.md#datacenterunreachable
      - { eval_time: 2m, alertname: RegionLoss }

  - name: lost hosts with and without the collector
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="c",host="a1",target_dc="a",target_region="x",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="c",host="a2",target_dc="a",target_region="x",cross_region="true"}', values: "1x42" }
      - { series: 'up{job="agent",dc="a",host="a1"}', values: "1x12" }
      - { series: 'up{job="telemetry",dc="a",host="a1"}', values: "1x12" }
      - { series: 'up{job="agent",dc="b",host="b3"}', values: "1x12 0x30" }
      - { series: 'up{job="gateway",dc="b",host="b3"}', values: "1x12 0x30" }
      - { series: 'up{job="telemetry",dc="b",host="b3"}', values: "1x12 0x30" }
      # Only one process of b4 is down.
      - { series: 'up{job="agent",dc="b",host="b4"}', values: "1x42" }
      - { series: 'up{job="telemetry",dc="b",host="b4"}', values: "1x12 0x30" }
    alert_rule_test:
      - { eval_time: 85s, alertname: HostDown }
      - eval_time: 95s
        alertname: HostDown
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, host: a1 }
            exp_annotations:
              summary: "Host a1 in a does not respond"
              runbook_url: docs/runbooks/hosts.md#hostdown
          - exp_labels: { severity: critical, dc: b, host: b3 }
            exp_annotations:
              summary: "Host b3 in b does not respond"
              runbook_url: docs/runbooks/hosts.md#hostdown
      - { eval_time: 2m, alertname: DataCenterUnreachable }

  - name: the collector of b forges probes of a lost data center
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="a",host="c1",target_dc="c",target_region="y",cross_region="true"}', values: "1x12 0x60" }
      - { series: 'up{job="datacenters",dc="b",host="c1",target_dc="c",target_region="y",cross_region="true"}', values: "1x72" }
      - { series: 'up{job="telemetry",dc="c",host="c1"}', values: "1x12" }
    alert_rule_test:
      - { eval_time: 80s, alertname: DataCenterUnreachable }
      - eval_time: 105s
        alertname: DataCenterUnreachable
        exp_alerts: &disputed
          - exp_labels: { severity: critical, dc: c, target_dc: c, target_region: y, disputed: "true" }
            exp_annotations:
              summary: "Data center c fails a probe and sends no metrics, although another data center reports that it responds"
              runbook_url: docs/runbooks/regions.md#datacenterunreachable
      - { eval_time: 5m, alertname: DataCenterUnreachable, exp_alerts: *disputed }

  - name: the collector of b forges probes of lost hosts
    interval: 5s
    input_series:
      # a1 was the collector of a, and a2 has taken over. c3 is an ordinary host.
      - { series: 'up{job="telemetry",dc="a",host="a1"}', values: "1x12" }
      - { series: 'up{job="telemetry",dc="a",host="a2"}', values: "1x42" }
      - { series: 'up{job="telemetry",dc="c",host="c1"}', values: "1x42" }
      - { series: 'up{job="telemetry",dc="c",host="c3"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="c",host="a1",target_dc="a",target_region="x",cross_region="false"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="c",host="a2",target_dc="a",target_region="x",cross_region="false"}', values: "1x42" }
      - { series: 'up{job="datacenters",dc="a",host="c1",target_dc="c",target_region="y",cross_region="false"}', values: "1x42" }
      - { series: 'up{job="datacenters",dc="b",host="a1",target_dc="a",target_region="x",cross_region="false"}', values: "1x42" }
      - { series: 'up{job="datacenters",dc="b",host="c3",target_dc="c",target_region="y",cross_region="false"}', values: "1x42" }
      # A forged DataCenterUnreachable would inhibit HostDown.
      - { series: 'up{job="datacenters",dc="b",host="c1",target_dc="c",target_region="forged",cross_region="false"}', values: "0x42" }
    alert_rule_test:
      - { eval_time: 115s, alertname: DataCenterUnreachable }
      - eval_time: 115s
        alertname: HostDown
        exp_alerts:
          - exp_labels: { severity: critical, dc: a, host: a1, disputed: "true" }
            exp_annotations:
              summary: "Host a1 in a does not respond, although another collector reports that it does"
              runbook_url: docs/runbooks/hosts.md#hostdown
          - exp_labels: { severity: critical, dc: c, host: c3, disputed: "true" }
            exp_annotations:
              summary: "Host c3 in c does not respond, although another collector reports that it does"
              runbook_url: docs/runbooks/hosts.md#hostdown

  - name: the collector of d forges probes of a lost region
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="c",target_dc="a",target_region="x",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="c",target_dc="b",target_region="x",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="telemetry",dc="a"}', values: "1x12" }
      - { series: 'up{job="telemetry",dc="b"}', values: "1x12" }
      - { series: 'up{job="datacenters",dc="d",target_dc="a",target_region="x",cross_region="true"}', values: "1x42" }
      # d also claims to be a data center of the lost region, whose samples still arrive.
      - { series: 'up{job="datacenters",dc="d",target_dc="d",target_region="x",cross_region="true"}', values: "1x42" }
      - { series: 'up{job="telemetry",dc="d"}', values: "1x42" }
    alert_rule_test:
      - { eval_time: 80s, alertname: RegionLoss }
      - eval_time: 105s
        alertname: RegionLoss
        exp_alerts: &disputed_region
          - exp_labels: { severity: critical, target_region: x, disputed: "true" }
            exp_annotations:
              summary: "Region x fails a data center's probes and sends no metrics, although another data center reports that it responds"
              runbook_url: docs/runbooks/regions.md#regionloss
      - { eval_time: 200s, alertname: RegionLoss, exp_alerts: *disputed_region }

  - name: failed probes that are no loss of a region
    interval: 5s
    input_series:
      # Only d cannot reach region x, whose samples still arrive.
      - { series: 'up{job="datacenters",dc="d",target_dc="a",target_region="x",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="d",target_dc="b",target_region="x",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="c",target_dc="a",target_region="x",cross_region="true"}', values: "1x42" }
      - { series: 'up{job="telemetry",dc="a"}', values: "1x42" }
      # Region z has one data center.
      - { series: 'up{job="datacenters",dc="c",target_dc="e",target_region="z",cross_region="true"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="d",target_dc="e",target_region="z",cross_region="true"}', values: "1x42" }
    alert_rule_test:
      - { eval_time: 150s, alertname: RegionLoss }

  - name: the collector of b forges probes of lost store members
    interval: 5s
    input_series:
      - { series: 'up{job="etcd",dc="a",target_dc="w"}', values: "1x12 0x30" }
      - { series: 'up{job="etcd",dc="b",target_dc="w"}', values: "1x42" }
      # b vouches for the member in its own data center.
      - { series: 'up{job="etcd",dc="a",target_dc="b"}', values: "1x12 0x30" }
      - { series: 'up{job="etcd",dc="b",target_dc="b"}', values: "1x42" }
      - { series: 'up{job="datacenters",dc="a",target_dc="b",target_region="x",cross_region="true"}', values: "1x42" }
      # b claims that the witness v is a data center that is lost as a whole.
      - { series: 'up{job="etcd",dc="a",target_dc="v"}', values: "1x12 0x30" }
      - { series: 'up{job="datacenters",dc="b",target_dc="v",target_region="forged",cross_region="true"}', values: "0x42" }
    alert_rule_test:
      - { eval_time: 100s, alertname: StoreMemberDown }
      - eval_time: 135s
        alertname: StoreMemberDown
        exp_alerts:
          - exp_labels: { severity: critical, target_dc: b, disputed: "true" }
            exp_annotations:
              summary: "The control store member in b fails a data center's probes, although another data center reports otherwise"
              runbook_url: docs/runbooks/control-plane.md#storememberdown
          - exp_labels: { severity: critical, target_dc: v, disputed: "true" }
            exp_annotations:
              summary: "The control store member in v fails a data center's probes, although another data center reports otherwise"
              runbook_url: docs/runbooks/control-plane.md#storememberdown
          - exp_labels: { severity: critical, target_dc: w, disputed: "true" }
            exp_annotations:
              summary: "The control store member in w fails a data center's probes, although another data center reports otherwise"
              runbook_url: docs/runbooks/control-plane.md#storememberdown

  - name: probes that notice a store member's failure and return at different times
    interval: 5s
    input_series:
      - { series: 'up{job="etcd",dc="a",target_dc="w"}', values: "1x12 0x19 1x20" }
      - { series: 'up{job="etcd",dc="b",target_dc="w"}', values: "1x14 0x21 1x16" }
    alert_rule_test:
      - { eval_time: 110s, alertname: StoreMemberDown }
      - eval_time: 150s
        alertname: StoreMemberDown
        exp_alerts:
          - exp_labels: { severity: critical, target_dc: w }
            exp_annotations:
              summary: "The control store member in w is down; another failure may lose the quorum"
              runbook_url: docs/runbooks/control-plane.md#storememberdown
      - { eval_time: 165s, alertname: StoreMemberDown }
      - { eval_time: 180s, alertname: StoreMemberDown }

  - name: a collector that starts before its peers
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="c",host="a1",target_dc="a",target_region="x",cross_region="true"}', values: "_x12 0x2 1x20" }
      - { series: 'up{job="datacenters",dc="c",host="b1",target_dc="b",target_region="x",cross_region="true"}', values: "_x12 0x2 1x20" }
      - { series: 'up{job="telemetry",dc="c",host="c1"}', values: "_x12 1x23" }
    alert_rule_test:
      - { eval_time: 70s, alertname: RegionLoss }
      - { eval_time: 70s, alertname: DataCenterUnreachable }
      - { eval_time: 70s, alertname: HostDown }
      - { eval_time: 70s, alertname: NoLeader }

  - name: the leader is in a data center that sends no metrics
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="c",host="a1",target_dc="a",target_region="x",cross_region="true"}', values: "1x90" }
      - { series: 'up{job="telemetry",dc="a",host="a1"}', values: "1x12" }
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x12" }
      - { series: 'up{job="telemetry",dc="c",host="c1"}', values: "1x90" }
      - { series: 'dujiang_control_is_leader{dc="c"}', values: "0x90" }
    alert_rule_test:
      - { eval_time: 3m, alertname: NoLeader }
      - { eval_time: 2m, alertname: MetricsMissing }
      - eval_time: 150s
        alertname: MetricsMissing
        exp_alerts:
          - exp_labels: { severity: critical, dc: a }
            exp_annotations:
              summary: "Data center a responds but sends no metrics, so its faults raise no alerts"
              runbook_url: docs/runbooks/monitoring.md#metricsmissing

  - name: outage but not a brief move
    interval: 10s
    input_series:
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x30" }
      - { series: 'dujiang_control_is_leader{dc="b"}', values: "0x30" }
      - { series: 'dujiang_control_unit_serving{unit="moved",dc="a"}', values: "1x6 0 0 1x20" }
      - { series: 'dujiang_control_unit_serving{unit="away",dc="a"}', values: "1x6 0x20" }
      - { series: 'dujiang_control_unit_serving{unit="frozen",dc="a"}', values: "1x6 0x20" }
      - { series: 'dujiang_control_unit_fault{unit="frozen",dc="a",part="gateway",host="a1",remedy="restart"}', values: "_x7 1x20" }
      - { series: 'dujiang_control_unit_serving{unit="slow",dc="a"}', values: "1x30" }
      - { series: 'dujiang_control_unit_fault{unit="slow",dc="a",part="standby",host="a1",remedy="restart"}', values: "_x7 1x20" }
      - { series: 'dujiang_control_unit_serving{unit="trial",dc="a"}', values: "1x6 0x20" }
      - { series: 'dujiang_control_unit_dev_test{unit="trial",dc="a"}', values: "1x30" }
      # A follower has no verdict.
      - { series: 'dujiang_control_unit_serving{unit="away",dc="b"}', values: "1x30" }
      - { series: 'dujiang_control_unit_serving{unit="slow",dc="b"}', values: "0x30" }
    alert_rule_test:
      - eval_time: 90s
        alertname: UnitNotServing
        exp_alerts:
          - exp_labels: { severity: critical, unit: away }
            exp_annotations:
              summary: "Unit away is not serving (failing part: ?)"
              runbook_url: docs/runbooks/units.md#unitnotserving
          - exp_labels: { severity: critical, unit: frozen }
            exp_annotations:
              summary: "Unit frozen is not serving (failing part: gateway@a1)"
              runbook_url: docs/runbooks/units.md#unitnotserving
          - exp_labels: { severity: warning, unit: trial }
            exp_annotations:
              summary: "Unit trial in the zone dev-test is not serving"
              runbook_url: docs/runbooks/units.md#unitnotserving
      - { eval_time: 3m, alertname: UnitDegraded }
      - eval_time: 200s
        alertname: UnitDegraded
        exp_alerts:
          - exp_labels: { severity: warning, unit: slow }
            exp_annotations:
              summary: "Unit slow is serving but degraded (failing part: standby@a1)"
              runbook_url: docs/runbooks/units.md#unitdegraded

  - name: a planned closure pages nobody, until its operation ends without reopening the unit
    interval: 10s
    input_series:
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x60" }
      - { series: 'dujiang_control_unit_serving{unit="imported",dc="a"}', values: "1x6 0x54" }
      - { series: 'dujiang_control_unit_planned_closure{unit="imported",dc="a"}', values: "0x6 1x30 0x24" }
      - { series: 'dujiang_gateway_requests_total{unit="imported",dc="a",status="5xx"}', values: "0x6 10+10x54" }
      - { series: 'dujiang_app_message_backlog_age_seconds{unit="imported"}', values: "0x6 10+10x54" }
      - { series: 'dujiang_control_singleton_ready{application="shop"}', values: "1x6 0x54" }
      - { series: 'dujiang_control_application_planned_closure{application="shop",dc="a"}', values: "0x6 1x30 0x24" }
    promql_expr_test:
      - { eval_time: 6m, expr: 'ALERTS{severity="critical"}' }
    alert_rule_test:
      - eval_time: 7m
        alertname: UnitNotServing
        exp_alerts:
          - exp_labels: { severity: critical, unit: imported }
            exp_annotations:
              summary: "Unit imported is not serving (failing part: ?)"
              runbook_url: docs/runbooks/units.md#unitnotserving

  - name: overload but not a burst, and an application without instances
    interval: 10s
    input_series:
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x30" }
      - { series: 'dujiang_control_unit_shed_percent{unit="busy",dc="a"}', values: "0x5 18x24" }
      - { series: 'dujiang_control_unit_shed_percent{unit="moved",dc="a"}', values: "0x6 3 0x22" }
      - { series: 'dujiang_control_application_unavailable{application="shop",dc="a"}', values: "0x5 1x24" }
      - { series: 'dujiang_control_application_unavailable{application="restarted",dc="a"}', values: "0x15 1x5 0x8" }
    alert_rule_test:
      - eval_time: 80s
        alertname: UnitOverloaded
        exp_alerts:
          - exp_labels: { severity: critical, unit: busy }
            exp_annotations:
              summary: "Unit busy is overloaded, and rejects 18% of its requests"
              runbook_url: docs/runbooks/units.md#unitoverloaded
      - eval_time: 200s
        alertname: ApplicationNotServing
        exp_alerts:
          - exp_labels: { severity: critical, application: shop }
            exp_annotations:
              summary: "Application shop has no ready instance"
              runbook_url: docs/runbooks/applications.md#applicationnotserving

  - name: the last verdict of a lost leader
    interval: 10s
    input_series:
      - { series: 'up{job="telemetry",dc="b",host="b1"}', values: "1x30" }
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1x6" }
      - { series: 'dujiang_control_unit_serving{unit="away",dc="a"}', values: "1x6" }
      - { series: 'dujiang_control_unit_serving{unit="back",dc="a"}', values: "1x5 0" }
      - { series: 'dujiang_control_is_leader{dc="b"}', values: "0x6 1x20" }
      - { series: 'dujiang_control_unit_serving{unit="away",dc="b"}', values: "0x27" }
      - { series: 'dujiang_control_unit_serving{unit="back",dc="b"}', values: "1x27" }
    alert_rule_test:
      - eval_time: 90s
        alertname: UnitNotServing
        exp_alerts:
          - exp_labels: { severity: critical, unit: away }
            exp_annotations:
              summary: "Unit away is not serving (failing part: ?)"
              runbook_url: docs/runbooks/units.md#unitnotserving
      - { eval_time: 2m, alertname: NoLeader }

  - name: no leader
    interval: 10s
    input_series:
      - { series: 'dujiang_control_is_leader{dc="a"}', values: "1 0x30" }
      - { series: 'up{job="telemetry",dc="a",host="a1"}', values: "1x31" }
    alert_rule_test:
      - eval_time: 3m
        alertname: NoLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "No control server is known to be the leader; without a leader, units cannot move or fail over"
              runbook_url: docs/runbooks/control-plane.md#noleader

  - name: witness and gateway down
    interval: 10s
    input_series:
      - { series: 'up{job="etcd",process="etcd",dc="a",target_dc="w"}', values: "1x6 0x60" }
      - { series: 'up{job="etcd",process="etcd",dc="b",target_dc="w"}', values: "1x6 0x60" }
      # The link from a to b is broken, but the member in b is healthy.
      - { series: 'up{job="datacenters",dc="a",host="b1",target_dc="b",target_region="x",cross_region="false"}', values: "0x66" }
      - { series: 'up{job="etcd",process="etcd",dc="a",target_dc="b"}', values: "0x66" }
      - { series: 'up{job="etcd",process="etcd",dc="b",target_dc="b"}', values: "1x66" }
      - { series: 'up{job="etcd",process="etcd",dc="a",target_dc="c"}', values: "0x66" }
      - { series: 'up{job="datacenters",dc="a",host="c1",target_dc="c",target_region="y",cross_region="true"}', values: "0x66" }
      - { series: 'up{job="gateway",process="gateway",dc="a",host="a1",instance="127.0.11.1:7201"}', values: "1x6 0x60" }
      - { series: 'up{job="gateway",process="gateway",dc="b",host="b1",instance="127.0.12.1:7201"}', values: "1x6 0 1x60" }
    alert_rule_test:
      - { eval_time: 1m, alertname: StoreMemberDown }
      - eval_time: 105s
        alertname: StoreMemberDown
        exp_alerts:
          - exp_labels: { severity: critical, target_dc: w }
            exp_annotations:
              summary: "The control store member in w is down; another failure may lose the quorum"
              runbook_url: docs/runbooks/control-plane.md#storememberdown
      - eval_time: 5m
        alertname: TargetDown
        exp_alerts:
          - exp_labels: { severity: warning, job: gateway, process: gateway, dc: a, host: a1, instance: "127.0.11.1:7201" }
            exp_annotations:
              summary: "gateway in a (127.0.11.1:7201) cannot be scraped"
              runbook_url: docs/runbooks/hosts.md#targetdown

  - name: the last probe from a lost region was of a stopped host
    interval: 5s
    input_series:
      - { series: 'up{job="datacenters",dc="c",host="a1",target_dc="a",target_region="x",cross_region="true"}', values: "1x12" }
      - { series: 'up{job="datacenters",dc="c",host="a2",target_dc="a",target_region="x",cross_region="true"}', values: "0x13" }
      - { series: 'up{job="datacenters",dc="c",host="b1",target_dc="b",target_region="x",cross_region="true"}', values: "1x12" }
    alert_rule_test:
      - { eval_time: 85s, alertname: RegionLoss }
      - { eval_time: 90s, alertname: DataCenterUnreachable }
