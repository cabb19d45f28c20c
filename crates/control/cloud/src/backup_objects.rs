//! Streams a disk backup to and from the control plane's repository, in bounded memory.
//!
//! The objects are `disks/UID/ATTEMPT-NUMBER`. Object 0 describes the instance, and the others are consecutive chunks of
//! Incus's export. The cipher authenticates each with its name and the record holds their number, so a chunk cannot be
//! changed, moved or dropped unnoticed. `disks/UID/manifest` is written last.
//!
//! Only a complete backup gets an Object Lock, because nobody could delete the locked remains of failed attempts.

use std::collections::BTreeSet;
use std::sync::Arc;

use dujiang_control_core::Cluster;
use dujiang_control_core::archive::{Archive, ArchiveState};
use dujiang_control_core::keys::RepositoryCipher;
use dujiang_iaas::backups::DiskBackup;
use dujiang_iaas::kinds::DiskBackupContent;
use dujiang_types::error::chain;
use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::task::{JoinError, JoinSet, spawn_blocking};

use crate::export::{self, Export};
use crate::incus;
use crate::keys::CloudKeys;
use crate::zstd::{self, Verdict};

/// The directory in the control plane's backup repository that holds the backups of machines and volumes, each in a
/// subdirectory named after the backup's UID.
pub(crate) const DIRECTORY: &str = "disks";
const CHUNK_BYTES: usize = 4 << 20;
/// The maximum number of chunks of one disk backup that are encrypted and uploaded, or downloaded and decrypted, in
/// parallel.
const PARALLEL_CHUNKS: usize = 4;

/// An error in reading or writing a disk backup. Tenants read these messages, so the messages name no path or endpoint
/// of the repository.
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
    #[error("the manifest of the backup is damaged, or its key is unknown")]
    Manifest,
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

fn object_name(content: &DiskBackupContent, number: u64) -> String {
    format!("{}-{number:08}", content.attempt)
}

/// Returns `None` if the object is missing or fails authentication.
async fn decrypt(
    cipher: RepositoryCipher,
    key: String,
    object: Option<Vec<u8>>,
) -> Result<Option<Vec<u8>>, JoinError> {
    spawn_blocking(move || cipher.decrypt(&key, &object?).ok()).await
}

/// The object that is written last to a disk backup in the repository, and so marks the backup as complete. It holds
/// the backup's record, so that a control store that was restored to an earlier time can recreate that record.
#[derive(Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The UID of the backup's environment. The name is not enough, because a later environment of the same name can
    /// have other owners.
    pub(crate) environment_uid: String,
    pub(crate) backup: DiskBackup,
}

/// Reads, writes and deletes the encrypted objects of one disk backup in the repository.
#[derive(Clone)]
pub(crate) struct BackupObjects {
    archive: Arc<Archive>,
    directory: String,
    cipher: RepositoryCipher,
    /// Whether the archive service has accepted the current repository. The service rejects a directory that only one
    /// control host has.
    is_accepted: bool,
}

impl BackupObjects {
    pub(crate) async fn open(cluster: &Cluster, uid: &str) -> Result<Self, Error> {
        let Ok(Some(state)) = ArchiveState::read(cluster).await else {
            return Err(Error::NotReady);
        };

        let archive = Archive::open(cluster, &state).map_err(|_| Error::NotReady)?;
        Ok(Self {
            directory: archive.key(&format!("{DIRECTORY}/{uid}")),
            cipher: CloudKeys::of(cluster).repository_cipher(),
            is_accepted: state.repository_revision == archive.resource.metadata.revision,
            archive: Arc::new(archive),
        })
    }

    fn locate(
        &self,
        content: &DiskBackupContent,
        number: u64,
    ) -> Result<(String, RepositoryCipher), Error> {
        let key = format!("{}/{}", self.directory, object_name(content, number));
        let cipher = self.cipher.only(content.key_version);
        Ok((key, cipher.ok_or(Error::Damaged(number))?))
    }

    /// Starts an attempt to write the disk backup: deletes the objects of earlier attempts, and writes `description`,
    /// the source's definition in Incus, as object 0. Returns the attempt's content record, which has no chunks yet.
    pub(crate) async fn begin(&self, description: Vec<u8>) -> Result<DiskBackupContent, Error> {
        if !self.is_accepted {
            return Err(Error::NotReady);
        }
        self.delete().await?;

        let content = DiskBackupContent {
            attempt: uuid::Uuid::new_v4().simple().to_string(),
            bytes: 0,
            chunks: 0,
            key_version: self.cipher.version(),
            damaged_object: None,
            verified_at: None,
            locked_until: None,
        };
        self.clone().put(content.clone(), 0, description).await?;
        Ok(content)
    }

    async fn put(
        self,
        content: DiskBackupContent,
        number: u64,
        data: Vec<u8>,
    ) -> Result<(), Error> {
        let (key, cipher) = self.locate(&content, number)?;
        let name = key.clone();
        let object = spawn_blocking(move || cipher.encrypt(&name, &data)).await??;
        Ok(self.archive.repository.put(&key, object, None).await?)
    }

    /// Downloads and decrypts the object `number` of the disk backup. Object 0 describes the source, and the others are
    /// chunks of its data. Returns [`Error::Damaged`] if the object is missing or fails authentication.
    pub(crate) async fn get(
        self,
        content: DiskBackupContent,
        number: u64,
    ) -> Result<Vec<u8>, Error> {
        let (key, cipher) = self.locate(&content, number)?;
        let repository = &self.archive.repository;
        let current = repository.get(&key).await?;
        if let Some(data) = decrypt(cipher.clone(), key.clone(), current).await? {
            return Ok(data);
        }

        // Object Lock keeps the original if somebody overwrites or hides the object.
        let original = repository.get_original(&key).await?;
        let data = decrypt(cipher, key, original).await?;
        data.ok_or(Error::Damaged(number))
    }

