//! Prepares an application's units for a restore when a whole platform is restored from its backup repository.
//!
//! The new platform is founded with the secret of the lost platform, but its control store is empty. Applying the
//! manifest would normally create empty databases, and those would serve in place of the real data. The steps are:
//!
//! 1. Admission marks each new unit as `awaits_restore`, so that no host creates a database for the unit.
//! 2. The controller reads the application's lineage from the repositories.
//! 3. If there is nothing to restore, the controller lets the units start empty.
//! 4. Otherwise the controller replaces the declared units by the recorded units, and imports the lineage. The units
//!    serve nothing until an operator runs `dujiang app restore`.
//!
//! For example, the manifest of `orders` declares only unit-1, with all slots, but unit-1 was later split. All hosts
//! are lost, and at 09:00 an operator applies that manifest to a new platform. The controller finds the lineage, gives
//! unit-1 slots 0-8191, and creates unit-2 with slots 8192-16383. At 09:05 `dujiang app restore orders` restores each
//! unit from its own backups.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::unit::ownership::expand;
use dujiang_api::unit::{Phase, RESTORED, Unit, UnitSpec};
use dujiang_control_core::admission::{
    AdmissionContext, AdmissionRequest, AdmissionStep, new_object,
};
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::{Cluster, deletion};
use dujiang_database::kinds::{Database, DatabaseSpec};
use dujiang_database::lineage::Lineage;
use dujiang_store::Txn;
use dujiang_types::scope::{SCOPE_KINDS, name_of};
use dujiang_types::validation::join;
use dujiang_types::{Scope, SlotRange, UnitId};
use jiff::SignedDuration;

use crate::lineage_objects::LineageObjects;
use crate::{conditions, lineage};

/// The label of units and tenants that decides whether existing backups are restored. Only the platform's
/// administrators can write this label.
///
/// `false` starts the units with empty databases. On a tenant, `true` confirms that the tenant owned its name on the
/// earlier platform. On a unit, `true` confirms ownership for that one application. It also allows a deleted
/// application to be restored, on any platform.
const RESTORE_LABEL: &str = "dujiang/recover";
/// The label of a unit that names the UID of the application whose backups are restored. The label is needed if several
/// platforms have recorded a lineage under the same application id.
const ORIGIN_LABEL: &str = "dujiang/recover-from";
/// The label that marks a `Database` as belonging to an earlier platform. Such a record is imported from a backup
/// repository's lineage when a whole platform is restored.
const INHERITED_LABEL: &str = "dujiang/inherited";
/// How long after the creation of a unit the controller waits for more units, if some recorded slots have no unit yet.
/// A manifest's units are created one by one. After this time the controller creates the missing units itself.
const DECLARATION_TIMEOUT: SignedDuration = SignedDuration::from_secs(10);
const TENANTS: &str = SCOPE_KINDS[0].1;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

fn restore_choice(unit: &Unit) -> Option<bool> {
    unit.metadata.labels.get(RESTORE_LABEL)?.parse().ok()
}

/// The admission step that marks a new unit as awaiting a restore, so that no host creates an empty database. A unit is
/// marked on a restored platform, or if its label `dujiang/recover` is `true`. The value `false` prevents the mark.
pub(crate) struct AwaitRestore;

impl AdmissionStep for AwaitRestore {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let (None, Some(new)) = (&request.old, &mut request.new) else {
            return Ok(());
        };
        if new.kind != UnitSpec::KIND {
            return Ok(());
        }

        let mut unit: Unit = new.typed().map_err(ApiError::internal)?;
        if restore_choice(&unit).unwrap_or(context.public_keys().is_restored()) {
            unit.status.awaits_restore = true;
            *new = unit.to_document();
        }

        Ok(())
    }
}

/// The controller that finds the backups of units that await a restore, or lets the units start empty. Its queue keys
/// are application ids.
pub(crate) struct PlatformRestore;

impl Controller for PlatformRestore {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        let mut add = |unit: &Unit| {
            if unit.status.awaits_restore {
                queue.add(&unit.spec.application);
            }
        };

        if event.affects(&[BackupRepositorySpec::PLURAL, TENANTS]) {
            cluster
                .unguarded_snapshot()
                .units
                .values()
                .for_each(&mut add);
        }
        event.versions::<UnitSpec>().for_each(add);
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let units = lineage::units(&cache, id);
        let Some(application) = cache
            .get::<ApplicationSpec>(id)
            .filter(|application| application.metadata.deleted_at.is_none() && !units.is_empty())
        else {
            return Ok(Action::Done);
        };

