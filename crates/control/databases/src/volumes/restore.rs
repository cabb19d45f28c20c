//! The steps of an application's restore that concern its volume.
//!
//! The backup is written into a new copy, whose UID is the operation's UID, so a damaged backup changes nothing. After
//! the switch, the replaced copy is erased only once it has a backup.

use dujiang_api::bucket::{BucketPhase, FileBackup, storage_uid};
use dujiang_api::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::operation::Operation;
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::replicated_volume::{ReplicatedVolume, ReplicatedVolumeSpec};
use dujiang_assignment::volume_task::VolumeAction;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Context, Lock, wait};
use dujiang_database::operation::RestoreApplication;
use dujiang_hosts::work_report;
use dujiang_workflow::Progress;
use jiff::Timestamp;

use super::task::{self, Outcome};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VolumeStep {
    Restore,
    Switch,
    Archive,
}

/// The volume that a restore replaces; `None` if the application declares no volume, or the restore keeps the volume.
pub(crate) fn volume_of<'a>(
    cache: &'a ResourceCache,
    params: &RestoreApplication,
) -> Option<&'a ReplicatedVolume> {
    if params.keep_volume {
        return None;
    }

    let id = params.application.as_str();
    cache.get::<ApplicationSpec>(id)?.declared_volume()?;
    cache.get::<ReplicatedVolumeSpec>(id)
}

pub(crate) fn lock(cache: &ResourceCache, params: &RestoreApplication) -> Option<Lock> {
    volume_of(cache, params).map(|_| task::lock(&params.application).counting_awaiting())
}

/// Says what the restore does to the volume, for the approver; `None` if the restore involves no volume. Fails if the
/// volume cannot be restored as requested.
pub(crate) fn summary(cluster: &Cluster, params: &RestoreApplication) -> ApiResult<Option<String>> {
    let cache = cluster.unguarded_snapshot();
    let Some(volume) = volume_of(&cache, params) else {
        return Ok(None);
    };

    task::repository(cluster)?;
    let backup = task::describe(choose_backup(volume, params)?);
    Ok(Some(format!(
        "the volume of {} returns to {backup}",
        volume.name()
    )))
}

fn choose_backup<'a>(
    volume: &'a ReplicatedVolume,
    params: &RestoreApplication,
) -> ApiResult<&'a FileBackup> {
    if params.source.is_some() || params.only.is_some() {
        return Err(rejected(
            "a volume is restored only in place, and together with all units; add --keep-volume",
        ));
    }

    let time = params.time.unwrap_or(Timestamp::MAX);
    let last = volume
        .status
        .backups
        .iter()
        .rfind(|backup| backup.time <= time);

    match last {
        None => Err(rejected(
            "the volume has no backup from that time or earlier; choose a later time, or add --keep-volume",
        )),
        Some(backup)
            if backup
                .replaced_at
                .is_some_and(|replaced_at| replaced_at < time) =>
        {
            Err(rejected(
                "the volume has no backup between its last restore and that time; choose the time of a backup",
            ))
        }
        Some(backup) => Ok(backup),
    }
}

pub(crate) async fn run(
    ctx: &mut Context,
    params: &RestoreApplication,
    step: VolumeStep,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let stored = ctx
        .cluster
        .resources
        .get::<ReplicatedVolumeSpec>(params.application.as_str())
        .await?;
    let Some(mut volume) = stored else {
        return Ok(Progress::Done);
    };

    let copy = operation.metadata.uid.clone();
    let is_staged = volume.status.inactive_copies.get(&copy) == Some(&BucketPhase::Pending);
    let is_switched = *storage_uid(&volume) == copy;
    let (event, reason) = match step {
        VolumeStep::Restore if is_staged => return fill(ctx, params, &volume, operation).await,
        VolumeStep::Restore if volume_of(&ctx.cluster.unguarded_snapshot(), params).is_some() => {
            volume
                .status
                .inactive_copies
                .insert(copy, BucketPhase::Pending);
            ("restoring", "the backup of the volume is being copied")
        }
        VolumeStep::Switch if is_staged => {
            let replaced = storage_uid(&volume).clone();
            let status = &mut volume.status;
            status.inactive_copies.remove(&copy);
            status.replaced_copy = Some(replaced.clone());
            status.inactive_copies.insert(replaced, BucketPhase::Active);
            status.active_copy = Some(copy);
            status.backup_scheduled_at = None;
            ("switching", "the restored copy replaces the volume")
        }
        VolumeStep::Switch if is_switched => {
            return await_unmount(&ctx.cluster, &volume, operation).await;
        }
        VolumeStep::Archive if is_switched => return archive(ctx, volume, operation).await,
        _ => return Ok(Progress::Done),
    };

    // A waiting step commits its writes only together with a change of the operation.
    operation.status.log(event, reason, ctx.cluster.now());

    ctx.txn.save(&volume)?;
    Ok(Progress::Waiting)
}

