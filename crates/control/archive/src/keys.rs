//! Everything that this service can do with the root keys.

use std::sync::Arc;

use dujiang_backup::{Error, StoreBackup};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::keys::backup_recipients;
use dujiang_pki::{KeyStore, RootKeys};
use dujiang_store::backup::{Backup, Header};
use dujiang_types::keys::Recipient;

/// The capability to seal the root keys into a backup of the store, and to check that such a backup opens.
#[derive(Debug, Clone)]
pub struct StoreBackupKeys(KeyStore);

impl StoreBackupKeys {
    /// Follows the rotations of `keys`.
    pub fn new(keys: KeyStore) -> Self {
        Self(keys)
    }

    pub(crate) fn of(cluster: &Cluster) -> &Self {
        cluster.extension()
    }

    /// Takes the keys as of now. Call it after reading the records, so that the keys open everything in them.
    pub(crate) fn sealer(&self, cluster: &Cluster) -> Sealer {
        // In this order, the recipients include the recovery key that is the newest among the keys.
        let keys = self.0.current();
        let recipients = backup_recipients(cluster);
        Sealer { keys, recipients }
    }

    /// The records of a sealed backup. Fails unless this host can open it, and its root keys are complete. Blocks.
    pub(crate) fn open(&self, sealed: &[u8]) -> ApiResult<Backup> {
        let backup = StoreBackup::open(sealed, &self.0.host_key().sealing_key())
            .map_err(ApiError::internal)?;
        RootKeys::parse(&backup.keys).map_err(ApiError::internal)?;
        Ok(backup.records)
    }
}

/// Seals one backup.
pub(crate) struct Sealer {
    keys: Arc<RootKeys>,
    recipients: Vec<Recipient>,
}

impl Sealer {
    /// Seals the records together with the root keys. Blocks.
    pub(crate) fn seal(self, records: Backup) -> Result<(Header, Vec<u8>), Error> {
        let backup = StoreBackup {
            records,
            keys: self.keys.export(),
        };
        let sealed = backup.seal(&self.recipients)?;
        Ok((backup.records.header, sealed))
    }
}
