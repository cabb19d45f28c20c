//! Provisions volumes and snapshots. A machine's reconciler mounts the volumes.

use dujiang_api::Object;
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::Allocation;
use dujiang_iaas::backups::Disk;
use dujiang_iaas::kinds::{ProvisionState, ProvisionStatus, SnapshotSpec, VolumeSpec};
use reqwest::Method;
use serde_json::{Value, json};

use super::context::{Context, Outcome, Progress, UID_KEY, require_new};
use super::{backup, restore};
use crate::incus::{self, Incus, target, text};

pub(super) async fn reconcile_volume(
    ctx: &Context,
    volume: &Object<VolumeSpec>,
) -> ApiResult<Outcome> {
    let disk = Disk::of_volume(volume);
    let mut status = volume.status.clone();
    status.backed_up_at = disk.backed_up_at(&ctx.inventory);
    backup::schedule(ctx, disk).await?;

    let result = Box::pin(converge_volume(ctx, volume, &mut status)).await;
    ctx.record(volume, status, result).await
}

async fn converge_volume(
    ctx: &Context,
    volume: &Object<VolumeSpec>,
    status: &mut ProvisionStatus,
) -> incus::Result<Progress> {
    if !ctx.inventory.has_shared_storage(&status.pool) {
        ctx.require_host(status)?;
    }

    let incus = ctx.engine(&status.pool)?;
    let path = format!("{}/{}", incus.volumes(), volume.id());
    let size = format!("{}GiB", volume.spec.size_gib);

    // Without `security.shifted`, a snapshot is unreadable in a container with another ID map.
    let config = json!({UID_KEY: volume.metadata.uid, "size": size, "security.shifted": "true"});

    // A move between members drops the volume's configuration, including its UID.
    if status.provisioned.is_some()
        && ctx.is_clustered(&status.pool)
        && incus
            .find(&path)
            .await?
            .is_some_and(|actual| actual["config"][UID_KEY].is_null())
    {
        incus
            .run(Method::PATCH, &path, &json!({"config": config}))
            .await?;
    }

    let found = restore::find_complete(&incus, Disk::of_volume(volume)).await?;
    let waiting = |state, reason: &str| Ok(Progress::Waiting(state, reason.to_owned()));
    if ctx.is_purgeable(&volume.metadata, status) {
        if found.is_some_and(|actual| {
            actual["used_by"]
                .as_array()
                .is_some_and(|users| !users.is_empty())
        }) {
            return waiting(ProvisionState::Deleted, "waiting until it is unmounted");
        }
        return incus.delete(&path).await.map(|()| Progress::Purged);
    }

    let machine = if volume.metadata.deleted_at.is_none() {
        volume.spec.machine()
    } else {
        None
    };
    let machine = machine.and_then(|name| ctx.inventory.machines.get(name));
    let member = if ctx.is_clustered(&status.pool) {
        machine.and_then(|machine| machine.status.member.as_deref())
    } else {
        None
    };
    let actual = if let Some(actual) = found {
        actual
    } else {
        require_new(status)?;
        let body = json!({"name": volume.id(), "content_type": "filesystem", "config": config});
        if volume.spec.restore_from.is_some() {
            Box::pin(restore::run(ctx, Disk::of_volume(volume), member, body)).await?;
        } else {
            let collection = format!("{}{}", incus.volumes(), target(member));
            incus.run(Method::POST, &collection, &body).await?;
        }

        incus.get(&path).await?
    };

    if status.provisioned.is_none() {
        require_declared_mounts(&incus, volume, &actual).await?;
    }

    if actual["config"]["size"] != size {
        incus
            .run(Method::PATCH, &path, &json!({"config": {"size": size}}))
            .await?;
    }

    status.provisioned = Some(Allocation::storage(volume.spec.size_gib));
    let is_unused = actual["used_by"].as_array().is_none_or(Vec::is_empty);
    let location = text(&actual["location"]).to_owned();
    if is_unused && !location.is_empty() && member.is_some_and(|member| member != location) {
        let body = json!({
            "name": volume.id(),
            "pool": incus.spec.storage_pool,
            "migration": true,
            "source": {"location": location},
        });
        incus
            .run(Method::POST, &format!("{path}{}", target(member)), &body)
            .await?;

        // The migration operation only starts further operations, which copy the data.
        incus.wait_until_idle(&path).await?;
        return waiting(ProvisionState::Available, "moving to the machine's host");
    }

    // A volume in remote storage has no location, and is local to every member.
    status.member = ctx
        .location(&status.pool, &actual)
        .filter(|name| !name.is_empty())
        .or(member.map(str::to_owned));

    if mounted_by(&actual).eq(machine.map(|machine| machine.id())) {
        return Ok(Progress::Ready(ProvisionState::Available));
    }

    waiting(
        ProvisionState::Available,
        "waiting for the machine's mounts to change",
    )
}

