//! Reads and writes the encrypted lineages in a backup repository, at `_lineage/APPLICATION-ID/APPLICATION-UID`.
//!
//! When a whole platform is restored, the new platform finds a lineage by the application's id, which follows from the
//! scope and the name. The UID keeps a later application with the same id from overwriting the lineage.

use std::time::Duration;

use dujiang_api::Object;
use dujiang_api::application::Application;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_backup::{Error, Repository};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, chain, rejected};
use dujiang_control_core::keys::RepositoryCipher;
use dujiang_database::lineage::Lineage;
use dujiang_types::tolerant;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::keys::DatabaseKeys;

/// The repository's directory for lineages. The name cannot collide with a unit's directory, which never starts with an
/// underscore.
const ROOT: &str = "_lineage";
/// The timeout of one request to the repository, because a network file system can block indefinitely.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the test object that checks whether a repository is writable. The object is larger than the lineage of a
/// few hundred databases.
const PROBE_BYTES: usize = 256 << 10;

/// An open backup repository, for reading and writing the encrypted lineages of applications.
pub(crate) struct LineageObjects {
    name: String,
    repository: Repository,
    cipher: RepositoryCipher,
}

/// An application's lineage as read from a backup repository, and whether it is encrypted with the active version of
/// the platform secret.
pub(crate) struct Recorded {
    pub(crate) lineage: Lineage,
    pub(crate) has_active_key: bool,
}

fn key_of(application: &Application) -> String {
    format!("{ROOT}/{}/{}", application.id(), application.metadata.uid)
}

fn failed(repository: &str, error: &Error) -> ApiError {
    rejected(format!("BackupRepository {repository}: {}", chain(error)))
}

impl LineageObjects {
    pub(crate) fn open(
        cluster: &Cluster,
        resource: &Object<BackupRepositorySpec>,
    ) -> ApiResult<Self> {
        let name = resource.name();

        Ok(Self {
            name: name.to_owned(),
            repository: Repository::open(&resource.spec).map_err(|error| failed(name, &error))?,
            cipher: DatabaseKeys::of(cluster).repository_cipher(),
        })
    }

    async fn call<T>(&self, request: BoxFuture<'_, Result<T, Error>>) -> ApiResult<T> {
        timeout(TIMEOUT, request)
            .await
            .map_err(|_| rejected(format!("BackupRepository {} does not respond", self.name)))?
            .map_err(|error| failed(&self.name, &error))
    }

    fn decode(&self, key: &str, object: &[u8]) -> Result<Lineage, Error> {
        let content = self.cipher.decrypt(key, object)?;
        Ok(tolerant::from_slice(&content)?)
    }

    /// Whether the repository holds no lineage of any application.
    pub(crate) async fn is_empty(&self) -> ApiResult<bool> {
        Ok(self.call(self.repository.list(ROOT)).await?.is_empty())
    }

    /// Reads the lineage that was written to the repository for this application, identified by its id and UID. Returns
    /// `None` if the lineage is missing or cannot be decrypted, and fails if the repository is unreachable.
    pub(crate) async fn read(&self, application: &Application) -> ApiResult<Option<Recorded>> {
        let key = key_of(application);
        let Some(object) = self.call(self.repository.get(&key)).await? else {
            return Ok(None);
        };

        let active = self.cipher.only(self.cipher.version());
        Ok(self.decode(&key, &object).ok().map(|lineage| Recorded {
            lineage,
            has_active_key: active.is_some_and(|active| active.decrypt(&key, &object).is_ok()),
        }))
    }

    /// Reads the lineages of all applications that have had this id, each with the application's UID. Fails if any
    /// lineage is unreadable, because that lineage may be the latest.
    pub(crate) async fn read_all(&self, id: &str) -> ApiResult<Vec<(String, Lineage)>> {
        let dir = format!("{ROOT}/{id}");
        let mut all = Vec::new();
        for uid in self.call(self.repository.list(&dir)).await? {
            let key = format!("{dir}/{uid}");
            let lineage = match self.call(self.repository.get(&key)).await? {
                Some(object) => self.decode(&key, &object),
                None => Err(Error::Missing(key.clone())),
            };
            all.push((uid, lineage.map_err(|error| failed(&self.name, &error))?));
        }

        Ok(all)
    }

    /// Tests that a lineage could be written, by writing and deleting a test object. Fails if the repository is
    /// unreachable, read-only or full.
    pub(crate) async fn probe(&self, application: &Application) -> ApiResult<()> {
        let key = format!("_probe-{}", application.metadata.uid);
        self.call(self.repository.put(&key, vec![0; PROBE_BYTES], None))
            .await?;

        // A bucket with a default retention refuses to delete the probe, which is harmless.
        let _ = self.call(self.repository.delete(&key)).await;
        Ok(())
    }

    /// Encrypts the application's lineage with the active key and writes it to the repository, atomically replacing the
    /// previous version.
    pub(crate) async fn write(
        &self,
        application: &Application,
        lineage: &Lineage,
    ) -> ApiResult<()> {
        let key = key_of(application);
        let content = serde_json::to_vec(lineage).map_err(ApiError::internal)?;
        let object = self
            .cipher
            .encrypt(&key, &content)
            .map_err(ApiError::internal)?;

        self.call(self.repository.put(&key, object, None)).await
    }
}