        let mut inherited = inherited_databases(&cache, application);
        if is_withdrawn(cluster, application, &units) {
            forget(cluster, &units, std::mem::take(&mut inherited)).await?;
        }

        let has_started = |unit: &Unit| !unit.status.awaits_restore || needs_no_restore(unit);
        if units.iter().any(has_started) {
            for unit in units {
                let known = lineage::of(&cache, &unit.spec.application);
                if needs_no_restore(&unit) || known.serving(&unit.spec.slots, None).is_empty() {
                    release(cluster, unit).await?;
                }
            }
            return Ok(Action::Done);
        }

        // In a restored store, the hosts first report whether they have data.
        if units
            .iter()
            .any(|unit| unit.status.phase != Phase::Initializing)
        {
            return Ok(Action::Done);
        }

        let recorded = match find(cluster, application, &units).await {
            Ok(Some(recorded)) => recorded,
            Ok(None) => {
                forget(cluster, &units, inherited).await?;
                for unit in units {
                    release(cluster, unit).await?;
                }
                return Ok(Action::Done);
            }
            Err(error) => {
                let reason = format!(
                    "the unit serves nothing, because it may have backups: {}; the label {RESTORE_LABEL}=false starts it empty",
                    error.0.detail
                );
                report(cluster, id, &reason).await?;
                return Err(error);
            }
        };

        if is_being_declared(cluster, &units, &recorded) {
            return Ok(Action::RequeueAfter(POLL_INTERVAL));
        }

        if !inherited
            .iter()
            .all(|database| is_part_of(database, &recorded))
        {
            forget(cluster, &units, inherited).await?;
        }
        adopt(cluster, application, &units, recorded).await?;

        let reason = format!(
            "the unit has backups, and serves nothing until `dujiang app restore {}`",
            application.name()
        );
        report(cluster, id, &reason).await.map(|()| Action::Done)
    }
}

/// Searches all repositories for the lineage from which the application is to be restored. Returns `None` if the
/// application should start empty, and fails if an operator must act first.
async fn find(
    cluster: &Cluster,
    application: &Application,
    units: &[Unit],
) -> ApiResult<Option<Lineage>> {
    let id = application.id();
    let cache = cluster.unguarded_snapshot();
    let resources: Vec<_> = cache.list::<BackupRepositorySpec>().collect();

    let mut is_empty = true;
    let mut found = Vec::new();
    for resource in resources {
        let objects = LineageObjects::open(cluster, resource)?;
        is_empty &= objects.is_empty().await?;
        found.extend(objects.read_all(id).await?);
    }

    let requested = units.iter().find(|unit| restore_choice(unit) == Some(true));
    if let Some(unit) = requested {
        found.retain(|(_, recorded)| recorded.units.keys().any(|own| own.as_str() == unit.id()));
        is_empty = found.is_empty();
    }
    if is_empty {
        return Err(rejected(
            "no repository has a lineage; apply the BackupRepository that holds the backups",
        ));
    }

    let is_wanted = |recorded: &Lineage| !recorded.is_deleted || requested.is_some();
    if !found.iter().any(|(_, recorded)| is_wanted(recorded))
        || (requested.is_none() && !is_former_owner(cluster, application.scope())?)
    {
        return Ok(None);
    }

    let origin = units
        .iter()
        .find_map(|unit| unit.metadata.labels.get(ORIGIN_LABEL));
    let latest = choose(found, origin.map(String::as_str))?.filter(is_wanted);

    for unit in latest.iter().flat_map(|recorded| recorded.units.keys()) {
        let is_taken = match cache.units.get(unit) {
            Some(existing) => existing.spec.application.as_str() != id,
            None => deletion::is_reserved(cluster, &UnitSpec::key(unit.as_str())),
        };
        if is_taken {
            return Err(rejected(format!(
                "another unit or a tombstone has the name {}; delete that",
                name_of(unit.as_str())
            )));
        }
    }

    Ok(latest)
}

