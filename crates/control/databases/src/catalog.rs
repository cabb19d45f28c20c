//! The controller that keeps an application's `Database` and `Backup` resources in line with the reports of its units.
//!
//! If a primary does not report, or cannot read its repository, the resources stay as they are: the backups are
//! unknown, not absent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::OperationSpec;
use dujiang_api::unit::{FENCE_MATCHES, Phase, SPACE_AVAILABLE, Unit, UnitSpec};
use dujiang_api::{Kind, Object};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::new_object;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::deletion::PURGE_FINALIZER;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_database::fence::FenceMismatch;
use dujiang_database::kinds::{
    Backup, BackupSpec, Database, DatabaseSpec, DatabaseState, derived_name,
};
use dujiang_database::lineage::begin_period;
use dujiang_database::report::BackupStatus;
use dujiang_database::series::{BACKUPS_INTACT, Series};
use dujiang_store::Txn;
use dujiang_unit::controller::sender_epochs;
use jiff::SignedDuration;

use crate::agents;
use crate::{conditions, dependencies, import_adoption, lineage, reconciliation};

pub(crate) const NAME: &str = "database-catalog";
/// How often the catalog reads the units' reports. Polling is needed because a scheduled backup raises no event.
const INTERVAL: Duration = Duration::from_secs(10);
/// The delay between a change of a unit and the catalog's next pass, so that one pass handles all changes of the
/// application's units within this time.
const CHANGE_DELAY: Duration = Duration::from_secs(1);
/// The age at which the record of a retired database is deleted, if the database has never served and has neither
/// backups nor children.
const RETENTION: SignedDuration = SignedDuration::from_hours(7 * 24);
/// The reason of the condition `BackupsIntact` while archiving or backups fail. The error's own text is omitted: that
/// text can change at every attempt, and each change would be a write to the store.
const BACKUPS_FAIL: &str = "WAL cannot be archived, or the last backup has failed; see the error in `dujiang db list`, and follow the runbook BackupFailing";

/// The controller that maintains the `Database` and `Backup` resources and the database conditions of units. Its queue
/// keys are application ids.
pub(crate) struct Catalog;

impl Controller for Catalog {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            let cache = cluster.unguarded_snapshot();
            queue.add_all(cache.applications.keys());
            queue.add_all(
                cache
                    .list::<DatabaseSpec>()
                    .map(|database| &database.spec.application),
            );
        }

        for unit in event.versions::<UnitSpec>() {
            queue.add_after(&unit.spec.application, CHANGE_DELAY);
        }

        if let Some(operation) = event.written::<OperationSpec>()
            && operation.status.state.is_finished()
            && let Some(unit) = cluster
                .unguarded_snapshot()
                .get::<UnitSpec>(&operation.spec.target.name)
        {
            queue.add(&unit.spec.application);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let key = ApplicationSpec::key(id);
        let is_purging = cache
            .get::<ApplicationSpec>(id)
            .is_some_and(|application| application.metadata.finalizers.contains(PURGE_FINALIZER));
        if is_purging {
            return Ok(Action::RequeueAfter(INTERVAL));
        }

        let mut changes = Changes {
            cluster,
            cache: &cache,
            batches: Vec::new(),
        };
        changes.add_application(&key)?;
        for txn in changes.batches {
            cluster.commit(txn).await?;
        }

        fence_senders(cluster, id).await?;
        let is_reconciling = reconciliation::track(cluster, id).await?;
        show_write_restrictions(cluster, id).await?;
        show_backup_faults(cluster, id).await?;
        dependencies::track(cluster, id).await?;
        compare_fences(cluster, id).await?;

        Ok(if is_reconciling {
            Action::RequeueAfter(CHANGE_DELAY)
        } else if cache.dependents(&key).next().is_some() {
            Action::RequeueAfter(INTERVAL)
        } else {
            Action::Done
        })
    }
}

/// The store writes of one pass of the catalog controller, as transactions that are committed in order.
struct Changes<'a> {
    cluster: &'a Cluster,
    cache: &'a ResourceCache,
    batches: Vec<Txn>,
}

