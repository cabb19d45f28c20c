//! Revokes the database passwords of a deleted application, takes its final backups, and then removes its finalizer.
//! A bucket or a volume that is deleted alone gets its final backup in the same way.

use std::time::Duration;

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_api::operation::command::BackupVolume;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::resource::finalizers::FINAL_BACKUP_FINALIZER;
use dujiang_api::storage::bucket::{BucketBacked, BucketPhase, BucketSpec};
use dujiang_api::storage::cache::{BackupCache, DurableCacheSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::deletion::awaits_final_backup;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::controller_operation;
use dujiang_database::operation::{BackupDatabase, RotateCredentials};
use dujiang_types::version::Feature;
use dujiang_types::{AppId, Epoch, ObjectMeta, UnitId};
use jiff::SignedDuration;

use crate::instances::has_instances;
use crate::volumes::task::is_bucket;

/// The label that ties a final backup or password rotation to one deletion of a resource. A resource can be
/// undeleted, written to and deleted again, and then needs new operations.
const DELETION_LABEL: &str = "dujiang/deletion";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum time between the start of a deleted resource's final backup or password rotation and the next
/// attempt, if the first has failed.
const RETRY_DELAY: SignedDuration = SignedDuration::from_mins(30);

/// The controller that revokes the database passwords of deleted applications and takes their final backups. Its queue
/// keys are application ids.
pub(crate) struct FinalBackups;

impl Controller for FinalBackups {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        match event {
            Event::Resync => queue.add_all(cluster.unguarded_snapshot().applications.keys()),
            event => {
                queue.add_all(event.changed::<ApplicationSpec>());
                queue.add_all(event.changed::<BucketSpec>());
                queue.add_all(event.changed::<ReplicatedVolumeSpec>());
            }
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let Some(application) = cache.get::<ApplicationSpec>(id) else {
            return Ok(Action::Done);
        };

        if application.metadata.deleted_at.is_none() {
            let is_volume_done = release::<ReplicatedVolumeSpec>(cluster, id).await?;
            let is_bucket_done = release::<BucketSpec>(cluster, id).await?;
            return Ok(if is_volume_done && is_bucket_done {
                Action::Done
            } else {
                Action::RequeueAfter(POLL_INTERVAL)
            });
        }
        if !awaits_final_backup(&application.metadata) {
            return Ok(Action::Done);
        }

        // The backup must include the requests that instances finish while they stop. Members stop after their own backup.
        if application.awaits_member_backup() || has_instances(cluster, id) {
            return Ok(Action::RequeueAfter(POLL_INTERVAL));
        }

        let mut is_complete = true;
        for unit in cache.referring::<UnitSpec>(&application.key()) {
            is_complete &= finalize(cluster, application, unit).await?;
        }
        is_complete &= back_up_files(cluster, application).await?;
        is_complete &= back_up_cache(cluster, application).await?;
        if !is_complete {
            return Ok(Action::RequeueAfter(POLL_INTERVAL));
        }

        let mut application = application.clone();
        application
            .metadata
            .finalizers
            .remove(FINAL_BACKUP_FINALIZER);
        cluster.save(application).await?;

        Ok(Action::Done)
    }
}

/// Without a repository, a deleted resource stays until an administrator applies one, or an operator gives up the backup.
pub fn has_repository(cluster: &Cluster, name: &str) -> bool {
    let cache = cluster.unguarded_snapshot();
    cache.get::<BackupRepositorySpec>(name).is_some()
}

/// Whether the application has a volume or a bucket that can hold data.
fn has_files<K: BucketBacked>(cluster: &Cluster, application: &Application) -> bool {
    let cache = cluster.unguarded_snapshot();
    let files = cache.get::<K>(application.id());
    files.is_some_and(|files| files.status.phase == BucketPhase::Active)
}

/// Starts the final backup of a deleted application's volume and bucket. Returns `true` when no backup is missing.
async fn back_up_files(cluster: &Cluster, application: &Application) -> ApiResult<bool> {
    let skip_volume = !has_files::<ReplicatedVolumeSpec>(cluster, application);
    let skip_bucket = !has_files::<BucketSpec>(cluster, application);
    if skip_volume && skip_bucket {
        return Ok(true);
    }
    if !has_repository(cluster, DEFAULT_REPOSITORY) {
        return Ok(false);
    }

    let backup = OperationSpec::new(&BackupVolume {
        application: AppId::new(application.id()).map_err(ApiError::internal)?,
        skip_volume,
        skip_bucket,
    });
    let summary = format!("final backup of {}", application.name());
    ensure(cluster, &application.metadata, backup, &summary).await
}

/// Starts the final backup of a deleted application's durable cache. Returns `true` when no backup is missing.
async fn back_up_cache(cluster: &Cluster, application: &Application) -> ApiResult<bool> {
    let resources = cluster.unguarded_snapshot();
    let cache = resources.get::<DurableCacheSpec>(application.id());

    // A cache has no data before its first primary, and no usable data after an interrupted restore.
    let has_data =
        cache.is_some_and(|cache| cache.status.epoch > Epoch(0) && !cache.status.is_incomplete);
    if !has_data {
        return Ok(true);
    }
    if !application.spec.has_durable_cache()
        || cluster.check_feature(Feature::CacheBackup).is_err()
        || !has_repository(cluster, DEFAULT_REPOSITORY)
    {
        return Ok(false);
    }

    let backup = OperationSpec::new(&BackupCache {
        application: AppId::new(application.id()).map_err(ApiError::internal)?,
    });
    let summary = format!(
        "final backup of the durable cache of {}",
        application.name()
    );
    ensure(cluster, &application.metadata, backup, &summary).await
}

/// Backs up a volume or a bucket that was deleted without its application, and then removes its finalizer. Returns `true`
/// when no backup is missing.
async fn release<K: BucketBacked>(cluster: &Cluster, id: &str) -> ApiResult<bool> {
    let cache = cluster.unguarded_snapshot();
    let stored = cache.get::<K>(id);
    let Some(files) = stored.filter(|files| awaits_final_backup(&files.metadata)) else {
        return Ok(true);
    };

    if files.status.phase == BucketPhase::Active {
        let backup = OperationSpec::new(&BackupVolume {
            application: AppId::new(id).map_err(ApiError::internal)?,
            skip_volume: is_bucket::<K>(),
            skip_bucket: !is_bucket::<K>(),
        });
        let summary = format!("final backup of the {} of {}", K::FIELD, files.name());
        if !has_repository(cluster, DEFAULT_REPOSITORY)
            || !ensure(cluster, &files.metadata, backup, &summary).await?
        {
            return Ok(false);
        }
    }

    let mut released = files.clone();
    released.metadata.finalizers.remove(FINAL_BACKUP_FINALIZER);
    cluster.save(released).await?;
    Ok(true)
}

/// Starts the next operation that a unit of a deleted application needs: first the password rotation, then the final
/// backup. Returns `true` when no further operation is needed.
async fn finalize(cluster: &Cluster, application: &Application, unit: &Unit) -> ApiResult<bool> {
    let has_never_served =
        unit.status.phase == Phase::Initializing && unit.status.activation.is_none();
    if has_never_served || unit.spec.slots.is_empty() {
        return Ok(true);
    }

    // A process on a developer's machine has the password, and no agent stops it.
    let database = UnitId::new(unit.id()).map_err(ApiError::internal)?;
    let rotation = OperationSpec::new(&RotateCredentials {
        database: database.clone(),
    });
    let summary = format!(
        "revoke the passwords of {}, whose application is deleted",
        unit.name()
    );
    if !ensure(cluster, &application.metadata, rotation, &summary).await? {
        return Ok(false);
    }

    if !has_repository(cluster, unit.spec.repository()) {
        return Ok(false);
    }

    let backup = OperationSpec::new(&BackupDatabase {
        database,
        full: true,
    });
    ensure(
        cluster,
        &application.metadata,
        backup,
        &format!("final backup of {}", unit.name()),
    )
    .await
}

/// Returns whether the operation `spec` has succeeded for this deletion of the resource `deleted`. If not, starts the
/// operation, unless an attempt is running or was started less than `RETRY_DELAY` ago.
pub async fn ensure(
    cluster: &Cluster,
    deleted: &ObjectMeta,
    spec: OperationSpec,
    summary: &str,
) -> ApiResult<bool> {
    let deletion = format!("{}/{}", deleted.uid, deleted.generation);
    let cache = cluster.unguarded_snapshot();
    let attempts: Vec<&Operation> = cache
        .list_in::<OperationSpec>(&deleted.scope)
        .filter(|operation| {
            operation.metadata.labels.get(DELETION_LABEL) == Some(&deletion)
                && operation.spec.kind == spec.kind
                && operation.spec.target == spec.target
        })
        .collect();
    if attempts
        .iter()
        .any(|attempt| attempt.status.state == OperationState::Succeeded)
    {
        return Ok(true);
    }

    let is_due = attempts.iter().all(|attempt| {
        attempt.status.state.is_finished()
            && attempt.metadata.created_at <= Some(cluster.now() - RETRY_DELAY)
    });
    if is_due {
        let mut operation = controller_operation(spec, summary, &deleted.scope, cluster.now());
        operation
            .metadata
            .labels
            .insert(DELETION_LABEL.to_owned(), deletion);
        cluster.save(operation).await?;
    }

    Ok(false)
}
