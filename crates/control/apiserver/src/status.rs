//! Builds the platform status from the cached resources and the latest reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::report::ReplicaState;
use dujiang_api::rpo::CurrentRpo;
use dujiang_api::status::{AgentView, GatewayView, ReplicaView, Status, UnitView};
use dujiang_api::unit::Unit;
use dujiang_api::{DcId, UnitId};
use dujiang_unit::rpo;
use jiff::Timestamp;

use crate::cache::ResourceCache;
use crate::state::App;
use crate::unit_state::{GATEWAY_FRESH_MS, ObservedState};

/// Interval between status events.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Serializes the status once per interval for all watchers, while there are any.
pub(crate) async fn publish(app: App) {
    loop {
        if app.status_json.receiver_count() > 0 {
            match serde_json::to_string(&status(&app)) {
                Ok(text) => drop(app.status_json.send_replace(Arc::from(text))),
                Err(error) => tracing::error!(%error, "cannot serialize the status"),
            }
        }
        drop(tokio::time::timeout(PUBLISH_INTERVAL, app.status_wake.notified()).await);
    }
}

/// Builds the current status.
pub(crate) fn status(app: &App) -> Status {
    let cache = app.cache();
    let units = cache.units.iter().map(|(id, unit)| (id.clone(), unit_view(app, id, unit)));
    Status {
        at: Timestamp::now(),
        leader: app.leader.name(),
        revision: cache.revision,
        routing: app.table.borrow().version,
        units: units.collect(),
        agents: agents(app, &cache),
        gateways: gateways(app, &cache),
        operations: cache.operations.values().cloned().collect(),
        store: app.size.borrow().clone(),
        drained: cache
            .datacenters
            .iter()
            .filter_map(|(id, dc)| Some((id.clone(), dc.status.drained.clone()?)))
            .collect(),
        restored: cache.restored.clone(),
        unreadable: cache.unreadable.clone(),
    }
}

fn unit_view(app: &App, id: &UnitId, unit: &Unit) -> UnitView {
    let observed = ObservedState::of(app, id);
    let home = observed.fresh_report(&unit.status.home);
    let standbys = home.and_then(|report| match &report.state {
        ReplicaState::Primary { standbys, .. } => Some(standbys),
        _ => None,
    });
    let lag = |dc: &DcId| standbys.and_then(|standbys| standbys.get(dc)).map(|standby| standby.lag_bytes);
    let replicas = unit.spec.replicas.iter().map(|dc| {
        let seen = observed.report(dc);
        let age_ms = seen.map(|seen| seen.age_ms);
        let reporting = age_ms.is_some_and(|age| age <= app.timing.fresh_ms);
        (
            dc.clone(),
            ReplicaView { reporting, age_ms, report: seen.map(|s| s.report.clone()), lag_bytes: lag(dc) },
        )
    });
    let replicas: BTreeMap<_, _> = replicas.collect();
    let rpo = rpo_of(app, id, &observed, unit);
    UnitView { unit: unit.clone(), waiting: app.unit(id).waiting(), replicas, rpo }
}

fn rpo_of(app: &App, id: &UnitId, observed: &ObservedState, unit: &Unit) -> CurrentRpo {
    let progress = app.observed().progress(id);
    rpo::current_rpo(&observed.view(unit, None), &progress)
}

fn agents(app: &App, cache: &ResourceCache) -> BTreeMap<DcId, AgentView> {
    let observed = app.observed();
    let view = |dc: &DcId| {
        let seen = observed.agents.get(dc);
        let age_ms = seen.map(|seen| app.age_ms(seen.at));
        let reporting = age_ms.is_some_and(|age| age <= app.timing.fresh_ms);
        let report = seen.map(|seen| &seen.report);
        AgentView {
            reporting,
            age_ms,
            instances: report.map(|report| report.instances.clone()).unwrap_or_default(),
            host: report.and_then(|report| report.host),
            versions: report.map(|report| report.versions.clone()).unwrap_or_default(),
        }
    };
    cache.datacenters.keys().map(|dc| (dc.clone(), view(dc))).collect()
}

fn gateways(app: &App, cache: &ResourceCache) -> BTreeMap<DcId, GatewayView> {
    let observed = app.observed();
    let view = |dc: &DcId| {
        let seen = observed.gateways.get(dc);
        let age_ms = seen.map(|seen| app.age_ms(seen.at));
        let reporting = age_ms.is_some_and(|age| age <= GATEWAY_FRESH_MS);
        GatewayView { reporting, age_ms, report: seen.map(|seen| seen.report.clone()) }
    };
    cache.datacenters.keys().map(|dc| (dc.clone(), view(dc))).collect()
}
