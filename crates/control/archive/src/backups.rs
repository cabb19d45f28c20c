//! Backs up the control store with the root keys. A backup counts only after it has been downloaded and restored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dujiang_api::backup::archive::StoreBackupInfo;
use dujiang_api::operation::{OperationSpec, RestoreStore};
use dujiang_api::status::Restored;
use dujiang_api::{Condition, ConditionStatus};
use dujiang_backup::Error;
use dujiang_control_core::archive::{Archive, ArchiveState, repository_of, unavailable};
use dujiang_control_core::conditions;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::keys::backup_recipients;
use dujiang_control_core::{Cluster, UnfencedStore, codec};
use dujiang_failover::restore::{self, RestorePlan};
use dujiang_service::files;
use dujiang_store::backup::{Header, Snapshot};
use dujiang_store::{Backup, RedbStore, Store as _, Txn};
use dujiang_types::keys::Recipient;
use dujiang_types::{Code, Revision};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::keys::StoreBackupKeys;
use crate::status::{self, BACKED_UP, days, has_passed};
use crate::{expiry, location};

pub(crate) const STATE_KEY: &str = "archive/store-backups";
const DIRECTORY: &str = "store-backups";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const TEST_RESTORE: &str = "test-restore";

/// The lock that lets only one backup of the control store run at a time, whether the backup is scheduled or requested.
#[derive(Clone, Default)]
pub(crate) struct BackupLock(Arc<Mutex<()>>);

/// The stored state of store backups: the last successful backup, and the outcome of the latest attempt.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupState {
    pub(crate) last: Option<StoreBackupInfo>,
    pub(crate) conditions: Vec<Condition>,
    inputs: Inputs,
}

/// The settings with which a backup was taken. When the repository, the root keys or the recipients change, a new
/// backup is due at once.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Inputs {
    repository: Option<Revision>,
    key_generation: u64,
    recipients: Vec<Recipient>,
}

impl Inputs {
    fn current(cluster: &Cluster) -> ApiResult<Self> {
        Ok(Self {
            repository: repository_of(cluster)?.map(|repository| repository.metadata.revision),
            key_generation: cluster.public_keys().generation(),
            recipients: backup_recipients(cluster),
        })
    }
}

impl BackupState {
    pub(crate) async fn read(cluster: &Cluster) -> ApiResult<Self> {
        let stored = codec::read::<Self>(&**cluster.store(), STATE_KEY).await?;
        Ok(stored.unwrap_or_default().value)
    }

    pub(crate) fn is_due(&self, cluster: &Cluster) -> ApiResult<bool> {
        let Some((last, repository)) = self.last.as_ref().zip(repository_of(cluster)?) else {
            return Ok(true);
        };

        let interval =
            SignedDuration::from_hours(repository.spec.archive.store_backup_hours.into());
        Ok(has_passed(interval, last.taken_at, cluster.now())
            || self.inputs != Inputs::current(cluster)?
            || !conditions::is_met(&self.conditions, BACKED_UP))
    }
}

/// Reads the whole control store, and encrypts it with the root keys into a backup that the recovery key and each
/// active control host can open. Returns the backup's header and bytes, without storing them.
pub(crate) async fn take(cluster: &Cluster) -> ApiResult<(Header, Vec<u8>)> {
    let taken_at = cluster.now();
    // Only this view keeps the stored formats, and the fields that this version does not know.
    let listing = cluster.extension::<UnfencedStore>().0.list("").await?;
    let sealer = StoreBackupKeys::of(cluster).sealer(cluster);
    let platform = cluster.public_keys().platform().clone();

    let sealing = tokio::task::spawn_blocking(move || -> Result<(Header, Vec<u8>), Error> {
        let version = dujiang_service::build::current().version;
        let snapshot = Snapshot::of(&listing).map_err(|error| Error::Records(error.into()))?;
        sealer.seal(Backup::new(snapshot, platform.as_str(), version, taken_at))
    });
    sealing
        .await
        .map_err(ApiError::internal)?
        .map_err(ApiError::internal)
}

