//! The archive service's limited access to the root keys: sealing them into a store backup, and opening such a backup.

use std::sync::Arc;

use dujiang_backup::Error;
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::keys::backup_recipients;
use dujiang_pki::{KeyStore, RootKeys};
use dujiang_store::backup::{Backup, Header};
use dujiang_store_backup::StoreBackup;
use dujiang_types::keys::Recipient;

/// The capability to seal the root keys into a backup of the store, and to check that such a backup opens.
#[derive(Debug, Clone)]
pub struct StoreBackupKeys(KeyStore);

impl StoreBackupKeys {
    /// Wraps the key store. Each backup uses the keys that are current at that time, so key rotations take effect.
    pub fn new(keys: KeyStore) -> Self {
        Self(keys)
    }

    pub(crate) fn of(cluster: &Cluster) -> &Self {
        cluster.extension()
    }

    /// Returns a `Sealer` with the current root keys and backup recipients. Call this after reading the store's
    /// records, so that the keys can decrypt everything in those records.
    pub(crate) fn sealer(&self, cluster: &Cluster) -> Sealer {
        // In this order, the recipients include the recovery key that is the newest among the keys.
        let keys = self.0.current();
        let recipients = backup_recipients(cluster);
        Sealer { keys, recipients }
    }

    /// Decrypts a store backup with this host's key and returns its records. Fails if decryption fails or the root keys
    /// in the backup are incomplete. Blocks the thread.
    pub(crate) fn open(&self, sealed: &[u8]) -> ApiResult<Backup> {
        let backup = StoreBackup::open(sealed, &self.0.host_key().sealing_key())
            .map_err(ApiError::internal)?;
        RootKeys::parse(&backup.keys).map_err(ApiError::internal)?;
        Ok(backup.records)
    }
}

/// Creates one encrypted backup of the control store. The root keys are part of the backup's content, and the backup is
/// encrypted for the recipients, so that only they can open it.
pub(crate) struct Sealer {
    keys: Arc<RootKeys>,
    recipients: Vec<Recipient>,
}

impl Sealer {
    /// Encrypts the control store's records and the root keys into one backup file, and returns the backup's header
    /// with the file's bytes. Blocks the thread.
    pub(crate) fn seal(self, records: Backup) -> Result<(Header, Vec<u8>), Error> {
        let backup = StoreBackup {
            records,
            keys: self.keys.export(),
        };
        let sealed = backup.seal(&self.recipients)?;
        Ok((backup.records.header, sealed))
    }
}
