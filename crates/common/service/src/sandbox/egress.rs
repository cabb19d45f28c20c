//! Lets a program reach allowed addresses outside its network namespace.
//!
//! nftables rules within the namespace redirect those connections to a relay in the supervisor, which repeats them from the
//! host. The host's own routes and firewall are never changed.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::time::Duration;
use std::{io, thread};

use dujiang_types::isolation::EgressRule;
use socket2::SockRef;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::network::Network;

const RELAY_PORT: u16 = 18_079;
/// The last of the loopback ports, starting at `RELAY_PORT`, that belong to the program and its sidecar. Egress rules
/// for 127.0.0.1 never apply to these ports.
const LAST_RESERVED_PORT: u16 = 18_299;
/// The maximum number of connections that the relay serves at once. Further connections wait in the listener's backlog.
const CONNECTIONS_MAX: usize = 1_024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

type Rules = BTreeSet<EgressRule>;

/// Forwards a sandboxed program's TCP connections from its network namespace to the outside addresses that its rules
/// allow. Dropping it closes all connections.
#[derive(Debug)]
pub(super) struct Egress {
    network: Network,
    rules: watch::Sender<Rules>,
}

impl Egress {
    /// Starts the relay for a sandbox's outgoing connections in `network`. It allows no destination until
    /// [`Self::allow`] is called. It has its own thread, because the supervisor of a build has no runtime.
    pub(super) fn start(network: &Network) -> io::Result<Self> {
        let listener =
            network.within(|| std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, RELAY_PORT)))?;
        listener.set_nonblocking(true)?;

        let (rules, updates) = watch::channel(Rules::new());
        thread::Builder::new()
            .name("egress".to_owned())
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build();
                if let Err(error) =
                    runtime.and_then(|runtime| runtime.block_on(serve(listener, updates)))
                {
                    tracing::error!(%error, "cannot relay a sandbox's connections");
                }
            })?;

        Ok(Self {
            network: network.clone(),
            rules,
        })
    }

    /// Replaces the outside addresses to which the sandboxed program may connect, and resets open connections that the
    /// new rules no longer allow.
    pub(super) fn allow(&self, rules: Rules) -> io::Result<()> {
        let script = ruleset(&rules, self.network.own_address());
        // The relay decides, so a revocation takes effect even if nftables fails.
        self.rules.send_replace(rules);
        self.network.configure("nft", "-f", &script)
    }
}

/// The nftables script that redirects the allowed connections to the relay.
///
/// The script always has a rule that translates the relay's own port. Without any translation rule, the kernel would
/// stop translating open connections, and the program would not see their resets.
fn ruleset(rules: &Rules, own_address: Option<Ipv4Addr>) -> String {
    let mut script = format!(
        "add table ip sandbox\n\
         add chain ip sandbox output {{ type nat hook output priority -100; }}\n\
         flush chain ip sandbox output\n\
         add rule ip sandbox output ip daddr 127.0.0.1 tcp dport {RELAY_PORT} redirect\n\
         add rule ip sandbox output ip daddr 127.0.0.1 tcp dport {RELAY_PORT}-{LAST_RESERVED_PORT} return\n"
    );

    if let Some(address) = own_address {
        let _ = writeln!(
            script,
            "add rule ip sandbox output ip daddr {address} return"
        );
    }
    for EgressRule { network, port } in rules {
        let ports = port.map_or_else(|| "1-65535".to_owned(), |port| port.to_string());
        let _ = writeln!(
            script,
            "add rule ip sandbox output ip daddr {network} tcp dport {ports} redirect to :{RELAY_PORT}"
        );
    }

    script
}

async fn serve(
    listener: std::net::TcpListener,
    mut rules: watch::Receiver<Rules>,
) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let mut connections = JoinSet::new();

    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                if let Ok((client, _)) = accepted {
                    connections.spawn(serve_connection(client, rules.clone()));
                } else {
                    sleep(ACCEPT_RETRY).await;
                }
            }
            Some(_) = connections.join_next() => {}
            changed = rules.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

async fn serve_connection(mut client: TcpStream, rules: watch::Receiver<Rules>) {
    if let Err(error) = relay(&mut client, rules).await {
        tracing::debug!(%error, "a sandbox's connection has failed");
        // A reset keeps the program from taking a truncated response for a complete one.
        let _ = SockRef::from(&client).set_linger(Some(Duration::ZERO));
    }
}

/// Whether `destination` has an address of this host; `true` if the check itself fails.
///
/// A host can send only from its own addresses. Binding alone is no proof, because `ip_nonlocal_bind` permits any
/// address. Connecting a UDP socket sends no packet.
fn is_own_address(destination: std::net::SocketAddrV4) -> bool {
    let connected = std::net::UdpSocket::bind((*destination.ip(), 0))
        .and_then(|socket| socket.connect(destination));

    !matches!(
        connected.map_err(|error| error.kind()),
        Err(io::ErrorKind::AddrNotAvailable | io::ErrorKind::NetworkUnreachable)
    )
}

async fn relay(client: &mut TcpStream, mut rules: watch::Receiver<Rules>) -> io::Result<()> {
    let original = SockRef::from(&*client).original_dst_v4()?.as_socket_ipv4();
    let destination = original.ok_or(io::ErrorKind::Unsupported)?;

    // A tenant can request all ports of a public address, and the control plane learns of a host's new address only later.
    let address = *destination.ip();
    let needs_port = !address.is_private() && !address.is_loopback() && is_own_address(destination);

    let denied = async {
        let is_denied = |rules: &Rules| {
            !rules
                .iter()
                .any(|rule| rule.allows(destination) && (rule.port.is_some() || !needs_port))
        };
        drop(rules.wait_for(is_denied).await);
    };
    let copy = async {
        let mut server = timeout(CONNECT_TIMEOUT, TcpStream::connect(destination)).await??;
        server.set_nodelay(true)?;
        client.set_nodelay(true)?;
        copy_bidirectional(client, &mut server).await.map(drop)
    };

    tokio::select! {
        biased;
        () = denied => Err(io::ErrorKind::PermissionDenied.into()),
        result = copy => result,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddrV4;

    use super::*;

    /// The kernel sends to 127.0.0.2 from 127.0.0.1, just as it sends to a secondary address from the primary address.
    #[test]
    fn secondary_address_belongs_to_the_host() {
        let is_own = |address: [u8; 4]| is_own_address(SocketAddrV4::new(address.into(), 22));

        assert!(is_own([127, 0, 0, 2]));
        assert!(!is_own([203, 0, 113, 7]));
    }
}