/// Backs up the control store to the repository, test-restores the backup, and deletes expired backups. Records the
/// success or failure in the condition `BackedUp`.
pub(crate) async fn run(
    cluster: &Cluster,
    archive_state: &ArchiveState,
) -> ApiResult<StoreBackupInfo> {
    let _turn = cluster.extension::<BackupLock>().0.lock().await;
    let before = BackupState::read(cluster).await?;
    let inputs = Inputs::current(cluster)?;
    let result = Box::pin(upload(cluster, archive_state)).await;

    let mut state = before.clone();
    let (status, reason) = match &result {
        Ok(backup) => {
            state.last = Some(backup.clone());
            state.inputs = inputs;
            // A failed expiry must not fail the backup, because each retry would upload another locked backup.
            let reason = match Box::pin(expire(cluster, archive_state, backup.taken_at)).await {
                Ok(()) => "the last store backup passed its test restore".to_owned(),
                Err(error) => format!(
                    "the last store backup passed its test restore, but expired backups remain: {}",
                    error.0.detail
                ),
            };
            (ConditionStatus::True, reason)
        }
        Err(error) => (ConditionStatus::False, error.0.detail.clone()),
    };
    status::set(
        &mut state.conditions,
        BACKED_UP,
        (status, &reason),
        cluster.now(),
    );

    if state != before {
        cluster
            .commit(Txn::new().put(STATE_KEY, codec::encode(&state)?))
            .await?;
    }
    result
}

async fn upload(cluster: &Cluster, state: &ArchiveState) -> ApiResult<StoreBackupInfo> {
    let archive = Archive::open(cluster, state)?;
    location::durability(cluster, &archive).await?;
    // A repository that cannot be read must not collect uploads that nobody can verify.
    archive.list(DIRECTORY).await?;

    let (header, sealed) = take(cluster).await?;
    let retention = days(archive.resource.spec.archive.store_backup_days);
    let name = format!(
        "{DIRECTORY}/{}-{}.store",
        header.taken_at.strftime(TIME_FORMAT),
        header.revision
    );
    let key = archive.key(&name);
    archive
        .repository
        .put(&key, sealed, Some(header.taken_at + retention))
        .await
        .map_err(unavailable)?;

    let downloaded = archive.repository.get(&key).await.map_err(unavailable)?;
    let downloaded = downloaded.ok_or_else(|| unavailable(Error::Missing(key)))?;
    test_restore(cluster, &header, downloaded)
        .await
        .map_err(|error| {
            ApiError::new(
                Code::Internal,
                format!("the test restore failed: {}", error.0.detail),
            )
        })?;

    Ok(StoreBackupInfo {
        location: location::describe(&archive, &name),
        taken_at: header.taken_at,
        revision: header.revision,
        entries: header.entries,
    })
}

/// Deletes the store backups whose retention had ended at `now`, oldest first, up to the first that is still locked.
async fn expire(cluster: &Cluster, state: &ArchiveState, now: Timestamp) -> ApiResult<()> {
    let archive = Archive::open(cluster, state)?;
    let retention = days(archive.resource.spec.archive.store_backup_days);
    let cutoff = (now - retention).strftime(TIME_FORMAT).to_string();

    for old in archive.list(DIRECTORY).await? {
        if old >= cutoff || !expiry::delete(&archive, &format!("{DIRECTORY}/{old}")).await? {
            break;
        }
    }
    Ok(())
}

/// Tests that a sealed backup can be restored: converts the backup as `dujiang store restore` does, loads the entries
/// into a temporary store, and compares what that store returns.
async fn test_restore(cluster: &Cluster, header: &Header, sealed: Vec<u8>) -> ApiResult<()> {
    let keys = StoreBackupKeys::of(cluster).clone();
    let plan = plan(header, cluster.now());
    let opening = tokio::task::spawn_blocking(move || {
        let backup = keys.open(&sealed)?;
        let entries = restore::entries(&backup.entries, &plan).map_err(ApiError::internal)?;
        ApiResult::Ok((backup.header, entries))
    });
    let (opened, entries) = opening.await.map_err(ApiError::internal)??;

    let scratch = tempfile::tempdir().map_err(ApiError::internal)?;
    let file = scratch.path().join("private/store.redb");
    files::create_private_dir(files::parent(&file)).map_err(ApiError::internal)?;
    RedbStore::create_with(&file, header.revision, entries.clone())
        .await
        .map_err(ApiError::internal)?;

    let store = RedbStore::open(&file).await.map_err(ApiError::internal)?;
    let listing = store.list("").await.map_err(ApiError::internal)?;
    let restored = listing
        .entries
        .into_iter()
        .map(|entry| (entry.key, entry.value));
    if opened == *header && restored.eq(entries) {
        Ok(())
    } else {
        Err(ApiError::new(
            Code::Internal,
            "the restored store differs from the backup",
        ))
    }
}

fn plan(header: &Header, now: Timestamp) -> RestorePlan {
    let Header {
        taken_at, revision, ..
    } = *header;
    let spec = OperationSpec::new(&RestoreStore { taken_at, revision });

    RestorePlan {
        restored: Restored {
            at: now,
            taken_at,
            revision,
            requested_by: TEST_RESTORE.to_owned(),
            approved_by: None,
            lag: BTreeMap::new(),
        },
        operation: dujiang_workflow::request(TEST_RESTORE, spec, TEST_RESTORE, None, now),
        excluded_units: BTreeSet::new(),
    }
}
