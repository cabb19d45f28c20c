//! Schedules, takes, verifies, locks and purges the backups of machines and volumes.

use std::time::Duration;

use dujiang_control_core::archive::repository_of;
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::Allocation;
use dujiang_iaas::backups::{self, Disk, DiskBackup};
use dujiang_iaas::flow::environment_uid;
use dujiang_iaas::kinds::{DiskBackupContent, ProvisionState, ProvisionStatus};
use dujiang_types::keys::KeyName;
use serde_json::{Value, json};

use super::context::{Context, Outcome, Progress, find_owned};
use crate::backup_objects::{self, BackupObjects, Manifest};
use crate::export::Export;
use crate::incus::{self, Error, Incus, text};

/// How long Incus keeps the temporary export file of a disk backup. The controller normally deletes the file at once,
/// so this applies only if that deletion fails.
const EXPORT_LIFETIME: Duration = Duration::from_secs(48 * 3600);
/// The maximum uncompressed size of an export, as a multiple of the disk's size. This allows for tar headers, but not
/// for huge sparse files.
const EXPANSION_MAX: u64 = 2;

/// Creates the record of a disk's next scheduled backup, if one is due.
pub(super) async fn schedule(ctx: &Context, disk: Disk<'_>) -> ApiResult<()> {
    let now = ctx.cluster.now();
    let keys = ctx.cluster.public_keys();
    if disk.is_due(
        &ctx.inventory,
        keys.active(KeyName::PlatformSecret).number,
        now,
    ) {
        let backup = disk.scheduled_backup(uuid::Uuid::new_v4().to_string(), now);
        Box::pin(ctx.cluster.save(backup)).await?;
    }

    Ok(())
}

pub(super) async fn reconcile(ctx: &Context, backup: &DiskBackup) -> ApiResult<Outcome> {
    let mut status = backup.status.clone();
    let result = Box::pin(converge(ctx, backup, &mut status)).await;
    ctx.record(backup, status, result).await
}

async fn converge(
    ctx: &Context,
    backup: &DiskBackup,
    status: &mut ProvisionStatus,
) -> incus::Result<Progress> {
    let objects = BackupObjects::open(&ctx.cluster, &backup.metadata.uid).await;
    let has_ended =
        ctx.is_purgeable(&backup.metadata, status) || backups::is_obsolete(&ctx.inventory, backup);
    if has_ended && !backups::is_in_use(&ctx.inventory, backup) {
        let content = status.content.as_ref();
        if let Some(until) = content.and_then(|content| content.locked_until)
            && until > ctx.cluster.now()
        {
            return Ok(Progress::Locked(until));
        }

        if !matches!(repository_of(&ctx.cluster), Ok(None)) {
            objects?.delete().await?;
        }
        return Ok(Progress::Purged);
    }

    // The backup may already be complete in the repository: a previous leader may have finished it, or the control
    // store may have been restored to an earlier time.
    if status.content.is_none()
        && let Some(manifest) = objects.clone()?.read_manifest().await?
    {
        *status = manifest.backup.status;
    }

    if status.content.is_none() {
        *status = Box::pin(create(ctx, backup, &objects.clone()?)).await?;
    }

    if let Some(content) = &mut status.content {
        match async { Box::pin(maintain(ctx, backup, &objects?, content)).await }.await {
            Ok(()) => content.damaged_object = None,
            Err(error @ backup_objects::Error::Damaged(number)) => {
                content.damaged_object.get_or_insert(number);
                return Err(error.into());
            }
            Err(error) => return Err(Error::Unknown(error.to_string())),
        }
    }
    Ok(Progress::Ready(ProvisionState::Available))
}

/// Checks a complete backup, renews its Object Lock, and reads the backup back when that is due.
async fn maintain(
    ctx: &Context,
    backup: &DiskBackup,
    objects: &BackupObjects,
    content: &mut DiskBackupContent,
) -> Result<(), backup_objects::Error> {
    objects.check(content).await?;

    let now = ctx.cluster.now();
    if let Some(until) = backups::next_lock(&ctx.inventory, backup, now)
        && objects.lock(until).await?
    {
        content.locked_until = Some(until);
    }

    if backups::needs_verification(content, now) {
        objects.verify(content).await?;
        content.verified_at = Some(now);
    }
    Ok(())
}

/// Takes a backup, reads it back, and writes its manifest. Returns the status of the complete backup.
async fn create(
    ctx: &Context,
    backup: &DiskBackup,
    objects: &BackupObjects,
) -> incus::Result<ProvisionStatus> {
    let disk = Disk::source_of(&ctx.inventory, backup)
        .ok_or_else(|| Error::failed("its source does not exist any more; delete the backup"))?;
    let started_at = ctx.cluster.now();
    let mut content = Box::pin(take(ctx, backup, disk, objects)).await?;
    if let Err(error) = objects.verify(&content).await {
        objects.delete().await?;
        return Err(error.into());
    }
    content.verified_at = Some(ctx.cluster.now());

    let mut complete = backup.clone();
    complete.status.provisioned = Some(Allocation::storage(content.bytes.div_ceil(1 << 30)));
    complete.status.backed_up_at = Some(started_at);
    complete.status.content = Some(content);
    let manifest = Manifest {
        environment_uid: environment_uid(&ctx.inventory, backup.scope()).to_owned(),
        backup: complete,
    };
    objects.write_manifest(&manifest).await?;
    Ok(manifest.backup.status)
}

