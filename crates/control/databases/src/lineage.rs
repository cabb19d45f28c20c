//! The changes of `Database` resources that workflows commit together with their steps.

use dujiang_api::platform::ApplicationSpec;
use dujiang_api::unit::Unit;
use dujiang_api::{Kind as _, UnitId};
use dujiang_apiserver::admission::new_object;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::Context;
use dujiang_cache::ResourceCache;
use dujiang_database::kinds::{
    Database, DatabaseOrigin, DatabaseSpec, DatabaseState, derived_name,
};
use dujiang_database::report::{DatabaseCopy, REPLACED_COPY_PREFIX};

/// The databases that a unit has or had.
fn of_unit(cache: &ResourceCache, unit: &Unit) -> Vec<Database> {
    cache
        .referring::<DatabaseSpec>(&ApplicationSpec::key(unit.spec.application.as_str()))
        .filter(|database| database.status.unit.as_ref().map(UnitId::as_str) == Some(unit.id()))
        .cloned()
        .collect()
}

/// A current database of the unit that is not stored yet. Writers with the same `seed` conflict instead of creating two.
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

/// The first database of a unit, which is not stored yet.
pub(crate) fn initial(unit: &Unit) -> Database {
    new_database(unit, DatabaseOrigin::Initial, &unit.metadata.uid)
}

/// The database that the unit's replicas run. It is the same whether or not the controller has stored it yet.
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

/// Marks a database as no longer being on any host.
pub(crate) fn retire(database: &mut Database) {
    database.status.state = DatabaseState::Retired;
    database.status.copy = None;
    database.status.replicas.clear();
}

/// Records that the target's database is to be filled from the source's.
pub(crate) fn record_transfer(
    ctx: &mut Context,
    source: &Unit,
    target: &Unit,
    origin: DatabaseOrigin,
) -> ApiResult<()> {
    let cache = ctx.app.cache();
    let mut child = current(&cache, target);
    child.spec.origin = origin;
    child.spec.parent = Some(current(&cache, source).id().to_owned());

    Ok(ctx.txn.save(&child)?)
}

/// Records that the target's database has taken over from the source's, and whether the units have exchanged them.
pub(crate) fn record_cutover(
    ctx: &mut Context,
    source: &Unit,
    target: &Unit,
    is_exchange: bool,
) -> ApiResult<()> {
    let cache = ctx.app.cache();
    let old = current(&cache, source);
    let mut new = current(&cache, target);

    // A rollback returns to the parent.
    if new.spec.parent.as_deref() == Some(old.id()) {
        new.spec.branched_at.get_or_insert(ctx.app.now());
    }

    if !is_exchange {
        return Ok(ctx.txn.save(&new)?);
    }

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

/// Records a copy that was restored from `series`, or else from the backups of the unit's current database.
pub(crate) fn record_restore(
    ctx: &mut Context,
    unit: &Unit,
    copy: &DatabaseCopy,
    series: Option<&str>,
) -> ApiResult<()> {
    let cache = ctx.app.cache();
    let parent = match series {
        None => Some(current(&cache, unit).id().to_owned()),
        Some(_) => cache
            .referring::<DatabaseSpec>(&ApplicationSpec::key(unit.spec.application.as_str()))
            .find(|database| database.status.series.as_deref() == series)
            .map(|database| database.id().to_owned()),
    };

    // An earlier copy with this name may have been lost with its host.
    record_deleted_copy(ctx, unit, &copy.name)?;

    let mut database = restored(unit, copy, parent);
    database.status.state = DatabaseState::Copy;
    database.status.copy = Some(copy.name.clone());

    Ok(ctx.txn.save(&database)?)
}

fn restored(unit: &Unit, copy: &DatabaseCopy, parent: Option<String>) -> Database {
    let seed = uuid::Uuid::new_v4().to_string();
    let mut database = new_database(unit, DatabaseOrigin::Restore, &seed);
    database.spec.parent = parent;
    database.spec.branched_at = copy.recovered_until;
    database
}

/// Records that `copy` replaces the unit's database, which becomes a copy. `unit` has the epoch of the activation.
pub(crate) fn record_activation(
    ctx: &mut Context,
    unit: &Unit,
    copy: &DatabaseCopy,
) -> ApiResult<()> {
    let cache = ctx.app.cache();
    let mut replaced = current(&cache, unit);
    replaced.status.state = DatabaseState::Copy;
    replaced.status.copy = Some(format!("{REPLACED_COPY_PREFIX}{}", unit.status.epoch));
    ctx.txn.save(&replaced)?;

    let mut activated = match find_copy(&cache, unit, &copy.name) {
        Some(database) if !copy.name.starts_with(REPLACED_COPY_PREFIX) => database,
        // Replaced data has had a series of backups, and now starts another history.
        earlier => restored(unit, copy, earlier.map(|parent| parent.id().to_owned())),
    };
    activated.status.state = DatabaseState::Current;
    activated.status.copy = None;

    Ok(ctx.txn.save(&activated)?)
}

/// Records that no host has the copy any more.
pub(crate) fn record_deleted_copy(ctx: &mut Context, unit: &Unit, name: &str) -> ApiResult<()> {
    let Some(mut database) = find_copy(&ctx.app.cache(), unit, name) else {
        return Ok(());
    };

    retire(&mut database);
    Ok(ctx.txn.save(&database)?)
}
