//! Reads and updates an application's lineage in the control store. The lineage lists the application's databases, with
//! their parents and the periods in which each served which slots.
//!
//! A workflow commits each change of the lineage in the same transaction as the step that causes the change.

use std::cmp::Reverse;

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::new_object;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::Context;
use dujiang_database::kinds::{
    Database, DatabaseOrigin, DatabaseSpec, DatabaseState, derived_name,
};
use dujiang_database::lineage::{BackupSource, Lineage, begin_period};
use dujiang_database::reconciliation::RestoreRecord;
use dujiang_database::report::{DatabaseCopy, DatabaseReport, REPLACED_COPY_PREFIX};
use dujiang_database::series::Series;
use dujiang_store::Txn;
use dujiang_types::{AppId, Revision, UnitId};
use jiff::{SignedDuration, Timestamp};

use crate::agents;

/// The maximum number of catalog and lineage records written in one transaction, well within the store's limit.
pub(crate) const BATCH: usize = 32;

/// All units of the application with this id.
pub(crate) fn units(cache: &ResourceCache, application: &str) -> Vec<Unit> {
    cache
        .referring::<UnitSpec>(&ApplicationSpec::key(application))
        .cloned()
        .collect()
}

/// Returns an application's lineage in the form that is recorded in a backup repository. Store revisions and replica
/// locations are left out, because they are valid only on this platform.
pub(crate) fn of(cache: &ResourceCache, application: &AppId) -> Lineage {
    let key = ApplicationSpec::key(application.as_str());
    let databases = cache
        .referring::<DatabaseSpec>(&key)
        .filter(|database| !database.status.periods.is_empty() || database.status.series.is_some())
        .map(|database| {
            let mut database = database.clone().with_revision(Revision(0));
            database.status.replicas.clear();
            database
        });
    let units = cache
        .referring::<UnitSpec>(&key)
        .filter(|unit| !unit.spec.slots.is_empty())
        .filter_map(|unit| Some((UnitId::new(unit.id()).ok()?, unit.spec.clone())));

    Lineage {
        application: application.clone(),
        is_deleted: cache
            .applications
            .get(application)
            .is_some_and(|resource| resource.metadata.deleted_at.is_some()),
        databases: databases.collect(),
        units: units.collect(),
    }
}

/// Writes databases that were read from a repository into the control store. The latest databases are written first, so
/// that after an interruption an earlier database never appears to be the latest.
pub(crate) async fn import(cluster: &Cluster, mut databases: Vec<Database>) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
    databases
        .sort_by_key(|database| Reverse(database.status.periods.last().map(|period| period.from)));

    for batch in databases.chunks(BATCH) {
        let mut txn = Txn::new();
        for database in batch {
            let stored = cache.get::<DatabaseSpec>(database.id());
            let revision = stored.map_or(Revision(0), |stored| stored.metadata.revision);
            txn.save(&database.clone().with_revision(revision))?;
        }
        cluster.commit(txn).await?;
    }

    Ok(())
}

/// Returns the time to record in the lineage as the start of a database's service, for a database that takes over slots
/// now. The time is later than every start already recorded for the application, even if an earlier leader's clock was
/// ahead.
pub(crate) fn next_start(cluster: &Cluster, unit: &Unit) -> Timestamp {
    let latest = of(&cluster.unguarded_snapshot(), &unit.spec.application)
        .changed_at()
        .max(unit.metadata.created_at)
        .unwrap_or_default();

    cluster.now().max(latest + SignedDuration::from_nanos(1))
}

/// Copies a database's PostgreSQL version and backup series from its primary's report into its status. Returns the
/// series, if the primary could read the series from the repository.
pub(crate) fn observe(
    database: &mut Database,
    unit: &Unit,
    report: DatabaseReport,
) -> Option<Series> {
    let status = &mut database.status;
    status.version = Some(report.version?);

    let series = report
        .backups?
        .series
        .filter(|series| series.error.is_none())?;
    status.series = Some(series.name.clone());
    status.repository = Some(unit.spec.repository().to_owned());
    Some(series)
}

