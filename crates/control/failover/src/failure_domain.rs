//! Gives each unit its failure domain: the unit's own choice, or the default of a platform with or without a witness.

use dujiang_api::Kind as _;
use dujiang_api::host::HostSpec;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::{ResourceCache, transaction};
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::UnitId;
use dujiang_types::version::Feature;
use dujiang_unit::controller::settle_failure_domain;

/// How soon a unit is examined again during an upgrade of the platform, whose end changes no unit.
const UPGRADE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);

pub(crate) struct FailureDomains;

impl Controller for FailureDomains {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[HostSpec::PLURAL]) {
            queue.add_all(cluster.unguarded_snapshot().units.keys());
        }
        queue.add_all(event.changed::<UnitSpec>());
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        if cluster.check_feature(Feature::RegionalDefault).is_err() {
            return Ok(Action::RequeueAfter(UPGRADE_INTERVAL));
        }

        let id = UnitId::new(key).map_err(ApiError::internal)?;
        let cached = cluster.unguarded_snapshot().units.get(&id).cloned();
        if cached.is_some_and(|mut unit| settle(cluster, &mut unit)) {
            transaction(|| settle_stored(cluster, &id)).await?;
        }
        Ok(Action::Done)
    }
}

async fn settle_stored(cluster: &Cluster, id: &UnitId) -> ApiResult<()> {
    let _unit_lock = cluster.unit(id).lock().await;
    if let Some(mut unit) = cluster.resources.get::<UnitSpec>(id.as_str()).await?
        && settle(cluster, &mut unit)
    {
        cluster.save(unit).await?;
    }
    Ok(())
}

/// Sets the failure domain of `unit` in memory, and returns whether the unit has changed.
pub(crate) fn settle(cluster: &Cluster, unit: &mut Unit) -> bool {
    cluster.check_feature(Feature::RegionalDefault).is_ok()
        && settle_failure_domain(unit, has_witness(&cluster.unguarded_snapshot()))
}

/// Whether the control plane survives the loss of either region. A single control server with its embedded store is in
/// no region, and so stands at the witness's location.
fn has_witness(cache: &ResourceCache) -> bool {
    let hosts = || cache.hosts.values().map(|host| &host.spec);
    hosts().any(|host| host.witness)
        || cache.settings().control.listen.is_some() && !hosts().any(HostSpec::is_store_member)
}
