//! Runs the task that backs up or restores a volume or a bucket, on a host of the object store.

use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::operation::Operation;
use dujiang_api::storage::bucket::{BucketBacked, BucketSpec};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::{Kind as _, Object};
use dujiang_assignment::volume_task::{Additions, VolumeAction, VolumeTask};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::Lock;
use dujiang_hosts::{tasks, work_report};
use dujiang_types::AppId;
use dujiang_types::versioned_secret::VersionedSecret;
use serde::de::DeserializeOwned;

use crate::file_backups::repository;

/// The timeout of a step that copies a whole volume, in seconds.
pub(super) const COPY_TIMEOUT_S: u64 = 12 * 3_600;

/// The state of a volume's task.
pub(super) enum Outcome<T> {
    Running,
    /// The task has succeeded, with this result.
    Done(T),
}

/// What a restore reads besides the resource's own backup.
#[derive(Default)]
pub(super) struct Sources {
    /// The UID of the purged resource whose final backup is restored.
    pub(super) purged_uid: Option<String>,
    pub(super) additions: Option<Additions>,
}

/// The lock that keeps a backup from expiring what a restore reads.
pub(super) fn lock(application: &AppId) -> Lock {
    Lock::exclusive("volume", application.as_str())
}

pub(crate) fn is_bucket<K: BucketBacked>() -> bool {
    K::KIND == BucketSpec::KIND
}

/// Like [`poll_for`], for a task whose result is the backup that it has taken, if any.
pub(super) async fn poll<K: BucketBacked>(
    cluster: &Cluster,
    operation: &Operation,
    files: &Object<K>,
    bucket_uid: &str,
    action: VolumeAction,
    sources: Sources,
) -> ApiResult<Outcome<Option<FileBackup>>> {
    poll_for(cluster, operation, files, bucket_uid, action, sources).await
}

/// Starts or polls the task that applies `action` to the copy `bucket_uid` of `files`. The task never changes its
/// host, because the first host might still be writing.
pub(super) async fn poll_for<K: BucketBacked, T: DeserializeOwned>(
    cluster: &Cluster,
    operation: &Operation,
    files: &Object<K>,
    bucket_uid: &str,
    action: VolumeAction,
    sources: Sources,
) -> ApiResult<Outcome<T>> {
    let step = operation.status.step.as_ref().map_or("", |step| &step.name);
    let part = format!("{step}-{bucket_uid}");
    let store = cluster.require::<ObjectStoreSpec>(OBJECT_STORE).await?;
    let working = store.spec.hosts.into_iter().find(|host| {
        let report = work_report(cluster, host).and_then(|report| report.storage.clone());
        report.is_some_and(|report| {
            report.failure.is_none() && report.buckets.contains_key(bucket_uid)
        })
    });
    let Some(host) = tasks::host_of_part(cluster, operation, &part)
        .await?
        .or(working)
    else {
        return Ok(Outcome::Running);
    };

    let work = Work::Volume(Box::new(VolumeTask {
        volume_uid: sources
            .purged_uid
            .unwrap_or_else(|| files.metadata.uid.clone()),
        bucket_uid: bucket_uid.to_owned(),
        repository: repository(cluster)?,
        passwords: VersionedSecret::default(),
        action,
        additions: sources.additions,
    }));
    match tasks::poll_part(cluster, operation, &part, step, &host, work).await? {
        TaskState::Succeeded(result) => serde_json::from_value(result)
            .map(Outcome::Done)
            .map_err(ApiError::internal),
        TaskState::Failed(cause) => {
            // A failed step discards its transaction, so this write cannot be part of it.
            if files.status.backup_failure.as_ref() != Some(&cause) {
                let mut failed = files.clone();
                failed.status.backup_failure = Some(cause.clone());
                cluster.save(failed).await?;
            }
            Err(rejected(cause))
        }
        TaskState::Blocked(_) if tasks::is_lost(cluster, &host) => Err(rejected(
            "the host that copies the files is unreachable; start the operation again",
        )),
        TaskState::Blocked(_) | TaskState::Running(_) => Ok(Outcome::Running),
    }
}

/// Describes a backup for an operation's log and for its approver.
pub(super) fn describe(backup: &FileBackup) -> String {
    let FileBackup { id, time, .. } = backup;
    match backup.read_at {
        Some(read_at) => format!("backup {id} of {time} (with the objects of {read_at})"),
        None => format!("backup {id} of {time}"),
    }
}

/// Describes the backup of a volume or a bucket, for the summary of an operation.
pub(super) fn summary<K: BucketBacked>(files: &Object<K>) -> String {
    format!("back up the {} of {}", K::FIELD, files.name())
}
