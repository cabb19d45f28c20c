//! The controller that places and removes [stand-ins](dujiang_unit::stand_in).

use std::time::Duration;

use dujiang_api::unit::{FailureDomain, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::transaction;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_hosts::placement::zone_of;
use dujiang_hosts::tasks::is_lost;
use dujiang_types::version::Feature;
use dujiang_types::{DcId, HostId, UnitId};
use dujiang_unit::placement::Scheduler;
use dujiang_unit::stand_in::{self, Presence, Step};

use crate::placement::{cached_scheduler, may_place, stored_scheduler};

/// How often a unit without the other region is examined, because silence causes no event.
const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct StandIns;

impl Controller for StandIns {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(cluster.unguarded_snapshot().units.keys());
        }
        queue.add_all(event.changed::<UnitSpec>());
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        let id = UnitId::new(key).map_err(ApiError::internal)?;
        let cache = cluster.unguarded_snapshot();
        let Some(unit) = cache.units.get(&id).filter(|unit| is_concerned(unit)) else {
            return Ok(Action::Done);
        };

        if advance(
            cluster,
            cached_scheduler(cluster, &cache),
            &mut unit.clone(),
        ) {
            transaction(|| advance_stored(cluster, &id)).await?;
        }
        Ok(Action::RequeueAfter(INTERVAL))
    }
}

fn is_concerned(unit: &Unit) -> bool {
    let status = &unit.status;
    let is_alone = status
        .desired_set()
        .is_some_and(|set| set.members.is_empty());
    is_alone && unit.failure_domain() == FailureDomain::Region
        || status.placement.keys().any(|dc| status.is_stand_in(dc))
}

async fn advance_stored(cluster: &Cluster, id: &UnitId) -> ApiResult<()> {
    let _unit_lock = cluster.unit(id).lock().await;
    let scheduler = stored_scheduler(cluster, &cluster.cache.read().await?);
    if let Some(mut unit) = cluster.resources.get::<UnitSpec>(id.as_str()).await?
        && advance(cluster, scheduler, &mut unit)
    {
        tracing::info!(unit = %id, placement = ?unit.status.placement, "stand-in changed");
        cluster.save(unit).await?;
    }
    Ok(())
}

/// Takes the next step on `unit` in memory, and returns whether the unit has changed.
fn advance(cluster: &Cluster, mut scheduler: Scheduler, unit: &mut Unit) -> bool {
    if cluster.check_feature(Feature::RegionalDefault).is_err() || !may_place(cluster, unit) {
        return false;
    }

    let cache = cluster.unguarded_snapshot();
    let host = |host: &HostId| {
        if cluster.is_reporting(host) {
            Presence::Reporting
        } else if is_lost(cluster, host) {
            Presence::Lost
        } else {
            Presence::Silent
        }
    };
    let data_center = |dc: &DcId| {
        let own = cache.hosts.iter().filter(|(_, own)| own.spec.dc == *dc);
        own.map(|(id, _)| host(id)).max().unwrap_or(Presence::Lost)
    };

    match stand_in::next(unit, data_center, host) {
        Some(Step::Place { replica, dc }) => {
            for placement in unit.status.placement.values() {
                scheduler.exclude(&placement.host);
            }
            let Ok(mut placement) = scheduler.place(unit, &dc, zone_of(&cache, unit.scope()))
            else {
                return false;
            };

            placement.stands_in_at = (dc != replica).then_some(dc);
            unit.status.placement.insert(replica, placement);
            true
        }
        Some(Step::SetEvicting {
            replica,
            is_evicting,
        }) => {
            let placement = unit.status.placement.entry(replica);
            placement.and_modify(|placement| placement.evicting = is_evicting);
            true
        }
        None => false,
    }
}
