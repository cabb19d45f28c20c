//! Assigns replicas to hosts: those of a new unit during admission, and all others in the background.

use std::convert::Infallible;
use std::time::Duration;

use async_trait::async_trait;
use dujiang_api::host::HostSpec;
use dujiang_api::platform::DataCenterSpec;
use dujiang_api::unit::{PLACED, Phase, Unit, UnitSpec};
use dujiang_api::{Condition, ConditionStatus, DcId, Kind as _, UnitId};
use dujiang_apiserver::admission::{AdmissionRequest, AdmissionStep};
use dujiang_apiserver::cache::ResourceCache;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_apiserver::state::App;
use dujiang_apiserver::unit_state::ObservedState;
use dujiang_cache::transaction;
use dujiang_unit::controller::UNKNOWN_EPOCH;
use dujiang_unit::placement::Scheduler;
use jiff::Timestamp;
use serde_json::json;

const INTERVAL: Duration = Duration::from_millis(200);

/// Places the replicas of a new unit.
pub(crate) struct InitialPlacement;

#[async_trait]
impl AdmissionStep for InitialPlacement {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        let Some(new) = request
            .new
            .as_mut()
            .filter(|new| new.kind == UnitSpec::KIND && request.old.is_none())
        else {
            return Ok(());
        };

        let mut unit: Unit = new.typed().map_err(ApiError::internal)?;
        place(app, &mut stored_scheduler(app).await?, &mut unit);
        unit.status.timing = app.cache().timing();
        new.status = json!(unit.status);
        Ok(())
    }
}

/// Places waiting replicas while this server is the leader.
pub(crate) async fn run(app: App) -> ApiResult<Infallible> {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let units = units_to_place(&app);
        if !units.is_empty() {
            place_stored(&app, &units).await?;
        }
    }
}

/// The units whose placement would change according to the cache. The decision is repeated on the stored resources.
fn units_to_place(app: &App) -> Vec<UnitId> {
    let cache = app.cache();
    let mut waiting = cache
        .units
        .iter()
        .filter(|(_, unit)| unplaced(unit).next().is_some())
        .peekable();
    if waiting.peek().is_none() {
        return Vec::new();
    }

    let mut scheduler = cached_scheduler(app, &cache);
    let changing = waiting.filter(|(_, unit)| place(app, &mut scheduler, &mut Unit::clone(unit)));
    changing.map(|(id, _)| id.clone()).collect()
}

async fn place_stored(app: &App, units: &[UnitId]) -> ApiResult<()> {
    transaction(|| async {
    let mut scheduler = stored_scheduler(app).await?;
    for id in units {
        let _unit_lock = app.unit(id).lock().await;
        let Some(mut unit) = app.resources.get::<UnitSpec>(id.as_str()).await? else {
            continue;
        };

        if place(app, &mut scheduler, &mut unit) {
            tracing::info!(unit = %id, placement = %json!(unit.status.placement), "placement changed");
            app.save(unit).await?;
        }
    }

    Ok(())
    })
    .await
}

/// A scheduler for forecasts.
pub(crate) fn cached_scheduler(app: &App, cache: &ResourceCache) -> Scheduler {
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
        |host| app.is_reporting(host),
    )
}

/// A scheduler for decisions. The caller's transaction conflicts if a host is cordoned or filled meanwhile.
async fn stored_scheduler(app: &App) -> ApiResult<Scheduler> {
    let reader = app.cache.read().await?;
    Ok(Scheduler::new(
        reader.list::<DataCenterSpec>(),
        reader.list::<HostSpec>(),
        reader.list::<UnitSpec>(),
        |host| app.is_reporting(host),
    ))
}

fn unplaced(unit: &Unit) -> impl Iterator<Item = &DcId> {
    unit.spec
        .replicas
        .iter()
        .filter(|dc| !unit.status.placement.contains_key(*dc))
}

/// Places every replica that can be placed, and records why the others cannot. Returns whether the status changed.
fn place(app: &App, scheduler: &mut Scheduler, unit: &mut Unit) -> bool {
    if !may_place(app, unit) {
        return false;
    }

    let before = unit.status.clone();
    let mut reasons = Vec::new();
    for dc in unplaced(unit).cloned().collect::<Vec<_>>() {
        match scheduler.place(unit, &dc) {
            Ok(placement) => drop(unit.status.placement.insert(dc, placement)),
            Err(reason) => reasons.push(reason),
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
            since: Timestamp::now(),
        });
    }

    unit.status != before
}

/// A running primary must first learn that the replica has left its former host. Otherwise it could extend its lease
/// with that host's promise, while the replica on the new host is promoted.
fn may_place(app: &App, unit: &Unit) -> bool {
    let status = &unit.status;
    status.phase == Phase::Initializing
        || status.epoch == UNKNOWN_EPOCH
        || ObservedState::of(app, unit)
            .fresh_report(&status.home)
            .is_some_and(|report| report.revision >= unit.metadata.revision)
}
