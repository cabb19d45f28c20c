//! Creates an instance or a volume from a backup.
//!
//! An export holds the old configuration, whose network and volumes may not exist here. Incus reads the first
//! `index.yaml` of an archive and the last `backup.yaml`, so the stream gets a new one at its start or end.

use std::sync::{Arc, OnceLock};

use dujiang_api::error::chain;
use dujiang_iaas::backups::{Disk, DiskBackup};
use dujiang_iaas::kinds::{MachineType, PoolMemberState};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use reqwest::{Body, Method, header};
use serde_json::{Value, json};

use super::context::{Context, find_owned};
use crate::backup_objects::{self, BackupObjects};
use crate::incus::{self, Error, Incus, TRANSFER_TIMEOUT, target, text};

/// Marks an engine object until its import is known to have succeeded. Incus lists a volume before it is unpacked.
const PARTIAL_KEY: &str = "user.dujiang.partial";
/// The keys that describe the content of a disk: the owners of its files, and that cloud-init has run.
const INHERITED_KEYS: [&str; 3] = [
    "volatile.last_state.idmap",
    "volatile.idmap.last",
    "volatile.cloud-init.instance-id",
];
/// The two zero blocks that end a tar archive.
const TAR_TRAILER_BYTES: usize = 1024;

type Chunks = BoxStream<'static, Result<Vec<u8>, backup_objects::Error>>;

/// Reads a disk's engine object, after deleting what an interrupted restore has left.
pub(super) async fn find_complete(incus: &Incus, disk: Disk<'_>) -> incus::Result<Option<Value>> {
    let path = incus.disk_path(disk);
    if disk.is_restoring() {
        incus.wait_until_idle(&path).await?;
    }

    match find_owned(incus, &path, disk.metadata).await? {
        Some(object) if disk.is_restoring() && object["config"][PARTIAL_KEY] == "true" => {
            incus.delete(&path).await.map(|()| None)
        }
        found => Ok(found),
    }
}

/// Imports the backup that `disk` names, optionally on a given member. `definition` is the body of an ordinary creation.
pub(super) async fn run(
    ctx: &Context,
    disk: Disk<'_>,
    member: Option<&str>,
    mut definition: Value,
) -> incus::Result<()> {
    let (backup, content) = disk
        .restore_from
        .and_then(|id| ctx.inventory.disk_backups.get(id))
        .filter(|backup| backup.status.origin == disk.status.origin)
        .and_then(|backup| Some((backup, backup.status.content.as_ref()?)))
        .ok_or_else(|| Error::failed("its backup does not exist any more"))?;

    // This keeps a retry from transferring a damaged backup again.
    let objects = BackupObjects::open(&ctx.cluster, &backup.metadata.uid).await?;
    if let Err(error) = objects.check(content).await {
        return Err(report(ctx, backup, error).await);
    }

    let description = objects.clone().get(content.clone(), 0).await?;
    let source: Value =
        serde_json::from_slice(&description).map_err(|_| backup_objects::Error::Damaged(0))?;
    definition["architecture"] = source["architecture"].clone();
    definition["config"][PARTIAL_KEY] = json!("true");
    for key in INHERITED_KEYS {
        if let Some(value) = source["config"].get(key) {
            definition["config"][key] = value.clone();
        }
    }

    let incus = choose_host(ctx, &disk.status.pool, member, content.bytes).await?;
    let mut metadata = metadata_archive(disk.machine_type, &definition)
        .map_err(|error| Error::failed(error.to_string()))?;
    let (collection, chunks): (String, Chunks) = if disk.machine_type.is_some() {
        let length = content.bytes.saturating_sub(TAR_TRAILER_BYTES as u64);
        let export = objects.read(content.clone(), length);
        (
            "/instances".to_owned(),
            export.chain(stream::iter([Ok(metadata)])).boxed(),
        )
    } else {
        metadata.truncate(metadata.len() - TAR_TRAILER_BYTES);
        let export = objects.read(content.clone(), content.bytes);
        (
            incus.volumes(),
            stream::iter([Ok(metadata)]).chain(export).boxed(),
        )
    };

    // An error aborts the request, and Incus unpacks nothing before it has received all of it.
    let failure = Arc::new(OnceLock::new());
    let request = incus
        .request(Method::POST, &collection)
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header("x-incus-name", disk.metadata.id())
        .header("x-incus-pool", incus.spec.storage_pool.as_str())
        .timeout(TRANSFER_TIMEOUT)
        .body(request_body(chunks, Arc::clone(&failure)));
    let response = request.send().await;
    if let Some(error) = failure.get() {
        return Err(report(ctx, backup, error.clone()).await);
    }

    let response = response.map_err(|error| {
        tracing::warn!(error = chain(&error), "cannot upload a backup");
        Error::failed("the host aborted the upload; it is unreachable, or its storage is full")
    })?;
    incus.wait(incus::operation_id(response).await?).await?;

    let complete = json!({"config": {PARTIAL_KEY: ""}});
    incus
        .run(Method::PATCH, &incus.disk_path(disk), &complete)
        .await
        .map(drop)
}

