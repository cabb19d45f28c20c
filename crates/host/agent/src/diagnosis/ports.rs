//! Checks that the platform's ports are free before an installation, and reachable after it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use dujiang_api::diagnosis::{Check, Finding};
use dujiang_api::host::HostSpec;
use dujiang_api::validation::join;
use dujiang_assignment::Assignment;
use futures_util::future::join_all;
use procfs::net::TcpState;
use tokio::net::TcpStream;
use tokio::time::timeout;

const PORTS: Check = Check("ports");
/// Allows for one SYN retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the kernel's table of listeners. Those on loopback addresses do not conflict with an installed host.
pub(super) fn check_free(gateway_port: u16) -> Finding {
    let sockets = match procfs::net::tcp() {
        Ok(sockets) => sockets,
        Err(error) => return PORTS.not_examined(error, "mount /proc"),
    };

    // The second table does not exist if IPv6 is disabled.
    let conflicts: BTreeSet<SocketAddr> = sockets
        .into_iter()
        .chain(procfs::net::tcp6().unwrap_or_default())
        .filter(|socket| socket.state == TcpState::Listen)
        .map(|socket| socket.local_address)
        .filter(|address| !address.ip().to_canonical().is_loopback())
        .filter(|address| {
            address.port() == gateway_port || HostSpec::is_reserved_port(address.port())
        })
        .collect();

    if conflicts.is_empty() {
        PORTS.passed("the platform's TCP ports are free")
    } else {
        PORTS.failed(
            format!("another process listens on {}", join(&conflicts)),
            "find it with `ss -ltnp`, and stop it",
        )
    }
}

/// The listeners of the hosts and replicas in an assignment, each with a description.
pub(super) fn peers(assignment: &Assignment) -> BTreeMap<SocketAddr, String> {
    let mut peers = BTreeMap::new();
    for (name, host) in &assignment.hosts {
        let spec = &host.spec;
        let listeners = [
            (true, spec.agent_address(), "agent"),
            (!spec.witness, spec.mesh_address(), "gateway"),
            (spec.control, spec.control_address(), "control server"),
            (
                spec.is_store_member(),
                spec.socket(HostSpec::PORT_ETCD),
                "etcd",
            ),
            (
                spec.is_store_member(),
                spec.socket(HostSpec::PORT_ETCD_PEER),
                "etcd",
            ),
        ];

        for (_, address, process) in listeners
            .into_iter()
            .filter(|(is_expected, ..)| *is_expected)
        {
            peers.insert(address, format!("{process} on {name}"));
        }
    }

    for (id, unit) in &assignment.units {
        for dc in &unit.spec.replicas {
            if let Some((_, address)) = assignment.replica(id, dc) {
                peers.insert(address, format!("{} in {dc}", unit.path()));
            }
        }
    }

    peers
}

/// Opens a TCP connection to each peer.
pub(super) async fn check_reachable(peers: BTreeMap<SocketAddr, String>) -> Finding {
    let mut probes = Vec::new();
    for (address, description) in peers {
        probes.push(probe(address, description));
    }

    let count = probes.len();
    let unreachable: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
    if unreachable.is_empty() {
        PORTS.passed(format!("connected to {count} listeners"))
    } else {
        PORTS.failed(
            format!("cannot connect to {}", unreachable.join("; ")),
            "if `dujiang status` shows that they run, open these ports in the firewalls between the hosts",
        )
    }
}

/// The peer and the cause, if it is unreachable.
async fn probe(address: SocketAddr, description: String) -> Option<String> {
    let cause = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => error.kind().to_string(),
        Err(_) => "timed out".to_owned(),
    };

    Some(format!("{description} at {address} ({cause})"))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn names_only_the_unreachable_peer() {
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = closed.local_addr().unwrap();

        let peers = [
            (open.local_addr().unwrap(), "agent".to_owned()),
            (address, "etcd".to_owned()),
        ];
        let finding = check_reachable(peers.into()).await;
        assert_eq!(
            finding.detail,
            format!("cannot connect to etcd at {address} (connection refused)")
        );
    }
}
