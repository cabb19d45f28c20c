//! The controller that copies each application's lineage to the backup repositories of its units. Nothing else writes
//! lineages there.
//!
//! Moves, splits and upgrades do not wait for the copy. If a repository is full or unreachable, the units get the
//! condition `LineageRecorded` with the cause, and a backup does not count as complete. Restores and restore barriers
//! do wait, because the earlier backups show no trace of them.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::unit::{LINEAGE_RECORDED, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::deletion::PURGE_FINALIZER;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_database::kinds::DatabaseSpec;
use dujiang_database::lineage::Lineage;
use dujiang_types::AppId;

use crate::lineage_objects::LineageObjects;
use crate::{catalog, conditions, lineage};

pub(crate) const NAME: &str = "lineage-recorder";
/// How often the lineage in a repository is checked. The lineage is written again if it is lost, damaged or encrypted
/// with an earlier key.
const INTERVAL: Duration = Duration::from_secs(600);
const STORE_IS_BEHIND: &str = "it has units or databases that the control store has lost; restore a later backup of the store, or restore the whole platform";

/// The controller that copies each application's lineage to its backup repositories. Its queue keys are application
/// ids.
pub(crate) struct Recorder;

impl Controller for Recorder {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[BackupRepositorySpec::PLURAL]) {
            queue.add_all(cluster.unguarded_snapshot().applications.keys());
        }

        if let Some(database) = event.written::<DatabaseSpec>() {
            queue.add(&database.spec.application);
        }
        if let Some(unit) = event.written::<UnitSpec>()
            && event
                .previous::<UnitSpec>()
                .is_some_and(|before| before.spec != unit.spec)
        {
            queue.add(&unit.spec.application);
        }
        for application in event.versions::<ApplicationSpec>() {
            if application.metadata.deleted_at.is_some() {
                queue.add(application.id());
            }
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();

        // A purge removes the databases one by one, but their backups remain.
        let Some(application) = cache
            .get::<ApplicationSpec>(id)
            .filter(|application| !application.metadata.finalizers.contains(PURGE_FINALIZER))
        else {
            return Ok(Action::Done);
        };

        let key = application.key();
        let own = lineage::of(&cache, &AppId::new(id).map_err(ApiError::internal)?);
        let awaits_restore = cache
            .referring::<UnitSpec>(&key)
            .all(|unit| unit.status.awaits_restore);
        if !has_series(&own) || awaits_restore && !own.is_deleted {
            return Ok(Action::Done);
        }

        let names: BTreeSet<&str> = own.units.values().map(UnitSpec::repository).collect();
        let mut result = Ok(());
        for name in names {
            let outcome = record(cluster, name, application, &own).await;
            result = result.and(outcome);
        }

        let reason = result.as_ref().err().map(|error| {
            format!(
                "the repository lacks the current lineage, which a restore of the platform needs: {}",
                error.0.detail
            )
        });
        for unit in lineage::units(&cluster.unguarded_snapshot(), id) {
            conditions::set_fault(cluster, &unit, LINEAGE_RECORDED, reason.as_deref()).await?;
        }

        result.map(|()| Action::RequeueAfter(INTERVAL))
    }
}

async fn record(
    cluster: &Cluster,
    repository: &str,
    application: &Application,
    own: &Lineage,
) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
    let Some(resource) = cache.get::<BackupRepositorySpec>(repository) else {
        return Ok(());
    };

    let objects = LineageObjects::open(cluster, resource)?;
    match objects.read(application).await? {
        Some(recorded) if recorded.lineage == *own && recorded.has_active_key => Ok(()),
        Some(recorded) if own.is_behind(&recorded.lineage) => {
            catch_up(cluster, own, recorded.lineage).await
        }
        _ => objects.write(application, own).await,
    }
}

/// Whether any database of the lineage has a backup series. Until then, nothing could be restored, and the lineage need
/// not be recorded.
fn has_series(own: &Lineage) -> bool {
    own.databases
        .iter()
        .any(|database| database.status.series.is_some())
}