/// Discards the copy of a restore that has failed before its switch.
pub(crate) async fn undo(ctx: &mut Context, params: &RestoreApplication) -> ApiResult<()> {
    let stored = ctx
        .cluster
        .resources
        .get::<ReplicatedVolumeSpec>(params.application.as_str())
        .await?;
    if let Some(mut volume) = stored
        && let Some(phase @ BucketPhase::Pending) =
            volume.status.inactive_copies.get_mut(&ctx.operation_uid)
    {
        *phase = BucketPhase::Erasing;
        ctx.txn.save(&volume)?;
    }
    Ok(())
}

async fn fill(
    ctx: &Context,
    params: &RestoreApplication,
    volume: &ReplicatedVolume,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let backup = choose_backup(volume, params)?;
    let action = VolumeAction::Restore(backup.clone());
    if let Outcome::Running = task::poll(
        &ctx.cluster,
        operation,
        volume,
        &operation.metadata.uid,
        action,
    )
    .await?
    {
        return Ok(Progress::Waiting);
    }

    let reason = format!(
        "a copy of the volume has the files of {}",
        task::describe(backup)
    );
    operation.status.log("restored", reason, ctx.cluster.now());
    Ok(Progress::Done)
}

/// Waits until no host can write to the replaced copy, so that no write after the restore is lost with that copy.
async fn await_unmount(
    cluster: &Cluster,
    volume: &ReplicatedVolume,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let store = cluster.require::<ObjectStoreSpec>(OBJECT_STORE).await?;
    let application = cluster.require::<ApplicationSpec>(volume.id()).await?;
    let holder = application.status.singleton.and_then(|status| status.host);

    for host in &store.spec.hosts {
        let may_write = match work_report(cluster, host).and_then(|report| report.storage.clone()) {
            Some(report) => volume
                .status
                .inactive_copies
                .keys()
                .any(|uid| report.mountable.contains(uid)),
            None => holder.as_ref() == Some(host),
        };

        if may_write {
            return Ok(wait(
                operation,
                format!("waiting for {host} to unmount the replaced files"),
                cluster.now(),
            ));
        }
    }
    Ok(Progress::Done)
}

/// Backs up the replaced copy, and then has the copy erased.
async fn archive(
    ctx: &mut Context,
    mut volume: ReplicatedVolume,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let Some(uid) = volume.status.replaced_copy.clone() else {
        return Ok(Progress::Done);
    };

    let now = ctx.cluster.now();
    let backup =
        match task::poll(&ctx.cluster, operation, &volume, &uid, VolumeAction::BackUp).await {
            Ok(Outcome::Running) => return Ok(Progress::Waiting),
            Ok(Outcome::Done(backup)) => backup,
            Err(error) if error.0.status >= 500 => return Err(error),
            Err(error) => {
                let reason = format!(
                    "the replaced files stay in the object store, because their backup failed: {}",
                    error.0.detail
                );
                operation.status.log("warning", reason, now);
                return Ok(Progress::Done);
            }
        };

    // The backup stands for the time in which the application was closed, to which a second restore can return.
    let time_of = |name: &str| {
        operation
            .status
            .events
            .iter()
            .find(|event| event.name == name)
            .map(|event| event.at)
    };
    let replaced_at = time_of("switching").unwrap_or(now);
    let backup = backup.map(|backup| FileBackup {
        time: time_of("closed").unwrap_or(replaced_at),
        replaced_at: Some(replaced_at),
        ..backup
    });

    let reason = match &backup {
        Some(backup) => format!("the replaced files are in {}", task::describe(backup)),
        None => "the object store had lost the replaced files".to_owned(),
    };
    operation.status.log("archived", reason, now);

    volume.status.backups.extend(backup);
    volume.status.replaced_copy = None;
    volume
        .status
        .inactive_copies
        .insert(uid, BucketPhase::Erasing);
    ctx.txn.save(&volume)?;
    Ok(Progress::Waiting)
}
