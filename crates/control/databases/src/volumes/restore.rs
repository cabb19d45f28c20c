//! The steps of an application's restore that concern its volume or its bucket.
//!
//! The backup is written into a new copy, which is named after the operation, so a damaged backup changes nothing.
//! After the switch, the replaced copy is erased only once it has a backup.
//!
//! A restored database refers to files that were written after their last backup. A bucket therefore also gets the
//! objects that were written up to the restored time. The blocks of a volume have no times, so the user must choose.
//!
//! A deletion leaves no time either. Suppose that `a.pdf` is in the backup of 02:00, and is missing at 15:00. A restore
//! to 14:00 cannot tell whether `a.pdf` existed then. The host counts such objects while it fills the copy. If there are
//! any, and the request has not chosen what becomes of them, the restore fails before anything is replaced.
//!
//! The final backup of a purged volume or bucket is restored in the same way, and without the databases.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::operation::Operation;
use dujiang_api::storage::bucket::{BucketBacked, BucketPhase, BucketSpec, storage_uid};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::{Kind as _, Object};
use dujiang_assignment::volume_task::{Additions, VolumeAction};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::deletion::final_backups;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Context, Lock, wait};
use dujiang_database::operation::RestoreApplication;
use dujiang_hosts::work_report;
use dujiang_types::HostId;
use dujiang_types::version::Feature;
use dujiang_workflow::Progress;
use jiff::Timestamp;

use super::task::{self, Outcome, Sources};
use crate::file_backups::repository;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VolumeStep {
    Restore,
    Switch,
    Archive,
}

/// The volume or bucket that a restore replaces; `None` if the application declares none, or the restore keeps it.
fn files_of<'a, K: BucketBacked>(
    cache: &'a ResourceCache,
    params: &RestoreApplication,
) -> Option<&'a Object<K>> {
    let id = params.application.as_str();
    let is_kept = if let Some(name) = &params.final_backup {
        final_backups::find(cache, id, name).is_none_or(|record| record.spec.source_kind != K::KIND)
    } else if task::is_bucket::<K>() {
        params.keep_bucket
    } else {
        params.keep_volume
    };
    if is_kept {
        return None;
    }

    K::declared_by(cache.get::<ApplicationSpec>(id)?)?;
    cache.get::<K>(id)
}

/// Whether a restore replaces a volume or a bucket.
pub(crate) fn replaces_files(cache: &ResourceCache, params: &RestoreApplication) -> bool {
    files_of::<ReplicatedVolumeSpec>(cache, params).is_some()
        || files_of::<BucketSpec>(cache, params).is_some()
}

/// Whether the restore concerns only a volume or a bucket, because the application has no database or the request
/// names a final backup.
pub(crate) fn has_only_files(cache: &ResourceCache, params: &RestoreApplication) -> bool {
    let mut units = cache.units.values();
    let has_unit = units.any(|unit| unit.spec.application == params.application);

    params.final_backup.is_some() || !has_unit && replaces_files(cache, params)
}

/// The `FinalBackup` that the request names. Fails if that backup cannot be restored into the application.
pub(crate) fn final_backup(
    cluster: &Cluster,
    params: &RestoreApplication,
) -> ApiResult<Option<Object<FinalBackupSpec>>> {
    let Some(name) = &params.final_backup else {
        return Ok(None);
    };
    let selects_data = params.time.is_some() || params.only.is_some() || params.source.is_some();
    if selects_data || params.keep_volume || params.keep_bucket {
        return Err(rejected(
            "--backup restores only that backup, so it excludes --to, --unit, --into, --keep-volume and --keep-bucket",
        ));
    }

    let cache = cluster.unguarded_snapshot();
    let Some(record) = final_backups::find(&cache, params.application.as_str(), name) else {
        return Err(rejected(format!(
            "this environment has no final backup {name}; `dujiang get finalbackups` lists them"
        )));
    };

    let field = match record.spec.source_kind.as_str() {
        BucketSpec::KIND => BucketSpec::FIELD,
        ReplicatedVolumeSpec::KIND => ReplicatedVolumeSpec::FIELD,
        _ => {
            return Err(rejected(format!(
                "{name} has no files; use `dujiang service restore` or `dujiang app cache restore`"
            )));
        }
    };
    if !replaces_files(&cache, params) {
        return Err(rejected(format!(
            "the application has no {field} for {name}; declare it in dujiang.yaml, and deploy first"
        )));
    }

    let bytes = record.spec.backup.bytes;
    if files_of::<ReplicatedVolumeSpec>(&cache, params)
        .is_some_and(|volume| volume.spec.quota_bytes() < bytes)
    {
        return Err(rejected(format!(
            "{name} needs a volume of {} MiB; raise volume.quota_mib, and deploy first",
            bytes.div_ceil(1 << 20)
        )));
    }
    Ok(Some(record.clone()))
}