/// Chooses among the lineages found under one application id: the lineage with the UID `origin`, or else the only
/// plausible lineage.
///
/// The repository cannot distinguish a rehearsal from an earlier real restore of the platform. The latest lineage is
/// therefore chosen automatically only if all others are deleted and share no database with it. Otherwise the error
/// lists the choices.
fn choose(mut found: Vec<(String, Lineage)>, origin: Option<&str>) -> ApiResult<Option<Lineage>> {
    found.sort_by_key(|(_, recorded)| {
        let barrier = recorded.barrier().map(|barrier| barrier.at);
        (recorded.changed_at(), barrier, recorded.is_deleted)
    });
    let Some((latest_uid, latest)) = found.last().cloned() else {
        return Ok(None);
    };

    // A later copy replaces the outdated one in a repository that the units have left.
    let mut candidates = BTreeMap::<String, Lineage>::new();
    candidates.extend(found);

    let is_shared =
        |database: &Database| latest.databases.iter().any(|own| own.id() == database.id());
    let is_ambiguous = candidates.iter().any(|(uid, other)| {
        *uid != latest_uid && (!other.is_deleted || other.databases.iter().any(is_shared))
    });
    let uid = origin.or((!is_ambiguous).then_some(latest_uid.as_str()));
    if let Some(chosen) = uid.and_then(|uid| candidates.remove(uid)) {
        return Ok(Some(chosen));
    }

    let choices = candidates.iter().map(|(uid, recorded)| {
        let state = if recorded.is_deleted { "deleted, " } else { "" };
        format!(
            "{uid} ({state}last cutover or restore at {:.0})",
            recorded.changed_at().unwrap_or_default()
        )
    });
    Err(rejected(format!(
        "a rehearsal or an earlier restore may have recorded its own lineage; label one unit {ORIGIN_LABEL}=UID with one of {}",
        join(choices)
    )))
}

/// Returns the application's databases that were imported from a repository, oldest first. Returns none once the
/// application has been restored, because the imported databases then count as its own.
fn inherited_databases(cache: &ResourceCache, application: &Application) -> Vec<Database> {
    let (mut databases, own): (Vec<Database>, Vec<Database>) = cache
        .referring::<DatabaseSpec>(&application.key())
        .cloned()
        .partition(|database| database.metadata.labels.contains_key(INHERITED_LABEL));
    if own.iter().any(|database| database.status.restore.is_some()) {
        return Vec::new();
    }

    databases.sort_by_key(|database| database.status.periods.last().map(|period| period.from));
    databases
}

/// Whether a database that was imported from a backup repository is also in the lineage `recorded`, with the same
/// status. If not, the earlier import does not match this lineage and is discarded.
fn is_part_of(database: &Database, recorded: &Lineage) -> bool {
    let found = recorded
        .databases
        .iter()
        .find(|other| other.id() == database.id());
    found.cloned().is_some_and(|mut other| {
        lineage::retire(&mut other);
        other.status == database.status
    })
}

/// Whether an application on a restored platform must not use the backups that are recorded under its id: either no
/// `dujiang/recover` label on its units or its tenant grants them, or all its units are labeled `false`.
fn is_withdrawn(cluster: &Cluster, application: &Application, units: &[Unit]) -> bool {
    let choices: Vec<Option<bool>> = units.iter().map(restore_choice).collect();
    let is_granted = choices.contains(&Some(true))
        || is_former_owner(cluster, application.scope()).unwrap_or(false);

    !is_granted || choices.iter().all(|choice| *choice == Some(false))
}

/// Removes the application's access to the backups of databases that were imported from a repository. The backups
/// themselves remain in the repository.
async fn forget(cluster: &Cluster, units: &[Unit], mut inherited: Vec<Database>) -> ApiResult<()> {
    let Some(first) = units.first() else {
        return Ok(());
    };

    // Once a unit has started, the application records its lineage, from which deleted databases would be imported again.
    let is_recorded = units.iter().any(|unit| !unit.status.awaits_restore);
    inherited.retain(|database| !is_recorded || database.status.series.is_some());

    for batch in inherited.chunks_mut(lineage::BATCH) {
        // Check the unit's revision, because a restore may be switching the unit to these backups.
        let mut txn = Txn::new().check(first.key(), first.metadata.revision);
        for database in batch {
            if is_recorded {
                database.status.series = None;
                txn.save(&*database)?;
            } else {
                txn = txn.delete(database.key());
            }
        }
        cluster.commit(txn).await?;
    }

    Ok(())
}

/// Whether the tenant of `scope` is the tenant that had the same name on the earlier platform. Fails until an
/// administrator has answered that question with the tenant's label `dujiang/recover`.
fn is_former_owner(cluster: &Cluster, scope: &Scope) -> ApiResult<bool> {
    // The built-in tenant is the platform operator.
    if scope.tenant() == Scope::built_in().tenant() {
        return Ok(true);
    }

    let name = scope.tenant().unwrap_or_default();
    let cache = cluster.unguarded_snapshot();
    let label = cache
        .document(TENANTS, name)
        .and_then(|tenant| tenant.metadata.labels.get(RESTORE_LABEL));

    label.and_then(|value| value.parse().ok()).ok_or_else(|| {
        rejected(format!("if {name} is the tenant that had this name before, an administrator must label it {RESTORE_LABEL}=true"))
    })
}

