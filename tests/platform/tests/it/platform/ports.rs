//! Enumerates and classifies every TCP port that a platform listens on.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dujiang_hooks::environment::Credentials;
use dujiang_local::processes::{self, Kind};
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use dujiang_types::error::PROBLEM_MEDIA_TYPE;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// Every server must respond or close within this time.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// A connection without or with TLS.
pub(crate) type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// The service behind a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Server {
    Control,
    Console,
    Agent,
    /// A gateway's client listener.
    Gateway,
    /// A gateway's listener for other gateways.
    Mesh,
    /// A gateway's health and metrics listener.
    Admin,
    Dns,
    Collector,
    /// Prometheus or Alertmanager.
    Prometheus,
    /// Alertmanager's port for its peers, which other hosts reach only through the collector.
    Gossip,
    Bank,
    Database,
}

impl Server {
    const ALL: [Self; 12] = [
        Self::Control,
        Self::Console,
        Self::Agent,
        Self::Gateway,
        Self::Mesh,
        Self::Admin,
        Self::Dns,
        Self::Collector,
        Self::Prometheus,
        Self::Gossip,
        Self::Bank,
        Self::Database,
    ];

    fn of(kind: &Kind, port: u16) -> Option<Self> {
        match (kind, port) {
            (Kind::Control, 7000) => Some(Self::Control),
            (Kind::Control, 7080) => Some(Self::Console),
            (Kind::Agent, _) => Some(Self::Agent),
            (Kind::Gateway, 8080) => Some(Self::Gateway),
            (Kind::Gateway, 7200) => Some(Self::Mesh),
            (Kind::Gateway, 7201) => Some(Self::Admin),
            (Kind::Gateway, 5300) => Some(Self::Dns),
            (Kind::Collector, 7300 | 7304) => Some(Self::Collector),
            (Kind::Prometheus, 7301..=7303) => Some(Self::Prometheus),
            (Kind::Prometheus, 7304) => Some(Self::Gossip),
            (Kind::Application, _) => Some(Self::Bank),
            // A newly forked backend briefly holds the postmaster's listener.
            (Kind::Postmaster | Kind::Other, _) => Some(Self::Database),
            _ => None,
        }
    }

    /// Expected number of listeners in a test platform.
    fn count(self) -> usize {
        match self {
            Self::Control | Self::Console => 1,
            Self::Collector => 6,
            Self::Database | Self::Prometheus => 9,
            _ => 3,
        }
    }
}

/// A listening port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port {
    pub(crate) server: Server,
    pub(crate) at: SocketAddr,
}

impl Port {
    /// Connects without a client certificate: with TLS to a gateway's client port, otherwise with plain TCP.
    pub(crate) async fn connect(&self, credentials: &Credentials) -> Stream {
        let stream = TcpStream::connect(self.at).await.unwrap();
        if self.server != Server::Gateway {
            return Either::Left(stream);
        }

        Either::Right(
            credentials
                .connector()
                .unwrap()
                .connect(self.at.ip(), stream)
                .await
                .unwrap(),
        )
    }

    /// Whether the port serves HTTP without a client certificate. The mTLS servers are tested in their own
    /// crates.
    pub(crate) fn is_http(&self) -> bool {
        matches!(self.server, Server::Gateway | Server::Console)
    }
}

/// Lists the platform's ports, and asserts that exactly the expected ports are open, all on loopback.
pub(crate) fn list(cluster: &Cluster) -> Vec<Port> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let ports = scan(cluster);
        let count = |server: Server| ports.iter().filter(|port| port.server == server).count();
        let Some(server) = Server::ALL
            .into_iter()
            .find(|server| count(*server) != server.count())
        else {
            return ports;
        };

        // Telemetry starts after the serving processes.
        assert!(Instant::now() < deadline, "{server:?}: {ports:#?}");

        std::thread::sleep(Duration::from_millis(100));
    }
}

fn scan(cluster: &Cluster) -> Vec<Port> {
    let mut ports = Vec::new();
    for process in processes::find(cluster.data(), None).unwrap() {
        for at in dujiang_service::proc::listening_addresses(process.pid) {
            assert!(at.ip().is_loopback(), "{process:?} listens on {at}");
            let server = Server::of(&process.kind, at.port());
            let server =
                server.unwrap_or_else(|| panic!("{process:?} unexpectedly listens on {at}"));
            ports.push(Port { server, at });
        }
    }

    ports.sort_unstable();
    // Threads of a gateway share an address.
    ports.dedup();
    ports
}

/// Asserts that there is no response or a machine-readable error.
#[track_caller]
pub(crate) fn assert_rejected(port: &Port, case: &str, response: &[u8]) {
    let text = String::from_utf8_lossy(response);
    if response.is_empty() || !port.is_http() {
        return;
    }

    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .unwrap_or(0_u16);
    assert!(
        (400..600).contains(&status),
        "{port:?} accepts {case}: {text}"
    );

    // hyper's own errors have no body; the gateway substitutes problem details.
    let bare = body.is_empty() && !matches!(port.server, Server::Gateway | Server::Mesh);
    assert!(
        bare || head.contains(PROBLEM_MEDIA_TYPE),
        "{port:?} rejects {case} without problem details: {text}"
    );
}