pub(crate) fn lock(cache: &ResourceCache, params: &RestoreApplication) -> Option<Lock> {
    replaces_files(cache, params).then(|| task::lock(&params.application).counting_awaiting())
}

/// Says what the restore does to the volume and to the bucket, for the approver. Fails if either cannot be restored as
/// requested.
pub(crate) fn summaries(cluster: &Cluster, params: &RestoreApplication) -> ApiResult<Vec<String>> {
    if params.keep_volume && params.restore_volume {
        return Err(rejected("choose either --keep-volume or --restore-volume"));
    }
    if params.restore_deleted_objects && params.omit_deleted_objects {
        return Err(rejected(
            "choose either --restore-deleted-objects or --omit-deleted-objects",
        ));
    }

    let volume = summary::<ReplicatedVolumeSpec>(cluster, params)?;
    let bucket = summary::<BucketSpec>(cluster, params)?;
    Ok(volume.into_iter().chain(bucket).collect())
}

fn summary<K: BucketBacked>(
    cluster: &Cluster,
    params: &RestoreApplication,
) -> ApiResult<Option<String>> {
    let cache = cluster.unguarded_snapshot();
    let Some(files) = files_of::<K>(&cache, params) else {
        return Ok(None);
    };

    // A hold keeps Kubernetes from replacing a member's Pod, so no moment would be without a process.
    let application = cache.get::<ApplicationSpec>(files.id());
    if application.is_some_and(|own| own.spec.members.is_some() && own.status.has_pods()) {
        return Err(rejected(
            "members in Pods cannot be stopped for the restore of a bucket; set spec.suspended to true, and request the restore again",
        ));
    }

    repository(cluster)?;
    let (backup, sources) = plan(cluster, files, params)?;
    if sources.purged_uid.is_some() {
        cluster.check_feature(Feature::FinalBackupRestore)?;
    }
    if sources.additions.is_some() {
        cluster.check_feature(Feature::BucketRestoreBetweenBackups)?;
    }

    let is_accepted = params.restore_volume || params.final_backup.is_some();
    if !task::is_bucket::<K>() && !is_accepted && !is_exact(&backup, params) {
        return Err(rejected(format!(
            "the volume can return only to {}, which lacks the later changes; add --restore-volume to accept that, or --keep-volume to leave the volume as it is",
            task::describe(&backup)
        )));
    }

    Ok(Some(describe_result(files, params, &backup, &sources)))
}

/// The backup that is written into the new copy, and what else the restore reads.
fn plan<K: BucketBacked>(
    cluster: &Cluster,
    files: &Object<K>,
    params: &RestoreApplication,
) -> ApiResult<(FileBackup, Sources)> {
    let (backup, purged_uid) = match final_backup(cluster, params)? {
        Some(record) => (record.spec.backup, Some(record.spec.uid)),
        None => (choose_backup(files, params)?.clone(), None),
    };

    let restores_deleted = restores_deleted(&cluster.unguarded_snapshot(), params);
    let sources = Sources {
        purged_uid,
        additions: additions(files, &backup, params, restores_deleted)?,
    };
    Ok((backup, sources))
}

/// Whether the request asks for the objects that were deleted since the backup. A restore without a time and without a
/// database has no other purpose.
fn restores_deleted(cache: &ResourceCache, params: &RestoreApplication) -> bool {
    let is_only_purpose = params.time.is_none() && has_only_files(cache, params);
    params.restore_deleted_objects || is_only_purpose && !params.omit_deleted_objects
}

