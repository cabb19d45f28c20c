//! Assembles the observed state of one unit as input for the controller and its safety rules.

use std::collections::BTreeMap;

use dujiang_api::host::HostPhase;
use dujiang_api::operation::cutover::CutoverStage;
use dujiang_api::operation::{Move, Operation};
use dujiang_api::protocol::report::{GatewayReport, ReplicaReport};
use dujiang_api::unit::Unit;
use dujiang_types::{DcId, Epoch, HostId, UnitId};
use dujiang_unit::Timing;
use dujiang_unit::controller::{Observation, View};
use dujiang_unit::safety::{SafetyContext, Serving};
use jiff::Timestamp;

use super::observed::Observed;
use super::request_path::request_path;
use super::state::Cluster;
use crate::cache::ResourceCache;

/// A snapshot of what agents and gateways have reported about one unit, from which the unit's controller and its health
/// verdict are computed.
pub struct ObservedState {
    reports: BTreeMap<DcId, Observation<ReplicaReport>>,
    gateways: BTreeMap<DcId, Observation<GatewayReport>>,
    now_ms: u64,
    wall: Timestamp,
    timing: Timing,
    context: SafetyContext,
}

impl ObservedState {
    /// Takes a snapshot of the reports from the hosts on which `unit` has its replicas.
    pub fn of(cluster: &Cluster, unit: &Unit) -> Self {
        let cache = cluster.unguarded_snapshot();
        let observed = cluster.observed();
        let mut state = Self {
            reports: BTreeMap::new(),
            gateways: BTreeMap::new(),
            now_ms: cluster.now_ms(),
            wall: cluster.now(),
            timing: Timing::of(unit.status.timing),
            context: SafetyContext {
                timing: cache.timing(),
                ..SafetyContext::default()
            },
        };

        let Ok(id) = UnitId::new(unit.id()) else {
            return state;
        };

        for (dc, placement) in &unit.status.placement {
            let host = cache.hosts.get(&placement.host);
            if host.is_some_and(|host| host.status.phase == HostPhase::Maintenance) {
                state.context.in_maintenance.insert(dc.clone());
            }

            let Some(seen) = observed.agents.get(&placement.host) else {
                continue;
            };

            let age_ms = cluster.age_ms(seen.at);
            let report = seen
                .report
                .units
                .get(&id)
                .filter(|report| !describes_other_database(unit, report))
                .cloned();
            state
                .reports
                .extend(report.map(|report| (dc.clone(), Observation { report, age_ms })));

            // The home's last report, even if stale, gives the load that a failover target must absorb.
            if age_ms <= state.timing.fresh_ms || *dc == unit.status.home {
                state
                    .context
                    .hosts
                    .extend(seen.report.host.map(|stats| (dc.clone(), stats)));
                state.context.replica_stats.extend(
                    seen.report
                        .replica_stats
                        .get(&id)
                        .map(|stats| (dc.clone(), *stats)),
                );
            }
        }

        state.gateways = gateways(cluster, &cache, &observed, &id, unit);
        state.context.serving = Some(serving(cluster, &cache, &observed, unit));
        state.context.path = request_path(cluster, &cache, &observed, &id, unit);
        let closed_by = unit.status.closed.as_ref();
        state.context.is_closed_by_active_operation = closed_by
            .and_then(|closure| closure.operation.as_ref())
            .is_some_and(|operation| cache.operations.contains_key(operation));
        state.context.active_moves = earlier_moves(&cache, &id);
        state
    }

    /// Combines these reports with `unit` into the input of the failover state machine and the health verdict.
    /// `requested` is the operation, such as a move, that the unit's controller is asked to carry out.
    pub fn view<'a>(&'a self, unit: &'a Unit, requested: Option<&'a Operation>) -> View<'a> {
        View {
            unit,
            reports: &self.reports,
            gateways: &self.gateways,
            requested,
            context: &self.context,
            now_ms: self.now_ms,
            wall: self.wall,
            timing: &self.timing,
        }
    }

    /// The latest report of the unit's replica in a data center.
    pub fn report(&self, dc: &DcId) -> Option<&Observation<ReplicaReport>> {
        self.reports.get(dc)
    }

    /// The latest report of the unit's replica in a data center, or `None` if there is none or it is too old to be
    /// trusted under the unit's timing profile.
    pub fn fresh_report(&self, dc: &DcId) -> Option<&ReplicaReport> {
        self.report(dc)
            .filter(|seen| seen.age_ms <= self.timing.fresh_ms)
            .map(|seen| &seen.report)
    }
}

