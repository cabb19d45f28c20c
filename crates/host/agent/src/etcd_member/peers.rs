//! Asks the agents of other hosts about their etcd members. The requests go directly to the agents, so they work
//! without a control plane.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dujiang_api::host::HostSpec;
use dujiang_api::host::etcd_member::MemberReport;
use dujiang_pki::{AllowedPeers, Identity, Role};
use futures_util::future::join_all;

use crate::error::AgentError;
use crate::options::mtls_client;

/// The HTTP path at which an agent serves the [`MemberReport`] of its etcd member to other hosts.
pub(crate) const MEMBER_PATH: &str = "/v1/member";
const TIMEOUT: Duration = Duration::from_secs(2);

/// An HTTP client that asks other hosts' agents about their etcd members. Each agent must present a certificate for the
/// address at which it is contacted.
#[derive(Debug, Clone)]
pub struct Peers(reqwest::Client);

impl Peers {
    /// Creates a client that accepts only agents as peers. `identity` can be any certificate that the platform has
    /// issued.
    pub fn new(identity: &Identity) -> Result<Self, AgentError> {
        mtls_client(identity, AllowedPeers::roles(&[Role::Agent])).map(Self)
    }

    /// Asks the agents at `addresses` for the reports of their etcd members, concurrently. An agent that fails or does
    /// not answer within two seconds is missing from the result.
    pub async fn members(&self, addresses: &BTreeSet<IpAddr>) -> BTreeMap<IpAddr, MemberReport> {
        let mut requests = Vec::new();
        for address in addresses {
            requests.push(self.member(*address));
        }

        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn member(&self, address: IpAddr) -> Option<(IpAddr, MemberReport)> {
        let agent = SocketAddr::new(address, HostSpec::PORT_AGENT);
        let request = self.0.get(format!("https://{agent}{MEMBER_PATH}"));
        let response = request.timeout(TIMEOUT).send().await.ok()?;

        Some((
            address,
            response.error_for_status().ok()?.json().await.ok()?,
        ))
    }
}