/// Says which time the files return to, for the approver and for the operation's log.
fn describe_result<K: BucketBacked>(
    files: &Object<K>,
    params: &RestoreApplication,
    backup: &FileBackup,
    sources: &Sources,
) -> String {
    let name = files.name();
    let backup = task::describe(backup);

    let Some(additions) = &sources.additions else {
        return format!("the {} of {name} returns to {backup}", K::FIELD);
    };

    match (params.time, additions.restores_deleted) {
        (None, true) => format!(
            "the bucket of {name} keeps its current objects, and gets the missing objects from {backup}"
        ),
        (None, false) => format!("the bucket of {name} keeps exactly its current objects"),
        (Some(time), true) => format!(
            "the bucket of {name} returns to {backup}, and keeps the writes up to {time} that the bucket or its next backup still has (objects that were deleted in between return, and writes that were replaced or deleted before the next backup are lost)"
        ),
        (Some(time), false) => format!(
            "the bucket of {name} returns to {backup}, and keeps the writes up to {time} that the bucket or its next backup still has (no object that was deleted before the next backup returns, and writes that were replaced before that backup are lost)"
        ),
    }
}

/// When a backup began to read the files.
fn read_at(backup: &FileBackup) -> Timestamp {
    backup.read_at.unwrap_or(backup.time)
}

/// Whether `backup` has the files of the restored time itself. A backup of replaced files stands for the whole time in
/// which the application was closed.
fn is_exact(backup: &FileBackup, params: &RestoreApplication) -> bool {
    params
        .time
        .is_some_and(|time| time <= backup.replaced_at.unwrap_or(backup.time))
}

/// The objects that a bucket needs besides `backup`; `None` for a volume, and for the exact time of the backup.
fn additions<K: BucketBacked>(
    files: &Object<K>,
    backup: &FileBackup,
    params: &RestoreApplication,
    restores_deleted: bool,
) -> ApiResult<Option<Additions>> {
    if !task::is_bucket::<K>() || is_exact(backup, params) {
        return Ok(None);
    }
    if params.time.is_some() && files.status.replaced_copy.is_some() {
        return Err(rejected(
            "the objects that the last restore has replaced have no backup yet; run `dujiang app backup` first, or choose the time of a backup",
        ));
    }

    // A restore gives each object a new modification time, which says nothing about the times before that restore.
    let until = params.time.unwrap_or(Timestamp::MAX);
    let mut later = files
        .status
        .backups
        .iter()
        .filter(|later| read_at(later) > until);
    let is_restored_since = later.clone().any(|later| later.replaced_at.is_some());

    Ok(Some(Additions {
        until,
        next_backup: later.next().cloned(),
        current_uid: (!is_restored_since).then(|| storage_uid(files).clone()),
        restores_deleted,
    }))
}

/// The UID of the copy that the operation with this UID fills.
fn copy_uid<K: BucketBacked>(operation_uid: &str) -> String {
    let prefix = if task::is_bucket::<K>() { "b-" } else { "" };
    format!("{prefix}{operation_uid}")
}

fn choose_backup<'a, K: BucketBacked>(
    files: &'a Object<K>,
    params: &RestoreApplication,
) -> ApiResult<&'a FileBackup> {
    let noun = K::FIELD;
    if params.source.is_some() || params.only.is_some() {
        return Err(rejected(format!(
            "a {noun} is restored only in place, and together with all units; add --keep-{noun}"
        )));
    }

    let time = params.time.unwrap_or(Timestamp::MAX);
    // A backup that was read after the restored time lacks the objects that were deleted meanwhile.
    let mut earlier = files
        .status
        .backups
        .iter()
        .filter(|backup| backup.time <= time);
    let last = earlier
        .clone()
        .rfind(|backup| backup.time == time || read_at(backup) <= time)
        .or_else(|| earlier.next_back());

    match last {
        None => Err(rejected(format!(
            "the {noun} has no backup from that time or earlier; choose a later time, or add --keep-{noun}"
        ))),
        Some(backup)
            if backup
                .replaced_at
                .is_some_and(|replaced_at| replaced_at < time) =>
        {
            Err(rejected(format!(
                "the {noun} has no backup between its last restore and that time; choose the time of a backup"
            )))
        }
        Some(backup) => Ok(backup),
    }
}

