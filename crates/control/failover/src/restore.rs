//! Converts a backup into the contents of a restored control store.
//!
//! A backup of the store can be older than the last failover. For example, a backup from 02:00 says that unit-1 has its
//! home in chengdu-1 under epoch 7, but at 03:00 the unit failed over to chengdu-2 under epoch 8. Trusting the backup
//! would start a primary on outdated data. The conversion therefore changes these records:
//!
//! 1. Sessions and join tokens are dropped, and so are the units that the operator excludes.
//! 2. Each unit keeps its spec, but its status is marked stale. The epoch and the home are relearned from the agents.
//! 3. Unfinished operations fail, because their outcome is unknown.
//! 4. A marker is added, which makes the server look for existing data before it initializes a re-created unit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dujiang_api::Kind as _;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::status::Restored;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::accounts::CREDENTIAL_PREFIXES;
use dujiang_control_core::audit::resume_audit_log;
use dujiang_control_core::cache::RESTORE_KEY;
use dujiang_iaas::kinds::{PoolMemberState, PoolSpec};
use dujiang_service::build;
use dujiang_store::backup::BackupEntry;
use dujiang_store::offline::OfflineRecords;
use dujiang_types::UnitId;
use dujiang_unit::controller::mark_stale;

/// The inputs, besides the backup itself, for restoring the control store.
#[derive(Debug, Clone)]
pub struct RestorePlan {
    /// The marker record that says when, by whom and to which revision the store was restored.
    pub restored: Restored,
    /// The restore's own operation, which the new store records as succeeded.
    pub operation: Operation,
    /// The units to leave out of the restored store, because they were deleted after the backup was taken.
    pub excluded_units: BTreeSet<UnitId>,
}