impl Changes<'_> {
    /// Removes and returns the last pending transaction if it has room for another write, and otherwise returns a new
    /// one. The caller adds a write and pushes the transaction back.
    fn open_batch(&mut self) -> Txn {
        self.batches
            .pop_if(|txn| txn.writes.len() < lineage::BATCH)
            .unwrap_or_default()
    }

    fn save<K: Kind>(&mut self, resource: &Object<K>) -> ApiResult<()> {
        let mut txn = self.open_batch();
        txn.save(resource)?;
        self.batches.push(txn);
        Ok(())
    }

    fn remove<K: Kind>(&mut self, resource: &Object<K>) {
        let key = resource.key();
        let txn = self.open_batch().check(&*key, resource.metadata.revision);
        self.batches.push(txn.delete(key));
    }

    fn add_application(&mut self, key: &str) -> ApiResult<()> {
        let cache = self.cache;
        let stored: Vec<&Database> = cache.referring::<DatabaseSpec>(key).collect();
        let parents: BTreeSet<&str> = stored
            .iter()
            .filter_map(|database| database.spec.parent.as_deref())
            .collect();

        let mut recorded_units = BTreeSet::new();
        for &database in &stored {
            let backups: Vec<&Backup> = cache.referring::<BackupSpec>(&database.key()).collect();
            let is_expired = database.status.state == DatabaseState::Retired
                && database.status.series.is_none()
                && database.status.periods.is_empty()
                && !parents.contains(database.id())
                && database.metadata.created_at < Some(self.cluster.now() - RETENTION);

            let is_removed = is_expired || cache.record(key).is_none();
            if is_removed || database.status.series.is_none() {
                for backup in backups {
                    self.remove::<BackupSpec>(backup);
                }
            }

            if is_removed {
                self.remove::<DatabaseSpec>(database);
            } else {
                self.observe(database.clone())?;
            }

            if let Some(unit) = &database.status.unit
                && database.status.state == DatabaseState::Current
            {
                recorded_units.insert(unit.as_str());
            }
        }

        for unit in cache.referring::<UnitSpec>(key) {
            if unit.status.phase == Phase::Serving && !recorded_units.contains(unit.id()) {
                self.observe(lineage::initial(unit))?;
            }
        }

        Ok(())
    }

    /// Updates a `Database` resource and its `Backup` resources from the reports of its unit, and adds the changes to
    /// the pending writes. A database whose unit no longer exists is marked as retired.
    fn observe(&mut self, mut database: Database) -> ApiResult<()> {
        let cache = self.cache;
        let unit = database
            .status
            .unit
            .as_ref()
            .and_then(|id| cache.units.get(id));

        let mut series = None;
        match (database.status.state, unit) {
            (DatabaseState::Current, Some(unit)) => {
                series = observe_current(self.cluster, unit, &mut database);
            }
            (DatabaseState::Copy, Some(unit)) => {
                let view = agents::view(self.cluster, unit);
                let name = database.status.copy.clone();
                database.status.replicas = view
                    .copies()
                    .filter(|(_, copy)| Some(&copy.name) == name.as_ref())
                    .map(|(dc, _)| dc.clone())
                    .collect();
            }
            _ => lineage::retire(&mut database),
        }

        if cache.get::<DatabaseSpec>(database.id()) != Some(&database) {
            self.save::<DatabaseSpec>(&database)?;
        }

        match unit.zip(series) {
            Some((unit, series)) => self.observe_backups(&database, unit, series),
            None => Ok(()),
        }
    }

    fn observe_backups(
        &mut self,
        database: &Database,
        unit: &Unit,
        series: Series,
    ) -> ApiResult<()> {
        let cache = self.cache;
        let spec = BackupSpec {
            database: database.id().to_owned(),
            repository: unit.spec.repository().to_owned(),
            series: series.name,
        };
        let mut unreported: BTreeMap<&str, &Backup> = cache
            .referring::<BackupSpec>(&database.key())
            .map(|backup| (backup.status.label.as_str(), backup))
            .collect();

        for set in series.backups {
            let mut backup = match unreported.remove(set.label.as_str()) {
                Some(known) if known.spec == spec && known.status == set => continue,
                Some(known) => known.clone(),
                None => {
                    let seed = format!("{}/{}", database.id(), set.label);
                    new_object(&derived_name(unit.name(), &seed), spec.clone())
                        .in_scope(unit.scope())
                }
            };

            backup.spec.clone_from(&spec);
            backup.status = set;
            self.save::<BackupSpec>(&backup)?;
        }

        for expired in unreported.into_values() {
            self.remove::<BackupSpec>(expired);
        }

        Ok(())
    }
}

/// Updates the status of a unit's current database from the unit's record and the primary's report. Returns the
/// database's backup series, if the primary has read the series from the repository.
fn observe_current(cluster: &Cluster, unit: &Unit, database: &mut Database) -> Option<Series> {
    database.status.replicas = unit.status.placement.keys().cloned().collect();

    // An update of the unit's spec can add slots, or choose another repository.
    let is_unchanged = database.status.periods.last().is_some_and(|period| {
        period.slots == unit.spec.slots && period.repository == unit.spec.repository()
    });
    if !is_unchanged {
        begin_period(database, unit, lineage::next_start(cluster, unit));
    }

    lineage::observe(database, unit, agents::current_report(cluster, unit)?)
}

