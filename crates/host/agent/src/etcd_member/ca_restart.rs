//! Decides when etcd restarts for a rotation of the store CA. etcd rereads its certificate while it runs, but reads its
//! trusted CAs only when it starts.

use std::io;
use std::path::Path;

use dujiang_pki::{EtcdFiles, LoadedTrust};

use crate::etcd_admin::EtcdAdmin;

#[derive(Debug, Default)]
pub(super) struct CaRestart {
    /// The etcd lease of the restart lock, held from before a restart until the member votes again.
    lease: Option<u64>,
}

impl CaRestart {
    /// Whether etcd must be stopped now to load new CAs. A voting member first takes the restart lock, so that members
    /// restart one at a time.
    ///
    /// `voting` is a connection to the local member, if that member has just served a read.
    pub(super) async fn is_due(
        &mut self,
        bundle: &Path,
        voting: Option<&dyn EtcdAdmin>,
    ) -> io::Result<bool> {
        if let Some(store) = voting
            && let Some(lease) = self.lease.take()
        {
            store.unlock_restart(lease).await?;
        }

        match (EtcdFiles::loaded_trust(bundle), voting) {
            // The member has missed a rotation, and accepts no new connection from its peers.
            (Some(LoadedTrust::Obsolete), None) => Ok(true),
            (Some(LoadedTrust::Obsolete | LoadedTrust::Outdated), Some(store)) => {
                self.lease = store.lock_restart().await?;
                Ok(self.lease.is_some())
            }
            _ => Ok(false),
        }
    }
}