/// The reason why a backup of the control store cannot be converted into the contents of a restored store.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A resource in the backup cannot be decoded, or cannot be encoded for the restored store.
    #[error("the backup contains an invalid resource")]
    Resource(#[from] dujiang_store::Error),
    /// A unit that was to be left out of the restored store is not in the backup.
    #[error("cannot exclude {0}: the backup has no unit {0}")]
    NoUnit(UnitId),
    /// The record of the restore, or its audit entry, cannot be encoded, or the backup's audit records cannot be
    /// decoded.
    #[error("cannot record the restore")]
    Marker(#[from] serde_json::Error),
}

/// Converts a `backup` into the keys and values of the restored control store, sorted by key. Sessions, join tokens and
/// excluded units are dropped, the units' statuses are marked as stale, unfinished operations are failed, and the
/// restore itself is recorded.
pub fn entries(
    backup: &[BackupEntry],
    plan: &RestorePlan,
) -> Result<Vec<(String, Bytes)>, RestoreError> {
    let mut retained: BTreeMap<&str, &BackupEntry> = backup
        .iter()
        .map(|entry| (entry.key.as_str(), entry))
        .collect();
    retained.retain(|key, _| {
        !CREDENTIAL_PREFIXES
            .iter()
            .any(|prefix| key.starts_with(prefix))
    });

    let mut operation = plan.operation.clone();
    let now = plan.restored.at;
    operation.metadata.uid = uuid::Uuid::new_v4().to_string();
    operation.metadata.created_at = Some(now);
    for unit in &plan.excluded_units {
        retained
            .remove(&*UnitSpec::key(unit.as_str()))
            .ok_or_else(|| RestoreError::NoUnit(unit.clone()))?;
        operation.status.log(
            "excluded",
            format!("{unit} was excluded by {}", plan.restored.requested_by),
            now,
        );
    }

    operation.status.log(
        "done",
        "the units' homes and epochs are relearned from the agents",
        now,
    );
    operation.status.set_state(OperationState::Succeeded);

    let records = OfflineRecords::new(build::current(), backup)?;
    let mut entries = BTreeMap::new();
    for entry in retained.into_values() {
        entries.insert(entry.key.clone(), convert(&records, entry, &plan.restored)?);
    }

    resume_audit_log(&mut entries, &plan.restored)?;
    entries.insert(operation.key(), records.encode(&operation)?);
    entries.insert(
        RESTORE_KEY.to_owned(),
        serde_json::to_vec(&plan.restored)?.into(),
    );
    Ok(entries.into_iter().collect())
}

fn convert(
    records: &OfflineRecords<'_>,
    entry: &BackupEntry,
    restored: &Restored,
) -> dujiang_store::Result<Bytes> {
    let cause = format!("the store was restored to revision {}", restored.revision);
    match entry.key.split_once('/') {
        Some((UnitSpec::PLURAL, _)) => {
            let mut unit: Unit = records.decode(entry)?;
            let reason = format!(
                "{cause}, when the unit was in {} under epoch {}",
                unit.status.home, unit.status.epoch
            );
            unit.status = mark_stale(&unit.spec, &unit.status, reason, restored.at);
            records.encode(&unit)
        }
        // A fenced host may have been powered on since the backup, so an operator must confirm each fence again.
        Some((PoolSpec::PLURAL, _)) => {
            let mut pool = records.decode::<PoolSpec>(entry)?;
            let members = pool.status.members.values_mut();
            for state in members.filter(|state| **state == PoolMemberState::Fenced) {
                *state = PoolMemberState::Offline;
            }
            records.encode(&pool)
        }
        Some((OperationSpec::PLURAL, _)) => match records.decode::<OperationSpec>(entry) {
            Ok(mut operation) if !operation.status.state.is_finished() => {
                operation.status.fail(
                    "failed",
                    format!("{cause}; the outcome is unknown"),
                    restored.at,
                );
                records.encode(&operation)
            }
            // Keep an unreadable operation as it is. It cannot run, and must not prevent the restore.
            _ => Ok(entry.value.clone().into()),
        },
        _ => Ok(entry.value.clone().into()),
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::operation::RestoreStore;
    use dujiang_api::unit::Phase;
    use dujiang_types::{Epoch, Revision};
    use dujiang_unit::controller::UNKNOWN_EPOCH;
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    fn restore(excluded: &[&str]) -> Result<BTreeMap<String, Bytes>, RestoreError> {
        let taken_at = Timestamp::UNIX_EPOCH;
        let revision = Revision(9);
        let spec = OperationSpec::new(&RestoreStore { taken_at, revision }).by("ann");
        let operation = |name| dujiang_workflow::request(name, spec.clone(), "test", None, NOW);
        let mut running = operation("move-1");
        running.status.state = OperationState::Running;

        let spec = json!({"application": "app", "home": "a", "replicas": ["a", "b"], "slots": ["0-9"],
            "port": 5401, "durability": "synchronous"});
        let spec: UnitSpec = serde_json::from_value(spec).unwrap();
        let mut unit = Unit::new("unit-1", spec.clone(), spec.initial_status(NOW));
        unit.status.phase = Phase::Serving;
        unit.status.epoch = Epoch(7);

        let incus = json!({"url": "https://10.0.0.1", "fingerprint": "", "storage_pool": "ceph"});
        let pool = json!({"apiVersion": "dujiang/v1", "kind": "Pool", "metadata": {"name": "dev"},
            "spec": {"zone": "dev-test", "data_center": "a", "address_range": "10.0.1.0/24", "incus": incus},
            "status": {"members": {"node1": "fenced", "node2": "online"}}});

        let entry = |key, value: Value| BackupEntry {
            key,
            revision,
            value: value.to_string(),
        };
        let mut backup = vec![
            entry(unit.key(), json!(unit)),
            entry(running.key(), json!(running)),
            entry("pools/dev".to_owned(), pool),
        ];
        backup.extend(
            CREDENTIAL_PREFIXES
                .iter()
                .map(|prefix| entry(format!("{prefix}x"), json!({}))),
        );

        let requested_by = "ann".to_owned();
        let plan = RestorePlan {
            restored: Restored {
                at: NOW,
                taken_at,
                revision,
                requested_by,
                approved_by: None,
                lag: BTreeMap::new(),
            },
            operation: operation("restore-1"),
            excluded_units: excluded
                .iter()
                .map(|unit| UnitId::new(*unit).unwrap())
                .collect(),
        };

        entries(&backup, &plan).map(BTreeMap::from_iter)
    }

    #[test]
    fn resets_stale_state_and_drops_credentials() {
        let store = restore(&[]).unwrap();
        assert!(store.keys().eq([
            "operations/move-1",
            "operations/restore-1",
            "pools/dev",
            RESTORE_KEY,
            "units/unit-1"
        ]));

        let pool: Value = serde_json::from_slice(&store["pools/dev"]).unwrap();
        let members = json!({"node1": "offline", "node2": "online"});
        assert_eq!(pool["status"]["members"], members);

        let unit: Unit = serde_json::from_slice(&store["units/unit-1"]).unwrap();
        assert_eq!(
            (unit.status.epoch, unit.status.phase),
            (UNKNOWN_EPOCH, Phase::Electing)
        );

        let state = |key: &str| {
            serde_json::from_slice::<Operation>(&store[key])
                .unwrap()
                .status
                .state
        };
        assert_eq!(state("operations/move-1"), OperationState::Failed);
        assert_eq!(state("operations/restore-1"), OperationState::Succeeded);
        assert_eq!(
            serde_json::from_slice::<Restored>(&store[RESTORE_KEY])
                .unwrap()
                .requested_by,
            "ann"
        );
    }

    #[test]
    fn excludes_only_existing_units() {
        assert!(!restore(&["unit-1"]).unwrap().contains_key("units/unit-1"));
        assert!(matches!(restore(&["unit-9"]), Err(RestoreError::NoUnit(_))));
    }

    fn first_revision(revision: Revision, at: Timestamp) -> Revision {
        let restored = Restored {
            at,
            taken_at: at,
            revision,
            requested_by: String::new(),
            approved_by: None,
            lag: BTreeMap::new(),
        };
        restored.generation()
    }

    #[test]
    fn revisions_never_decrease() {
        let later = Timestamp::constant(1_800_000_001, 0);
        let first = first_revision(Revision(1_000), NOW);
        assert!(
            first_revision(Revision(1_000), later) > first,
            "the same backup again"
        );
        assert!(
            first_revision(first, NOW).0 >= first.0 + (1 << 32),
            "the clock is stopped"
        );
        assert!(
            first_revision(Revision(1_000), Timestamp::UNIX_EPOCH).0 > 1_000,
            "the clock is wrong"
        );
        assert!(first.0 < 1 << 53, "JSON numbers must fit a double");
    }
}
