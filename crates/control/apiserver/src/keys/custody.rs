//! The only access that a workflow or controller has to all root keys. Rotating and distributing them needs it.

use dujiang_control_core::Cluster;
use dujiang_pki::KeyStore;
use tokio::runtime::Handle;

/// An extension of every server. Its content is visible only within [`super`].
#[derive(Clone)]
pub(crate) struct KeyCustody {
    pub(super) keys: KeyStore,
    /// The runtime that writes the keys to disk, so that the lease thread never does.
    pub(super) workers: Handle,
}

impl KeyCustody {
    pub(crate) fn new(keys: KeyStore, workers: Handle) -> Self {
        Self { keys, workers }
    }

    pub(super) fn of(cluster: &Cluster) -> &Self {
        cluster.extension()
    }
}