/// Returns the database that the unit runs before a cutover or an activation. If the catalog has not recorded the
/// database's backup series yet, the series is taken from the primary's report.
fn before_switch(cluster: &Cluster, unit: &Unit) -> Database {
    let cache = cluster.unguarded_snapshot();
    let stored = cache.get::<UnitSpec>(unit.id()).unwrap_or(unit);
    let mut database = current(&cache, stored);

    if database.status.series.is_none()
        && stored.status.phase == Phase::Serving
        && let Some(report) = agents::view(cluster, stored)
            .replicas
            .remove(&stored.status.home)
    {
        observe(&mut database, stored, report);
    }

    database
}

/// The `Database` resources of a unit: its current database, its copies, and its retired databases.
fn of_unit(cache: &ResourceCache, unit: &Unit) -> Vec<Database> {
    cache
        .referring::<DatabaseSpec>(&ApplicationSpec::key(unit.spec.application.as_str()))
        .filter(|database| database.status.unit.as_ref().map(UnitId::as_str) == Some(unit.id()))
        .cloned()
        .collect()
}

/// Builds the record of a new current database for the unit, without storing the record. The name is derived from
/// `seed`, so two writers with the same seed conflict instead of creating two databases.
fn new_database(unit: &Unit, origin: DatabaseOrigin, seed: &str) -> Database {
    let spec = DatabaseSpec {
        application: unit.spec.application.clone(),
        origin,
        parent: None,
        branched_at: None,
    };

    let mut database = new_object(&derived_name(unit.name(), seed), spec).in_scope(unit.scope());
    database.status.state = DatabaseState::Current;
    database.status.unit = UnitId::new(unit.id()).ok();
    database
}

/// Builds the `Database` resource for a unit's first database, without storing it. The database counts as serving since
/// the unit's creation, unless the unit awaits a restore.
pub(crate) fn initial(unit: &Unit) -> Database {
    let mut database = new_database(unit, DatabaseOrigin::Initial, &unit.metadata.uid);
    if !unit.status.awaits_restore {
        begin_period(
            &mut database,
            unit,
            unit.metadata.created_at.unwrap_or_default(),
        );
    }

    database
}

/// Returns the database that the unit's replicas run. If the catalog has not stored the unit's first database yet,
/// returns the record that the catalog will store.
pub(crate) fn current(cache: &ResourceCache, unit: &Unit) -> Database {
    of_unit(cache, unit)
        .into_iter()
        .find(|database| database.status.state == DatabaseState::Current)
        .unwrap_or_else(|| initial(unit))
}

fn find_copy(cache: &ResourceCache, unit: &Unit, name: &str) -> Option<Database> {
    of_unit(cache, unit)
        .into_iter()
        .find(|database| database.status.copy.as_deref() == Some(name))
}

/// Marks a `Database` resource as retired, which means that no host has its data any more, and clears its copy name and
/// replicas. The caller saves the resource.
pub(crate) fn retire(database: &mut Database) {
    database.status.state = DatabaseState::Retired;
    database.status.copy = None;
    database.status.replicas.clear();
}

/// Records in the lineage that the `target` unit's database is a child of the `source` unit's database, from which a
/// split or an upgrade will fill it.
pub(crate) fn record_transfer(
    ctx: &mut Context,
    source: &Unit,
    target: &Unit,
    origin: DatabaseOrigin,
) -> ApiResult<()> {
    let cache = ctx.cluster.unguarded_snapshot();
    let mut child = current(&cache, target);
    child.spec.origin = origin;
    child.spec.parent = Some(current(&cache, source).id().to_owned());

    Ok(ctx.txn.save(&child)?)
}

