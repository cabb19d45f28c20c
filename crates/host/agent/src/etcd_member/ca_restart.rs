//! Decides when etcd restarts for a rotation of the store CA, or after the removal of a member's host. etcd reads its
//! trusted CAs only when it starts, and applies its revocation list only to new connections.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use dujiang_api::host::etcd_member::EtcdMember;
use dujiang_pki::{EtcdFiles, LoadedTrust};
use dujiang_types::error::chain;

use super::processes::WITNESS_SUFFIX;
use crate::etcd_admin::EtcdAdmin;

#[derive(Debug, Default)]
pub(super) struct CaRestart {
    /// The etcd lease of the restart lock, held from before a restart until the member votes again.
    lease: Option<u64>,
    /// Whether a removed host may still have a connection to the local member.
    has_former_member: bool,
}

impl CaRestart {
    /// Notes the cluster's current `members`. A restart for a removed host waits until that host is no member, because the
    /// restart could otherwise leave the other members waiting for that host's confirmation.
    pub(super) fn observe(&mut self, bundle: &Path, members: &[EtcdMember]) {
        let hosts: BTreeSet<String> = members
            .iter()
            .filter(|member| !member.name.is_empty())
            .map(|member| member.name.trim_end_matches(WITNESS_SUFFIX).to_owned())
            .collect();

        // A full disk must not stop the member.
        self.has_former_member = EtcdFiles::track_members(bundle, &hosts).unwrap_or_else(|error| {
            tracing::debug!(error = chain(&error), "cannot record the members of etcd");
            false
        });
    }

    /// Whether etcd must be stopped now, to load new CAs or to close a removed host's connections. A voting member first
    /// takes the restart lock, so that members restart one at a time.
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

        let trust = EtcdFiles::loaded_trust(bundle);
        let is_stale = self.has_former_member
            || matches!(trust, Some(LoadedTrust::Obsolete | LoadedTrust::Outdated));

        match (trust, voting) {
            // The member has missed a rotation, and accepts no new connection from its peers.
            (Some(LoadedTrust::Obsolete), None) => Ok(true),
            (_, Some(store)) if is_stale => {
                self.lease = store.lock_restart().await?;
                Ok(self.lease.is_some())
            }
            _ => Ok(false),
        }
    }
}
