//! Restores an Incus instance or volume from a disk backup.
//!
//! The backed-up export holds the old configuration, whose network and volumes may not exist at the destination. The
//! new configuration is therefore sent in extra tar entries before the export, which avoids decompressing and rewriting
//! the whole archive.

use std::io;
use std::sync::{Arc, OnceLock};

use dujiang_iaas::backups::{Disk, DiskBackup};
use dujiang_iaas::kinds::{DiskBackupContent, PoolMemberState};
use dujiang_types::error::chain;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use reqwest::{Body, Method, header};
use serde_json::{Value, json};

use super::context::{Context, find_owned};
use crate::backup_objects::{self, BackupObjects};
use crate::incus::{self, Error, Incus, TRANSFER_TIMEOUT, target, text};
use crate::zstd;

/// The Incus configuration key that marks an instance or volume as incomplete until its restore from a backup has
/// succeeded. The mark is needed because Incus lists a volume before it is unpacked.
const PARTIAL_KEY: &str = "user.dujiang.partial";
/// The Incus configuration keys that a restored disk inherits from its backup, because they describe the content: the
/// ID mapping of its files, whether cloud-init has run, and the firmware that its boot loader needs. A key in the new
/// definition takes precedence.
const INHERITED_KEYS: [&str; 5] = [
    "security.csm",
    "security.secureboot",
    "volatile.last_state.idmap",
    "volatile.idmap.last",
    "volatile.cloud-init.instance-id",
];
/// How many bytes at the start of an export are decompressed to find the instance's configuration.
const HEAD_BYTES: u64 = 1 << 20;
const TAR_BLOCK_BYTES: u64 = 512;

type Chunks = BoxStream<'static, Result<Vec<u8>, backup_objects::Error>>;

/// Reads the Incus instance or volume of `disk`, or returns `None` if there is none. An incomplete object from an
/// interrupted restore is deleted, and counts as missing.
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

/// Creates the Incus instance or volume of `disk` by restoring the backup that its spec names. `member` is the host to
/// use, or `None` for the one with the most free storage. `definition` is the request body that would create the object
/// without a backup, and replaces the backed-up configuration.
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

    let objects = BackupObjects::open(&ctx.cluster, &backup.metadata.uid).await?;
    let (description, first_chunk) = match read_start(&objects, content).await {
        Ok(start) => start,
        Err(error) => return Err(report(ctx, backup, error).await),
    };

    let source: Value =
        serde_json::from_slice(&description).map_err(|_| backup_objects::Error::Damaged(0))?;
    definition["architecture"] = source["architecture"].clone();
    definition["config"][PARTIAL_KEY] = json!("true");
    for key in INHERITED_KEYS {
        if let Some(value) = source["config"].get(key)
            && definition["config"][key].is_null()
        {
            definition["config"][key] = value.clone();
        }
    }

    let incus = choose_host(ctx, &disk.status.pool, member, content.bytes).await?;
    let (collection, prefix) = if disk.machine_type.is_some() {
        let head = zstd::decompress_start(first_chunk, HEAD_BYTES).await?;
        ("/instances".to_owned(), instance_prefix(head, &definition)?)
    } else {
        (incus.volumes(), volume_prefix(&definition)?)
    };
    let prefix = zstd::compress(prefix).await?;
    let chunks: Chunks = stream::iter([Ok(prefix)])
        .chain(objects.read(content.clone()))
        .boxed();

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

/// Checks that a backup is complete, and returns its description (object 0) and first chunk. The check keeps a retry
/// from transferring a backup that is known to be damaged.
async fn read_start(
    objects: &BackupObjects,
    content: &DiskBackupContent,
) -> Result<(Vec<u8>, Vec<u8>), backup_objects::Error> {
    objects.check(content).await?;
    let description = objects.clone().get(content.clone(), 0).await?;
    Ok((description, objects.clone().get(content.clone(), 1).await?))
}

/// Streams `chunks` as a request body, and saves the stream's first error in `failure`, because the HTTP client hides
/// that error.
fn request_body(chunks: Chunks, failure: Arc<OnceLock<backup_objects::Error>>) -> Body {
    Body::wrap_stream(chunks.map_err(move |error| failure.get_or_init(|| error).clone()))
}

/// Converts an error from reading a backup. If the backup is damaged, also records the damaged object in the backup's
/// status, so that the backup no longer counts as usable.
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

/// Returns a client for the pool member on which a backup will be restored: the `required` member, or else the online
/// one with the most free storage. Incus imports an instance on the member that receives the request. Fails if that
/// member has fewer than `bytes` free.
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

/// Builds the tar entry that is sent before a volume's backup, so that the restored volume gets the configuration
/// `definition`. Incus reads only the first `index.yaml`, and JSON is valid YAML.
fn volume_prefix(definition: &Value) -> io::Result<Vec<u8>> {
    let index = json!({"type": "custom", "optimized": false, "config": {"volume": definition}});
    let mut archive = tar::Builder::new(Vec::new());
    incus::append_file(&mut archive, "backup/index.yaml", &index.to_string())?;
    Ok(archive.get_ref().clone())
}

/// Builds the tar entries that are sent before an export to replace the instance's configuration. Incus uses the last
/// `backup.yaml` that it unpacks.
///
/// The prefix consists of the export's entries up to and including `backup.yaml`, then the new `backup.yaml`, and then
/// the header of a file that Incus ignores. The export's own first entries, with the old configuration, become the
/// content of that ignored file.
fn instance_prefix(mut head: Vec<u8>, definition: &Value) -> io::Result<Vec<u8>> {
    let (path, end) = find_configuration(&head)?;
    head.truncate(usize::try_from(end).map_err(io::Error::other)?);

    let configuration = json!({"container": definition, "volume": {}});
    let mut archive = tar::Builder::new(head);
    incus::append_file(&mut archive, &path, &configuration.to_string())?;
    archive.append_data(&mut incus::tar_header(end), "backup/skipped", io::empty())?;
    Ok(archive.get_ref().clone())
}

/// Finds the instance's configuration file `backup.yaml` in `head`, the decompressed start of an Incus export. Returns
/// the file's path, and the byte offset of the next tar entry.
fn find_configuration(head: &[u8]) -> io::Result<(String, u64)> {
    let mut archive = tar::Archive::new(head);
    for entry in archive.entries()? {
        let entry = entry?;
        let path = entry.path()?.display().to_string();
        if matches!(
            path.as_str(),
            "backup/container/backup.yaml" | "backup/virtual-machine/backup.yaml"
        ) {
            let end = entry.raw_file_position() + entry.size();
            return Ok((path, end.next_multiple_of(TAR_BLOCK_BYTES)));
        }
    }

    Err(io::Error::other("the export has no configuration"))
}