/// Records in each serving unit of an application the lowest epochs whose messages the unit may accept. This makes the
/// units reject messages from a database that a forced promotion or a restore has replaced. A new unit gets the earlier
/// limits too.
async fn fence_senders(cluster: &Cluster, application: &str) -> ApiResult<()> {
    let units = lineage::units(&cluster.unguarded_snapshot(), application);
    let epochs = sender_epochs::required(&units);

    for mut unit in units {
        // Skip the other units, because a workflow or a failover is writing their records.
        let is_steady = unit.status.phase == Phase::Serving && !unit.status.holds();
        if is_steady && sender_epochs::enforce(&mut unit.status, &epochs) {
            cluster.save(unit).await?;
        }
    }

    Ok(())
}

/// Sets the condition `SpaceAvailable` of an application's units from the reports of their primaries.
async fn show_write_restrictions(cluster: &Cluster, application: &str) -> ApiResult<()> {
    for unit in lineage::units(&cluster.unguarded_snapshot(), application) {
        // Skip a unit that does not serve, because a workflow or a failover is writing its record.
        if unit.status.phase != Phase::Serving {
            continue;
        }

        let restriction = ObservedState::of(cluster, &unit)
            .fresh_report(&unit.status.home)
            .map(|report| report.health.write_restriction.clone());
        if let Some(reason) = restriction {
            conditions::set_fault(cluster, &unit, SPACE_AVAILABLE, reason.as_deref()).await?;
        }
    }

    Ok(())
}

/// Returns the reason for which the condition `BackupsIntact` is false, or `None` if the backups have no fault. `known`
/// is the condition's previous reason. A damaged repository takes precedence over a failing backup.
fn backup_fault(status: &BackupStatus, known: Option<&str>) -> Option<String> {
    let damage = match &status.series {
        // The list has no upper bound, so the record keeps only its first entry.
        Some(series) if series.error.is_none() => series.damage().first().map(|first| {
            format!("the backup repository is damaged: {first}; follow the runbook BackupDamaged")
        }),
        // Known damage does not end because the primary cannot read the repository.
        _ => known
            .filter(|reason| *reason != BACKUPS_FAIL)
            .map(str::to_owned),
    };

    let is_failing = status.error.is_some();
    damage.or_else(|| is_failing.then(|| BACKUPS_FAIL.to_owned()))
}

/// Sets the condition `BackupsIntact` of an application's units from the reports of their primaries.
async fn show_backup_faults(cluster: &Cluster, application: &str) -> ApiResult<()> {
    for unit in lineage::units(&cluster.unguarded_snapshot(), application) {
        // Skip a unit that does not serve, because a workflow or a failover is writing its record.
        if unit.status.phase != Phase::Serving || unit.status.holds() {
            continue;
        }

        let view = agents::view(cluster, &unit);
        let reason = match view.backups() {
            Some(status) => backup_fault(status, conditions::fault(&unit, BACKUPS_INTACT)),
            None if view.repository.is_none() => None,
            None => continue,
        };
        conditions::set_fault(cluster, &unit, BACKUPS_INTACT, reason.as_deref()).await?;
    }

    Ok(())
}

/// Compares the fence in each database of an application with the unit's record. A mismatch is shown in the unit's
/// conditions and returned as an error, which raises an alert. Differences that a restore of the control store explains
/// are corrected in the record instead.
async fn compare_fences(cluster: &Cluster, application: &str) -> ApiResult<()> {
    let mut result = Ok(());
    for mut unit in lineage::units(&cluster.unguarded_snapshot(), application) {
        let Some(fence) = agents::current_report(cluster, &unit).and_then(|report| report.fence)
        else {
            continue;
        };

        if import_adoption::adopt(&mut unit, &fence, cluster.now()) {
            cluster.save(unit).await?;
            continue;
        }

        match fence.mismatch(&unit) {
            None => conditions::set_fault(cluster, &unit, FENCE_MATCHES, None).await?,
            // The slots agree, so a restored store has only forgotten changes that were undone.
            Some(FenceMismatch::Generation { generation }) => {
                unit.status.ownership.get_or_insert_default().generation = generation;
                cluster.save(unit).await?;
            }
            Some(mismatch) => {
                let reason = mismatch.to_string();
                conditions::set_fault(cluster, &unit, FENCE_MATCHES, Some(&reason)).await?;
                result = Err(rejected(format!("{}: {reason}", unit.name())));
            }
        }
    }

    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_archiving_is_a_fault_until_it_succeeds_and_keeps_known_damage() {
        let working = BackupStatus::default();
        let failing = BackupStatus {
            error: Some("no space left on device".to_owned()),
            ..BackupStatus::default()
        };

        for (status, known, expected) in [
            (&working, None, None),
            (&failing, None, Some(BACKUPS_FAIL)),
            (&failing, Some(BACKUPS_FAIL), Some(BACKUPS_FAIL)),
            (&working, Some(BACKUPS_FAIL), None),
            (&failing, Some("damage"), Some("damage")),
            (&working, Some("damage"), Some("damage")),
        ] {
            assert_eq!(backup_fault(status, known).as_deref(), expected);
        }
    }
}
