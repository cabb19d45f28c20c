//! The answer to a load balancer's health check: whether this gateway should get new clients.
//!
//! The check is `GET /readyz` on the client port, and needs no credential. It differs from `/readyz` on the admin
//! listener, which tells the supervisor whether to restart the process. A drained gateway, for example, is healthy and
//! still serves every request that arrives, but should get no new clients.
//!
//! | The gateway is not ready if | Because |
//! |---|---|
//! | it has no routing table | It can route nothing. |
//! | its host or its data center is drained, or an upgrade is about to restart it | An operator is taking it out of service. |
//! | it reaches neither the control store nor a gateway of another data center | Its data center is cut off, so the local primaries lose their leases and the other primaries are out of reach. |
//!
//! The loss of the control plane alone does not count, because traffic continues without the control plane. A DMZ
//! gateway repeats the answer of its host's gateway.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dujiang_client::Method;
use dujiang_routing::CompiledTable;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::{Notify, watch};

use crate::control::link::ControlLink;

/// The path of the health check on the client port.
pub(crate) const PATH: &str = "/readyz";
/// The path at which a DMZ gateway asks the admin listener of its host's gateway.
pub(crate) const ADMIN_PATH: &str = "/v1/readiness";
/// The pause between two probes. Anybody can send health checks, and must not cause more probes than this.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The age from which a probe's result is too old for an answer, so that the health check waits for the next probe.
const PROBE_AGE_MAX: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Why a gateway should get no new clients. The texts are public, so they name no host and no address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotReady {
    #[error("There is no routing table yet.")]
    NoTable,
    #[error("The gateway is drained.")]
    Drained,
    #[error("The gateway is cut off from the other data centers.")]
    Isolated,
    #[error("The gateway behind this DMZ gateway is not ready.")]
    HostGateway,
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    finished_at: Instant,
    result: Result<(), NotReady>,
}

/// Answers health checks from the routing table and from probes of the network. A gateway that nobody checks sends no
/// probes.
pub(crate) struct Readiness {
    table: watch::Receiver<Option<Arc<CompiledTable>>>,
    requested: Notify,
    latest: watch::Sender<Option<Probe>>,
}

impl Readiness {
    pub(crate) fn new(table: watch::Receiver<Option<Arc<CompiledTable>>>) -> Self {
        Self {
            table,
            requested: Notify::new(),
            latest: watch::Sender::new(None),
        }
    }

    /// Decides whether the gateway should get new clients. Waits for a probe unless a recent result exists.
    pub(crate) async fn check(&self) -> Result<(), NotReady> {
        let table = self.table.borrow().clone().ok_or(NotReady::NoTable)?;
        if table.is_drained() {
            return Err(NotReady::Drained);
        }

        self.requested.notify_one();
        let is_recent = |probe: &Option<Probe>| {
            probe.is_some_and(|probe| probe.finished_at.elapsed() < PROBE_AGE_MAX)
        };
        let mut latest = self.latest.subscribe();
        let probe = latest.wait_for(is_recent).await.ok();

        probe
            .and_then(|probe| *probe)
            .map_or(Err(NotReady::NoTable), |probe| probe.result)
    }

    /// Probes the network after each health check, until cancelled.
    pub(crate) async fn run(self: Arc<Self>, link: Arc<ControlLink>) {
        loop {
            self.requested.notified().await;
            let result = self.probe(&link).await;
            let previous = self.latest.send_replace(Some(Probe {
                finished_at: Instant::now(),
                result,
            }));

            if previous.map_or(Ok(()), |probe| probe.result) != result {
                tracing::warn!(?result, "the answer to load balancers has changed");
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn probe(&self, link: &ControlLink) -> Result<(), NotReady> {
        if let Some(host_gateway) = link.host_gateway {
            let is_ready = responds(link, host_gateway.admin).await;
            return is_ready.then_some(()).ok_or(NotReady::HostGateway);
        }

        let table = self.table.borrow().clone().ok_or(NotReady::NoTable)?;
        let mut connections: FuturesUnordered<_> = table
            .gateways_in_other_data_centers()
            .map(accepts_connection)
            .collect();
        if connections.is_empty() {
            return Ok(());
        }

        while let Some(is_accepted) = connections.next().await {
            if is_accepted {
                return Ok(());
            }
        }

        // After a disaster, one data center can be the only survivor. It then has the control store.
        let request = link.control.request(Method::GET, PATH);
        match request.timeout(PROBE_TIMEOUT).send().await {
            Ok(_) => Ok(()),
            Err(_) => Err(NotReady::Isolated),
        }
    }
}

async fn responds(link: &ControlLink, admin: SocketAddr) -> bool {
    let request = link.gateways.get(format!("https://{admin}{ADMIN_PATH}"));
    let response = request.timeout(PROBE_TIMEOUT).send().await;

    response.is_ok_and(|response| response.status().is_success())
}

async fn accepts_connection(address: SocketAddr) -> bool {
    let connection = tokio::net::TcpStream::connect(address);
    matches!(
        tokio::time::timeout(PROBE_TIMEOUT, connection).await,
        Ok(Ok(_))
    )
}

/// Whether a request on the client port is a load balancer's health check. `host` is the value of its `Host` header.
///
/// A load balancer addresses a gateway by IP address, or sends no `Host` at all. Under a hostname, the path belongs to
/// the application.
pub(crate) fn is_health_check(path: &str, host: Option<&str>) -> bool {
    let is_address = |host: &str| {
        let without_brackets = host.trim_start_matches('[').trim_end_matches(']');
        host.is_empty()
            || host.parse::<SocketAddr>().is_ok()
            || without_brackets.parse::<std::net::IpAddr>().is_ok()
    };

    path == PATH && host.is_none_or(is_address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_belongs_to_the_application_under_a_hostname() {
        for (host, expected) in [
            (None, true),
            (Some("10.1.0.11"), true),
            (Some("10.1.0.11:8443"), true),
            (Some("[2001:db8::11]"), true),
            (Some("[2001:db8::11]:8443"), true),
            (Some("shop.example"), false),
            (Some("shop.example:8443"), false),
        ] {
            assert_eq!(is_health_check(PATH, host), expected, "{host:?}");
        }
        assert!(!is_health_check("/readyz/x", None));
    }
}
