//! Checks that the platform's ports are free before an installation, and reachable after it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use dujiang_api::host::HostSpec;
use dujiang_api::status::diagnosis::{Check, Finding};
use dujiang_assignment::Assignment;
use dujiang_types::validation::join;
use futures_util::future::join_all;
use procfs::net::TcpState;
use tokio::net::TcpStream;
use tokio::time::timeout;

const PORTS: Check = Check("ports");
/// The timeout for connecting to a peer's port, which allows for one SYN retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks in the kernel's table of TCP listeners that `gateway_port` and the platform's reserved ports are free.
/// Listeners on loopback addresses are ignored, because they do not conflict with an installed host.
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

/// Checks that the gateway accepts connections on the host's IPv6 address.
pub(super) async fn check_ipv6(gateway: SocketAddr) -> Finding {
    let check = Check("ipv6");
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(gateway)).await {
        Ok(Ok(_)) => check.passed(format!("the gateway listens on {gateway}")),
        _ => check.failed(
            format!("the gateway does not answer on {gateway}"),
            "configure this address on the host, or correct `ipv6_address`",
        ),
    }
}

/// A listener that this host must be able to reach.
pub(super) struct Peer {
    description: String,
    /// Whether the peer is a database replica, which does not listen while it is initialized, rewound or cloned.
    is_replica: bool,
}

/// The TCP addresses that `dujiang doctor` expects this host to reach: the agents, gateways, control servers and etcd
/// members of the hosts in its assignment, and the replicas of its units.
pub(super) fn peers(assignment: &Assignment) -> BTreeMap<SocketAddr, Peer> {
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
            let peer = Peer {
                description: format!("{process} on {name}"),
                is_replica: false,
            };
            peers.insert(address, peer);
        }
    }

    for (id, unit) in &assignment.units {
        for dc in &unit.spec.replicas {
            if let Some((_, address)) = assignment.replica(id, dc) {
                let peer = Peer {
                    description: format!("{} in {dc}", unit.path()),
                    is_replica: true,
                };
                peers.insert(address, peer);
            }
        }
    }

    peers
}

/// Checks for `dujiang doctor` that this host can open a TCP connection to each peer. A replica that refuses the
/// connection gives only a warning, because it may be under repair; any other failure fails the check.
pub(super) async fn check_reachable(peers: BTreeMap<SocketAddr, Peer>) -> Finding {
    let results = join_all(peers.keys().copied().map(connect)).await;

    let mut unreachable = Vec::new();
    let mut stopped_replicas = Vec::new();
    for ((address, peer), result) in peers.iter().zip(results) {
        let Err(cause) = result else { continue };

        let description = &peer.description;
        if peer.is_replica && cause == ErrorKind::ConnectionRefused {
            stopped_replicas.push(format!("{description} at {address}"));
        } else {
            unreachable.push(format!("{description} at {address} ({cause})"));
        }
    }

    if !unreachable.is_empty() {
        PORTS.failed(
            format!("cannot connect to {}", unreachable.join("; ")),
            "if `dujiang status` shows that they run, open these ports in the firewalls between the hosts",
        )
    } else if !stopped_replicas.is_empty() {
        PORTS.warning(
            format!("these replicas do not listen: {}", stopped_replicas.join("; ")),
            "see their state in `dujiang status`; a replica does not listen while it is initialized or repaired",
        )
    } else {
        PORTS.passed(format!("connected to {} listeners", peers.len()))
    }
}

async fn connect(address: SocketAddr) -> Result<(), ErrorKind> {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.kind()),
        Err(_) => Err(ErrorKind::TimedOut),
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::status::diagnosis::Outcome;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn peer(description: &str, is_replica: bool) -> Peer {
        Peer {
            description: description.to_owned(),
            is_replica,
        }
    }

    #[tokio::test]
    async fn names_only_the_unreachable_peer() {
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = closed.local_addr().unwrap();

        let peers = [
            (open.local_addr().unwrap(), peer("agent", false)),
            (address, peer("etcd", false)),
        ];
        let finding = check_reachable(peers.into()).await;
        assert_eq!(
            finding.detail,
            format!("cannot connect to etcd at {address} (connection refused)")
        );

        let finding = check_reachable([(address, peer("unit-1", true))].into()).await;
        assert_eq!(finding.outcome, Outcome::Warning);
    }
}