/// Records in the lineage that the `target` unit's database has taken over slots from the `source` unit's database. If
/// `is_exchange` is set (a major upgrade or its rollback), the two units also trade their databases and copies.
pub(crate) fn record_cutover(
    ctx: &mut Context,
    source: &Unit,
    target: &Unit,
    is_exchange: bool,
) -> ApiResult<()> {
    let cache = ctx.cluster.unguarded_snapshot();
    let now = next_start(&ctx.cluster, source);
    let mut old = before_switch(&ctx.cluster, source);
    let mut new = before_switch(&ctx.cluster, target);

    // A rollback returns to the parent.
    if new.spec.parent.as_deref() == Some(old.id()) {
        new.spec.branched_at.get_or_insert(now);
    }

    if !is_exchange {
        begin_period(&mut old, source, now);
        begin_period(&mut new, target, now);
        ctx.txn.save(&old)?;
        return Ok(ctx.txn.save(&new)?);
    }

    begin_period(&mut new, source, now);

    // Copies are in the directory of their replica, and go with it.
    for (database, from, to) in [(old, source, target), (new, target, source)] {
        let mut moving = of_unit(&cache, from);
        moving.retain(|other| other.status.state == DatabaseState::Copy);
        moving.push(database);

        for mut database in moving {
            database.status.unit = UnitId::new(to.id()).ok();
            ctx.txn.save(&database)?;
        }
    }

    Ok(())
}

/// Adds a `Database` resource for a read-only `copy` that was restored from the backups `source` to the step's
/// transaction. An earlier copy with the same name is marked as retired.
pub(crate) fn record_restore(
    ctx: &mut Context,
    unit: &Unit,
    copy: &DatabaseCopy,
    source: &BackupSource,
) -> ApiResult<()> {
    // An earlier copy with this name may have been lost with its host.
    record_deleted_copy(ctx, unit, &copy.name)?;

    let mut database = restored(unit, source, copy.recovered_until);
    database.status.state = DatabaseState::Copy;
    database.status.copy = Some(copy.name.clone());

    Ok(ctx.txn.save(&database)?)
}

fn restored(unit: &Unit, source: &BackupSource, branched_at: Option<Timestamp>) -> Database {
    let seed = uuid::Uuid::new_v4().to_string();
    let mut database = new_database(unit, DatabaseOrigin::Restore, &seed);
    database.spec.parent = Some(source.database.clone());
    database.spec.branched_at = branched_at;
    database
}

/// Records in the lineage that a database restored from `source` replaces the unit's current database, which is kept as
/// a copy. `unit` must already have the epoch of the activation, because that epoch names the copy.
pub(crate) fn record_activation(
    ctx: &mut Context,
    unit: &Unit,
    source: &BackupSource,
    record: RestoreRecord,
) -> ApiResult<()> {
    let mut replaced = before_switch(&ctx.cluster, unit);

    // A unit that has awaited the restore had no database.
    if replaced.metadata.revision > Revision(0) || !replaced.status.periods.is_empty() {
        replaced.status.state = DatabaseState::Copy;
        replaced.status.copy = Some(format!("{REPLACED_COPY_PREFIX}{}", unit.status.epoch));
        ctx.txn.save(&replaced)?;
    }

    let mut activated = restored(unit, source, Some(record.time));
    begin_period(&mut activated, unit, record.switched_at);
    activated.status.restore = Some(record);

    Ok(ctx.txn.save(&activated)?)
}

/// Marks the `Database` resource of the unit's copy `name` as retired in the step's transaction, because no host has
/// the copy any more. Does nothing if the copy has no such resource.
pub(crate) fn record_deleted_copy(ctx: &mut Context, unit: &Unit, name: &str) -> ApiResult<()> {
    let Some(mut database) = find_copy(&ctx.cluster.unguarded_snapshot(), unit, name) else {
        return Ok(());
    };

    retire(&mut database);
    Ok(ctx.txn.save(&database)?)
}
