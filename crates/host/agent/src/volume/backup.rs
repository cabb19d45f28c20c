//! Copies a volume's disk image to or from its restic repository.

use std::io;
use std::sync::Arc;

use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::storage::replicated_volume::MARKER_FILE;
use dujiang_assignment::volume_task::{VolumeAction, VolumeTask};
use dujiang_assignment::{StorageAssignment, VolumeState};
use futures_util::future::try_join_all;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::bucket::{BLOCK_BYTES, CONCURRENCY, VolumeBucket, block_name};
use super::objects;
use super::restic::Restic;
use super::snapshot::Snapshot;
use crate::options::Options;
use dujiang_client::tasks::{TaskError, TaskHandle};

/// Runs the task of a volume or a bucket, until the task is done or withdrawn.
pub(crate) async fn run_task(
    options: &Options,
    store: Option<Arc<StorageAssignment>>,
    request: &VolumeTask,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    tokio::select! {
        result = Box::pin(execute(options, store.as_deref(), request)) => Ok(result?),
        () = task.withdrawn() => Err("the task was withdrawn".into()),
    }
}

async fn execute(
    options: &Options,
    store: Option<&StorageAssignment>,
    task: &VolumeTask,
) -> io::Result<Value> {
    let assigned = store.and_then(|store| store.buckets.get(&task.bucket_uid));
    let is_bucket = assigned.is_some_and(|assigned| assigned.volume_of.is_none());
    let open_volume = || VolumeBucket::new(store, &options.host, &task.bucket_uid);

    match &task.action {
        VolumeAction::BackUp if is_bucket => {
            return Ok(json!(objects::back_up(options, task).await?));
        }
        VolumeAction::BackUp => {
            let bucket = open_volume()?;
            if bucket.get(MARKER_FILE).await?.is_some() {
                let backup = back_up(&bucket, task).await;
                bucket.remove_snapshots().await?;
                return Ok(json!(backup?));
            }
        }
        VolumeAction::Restore(backup) if is_bucket => {
            return Ok(json!(objects::restore(options, task, backup).await?));
        }
        VolumeAction::Restore(backup) => restore(&open_volume()?, task, backup).await?,
        VolumeAction::Forget(backups) => {
            for backup in backups {
                Restic::new(task, backup.key_version)
                    .await?
                    .forget(&backup.id)
                    .await?;
            }
        }
    }
    Ok(Value::Null)
}

/// The numbers of an image's blocks, in groups that are transferred together.
fn batches(size_bytes: u64) -> impl Iterator<Item = std::ops::Range<u64>> {
    let count = size_bytes / BLOCK_BYTES as u64;
    (0..count)
        .step_by(CONCURRENCY)
        .map(move |first| first..count.min(first + CONCURRENCY as u64))
}

async fn back_up(bucket: &VolumeBucket, task: &VolumeTask) -> io::Result<FileBackup> {
    let key_version = task.passwords.active().number;
    let restic = Restic::new(task, key_version).await?;
    restic.prepare().await?;

    let snapshot_id = uuid::Uuid::new_v4().to_string();
    let snapshot = &Snapshot::begin(bucket, &snapshot_id).await?;
    let time = Timestamp::now();
    let bytes = snapshot.state.size_bytes;

    let id = restic
        .back_up(|mut input| async move {
            for batch in batches(bytes) {
                let blocks = try_join_all(batch.map(|number| snapshot.block(number))).await?;
                input.write_all(&blocks.concat()).await?;
            }
            snapshot.verify().await
        })
        .await?;

    Ok(FileBackup {
        id,
        time,
        bytes,
        replaced_at: None,
        read_at: None,
        key_version,
    })
}

async fn restore(bucket: &VolumeBucket, task: &VolumeTask, backup: &FileBackup) -> io::Result<()> {
    let restic = Restic::new(task, backup.key_version).await?;
    restic
        .dump(&backup.id, |mut output| async move {
            let zeros = vec![0; BLOCK_BYTES];
            for batch in batches(backup.bytes) {
                let mut writes = Vec::new();
                for number in batch {
                    let mut block = zeros.clone();
                    output.read_exact(&mut block).await?;
                    if block != zeros {
                        writes.push(async move { bucket.put(&block_name(number), &block).await });
                    }
                }
                try_join_all(writes).await?;
            }
            Ok(())
        })
        .await?;

    bucket
        .put_state(&VolumeState {
            size_bytes: backup.bytes,
            ..VolumeState::default()
        })
        .await?;
    bucket.put(MARKER_FILE, &[]).await
}