/// Exports a disk from Incus and streams the export to the repository. The export is always deleted from the host
/// afterwards. After an error, the partial backup is deleted from the repository too.
async fn take(
    ctx: &Context,
    backup: &DiskBackup,
    disk: Disk<'_>,
    objects: &BackupObjects,
) -> incus::Result<DiskBackupContent> {
    ctx.require_host(disk.status)?;
    let incus = ctx.engine(&disk.status.pool)?;
    let path = incus.disk_path(disk);
    let source = find_owned(&incus, &path, disk.metadata).await?;
    let source = source.ok_or_else(|| Error::failed("its source was removed from the engine"))?;

    let member = if ctx.is_clustered(&disk.status.pool) {
        source["location"].as_str()
    } else {
        None
    };
    incus.require_staging_volume(member).await?;

    // Only the driver `dir` enforces no limits. That driver has no atomic snapshots either, and exports the live files.
    let pool = ctx.inventory.pools.get(disk.status.pool.as_str());
    let needs_stop = pool.is_some_and(|pool| !pool.status.disk_limits_enforced);
    let starts = if needs_stop {
        Some(last_starts(&incus, &path, disk).await?)
    } else {
        None
    };

    // A previous leader may have started the same export.
    let name = &backup.metadata.uid;
    let export = format!("{path}/backups/{name}");
    incus.wait_until_idle(&export).await?;
    incus.delete(&export).await?;

    // Without a compressor, Incus hangs forever when the volume for exports is full.
    let request = json!({
        "name": name,
        "instance_only": true,
        "volume_only": true,
        "compression_algorithm": "zstd -1",
        "expires_at": ctx.cluster.now() + EXPORT_LIFETIME,
    });
    let content = objects.begin(source.to_string().into_bytes()).await?;
    let bytes_max = (disk.status.requested.storage_gib << 30) * EXPANSION_MAX;
    let mut download = Export::start(&incus, &path, request);
    let written = Box::pin(objects.write(content, &mut download, bytes_max)).await;

    // Incus cannot cancel an export, so it must end before it is deleted.
    let mut result = download.wait().await.and(written);
    if result.is_ok()
        && let Some(before) = starts
    {
        match last_starts(&incus, &path, disk).await {
            Ok(after) if after == before => {}
            Ok(_) => result = Err(in_use()),
            Err(error) => result = Err(error),
        }
    }
    if let Err(error) = incus.delete(&export).await {
        tracing::warn!(%error, export, "cannot delete an export before it expires");
    }
    if result.is_err() {
        objects.delete().await?;
    }
    result
}

fn in_use() -> Error {
    Error::failed(
        "the storage driver `dir` cannot copy a disk consistently while its machine runs; stop the machine, or ask an operator for a pool with another driver",
    )
}

/// When each machine that has the disk at `path` was last started. Fails unless all these machines are stopped.
async fn last_starts(incus: &Incus, path: &str, disk: Disk<'_>) -> incus::Result<Vec<Value>> {
    let source = incus.get(path).await?;
    if disk.machine_type.is_some() {
        return Ok(vec![last_start(&source)?]);
    }

    let mut starts = Vec::new();
    for machine in machine_paths(&source) {
        starts.push(last_start(&incus.get(&machine).await?)?);
    }
    Ok(starts)
}

fn last_start(instance: &Value) -> incus::Result<Value> {
    if instance["status"] == "Stopped" {
        Ok(instance["last_used_at"].clone())
    } else {
        Err(in_use())
    }
}

/// The paths of the instances to which a volume is attached.
fn machine_paths(volume: &Value) -> Vec<String> {
    let urls = volume["used_by"].as_array().into_iter().flatten();
    urls.filter_map(|url| text(url).strip_prefix("/1.0/instances/"))
        .filter_map(|rest| rest.split(['/', '?']).next())
        .map(|name| format!("/instances/{name}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_files_are_exported_only_while_their_machines_are_stopped() {
        for (status, is_allowed) in [("Stopped", true), ("Running", false), ("Frozen", false)] {
            assert_eq!(last_start(&json!({"status": status})).is_ok(), is_allowed);
        }

        let volume = json!({"used_by": ["/1.0/instances/web?project=a", "/1.0/profiles/default"]});
        assert_eq!(machine_paths(&volume), ["/instances/web"]);
    }
}