pub(crate) async fn run<K: BucketBacked>(
    ctx: &mut Context,
    params: &RestoreApplication,
    step: VolumeStep,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    if step == VolumeStep::Restore {
        final_backup(&ctx.cluster, params)?;
    }

    let stored = ctx
        .cluster
        .resources
        .get::<K>(params.application.as_str())
        .await?;
    let Some(mut files) = stored else {
        return Ok(Progress::Done);
    };

    let copy = copy_uid::<K>(&operation.metadata.uid);
    let is_staged = files.status.inactive_copies.get(&copy) == Some(&BucketPhase::Pending);
    let is_switched = *storage_uid(&files) == copy;
    let (event, reason) = match step {
        VolumeStep::Restore if is_staged => return fill(ctx, params, &files, operation).await,
        VolumeStep::Restore
            if files_of::<K>(&ctx.cluster.unguarded_snapshot(), params).is_some() =>
        {
            files
                .status
                .inactive_copies
                .insert(copy, BucketPhase::Pending);
            let reason = format!("the backup of the {} is being copied", K::FIELD);
            ("restoring", reason)
        }
        VolumeStep::Switch if is_staged => {
            let store = ctx.cluster.require::<ObjectStoreSpec>(OBJECT_STORE).await?;
            switch(&mut files, copy, &store);
            let reason = format!("the restored copy replaces the {}", K::FIELD);
            ("switching", reason)
        }
        VolumeStep::Switch if is_switched => {
            return await_writers(&ctx.cluster, params, &files, operation).await;
        }
        VolumeStep::Archive if is_switched => return archive_replaced(ctx, files, operation).await,
        VolumeStep::Restore | VolumeStep::Switch | VolumeStep::Archive => {
            return Ok(Progress::Done);
        }
    };

    // A waiting step commits its writes only together with a change of the operation.
    operation.status.log(event, reason, ctx.cluster.now());

    ctx.txn.save(&files)?;
    Ok(Progress::Waiting)
}

/// Makes `copy` the active copy. The replaced copy awaits its backup, unless it was lost with an earlier store.
pub(super) fn switch<K: BucketBacked>(
    files: &mut Object<K>,
    copy: String,
    store: &Object<ObjectStoreSpec>,
) {
    let replaced = storage_uid(files).clone();
    let status = &mut files.status;
    status.inactive_copies.remove(&copy);
    if status.is_lost(store) {
        let others = status.inactive_copies.values_mut();
        others.for_each(|phase| *phase = BucketPhase::Erasing);
        (status.replaced_copy, status.backup_failure) = (None, None);
    } else {
        status.replaced_copy = Some(replaced.clone());
        status.inactive_copies.insert(replaced, BucketPhase::Active);
    }

    status.set_store(store);
    status.active_copy = Some(copy);
    status.backup_scheduled_at = None;
}

/// Discards the copy of a restore that has failed before its switch.
pub(crate) async fn undo<K: BucketBacked>(
    ctx: &mut Context,
    params: &RestoreApplication,
) -> ApiResult<()> {
    let stored = ctx
        .cluster
        .resources
        .get::<K>(params.application.as_str())
        .await?;
    if let Some(mut files) = stored
        && let Some(phase @ BucketPhase::Pending) = files
            .status
            .inactive_copies
            .get_mut(&copy_uid::<K>(&ctx.operation_uid))
    {
        *phase = BucketPhase::Erasing;
        ctx.txn.save(&files)?;
    }
    Ok(())
}

