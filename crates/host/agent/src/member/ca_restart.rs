//! Decides when etcd restarts for a rotation of the store CA. It rereads its certificate, but its CAs only when it starts.

use std::path::Path;
use std::time::Duration;

use dujiang_api::Revision;
use dujiang_pki::{EtcdFiles, LoadedTrust};
use dujiang_store::{EtcdStore, LeaseId, Store as _, Txn};

/// Whoever holds this key restarts, so that the others keep the quorum.
const LOCK_KEY: &str = "control/member-restart";
/// Frees the lock of an agent that has died.
const LOCK_TTL: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct CaRestart {
    /// The lease of the lock, from before a restart until the member votes again.
    lease: Option<LeaseId>,
}

impl CaRestart {
    /// Whether etcd must be stopped now. `voting` is a connection to it, if it has just served a read.
    pub(super) async fn is_due(
        &mut self,
        bundle: &Path,
        voting: Option<&EtcdStore>,
    ) -> dujiang_store::Result<bool> {
        if let Some(store) = voting
            && let Some(lease) = self.lease.take()
        {
            store.revoke(lease).await?;
        }

        match (EtcdFiles::loaded_trust(bundle), voting) {
            // It has missed a rotation, and accepts no new connection from its peers.
            (Some(LoadedTrust::Obsolete), None) => Ok(true),
            (Some(LoadedTrust::Obsolete | LoadedTrust::Outdated), Some(store)) => {
                self.try_lock(store).await
            }
            _ => Ok(false),
        }
    }

    async fn try_lock(&mut self, store: &EtcdStore) -> dujiang_store::Result<bool> {
        if store.get(LOCK_KEY).await?.is_some() {
            return Ok(false);
        }

        let lease = *self.lease.insert(store.grant(LOCK_TTL).await?);
        let txn = Txn::new()
            .check(LOCK_KEY, Revision(0))
            .put_leased(LOCK_KEY, "{}", lease);
        Ok(store.transact(txn).await?.committed().is_some())
    }
}
