//! Assembles the observed state of one unit as input for the controller and its safety rules.

use std::collections::BTreeMap;

use dujiang_api::operation::{Move, Operation};
use dujiang_api::report::{GatewayReport, ReplicaReport};
use dujiang_api::unit::Unit;
use dujiang_api::{DcId, UnitId};
use dujiang_unit::Timing;
use dujiang_unit::controller::{Observation, View};
use dujiang_unit::safety::{SafetyContext, Serving};
use jiff::Timestamp;

use crate::cache::ResourceCache;
use crate::observed::{AgentObservation, Observed};
use crate::state::App;

/// A gateway's report is stale after three reporting intervals.
pub(crate) const GATEWAY_FRESH_MS: u64 = 3_000;

/// A snapshot of the reports about one unit.
pub struct ObservedState {
    reports: BTreeMap<DcId, Observation<ReplicaReport>>,
    gateways: BTreeMap<DcId, Observation<GatewayReport>>,
    now_ms: u64,
    wall: Timestamp,
    timing: Timing,
    context: SafetyContext,
}

impl ObservedState {
    /// Takes a snapshot.
    pub fn of(app: &App, unit: &UnitId) -> Self {
        let observed = app.observed();
        let report = |seen: &AgentObservation| {
            let report = seen.report.units.get(unit)?.clone();
            Some(Observation { report, age_ms: app.age_ms(seen.at) })
        };
        let reports = observed.agents.iter().filter_map(|(dc, seen)| Some((dc.clone(), report(seen)?)));
        let gateways = observed.gateways.iter().map(|(dc, seen)| {
            (dc.clone(), Observation { report: seen.report.clone(), age_ms: app.age_ms(seen.at) })
        });
        let context = safety_context(app, &observed, unit);
        Self {
            reports: reports.collect(),
            gateways: gateways.collect(),
            now_ms: app.now_ms(),
            wall: Timestamp::now(),
            timing: app.timing,
            context,
        }
    }

    /// The input of a controller decision about the unit.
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

    /// Like [`Self::report`], if the report is fresh.
    pub fn fresh_report(&self, dc: &DcId) -> Option<&ReplicaReport> {
        self.report(dc).filter(|seen| seen.age_ms <= self.timing.fresh_ms).map(|seen| &seen.report)
    }
}

/// Collects the platform-wide inputs of the safety rules.
fn safety_context(app: &App, observed: &Observed, unit: &UnitId) -> SafetyContext {
    let cache = app.cache();
    let is_fresh = |seen: &&AgentObservation| app.age_ms(seen.at) <= app.timing.fresh_ms;
    let agent = |dc: &DcId| observed.agents.get(dc).filter(is_fresh);
    let agents = || cache.datacenters.keys().filter_map(|dc| Some((dc.clone(), agent(dc)?)));
    // A gateway that never reported is ignored; one that stopped reporting counts as down.
    let gateway =
        |dc: &DcId| observed.gateways.get(dc).is_none_or(|seen| app.age_ms(seen.at) <= GATEWAY_FRESH_MS);
    let now = agents().map(|(dc, _)| dc).filter(gateway).collect();
    // The home's last report, even if stale, gives the load that a failover target must absorb.
    let home = cache.units.get(unit).map(|record| record.status.home.clone());
    let last_home = home.and_then(|home| observed.agents.get(&home).map(|seen| (home, seen)));
    let sources = || agents().chain(last_home.clone());
    SafetyContext {
        hosts: sources().filter_map(|(dc, seen)| Some((dc, seen.report.host?))).collect(),
        replica_stats: sources()
            .filter_map(|(dc, seen)| Some((dc, *seen.report.replica_stats.get(unit)?)))
            .collect(),
        serving: Some(Serving { available: now, total: cache.datacenters.len() }),
        active_moves: earlier_moves(&cache, unit),
    }
}

/// Counts the unfinished moves of other units that were requested before this unit's.
fn earlier_moves(cache: &ResourceCache, unit: &UnitId) -> usize {
    let moves = || cache.operations.values().filter(|operation| operation.spec.is::<Move>());
    let own = moves().find(|operation| operation.spec.target.name == unit.as_str());
    moves().filter(|other| own.is_none_or(|own| other.metadata.created_at < own.metadata.created_at)).count()
}
