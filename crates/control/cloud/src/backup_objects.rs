//! Streams a disk backup to and from the control plane's repository, in bounded memory (ADR 0120).
//!
//! The objects are `disks/UID/ATTEMPT-NUMBER`. Object 0 describes the instance, and the others are consecutive chunks of
//! Incus's export. The cipher authenticates each with its name and the record holds the size, so a chunk cannot be
//! changed, moved or dropped unnoticed.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::error::chain;
use dujiang_api::keys::KeyName;
use dujiang_api::protocol::Secret;
use dujiang_apiserver::archive::{Archive, ArchiveState};
use dujiang_backup::cipher;
use dujiang_cluster::Cluster;
use dujiang_iaas::kinds::DiskBackupContent;
use dujiang_pki::RootKeys;
use futures_util::TryStreamExt as _;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::task::{JoinError, JoinSet, spawn_blocking};
use tokio::time::timeout;
use tokio_util::io::StreamReader;

use crate::incus::{self, Engines};
use crate::lz4_frame::{self, BLOCK_BYTES, Block};

/// Chunks that one transfer encrypts, decrypts or moves at a time.
const PARALLEL_CHUNKS: usize = 4;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Tenants read these messages, so they name no path or endpoint of the repository.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "the backup is damaged: object {0} is missing or fails authentication; use another backup"
    )]
    Damaged(u64),
    #[error("the backup repository is unavailable: {0}; ask an operator")]
    Unavailable(String),
    #[error(
        "the backup repository is not ready; an operator finds the cause with `dujiang status`"
    )]
    NotReady,
}

impl From<dujiang_backup::Error> for Error {
    fn from(error: dujiang_backup::Error) -> Self {
        tracing::warn!(error = chain(&error), "cannot access a disk backup");
        Self::Unavailable(match error {
            dujiang_backup::Error::File { source, .. } => source.to_string(),
            other => other.to_string(),
        })
    }
}

impl From<JoinError> for Error {
    fn from(error: JoinError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<Error> for incus::Error {
    fn from(error: Error) -> Self {
        Self::failed(error.to_string())
    }
}

/// Incus reports a failed compressor as a closed pipe, or not at all.
pub(crate) fn incomplete_export() -> incus::Error {
    incus::Error::failed(
        "the export is incomplete, because the host's volume for exports is full or it lacks lz4; ask an operator",
    )
}

/// Runs one read of the export.
async fn receive<T>(read: impl Future<Output = io::Result<T>>) -> incus::Result<T> {
    match timeout(IDLE_TIMEOUT, read).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Err(incomplete_export()),
        Ok(Err(error)) => Err(incus::Error::failed(format!(
            "cannot read the export: {error}"
        ))),
        Err(_) => Err(incus::Error::failed("the export has stalled")),
    }
}

fn chunk_count(bytes: u64) -> u64 {
    bytes.div_ceil(BLOCK_BYTES as u64)
}

fn object_name(content: &DiskBackupContent, number: u64) -> String {
    format!("{}-{number:08}", content.attempt)
}

/// The objects of one backup.
#[derive(Clone)]
pub(crate) struct BackupObjects {
    archive: Arc<Archive>,
    directory: String,
    keys: Arc<RootKeys>,
    /// Whether the archive has accepted the repository. It refuses a directory that only one control host has.
    is_accepted: bool,
}

impl BackupObjects {
    pub(crate) async fn open(cluster: &Cluster, uid: &str) -> Result<Self, Error> {
        let Ok(Some(state)) = ArchiveState::read(cluster).await else {
            return Err(Error::NotReady);
        };

        let archive = Archive::open(cluster, &state).map_err(|_| Error::NotReady)?;
        Ok(Self {
            directory: archive.key(&format!("disks/{uid}")),
            keys: cluster.extension::<Engines>().keys.current(),
            is_accepted: state.repository_revision == archive.resource.metadata.revision,
            archive: Arc::new(archive),
        })
    }

    fn locate(&self, content: &DiskBackupContent, number: u64) -> Result<(String, Secret), Error> {
        let key = format!("{}/{}", self.directory, object_name(content, number));
        let secret = self
            .keys
            .private(KeyName::PlatformSecret, content.key_version);
        Ok((key, secret.ok_or(Error::Damaged(number))?.clone()))
    }

    /// Starts an attempt: deletes the objects of earlier ones, and writes object 0.
    pub(crate) async fn begin(&self, description: Vec<u8>) -> Result<DiskBackupContent, Error> {
        if !self.is_accepted {
            return Err(Error::NotReady);
        }
        self.delete().await?;

        let content = DiskBackupContent {
            attempt: uuid::Uuid::new_v4().simple().to_string(),
            bytes: 0,
            key_version: self.keys.active(KeyName::PlatformSecret).number,
            damaged_object: None,
        };
        self.clone()
            .put(content.clone(), 0, Block::Plain(description))
            .await?;
        Ok(content)
    }