/// A body that keeps its error in `failure`, because the HTTP client hides it.
fn request_body(chunks: Chunks, failure: Arc<OnceLock<backup_objects::Error>>) -> Body {
    Body::wrap_stream(chunks.map_err(move |error| failure.get_or_init(|| error).clone()))
}

/// Records damage in the backup's status, so that it no longer counts as a copy.
async fn report(ctx: &Context, backup: &DiskBackup, error: backup_objects::Error) -> Error {
    if let backup_objects::Error::Damaged(number) = error {
        let mark = |stored: &mut DiskBackup| {
            if let Some(content) = &mut stored.status.content {
                content.damaged_object = Some(number);
            }
        };

        if let Err(error) = Box::pin(ctx.update(backup, mark)).await {
            tracing::warn!(error = error.0.detail, "cannot mark a backup as damaged");
        }
    }

    error.into()
}

/// Connects to the `required` member, or to the online one with the most free storage. Incus imports an instance on
/// the member that receives the request.
async fn choose_host(
    ctx: &Context,
    pool: &str,
    required: Option<&str>,
    bytes: u64,
) -> incus::Result<Incus> {
    let mut incus = ctx.engine(pool)?;
    let mut best: Option<(u64, Option<&str>)> = None;
    for (name, state) in &ctx.pool(pool)?.status.members {
        if *state != PoolMemberState::Online || required.is_some_and(|member| member != name) {
            continue;
        }

        let member = ctx.is_clustered(pool).then_some(name.as_str());
        let path = format!(
            "/storage-pools/{}/resources{}",
            incus.spec.storage_pool,
            target(member)
        );
        let space = incus.get(&path).await?["space"].take();
        let total = space["total"].as_u64().unwrap_or_default();
        let used = space["used"].as_u64().unwrap_or_default();
        best = best.max(Some((total.saturating_sub(used), member)));
    }

    let (free, member) =
        best.ok_or_else(|| Error::failed(format!("pool {pool} has no online host for it")))?;

    incus.require_staging_volume(member).await?;
    if free < bytes {
        let needed_mib = bytes.div_ceil(1 << 20);
        return Err(Error::failed(format!(
            "the storage of pool {pool} is full, and the backup needs {needed_mib} MiB; ask an operator for more capacity"
        )));
    }

    if let Some(member) = member {
        let member = incus.get(&format!("/cluster/members/{member}")).await?;
        text(&member["url"]).clone_into(&mut incus.spec.url);
    }
    Ok(incus)
}

/// A tar archive with the one file from which Incus takes the configuration. JSON is valid YAML.
fn metadata_archive(
    machine_type: Option<MachineType>,
    definition: &Value,
) -> std::io::Result<Vec<u8>> {
    let instance = json!({"container": definition, "volume": {}});
    let (path, document) = match machine_type {
        Some(MachineType::Container) => ("backup/container/backup.yaml", instance),
        Some(MachineType::VirtualMachine) => ("backup/virtual-machine/backup.yaml", instance),
        None => (
            "backup/index.yaml",
            json!({"type": "custom", "optimized": false, "config": {"volume": definition}}),
        ),
    };

    let mut archive = tar::Builder::new(Vec::new());
    incus::append_file(&mut archive, path, &document.to_string())?;
    archive.into_inner()
}