/// The names of the instances that mount a volume, taken from `actual`, the volume's description in Incus.
fn mounted_by(actual: &Value) -> impl Iterator<Item = &str> {
    let users = actual["used_by"].as_array().into_iter().flatten();
    users.filter_map(|user| {
        text(user)
            .split('?')
            .next()?
            .strip_prefix("/1.0/instances/")
    })
}

/// Fails if a volume that already exists in Incus is mounted in another machine or at another path than its new record
/// specifies. Taking over such an orphan would unmount it, and programs would go on writing to the empty mount point.
async fn require_declared_mounts(
    incus: &Incus,
    volume: &Object<VolumeSpec>,
    actual: &Value,
) -> incus::Result<()> {
    for machine in mounted_by(actual) {
        let instance = incus.get(&format!("/instances/{machine}")).await?;
        let path = text(&instance["devices"][volume.id()]["path"]);

        let declared = volume.spec.attachment.as_ref();
        if !declared.is_some_and(|mount| mount.machine == machine && mount.path == path) {
            return Err(incus::Error::failed(format!(
                "the volume is still mounted at {path} in {machine}; attach it there to adopt it"
            )));
        }
    }

    Ok(())
}

/// The Incus API path of the instance or volume of which `snapshot` is a snapshot.
pub(crate) fn source_path(incus: &Incus, snapshot: &SnapshotSpec) -> String {
    let collection = if snapshot.machine.is_some() {
        "/instances".to_owned()
    } else {
        incus.volumes()
    };
    format!("{collection}/{}", snapshot.source().1)
}

/// The name of a snapshot in Incus, which is the UID of its resource. Incus snapshots have no configuration of their
/// own that could hold the UID.
pub(crate) fn snapshot_name(snapshot: &Object<SnapshotSpec>) -> &str {
    &snapshot.metadata.uid
}

pub(super) async fn reconcile_snapshot(
    ctx: &Context,
    snapshot: &Object<SnapshotSpec>,
) -> ApiResult<Outcome> {
    let mut status = snapshot.status.clone();
    let result = converge_snapshot(ctx, snapshot, &mut status).await;
    ctx.record(snapshot, status, result).await
}

async fn converge_snapshot(
    ctx: &Context,
    snapshot: &Object<SnapshotSpec>,
    status: &mut ProvisionStatus,
) -> incus::Result<Progress> {
    let incus = ctx.engine(&status.pool)?;
    let (plural, id) = snapshot.spec.source();
    if let Some((_, source)) = ctx.inventory.workload(plural, id) {
        status.member.clone_from(&source.member);
        ctx.require_host(source)?;
    }

    let name = snapshot_name(snapshot);
    let collection = format!("{}/snapshots", source_path(&incus, &snapshot.spec));
    let path = format!("{collection}/{name}");
    if ctx.is_purgeable(&snapshot.metadata, status) {
        return incus.delete(&path).await.map(|()| Progress::Purged);
    }

    if incus.find(&path).await?.is_none() {
        require_new(status)?;
        incus
            .run(Method::POST, &collection, &json!({"name": name}))
            .await?;
    }

    status.provisioned = Some(status.requested);
    Ok(Progress::Ready(ProvisionState::Available))
}
