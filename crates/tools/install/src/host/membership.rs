//! Adds a control host to the running etcd cluster, with `etcdctl member`.
//!
//! It joins as a learner, which does not count towards the quorum, so an interrupted join cannot stop the cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use dujiang_agent::{client_url, peer_url};
use dujiang_api::DcId;
use dujiang_pki::EtcdFiles;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::config::HostConfig;
use crate::failure::Failure;
use crate::store::etcdctl;

/// etcd accepts a change only after all members have been connected for five seconds, and a promotion only after the
/// learner has the leader's log.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
struct MemberList {
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    #[serde(rename = "ID")]
    id: u64,
    /// Absent until the member has started.
    name: Option<DcId>,
    #[serde(rename = "peerURLs")]
    peer_urls: [String; 1],
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
}

/// The cluster as a joining host reaches it, through the other control hosts.
pub(super) struct Cluster {
    dc: DcId,
    address: IpAddr,
    endpoints: String,
    files: EtcdFiles,
}

impl Cluster {
    pub(super) fn new(config: &HostConfig, identity: &Path) -> Result<Self, Failure> {
        let others = config
            .members
            .iter()
            .filter(|(dc, _)| **dc != config.spec.dc);
        let urls = others.map(|(_, address)| client_url(*address));
        Ok(Self {
            dc: config.spec.dc.clone(),
            address: config.spec.address,
            endpoints: urls.collect::<Vec<_>>().join(","),
            files: EtcdFiles::of(identity).map_err(Failure::file("use", identity))?,
        })
    }

    /// Removes the data center's former member, if any, and adds this host. Returns all members' addresses.
    pub(super) async fn add_learner(&self) -> Result<BTreeMap<DcId, IpAddr>, Failure> {
        retry(async || {
            let mut members = BTreeMap::from([(self.dc.clone(), self.address)]);
            for member in self.list().await? {
                let [url] = &member.peer_urls;
                let address = url
                    .trim_start_matches("https://")
                    .parse::<SocketAddr>()
                    .ok()
                    .map(|address| address.ip());

                if member.name.as_ref() == Some(&self.dc) || address == Some(self.address) {
                    self.member(&["remove", &format!("{:x}", member.id)])
                        .await?;
                    continue;
                }

                let joining = || {
                    Failure::failed(format!(
                        "the member at {url} is joining; finish that join first"
                    ))
                };
                members.extend([member.name.zip(address).ok_or_else(joining)?]);
            }

            self.member(&[
                "add",
                self.dc.as_str(),
                "--learner",
                "--peer-urls",
                &peer_url(self.address),
            ])
            .await?;

            Ok(members)
        })
        .await
    }

    /// Makes this host a voting member, unless it is one.
    pub(super) async fn promote(&self) -> Result<(), Failure> {
        retry(async || {
            let own = self
                .list()
                .await?
                .into_iter()
                .find(|member| member.peer_urls == [peer_url(self.address)]);
            match own.ok_or_else(|| Failure::failed("this host is not an etcd member"))? {
                Member {
                    id,
                    is_learner: true,
                    ..
                } => self
                    .member(&["promote", &format!("{id:x}")])
                    .await
                    .map(drop),
                Member { .. } => Ok(()),
            }
        })
        .await
    }

    async fn list(&self) -> Result<Vec<Member>, Failure> {
        let list =
            serde_json::from_slice::<MemberList>(&self.member(&["list", "-w", "json"]).await?);
        Ok(list
            .map_err(|error| Failure::because("cannot decode the etcd member list", &error))?
            .members)
    }

    async fn member(&self, args: &[&str]) -> Result<Vec<u8>, Failure> {
        etcdctl(|command| {
            command
                .args(["--endpoints", &self.endpoints])
                .args(self.files.client_options())
                .arg("member")
                .args(args)
        })
        .await
    }
}

async fn retry<T>(attempt: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => {
                return result.map_err(|failure| {
                    failure.hint("check the other control hosts, and repeat this command")
                });
            }
        }
    }
}
