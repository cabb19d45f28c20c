//! The encrypted objects of an archive, below `_control/PLATFORM-ID/` in the repository.
//!
//! ```text
//! COLLECTION/PARTITION/DAY-REVISION-NUMBER    a segment: records of one day, written once
//! index/SHARD/COLLECTION/ID                   a copy of one record
//! ```
//!
//! A partition is a month, or a block of a numbered log. A crash or a restore can leave a record in several segments.

use std::collections::BTreeMap;
use std::sync::Arc;

use dujiang_api::backup::archive::{ARCHIVE_REPOSITORY, Period};
use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_api::{Kind as _, Object};
use dujiang_backup::{Error, Repository, cipher};
use dujiang_pki::KeyStore;
use dujiang_store::resources;
use dujiang_types::keys::{KeyName, KeyVersion};
use dujiang_types::{Code, Secret, tolerant};
use futures_util::future::try_join_all;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use super::collection::{Collection, Record};
use super::state::ArchiveState;
use crate::Cluster;
use crate::error::{ApiError, ApiResult, chain};

/// The number of archive segments that one search fetches in parallel, as one batch.
const PARALLEL_READS: usize = 16;
/// The maximum number of batches of archive segments that all searches of a server fetch at once.
const BATCHES_MAX: usize = 4;

/// The archive's keys, registered collections and read limit. Every server has this value as an extension.
#[derive(Debug, Clone)]
pub struct Configuration {
    keys: KeyStore,
    collections: Vec<Collection>,
    batches: Arc<Semaphore>,
}

impl Configuration {
    /// Creates a server's archive configuration, which names the `collections` to archive. Archived records are
    /// encrypted under the platform secret in `keys`.
    pub fn new(keys: KeyStore, collections: Vec<Collection>) -> Self {
        Self {
            keys,
            collections,
            batches: Arc::new(Semaphore::new(BATCHES_MAX)),
        }
    }
}

/// The collections whose finished records this server moves from the control store to the archive, such as operations
/// and invoices.
pub fn collections(cluster: &Cluster) -> &[Collection] {
    &cluster.extension::<Configuration>().collections
}

/// Returns the `BackupRepository` that holds the control plane's archive: the dedicated archive repository, or else the
/// default repository. An unreadable record is an error, because the next choice would have another retention.
pub fn repository_of(cluster: &Cluster) -> ApiResult<Option<Object<BackupRepositorySpec>>> {
    let cache = cluster.unguarded_snapshot();
    for name in [ARCHIVE_REPOSITORY, DEFAULT_REPOSITORY] {
        if let Some(record) = cache.record(&BackupRepositorySpec::key(name)) {
            return Ok(Some(resources::decode(&record.entry)?));
        }
    }

    Ok(None)
}

/// Wraps a failure of the backup repository in an API error that says that the archive is unavailable, with the chain
/// of causes as its detail.
pub fn unavailable(error: impl std::error::Error) -> ApiError {
    ApiError::new(Code::ArchiveUnavailable, chain(&error))
}

/// A handle for reading and writing the control plane's archive: the encrypted files of finished records in a backup
/// repository.
#[derive(Debug)]
pub struct Archive {
    /// The `BackupRepository` resource that holds the archive, with its location and retention settings.
    pub resource: Object<BackupRepositorySpec>,
    /// The client for the directory or S3 bucket that holds the archive.
    pub repository: Repository,
    root: String,
    segment_counts: BTreeMap<String, usize>,
    configuration: Configuration,
}

impl Archive {
    /// Opens the archive. Fails if there is no repository, or if this host lacks the repository's credentials.
    pub fn open(cluster: &Cluster, state: &ArchiveState) -> ApiResult<Self> {
        let resource = repository_of(cluster)?.ok_or_else(|| {
            let detail = format!("there is no repository; apply a BackupRepository named {ARCHIVE_REPOSITORY} or {DEFAULT_REPOSITORY}");
            ApiError::new(Code::ArchiveUnavailable, detail)
        })?;
        let configuration = cluster.extension::<Configuration>().clone();

        // No unit's directory starts with an underscore.
        let root = format!(
            "_control/{}-{}",
            configuration.keys.current().platform,
            state.id
        );
        Ok(Self {
            repository: Repository::open(&resource.spec).map_err(unavailable)?,
            resource,
            root,
            segment_counts: state.segment_counts.clone(),
            configuration,
        })
    }