/// Whether a replica's report is outdated because it describes the database that the unit had before it traded
/// databases with its shadow in a major upgrade. A report without an epoch describes no data and is kept, because it
/// may carry an error.
fn describes_other_database(unit: &Unit, report: &ReplicaReport) -> bool {
    report.epoch_seen > Epoch(0) && unit.status.exchange_after(report.epoch_seen).is_some()
}

/// Collects the gateways' reports about a unit, by data center. While the unit drains or is closed, every live gateway
/// is included. Otherwise only the gateway on the primary's host matters.
fn gateways(
    cluster: &Cluster,
    cache: &ResourceCache,
    observed: &Observed,
    id: &UnitId,
    unit: &Unit,
) -> BTreeMap<DcId, Observation<GatewayReport>> {
    let is_draining = CutoverStage::of(&unit.status) == Some(CutoverStage::Draining)
        || unit.status.closed.is_some();
    let hosts: Vec<&HostId> = if is_draining {
        observed.gateways.keys().collect()
    } else {
        unit.status.host_in(&unit.status.home).into_iter().collect()
    };
    let mut combined = BTreeMap::<DcId, Observation<GatewayReport>>::new();

    for name in hosts {
        let (Some(host), Some(seen)) = (cache.hosts.get(name), observed.gateways.get(name)) else {
            continue;
        };

        let age_ms = cluster.age_ms(seen.at);
        if age_ms > Timing::of(unit.status.timing).gateway_alive_ms() {
            continue;
        }

        let in_flight = seen
            .report
            .in_flight
            .get(id)
            .map(|count| (id.clone(), *count))
            .into_iter()
            .collect();
        let report = GatewayReport {
            table: seen.report.table,
            in_flight,
            ..GatewayReport::default()
        };

        if let Some(sum) = combined.get_mut(&host.spec.dc) {
            sum.report.merge(&report);
            sum.age_ms = sum.age_ms.min(age_ms);
        } else {
            combined.insert(host.spec.dc.clone(), Observation { report, age_ms });
        }
    }

    combined
}

/// Finds the data centers that could serve the unit. A data center with a replica counts if that replica's host
/// reports. A data center without a replica counts if any of its hosts reports.
fn serving(cluster: &Cluster, cache: &ResourceCache, observed: &Observed, unit: &Unit) -> Serving {
    let timing = Timing::of(unit.status.timing);
    let is_fresh = |at| cluster.age_ms(at) <= timing.fresh_ms;
    let is_available = |dc: &&DcId| {
        let host = unit.status.host_in(dc);
        let Some(host) = host.filter(|_| !unit.status.is_stand_in(dc)) else {
            return observed
                .data_centers
                .get(*dc)
                .copied()
                .is_some_and(is_fresh);
        };

        // A gateway that never reported is ignored; one that stopped reporting counts as down.
        observed
            .agents
            .get(host)
            .is_some_and(|seen| is_fresh(seen.at))
            && observed
                .gateways
                .get(host)
                .is_none_or(|seen| cluster.age_ms(seen.at) <= timing.gateway_alive_ms())
    };

    Serving {
        available: cache
            .datacenters
            .keys()
            .filter(is_available)
            .cloned()
            .collect(),
        total: cache.datacenters.len(),
    }
}

/// Counts the unfinished moves of other units that were requested before this unit's move, or all unfinished moves if
/// this unit has none. The safety rules receive this number as the moves in progress.
fn earlier_moves(cache: &ResourceCache, unit: &UnitId) -> usize {
    let moves = || {
        cache
            .operations
            .values()
            .filter(|operation| operation.spec.is::<Move>())
    };
    let own = moves().find(|operation| operation.spec.target.name == unit.as_str());

    moves()
        .filter(|other| own.is_none_or(|own| other.metadata.created_at < own.metadata.created_at))
        .count()
}