/// Whether a unit can stop waiting for a restore: an operator has labeled it `dujiang/recover=false`, or it already
/// serves because its hosts still had its data.
fn needs_no_restore(unit: &Unit) -> bool {
    restore_choice(unit) == Some(false) || unit.status.phase == Phase::Serving
}

/// Ends a unit's wait for a restore, so that the unit's home may create an empty database.
async fn release(cluster: &Cluster, mut unit: Unit) -> ApiResult<()> {
    if !unit.status.awaits_restore {
        return Ok(());
    }

    unit.status.awaits_restore = false;
    unit.status
        .conditions
        .retain(|condition| condition.kind != RESTORED);
    cluster.save(unit).await.map(drop)
}

async fn report(cluster: &Cluster, application: &str, reason: &str) -> ApiResult<()> {
    for unit in lineage::units(&cluster.unguarded_snapshot(), application) {
        if unit.status.awaits_restore {
            conditions::set_fault(cluster, &unit, RESTORED, Some(reason)).await?;
        }
    }

    Ok(())
}

fn is_being_declared(cluster: &Cluster, units: &[Unit], recorded: &Lineage) -> bool {
    let declared: Vec<SlotRange> = units
        .iter()
        .flat_map(|unit| unit.spec.slots.clone())
        .collect();
    let needed: Vec<SlotRange> = recorded
        .units
        .values()
        .flat_map(|spec| spec.slots.clone())
        .collect();
    let recently = Some(cluster.now() - DECLARATION_TIMEOUT);

    expand(&declared).len() < expand(&needed).len()
        && units.iter().any(|unit| unit.metadata.created_at > recently)
}

/// Builds a unit that the lineage records but the manifest did not declare. If any of the unit's recorded data centers
/// is no longer among the application's, the unit is placed like the `declared` unit.
fn recreate(
    application: &Application,
    id: &UnitId,
    recorded: &UnitSpec,
    declared: &UnitSpec,
) -> Unit {
    let placed = if recorded.replicas.is_subset(&application.spec.data_centers) {
        recorded
    } else {
        declared
    };
    let spec = UnitSpec {
        home: placed.home.clone(),
        replicas: placed.replicas.clone(),
        durability: placed.durability,
        failure_domain: placed.failure_domain,
        port: None,
        ..recorded.clone()
    };

    let mut unit = new_object(name_of(id.as_str()), spec).in_scope(application.scope());
    unit.status.awaits_restore = true;
    unit
}

/// Replaces the declared units, which have no data, by the units of the recorded lineage, and then imports the
/// lineage's databases. The databases come last, because a restore can start as soon as they exist.
async fn adopt(
    cluster: &Cluster,
    application: &Application,
    declared: &[Unit],
    recorded: Lineage,
) -> ApiResult<()> {
    let Some(template) = declared.first() else {
        return Ok(());
    };

    for (id, spec) in &recorded.units {
        let existing = declared.iter().find(|unit| unit.id() == id.as_str());
        let mut unit = existing
            .cloned()
            .unwrap_or_else(|| recreate(application, id, spec, &template.spec));
        unit.spec.slots.clone_from(&spec.slots);
        if unit.spec.backup_repository.is_none() {
            unit.spec
                .backup_repository
                .clone_from(&spec.backup_repository);
        }
        if let Ok(source) = recorded.source(&spec.slots, None) {
            unit.status.version = Some(source.version);
        }

        if existing != Some(&unit) {
            unit.metadata.generation += 1;
            cluster.save(unit).await?;
        }
    }

    for unit in declared {
        if recorded.units.keys().all(|id| id.as_str() != unit.id()) {
            let txn = Txn::new().check(unit.key(), unit.metadata.revision);
            cluster.commit(txn.delete(unit.key())).await?;
        }
    }

    let cache = cluster.unguarded_snapshot();
    let mut databases = recorded.databases;
    databases.retain(|database| cache.get::<DatabaseSpec>(database.id()).is_none());
    for database in &mut databases {
        lineage::retire(database);
        database
            .metadata
            .labels
            .insert(INHERITED_LABEL.to_owned(), true.to_string());
    }

    lineage::import(cluster, databases).await
}
