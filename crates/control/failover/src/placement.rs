//! Assigns replicas to hosts. A new unit's replicas are placed during admission; a background controller places any
//! replica that still has no host.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::unit::{PLACED, Phase, Unit, UnitSpec};
use dujiang_api::{Condition, ConditionStatus, Kind as _};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::cache::{Reader, ResourceCache, transaction};
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_hosts::placement::zone_of;
use dujiang_service::lock;
use dujiang_types::{DcId, UnitId};
use dujiang_unit::controller::UNKNOWN_EPOCH;
use dujiang_unit::placement::Scheduler;
use serde_json::json;

/// The minimum delay before a replica without a host is tried again. Any report or change may free capacity, so this
/// delay limits the rate of attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The retry delay per waiting unit. With many units that wait for a host, the delay is their number times this value,
/// instead of `RETRY_DELAY`.
const RETRY_SPACING: Duration = Duration::from_millis(20);

/// The admission step that chooses a host for each replica of a new unit. If no host has room, the unit is still
/// admitted, and a controller places the replica later.
pub(crate) struct InitialPlacement;

impl AdmissionStep for InitialPlacement {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let Some(new) = request
            .new
            .as_mut()
            .filter(|new| new.kind == UnitSpec::KIND && request.old.is_none())
        else {
            return Ok(());
        };

        let mut unit: Unit = new.typed().map_err(ApiError::internal)?;
        // Placement also depends on the hosts' reports, which no transaction can guard.
        let cluster = context.unguarded();
        place(
            cluster,
            &mut stored_scheduler(cluster, &context.reader),
            &mut unit,
        );
        crate::failure_domain::settle(cluster, &mut unit);
        unit.status.timing = context.reader.settings().timing;
        new.status = json!(unit.status);
        Ok(())
    }
}

/// The controller that finds a host for each replica that has none. It handles one unit at a time, because concurrent
/// placements would only conflict.
#[derive(Default)]
pub(crate) struct ReplicaPlacement {
    /// The units with a replica that has no host yet. The next event of any kind queues these units again.
    waiting: Mutex<BTreeSet<UnitId>>,
}

impl Controller for ReplicaPlacement {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(cluster.unguarded_snapshot().units.keys());
        }
        queue.add_all(event.changed::<UnitSpec>());

        let waiting = std::mem::take(&mut *lock(&self.waiting));
        let delay =
            RETRY_DELAY.max(RETRY_SPACING * u32::try_from(waiting.len()).unwrap_or(u32::MAX));
        for id in waiting {
            queue.add_after(id, delay);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        let id = UnitId::new(key).map_err(ApiError::internal)?;
        let cache = cluster.unguarded_snapshot();
        let Some(unit) = cache
            .units
            .get(&id)
            .filter(|unit| unplaced(unit).next().is_some())
        else {
            return Ok(Action::Done);
        };
        lock(&self.waiting).insert(id.clone());

        // Try the placement on cached data first, so that the unit's lock is taken only if something would change.
        if place(
            cluster,
            &mut cached_scheduler(cluster, &cache),
            &mut unit.clone(),
        ) {
            transaction(|| place_stored(cluster, &id)).await?;
        }
        Ok(Action::Done)
    }
}

async fn place_stored(cluster: &Cluster, id: &UnitId) -> ApiResult<()> {
    let _unit_lock = cluster.unit(id).lock().await;
    let mut scheduler = stored_scheduler(cluster, &cluster.cache.read().await?);
    let Some(mut unit) = cluster.resources.get::<UnitSpec>(id.as_str()).await? else {
        return Ok(());
    };

    if place(cluster, &mut scheduler, &mut unit) {
        tracing::info!(unit = %id, placement = %json!(unit.status.placement), "placement changed");
        cluster.save(unit).await?;
    }
    Ok(())
}

/// A scheduler over the cached resources, for predicting whether a placement would succeed. No transaction guards the
/// result.
pub(crate) fn cached_scheduler(cluster: &Cluster, cache: &ResourceCache) -> Scheduler {
    let ResourceCache {
        datacenters,
        hosts,
        units,
        ..
    } = cache;
    Scheduler::new(
        datacenters.values(),
        hosts.values(),
        units.values(),
        |host| cluster.is_reporting(host),
    )
}

/// A scheduler for placements that will be stored. The caller's transaction conflicts if a host is cordoned or filled
/// meanwhile.
pub(crate) fn stored_scheduler(cluster: &Cluster, reader: &Reader) -> Scheduler {
    Scheduler::new(
        reader.list::<DataCenterSpec>(),
        reader.list::<HostSpec>(),
        reader.list::<UnitSpec>(),
        |host| cluster.is_reporting(host),
    )
}

fn unplaced(unit: &Unit) -> impl Iterator<Item = &DcId> {
    unit.spec
        .replicas
        .iter()
        .filter(|dc| !unit.status.placement.contains_key(*dc))
}

/// Chooses a host for each of the unit's replicas that has none, and records in the unit's conditions why any replica
/// cannot be placed. Only `unit` in memory is changed. Returns whether its status changed, so that the caller must save
/// it.
fn place(cluster: &Cluster, scheduler: &mut Scheduler, unit: &mut Unit) -> bool {
    if !may_place(cluster, unit) {
        return false;
    }

    let before = unit.status.clone();
    let mut reasons = Vec::new();
    for dc in unplaced(unit).cloned().collect::<Vec<_>>() {
        match scheduler.place(
            unit,
            &dc,
            zone_of(&cluster.unguarded_snapshot(), unit.scope()),
        ) {
            Ok(placement) => drop(unit.status.placement.insert(dc, placement)),
            Err(reason) => reasons.push(reason.to_string()),
        }
    }

    let reason = reasons.join("; ");
    let conditions = &mut unit.status.conditions;
    conditions.retain(|condition| condition.kind != PLACED || condition.reason == reason);
    if !reason.is_empty() && conditions.iter().all(|condition| condition.kind != PLACED) {
        let kind = PLACED.to_owned();
        let status = ConditionStatus::False;
        conditions.push(Condition {
            kind,
            status,
            reason,
            since: cluster.now(),
        });
    }

    unit.status != before
}

/// Whether the unit's replicas may be given new hosts now. For a unit that already runs, the home's agent must first
/// have reported the current revision of the unit.
///
/// The primary must learn that a replica has left its former host. Otherwise the primary could extend its lease with
/// that host's promise, while the replica on the new host is promoted.
pub(crate) fn may_place(cluster: &Cluster, unit: &Unit) -> bool {
    let status = &unit.status;
    status.phase == Phase::Initializing
        || status.epoch == UNKNOWN_EPOCH
        || ObservedState::of(cluster, unit)
            .fresh_report(&status.home)
            .is_some_and(|report| report.revision >= unit.metadata.revision)
}