    /// Turns `name`, a path within the archive, into the object's full key in the backup repository, below
    /// `_control/PLATFORM-ID/`.
    pub fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }

    /// Returns the name of the index object that holds a copy of the record with this store key, in the form
    /// `index/SHARD/KEY`.
    pub fn index_name(key: &str) -> String {
        let shard = key.bytes().fold(0, u8::wrapping_add);
        format!("index/{shard:02x}/{key}")
    }

    /// Lists the names directly below the archive's directory `dir`, sorted. For a collection, these are its
    /// partitions, such as months. For a partition, they are its files of records.
    pub async fn list(&self, dir: &str) -> ApiResult<Vec<String>> {
        self.repository
            .list(&self.key(dir))
            .await
            .map_err(unavailable)
    }

    /// Encrypts records into the archive object `name`, writes the object, and reads it back to verify the write. A
    /// repository with Object Lock keeps the object from being deleted until `retain_until`.
    pub async fn write(
        &self,
        name: &str,
        records: &[Record],
        retain_until: Timestamp,
    ) -> ApiResult<()> {
        let key = self.key(name);
        let keys = self.configuration.keys.current();
        let content = serde_json::to_vec(records).map_err(ApiError::internal)?;
        let object = cipher::encrypt(keys.active_private(KeyName::PlatformSecret), &key, &content)
            .map_err(unavailable)?;

        self.repository
            .put(&key, object.clone(), Some(retain_until))
            .await
            .map_err(unavailable)?;
        if self.repository.get(&key).await.map_err(unavailable)? != Some(object) {
            return Err(unavailable(Error::Damaged(key)));
        }
        Ok(())
    }

    /// Reads the records of an archive object. Falls back to the object's original version if the current version is
    /// missing, damaged or encrypted under an exposed secret, because an attacker may have overwritten or hidden the
    /// object.
    pub async fn read(&self, name: &str) -> Result<Option<Vec<Record>>, Error> {
        let key = self.key(name);

        // A removed control host can write a newer version under an exposed secret.
        if let Some(object) = self.repository.get(&key).await?
            && let Ok(records) = self.decode(&key, &object, |version| !version.exposed)
        {
            return Ok(Some(records));
        }

        let original = self.repository.get_original(&key).await?;
        original
            .map(|object| self.decode(&key, &object, |_| true))
            .transpose()
    }

    /// Decrypts and parses `object`, the content of the repository's object `key`. Each version of the platform secret
    /// for which `accepts` returns true is tried.
    ///
    /// Fails with [`Error::Damaged`] if no version decrypts the object.
    pub fn decode<T: DeserializeOwned>(
        &self,
        key: &str,
        object: &[u8],
        accepts: fn(&KeyVersion) -> bool,
    ) -> Result<T, Error> {
        let keys = self.configuration.keys.current();
        let secrets: Vec<Secret> = keys
            .versions(KeyName::PlatformSecret)
            .iter()
            .rev()
            .filter(|version| accepts(version))
            .filter_map(|version| {
                keys.private(KeyName::PlatformSecret, version.number)
                    .cloned()
            })
            .collect();

        let content = cipher::decrypt(&secrets, key, object)?;
        Ok(tolerant::from_slice(&content)?)
    }

    /// Calls `visit` for each archived record in one partition, such as `operations/2026-11`, optionally only for the
    /// days of `period`. A record may be visited more than once. Fails if a file of the partition is missing or
    /// damaged.
    pub async fn scan(
        &self,
        partition: &str,
        period: Option<&Period>,
        visit: &mut (dyn FnMut(Record) -> ApiResult<()> + Send),
    ) -> ApiResult<()> {
        let names = self.list(partition).await?;
        if let Some(written) = self
            .segment_counts
            .get(partition)
            .filter(|count| **count > names.len())
        {
            let detail = format!(
                "{partition} has only {} of its {written} segments; an operator must copy the others back to the repository",
                names.len()
            );
            return Err(ApiError::new(Code::ArchiveUnavailable, detail));
        }

        let mut segments = Vec::new();
        for name in names {
            if period.is_none_or(|period| name.starts_with(period.as_str())) {
                segments.push(format!("{partition}/{name}"));
            }
        }

        for batch in segments.chunks(PARALLEL_READS) {
            let _permit = self.configuration.batches.acquire().await;
            let reads: Vec<_> = batch.iter().map(|name| self.read(name)).collect();
            let contents = try_join_all(reads).await.map_err(unavailable)?;

            for (name, records) in batch.iter().zip(contents) {
                for record in records.ok_or_else(|| unavailable(Error::Missing(self.key(name))))? {
                    visit(record)?;
                }
            }
        }

        Ok(())
    }
}