/// Imports the repository's lineage into a control store that was restored to an earlier time, instead of overwriting
/// the repository with the outdated lineage. Fails if the store's units or later changes contradict the recorded
/// lineage.
async fn catch_up(cluster: &Cluster, own: &Lineage, recorded: Lineage) -> ApiResult<()> {
    let has_same_units = recorded.units.iter().all(|(id, spec)| {
        own.units
            .get(id)
            .is_some_and(|known| known.slots == spec.slots)
    });
    if !has_same_units || own.changed_at() > recorded.changed_at() {
        return Err(rejected(STORE_IS_BEHIND));
    }

    lineage::import(cluster, recorded.databases).await
}

/// Returns the reason why a platform restored from the repository now would not find the backups of the unit's current
/// database, or `None` if it would find them.
///
/// The function also wakes the controllers that remove the cause, so a workflow step can poll until the result is
/// `None`.
pub(crate) async fn pending(cluster: &Cluster, unit: &Unit) -> Option<String> {
    let cache = cluster.unguarded_snapshot();
    let id = &unit.spec.application;
    let application = cache.applications.get(id)?;
    let resource = cache.get::<BackupRepositorySpec>(unit.spec.repository())?;

    if lineage::current(&cache, unit).status.series.is_none() {
        cluster.events.trigger(catalog::NAME, id);
        return Some(format!("{} has not reported its backups yet", unit.name()));
    }

    let recorded = match LineageObjects::open(cluster, resource) {
        Ok(objects) => objects.read(application).await,
        Err(error) => Err(error),
    };
    match recorded {
        Ok(Some(recorded)) if recorded.lineage == lineage::of(&cache, id) => None,
        Ok(_) => {
            cluster.events.trigger(NAME, id);
            let cause = conditions::fault(unit, LINEAGE_RECORDED);
            Some(cause.unwrap_or("the lineage is being recorded").to_owned())
        }
        Err(error) => Some(error.0.detail),
    }
}

/// Opens the backup repositories of an application's units, which hold its lineage. A repository whose resource does
/// not exist is skipped.
fn open_all(cluster: &Cluster, id: &AppId) -> ApiResult<Vec<LineageObjects>> {
    let cache = cluster.unguarded_snapshot();
    let own = lineage::of(&cache, id);
    let names: BTreeSet<&str> = own.units.values().map(UnitSpec::repository).collect();

    names
        .into_iter()
        .filter_map(|name| cache.get::<BackupRepositorySpec>(name))
        .map(|resource| LineageObjects::open(cluster, resource))
        .collect()
}

/// Fails unless a change of the application's lineage could be recorded in its repositories now. Workflows call this
/// before they begin an outage that lasts until [`is_recorded`] returns `true`.
pub(crate) async fn check_writable(cluster: &Cluster, id: &AppId) -> ApiResult<()> {
    let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
    let refusal =
        |cause: &str| rejected(format!("the repository cannot record the lineage: {cause}"));

    for objects in open_all(cluster, id)? {
        objects.probe(&application).await.map_err(|error| {
            refusal(&format!(
                "{}; make it writable, or set another in the units' spec.backup_repository",
                error.0.detail
            ))
        })?;

        if let Some(recorded) = objects.read(&application).await?
            && lineage::of(&cluster.unguarded_snapshot(), id).is_behind(&recorded.lineage)
        {
            return Err(refusal(STORE_IS_BEHIND));
        }
    }

    Ok(())
}

/// Whether the repositories have recorded every database switch and restore barrier of an application. If not, wakes
/// the recorder controller.
///
/// # Errors
/// If a repository is unreadable, or the controller's last write has failed.
pub(crate) async fn is_recorded(cluster: &Cluster, id: &AppId) -> ApiResult<bool> {
    let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
    let cache = cluster.unguarded_snapshot();
    let own = lineage::of(&cache, id);
    if !has_series(&own) {
        return Ok(true);
    }

    for objects in open_all(cluster, id)? {
        let recorded = objects.read(&application).await?;
        if recorded.is_none_or(|recorded| recorded.lineage.is_behind(&own)) {
            cluster.events.trigger(NAME, id);

            let units = lineage::units(&cache, id.as_str());
            let fault = units
                .iter()
                .find_map(|unit| conditions::fault(unit, LINEAGE_RECORDED));
            return fault.map_or(Ok(false), |cause| Err(rejected(cause)));
        }
    }

    Ok(true)
}