    /// Returns the object's number and uncompressed size.
    async fn put(
        self,
        content: DiskBackupContent,
        number: u64,
        block: Block,
    ) -> Result<(u64, usize), Error> {
        let (key, secret) = self.locate(&content, number)?;
        let name = key.clone();
        let encrypt = move || match block {
            Block::Compressed(data) => cipher::encrypt_block(&secret, &name, &data, BLOCK_BYTES),
            Block::Plain(data) => {
                cipher::encrypt(&secret, &name, &data).map(|object| (object, data.len()))
            }
        };

        let (object, size) = spawn_blocking(encrypt).await??;
        self.archive.repository.put(&key, object, None).await?;
        Ok((number, size))
    }

    /// Reads and authenticates one object.
    pub(crate) async fn get(
        self,
        content: DiskBackupContent,
        number: u64,
    ) -> Result<Vec<u8>, Error> {
        let (key, secret) = self.locate(&content, number)?;
        let object = self.archive.repository.get(&key).await?;
        let object = object.ok_or(Error::Damaged(number))?;

        spawn_blocking(move || cipher::decrypt(&[secret], &key, &object))
            .await?
            .map_err(|_| Error::Damaged(number))
    }

    /// Stores an export durably, and returns its uncompressed size. No write is in flight afterwards, even after an error.
    pub(crate) async fn write(
        &self,
        content: &DiskBackupContent,
        export: reqwest::Response,
        bytes_max: u64,
    ) -> incus::Result<u64> {
        let mut writes = JoinSet::new();
        let result = self
            .write_chunks(content, export, bytes_max, &mut writes)
            .await;
        while writes.join_next().await.is_some() {}
        result
    }

    async fn write_chunks(
        &self,
        content: &DiskBackupContent,
        export: reqwest::Response,
        bytes_max: u64,
        writes: &mut JoinSet<Result<(u64, usize), Error>>,
    ) -> incus::Result<u64> {
        let mut frame = StreamReader::new(export.bytes_stream().map_err(io::Error::other).boxed());
        receive(lz4_frame::read_header(&mut frame)).await?;

        let mut next = receive(lz4_frame::read_block(&mut frame)).await?;
        let mut bytes = 0;
        let mut count = 0;
        while let Some(block) = next {
            count += 1;
            if count > chunk_count(bytes_max) {
                return Err(incus::Error::failed(
                    "the export is much larger than the disk; remove sparse files",
                ));
            }

            writes.spawn(self.clone().put(content.clone(), count, block));
            next = receive(lz4_frame::read_block(&mut frame)).await?;
            while (next.is_none() || writes.len() >= PARALLEL_CHUNKS)
                && let Some(written) = writes.join_next().await
            {
                let (number, size) = written.map_err(Error::from)??;
                let is_last = next.is_none() && number == count;
                if size != BLOCK_BYTES && !is_last {
                    return Err(incus::Error::failed(
                        "the host's lz4 does not write blocks of 4 MiB",
                    ));
                }
                bytes += size as u64;
            }
        }

        Ok(bytes)
    }

    /// The first `length` bytes of the export.
    pub(crate) fn read(
        self,
        content: DiskBackupContent,
        length: u64,
    ) -> BoxStream<'static, Result<Vec<u8>, Error>> {
        let chunks = stream::iter(0..chunk_count(length)).map(move |index| {
            let task = tokio::spawn(self.clone().get(content.clone(), index + 1));
            let remaining = length - index * BLOCK_BYTES as u64;

            async move {
                let mut chunk = task.await??;
                chunk.truncate(usize::try_from(remaining).unwrap_or(usize::MAX));
                Ok::<_, Error>(chunk)
            }
        });

        chunks.buffered(PARALLEL_CHUNKS).boxed()
    }

    /// Checks that all objects exist, and reads the one that a restore found damaged.
    pub(crate) async fn check(&self, content: &DiskBackupContent) -> Result<(), Error> {
        let names = BTreeSet::from_iter(self.archive.repository.list(&self.directory).await?);
        for number in 0..=chunk_count(content.bytes) {
            if !names.contains(&object_name(content, number)) {
                return Err(Error::Damaged(number));
            }
        }

        let suspect = content.damaged_object.unwrap_or(0);
        self.clone().get(content.clone(), suspect).await.map(drop)
    }

    /// Deletes the objects of all attempts.
    pub(crate) async fn delete(&self) -> Result<(), Error> {
        let repository = &self.archive.repository;
        for name in repository.list(&self.directory).await? {
            repository
                .delete(&format!("{}/{name}", self.directory))
                .await?;
        }
        Ok(())
    }
}
