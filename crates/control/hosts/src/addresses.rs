//! Records the addresses that an agent reports in its host's status.
//!
//! The flow policy keeps tenants' outbound access away from the IPv4 addresses, and DNS announces only a reported IPv6
//! address. The addresses are stored, because both rules must also hold while the agent is silent, and after a change of
//! the leader.

use std::net::IpAddr;

use dujiang_api::host::{Host, HostSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, Settings};
use dujiang_control_core::error::ApiResult;
use dujiang_types::HostId;

use crate::reports::work_report;

/// The controller of `status.other_addresses` and `status.ipv6_address`. Its queue keys are the names of hosts.
pub(crate) struct AddressRecorder;

impl AddressRecorder {
    pub(crate) const SETTINGS: Settings = Settings::new("host-addresses");
}

impl Controller for AddressRecorder {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        // Agents report continuously, so a change of the leader or of the host needs no event of its own.
        if let Event::AgentReport(host) = event
            && updated_host(cluster, host).is_some()
        {
            queue.add(host.as_str());
        }
    }

    async fn reconcile(&self, cluster: &Cluster, name: &str) -> ApiResult<Action> {
        let id = name.parse().ok();
        if let Some(host) = id.and_then(|id| updated_host(cluster, &id)) {
            cluster.save(host).await?;
        }
        Ok(Action::Done)
    }
}

/// The host with the addresses of its last report; `None` if the stored addresses are current, or nothing is reported.
fn updated_host(cluster: &Cluster, id: &HostId) -> Option<Host> {
    let report = work_report(cluster, id)?;
    let cache = cluster.unguarded_snapshot();
    let stored = cache.get::<HostSpec>(id.as_str())?;

    let reported = report.addresses.as_ref()?;
    let other_ipv4 = |address: &IpAddr| match address {
        IpAddr::V4(ipv4) if *address != stored.spec.address => Some(*ipv4),
        _ => None,
    };
    let others: Vec<_> = reported.iter().filter_map(other_ipv4).collect();
    let ipv6 = stored
        .spec
        .ipv6_address
        .filter(|address| reported.contains(&IpAddr::V6(*address)));

    (others != stored.status.other_addresses || ipv6 != stored.status.ipv6_address).then(|| {
        let mut host = stored.clone();
        host.status.other_addresses = others;
        host.status.ipv6_address = ipv6;
        host
    })
}
