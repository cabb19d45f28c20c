//! Lists and changes the members of an etcd cluster.
//!
//! etcd refuses a change that would endanger its quorum, and an addition until all members have been connected for five
//! seconds. Callers therefore list the members again and retry.

use dujiang_api::host::etcd_member::EtcdMember;
use etcd_client::{ClusterClient, MemberAddOptions};

use super::call::{Retry, call};
use super::connection::address;
use crate::{Error, Result};

/// A client that lists, adds, promotes and removes the members of the control store's etcd cluster.
#[derive(Clone)]
pub struct Membership {
    pub(super) cluster: ClusterClient,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").finish_non_exhaustive()
    }
}

impl Membership {
    /// The members that the connected etcd member knows. To get a current list, read from the store first.
    pub async fn list(&self) -> Result<Vec<EtcdMember>> {
        let response = call(
            "list its members",
            Retry::Always,
            self.cluster.clone(),
            |mut client| async move { client.member_list().await },
        )
        .await?;

        let convert = |member: &etcd_client::Member| {
            let peer = member.peer_urls().first().and_then(|url| address(url));
            let peer = peer.ok_or_else(|| Error::UrlInvalid {
                url: member.peer_urls().join(","),
            })?;

            Ok(EtcdMember {
                id: member.id(),
                name: member.name().to_owned(),
                address: peer.ip(),
                is_learner: member.is_learner(),
            })
        };
        response.members().iter().map(convert).collect()
    }

    /// Adds a member that does not count toward the quorum. Fails while the cluster has another learner.
    pub async fn add_learner(&self, peer_url: String) -> Result<()> {
        let input = (self.cluster.clone(), peer_url);
        call(
            "add a learner",
            Retry::IfNotSent,
            input,
            |(mut client, url)| async move {
                let options = MemberAddOptions::new().with_is_learner();
                client.member_add(vec![url], Some(options)).await
            },
        )
        .await?;

        Ok(())
    }

    /// Makes the etcd learner `id`, a member that only copies data, a voting member. Fails until the learner has caught
    /// up with the leader.
    pub async fn promote_learner(&self, id: u64) -> Result<()> {
        call(
            "promote a learner",
            Retry::IfNotSent,
            self.cluster.clone(),
            |mut client| async move { client.member_promote(id).await },
        )
        .await?;

        Ok(())
    }

    /// Permanently removes the member `id` from the etcd cluster. etcd refuses if that would endanger its quorum.
    pub async fn remove_member(&self, id: u64) -> Result<()> {
        call(
            "remove a member",
            Retry::IfNotSent,
            self.cluster.clone(),
            |mut client| async move { client.member_remove(id).await },
        )
        .await?;

        Ok(())
    }
}