async fn fill<K: BucketBacked>(
    ctx: &Context,
    params: &RestoreApplication,
    files: &Object<K>,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let (backup, sources) = plan(&ctx.cluster, files, params)?;
    let result = describe_result(files, params, &backup, &sources);
    let backup_time = backup.time;
    let action = VolumeAction::Restore(backup);
    let has_choice =
        params.omit_deleted_objects || restores_deleted(&ctx.cluster.unguarded_snapshot(), params);
    let Outcome::Done(deleted) = task::poll_for::<K, Option<u64>>(
        &ctx.cluster,
        operation,
        files,
        &copy_uid::<K>(&operation.metadata.uid),
        action,
        sources,
    )
    .await?
    else {
        return Ok(Progress::Waiting);
    };

    let deleted = deleted.unwrap_or_default();
    if deleted > 0 && !has_choice {
        return Err(rejected(format!(
            "the bucket's backup of {backup_time} has objects ({deleted} in all) that were deleted before or after the restored time; add --restore-deleted-objects to bring them back, --omit-deleted-objects to leave them out, or --keep-bucket to leave the bucket as it is"
        )));
    }

    // After the switch, a silent gateway would keep the application closed, and a silent host would keep its old processes.
    if task::is_bucket::<K>() {
        let store = ctx.cluster.require::<ObjectStoreSpec>(OBJECT_STORE).await?;
        let is_silent =
            |host: &&HostId| work_report(&ctx.cluster, host).is_none() && !is_fenced(params, host);
        let application = ctx.cluster.require::<ApplicationSpec>(files.id()).await?;
        let own_hosts = application.status.placement.keys();

        if let Some(host) = store.serving_hosts().chain(own_hosts).find(is_silent) {
            let reason = format!(
                "waiting for {host}, which can write to the bucket; if that host is powered off, cancel this operation, and start it again with --fenced"
            );
            return Ok(wait(operation, reason, ctx.cluster.now()));
        }
    }

    operation.status.log("restored", result, ctx.cluster.now());
    if deleted > 0 {
        let reason = format!("objects that were deleted since that backup: {deleted}");
        operation.status.log("restored", reason, ctx.cluster.now());
    }
    Ok(Progress::Done)
}

fn is_fenced(params: &RestoreApplication, host: &HostId) -> bool {
    params.fenced.iter().any(|name| name == host.as_str())
}

/// Waits until no host can write to the replaced copy, so that no write after the restore is lost with that copy.
async fn await_writers<K: BucketBacked>(
    cluster: &Cluster,
    params: &RestoreApplication,
    files: &Object<K>,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let store = cluster.require::<ObjectStoreSpec>(OBJECT_STORE).await?;
    let application = cluster.require::<ApplicationSpec>(files.id()).await?;
    let holder = application.status.singleton.and_then(|status| status.host);

    for host in store.serving_hosts() {
        let may_write = match work_report(cluster, host).and_then(|report| report.storage.clone()) {
            Some(report) => files
                .status
                .inactive_copies
                .keys()
                .any(|uid| report.mountable.contains(uid)),
            None if task::is_bucket::<K>() => !is_fenced(params, host),
            None => holder.as_ref() == Some(host),
        };

        if may_write {
            return Ok(wait(
                operation,
                format!("waiting for {host} to release the replaced files"),
                cluster.now(),
            ));
        }
    }
    Ok(Progress::Done)
}

/// Archives the copy that this restore has replaced. A failure is only a warning, because the restore has taken effect.
async fn archive_replaced<K: BucketBacked>(
    ctx: &mut Context,
    files: Object<K>,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let Some(uid) = files.status.replaced_copy.clone() else {
        return Ok(Progress::Done);
    };

    match archive(ctx, files, uid, operation).await {
        Err(error) if error.0.status < 500 => {
            let reason = format!(
                "the replaced files stay in the object store until `dujiang app backup` succeeds, because their backup failed: {}",
                error.0.detail
            );
            operation.status.log("warning", reason, ctx.cluster.now());
            Ok(Progress::Done)
        }
        result => result,
    }
}

/// Backs up the replaced copy `uid`, and then has the copy erased. The step keeps waiting, so that the change is committed.
pub(super) async fn archive<K: BucketBacked>(
    ctx: &mut Context,
    mut files: Object<K>,
    uid: String,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let now = ctx.cluster.now();
    let Outcome::Done(backup) = task::poll(
        &ctx.cluster,
        operation,
        &files,
        &uid,
        VolumeAction::BackUp,
        Sources::default(),
    )
    .await?
    else {
        return Ok(Progress::Waiting);
    };

    // The backup stands for the time in which the application was closed, to which a second restore can return. If a
    // later backup operation archives the copy, the backup has the present time instead.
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

    files.status.backups.extend(backup);
    files.status.replaced_copy.take_if(|copy| *copy == uid);
    files
        .status
        .inactive_copies
        .insert(uid, BucketPhase::Erasing);
    ctx.txn.save(&files)?;
    Ok(Progress::Waiting)
}