    /// Streams an Incus export to the repository in encrypted chunks, and returns `content` with the number of chunks
    /// and the uncompressed size. Fails if the export is incomplete, or exceeds `bytes_max` when uncompressed. No
    /// upload is still running afterwards, even after an error.
    pub(crate) async fn write(
        &self,
        content: DiskBackupContent,
        export: &mut Export,
        bytes_max: u64,
    ) -> incus::Result<DiskBackupContent> {
        let mut writes = JoinSet::new();
        let result = self
            .write_chunks(content, export, bytes_max, &mut writes)
            .await;
        while writes.join_next().await.is_some() {}
        result
    }

    async fn write_chunks(
        &self,
        mut content: DiskBackupContent,
        export: &mut Export,
        bytes_max: u64,
        writes: &mut JoinSet<Result<(), Error>>,
    ) -> incus::Result<DiskBackupContent> {
        let (mut verifier, verdict) = zstd::verify(bytes_max)?;

        let mut chunk = export.read(CHUNK_BYTES).await?;
        while !chunk.is_empty() {
            let (verified, next) =
                tokio::join!(verifier.write_all(&chunk), export.read(CHUNK_BYTES));
            if verified.is_err() {
                break;
            }

            content.chunks += 1;
            writes.spawn(self.clone().put(content.clone(), content.chunks, chunk));
            chunk = next?;
            while (chunk.is_empty() || writes.len() >= PARALLEL_CHUNKS)
                && let Some(written) = writes.join_next().await
            {
                written.map_err(Error::from)??;
            }
        }

        drop(verifier);
        match verdict.await.map_err(Error::from)?? {
            Verdict::Intact(bytes) if chunk.is_empty() => {
                Ok(DiskBackupContent { bytes, ..content })
            }
            Verdict::TooLarge => Err(incus::Error::failed(
                "the export is much larger than the disk; remove sparse files",
            )),
            _ => Err(export::incomplete()),
        }
    }

    /// Streams the backed-up Incus export from the repository as decrypted chunks, in order. The data is still
    /// compressed.
    pub(crate) fn read(
        self,
        content: DiskBackupContent,
    ) -> BoxStream<'static, Result<Vec<u8>, Error>> {
        let numbers = stream::iter(1..=content.chunks);
        let chunks = numbers.map(move |number| {
            let task = tokio::spawn(self.clone().get(content.clone(), number));
            async move { task.await? }
        });

        chunks.buffered(PARALLEL_CHUNKS).boxed()
    }

    fn manifest_key(&self) -> String {
        format!("{}/manifest", self.directory)
    }

    pub(crate) async fn write_manifest(&self, manifest: &Manifest) -> Result<(), Error> {
        let key = self.manifest_key();
        let json = serde_json::to_vec(manifest).map_err(|_| Error::Manifest)?;
        let object = self.cipher.encrypt(&key, &json)?;
        Ok(self.archive.repository.put(&key, object, None).await?)
    }

    /// Reads the backup's manifest. Returns `None` for an incomplete backup, because the manifest is written last.
    pub(crate) async fn read_manifest(&self) -> Result<Option<Manifest>, Error> {
        let key = self.manifest_key();
        let repository = &self.archive.repository;
        if let Some(object) = repository.get(&key).await?
            && let Ok(manifest) = self.archive.decode(&key, &object, |_| true)
        {
            return Ok(Some(manifest));
        }

        let Some(object) = repository.get_original(&key).await? else {
            return Ok(None);
        };

        self.archive
            .decode(&key, &object, |_| true)
            .map(Some)
            .map_err(|_| Error::Manifest)
    }

    /// Checks that all objects of the backup exist, and authenticates one of them: the object that a restore found
    /// damaged, or else object 0.
    pub(crate) async fn check(&self, content: &DiskBackupContent) -> Result<(), Error> {
        let names = BTreeSet::from_iter(self.archive.repository.list(&self.directory).await?);
        for number in 0..=content.chunks {
            if !names.contains(&object_name(content, number)) {
                return Err(Error::Damaged(number));
            }
        }

        let suspect = content.damaged_object.unwrap_or(0);
        self.clone().get(content.clone(), suspect).await.map(drop)
    }

    /// Reads back and authenticates every object of the backup.
    pub(crate) async fn verify(&self, content: &DiskBackupContent) -> Result<(), Error> {
        self.clone().get(content.clone(), 0).await?;

        let mut chunks = self.clone().read(content.clone());
        while chunks.try_next().await?.is_some() {}
        Ok(())
    }

    /// Keeps all objects of the backup from being deleted before `until`. Returns false if the repository has no Object
    /// Lock.
    pub(crate) async fn lock(&self, until: Timestamp) -> Result<bool, Error> {
        let repository = &self.archive.repository;
        if !repository.has_object_lock().await? {
            return Ok(false);
        }

        let names = repository.list(&self.directory).await?;
        for batch in names.chunks(PARALLEL_CHUNKS) {
            let key_of = |name: &String| format!("{}/{name}", self.directory);
            let keys: Vec<String> = batch.iter().map(key_of).collect();
            let locks: Vec<_> = keys.iter().map(|key| repository.lock(key, until)).collect();
            try_join_all(locks).await?;
        }
        Ok(true)
    }

    /// Deletes everything that the repository holds for this disk backup, including the manifest and the remains of
    /// failed attempts.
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
