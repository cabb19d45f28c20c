//! UDP and TCP listeners of the DNS server.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dujiang_api::net::dns::DnsTable;
use dujiang_types::HostId;
use hickory_proto::op::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::health;
use super::rate_limit::{ResponseRateLimiter, Verdict};
use super::zone::{QueryContext, respond};

const QUERY_BYTES_MAX: usize = 4_096;
/// The most TCP connections that the DNS server serves at the same time. Few are needed, because resolvers use TCP only
/// after a truncated response.
const CONNECTIONS_MAX: usize = 64;
const QUERIES_PER_CONNECTION_MAX: usize = 64;
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the DNS server waits before it tries again, after it has failed to bind its port or to use its sockets.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What the gateway's DNS server needs to run: its host, its listen address, the zone, and a client for health checks.
pub(crate) struct Server {
    pub(crate) local_host: HostId,
    /// The IP address on which the DNS server listens. The port comes from the zone's configuration.
    pub(crate) host: IpAddr,
    /// Receives the current DNS zone from the routing table; the value is `None` while DNS is not configured.
    pub(crate) dns_table: watch::Receiver<Option<Arc<DnsTable>>>,
    /// The HTTP client with which the DNS server checks the health of other gateways, so that it advertises only
    /// reachable ones.
    pub(crate) client: reqwest::Client,
}

/// The data from which the DNS server's UDP and TCP listeners answer queries: the current zone, and the gateways that
/// are unreachable.
struct ZoneState {
    local_host: HostId,
    dns_table: watch::Receiver<Option<Arc<DnsTable>>>,
    unreachable: watch::Receiver<Arc<BTreeSet<HostId>>>,
}

impl ZoneState {
    /// Answers the DNS query in `bytes`, and returns the response with the most bytes that it may take over UDP.
    /// Returns `None`, so that nothing is sent, if DNS is not configured or the message is not a query.
    fn respond(&self, bytes: &[u8], client_ip: IpAddr) -> Option<(Message, u16)> {
        let dns_table = self.dns_table.borrow().clone()?;
        let unreachable = self.unreachable.borrow().clone();
        let random = uuid::Uuid::new_v4().as_u64_pair().0;
        respond(
            bytes,
            &QueryContext {
                dns_table: &dns_table,
                unreachable: &unreachable,
                local_host: &self.local_host,
                client_ip,
                random,
            },
        )
    }
}

/// Runs the gateway's DNS server and its health checks of other gateways, until the gateway stops. Listens only while
/// DNS is configured, and binds again after an error or a change of the port.
pub(crate) async fn run(server: Server) {
    let (unreachable, unreachable_rx) = watch::channel(Arc::default());
    let mut dns_tables = server.dns_table.clone();
    let dns_table = server.dns_table.clone();
    let prober = tokio::spawn(health::probe_gateways(
        server.local_host.clone(),
        server.client,
        dns_table,
        unreachable,
    ));

    let state = Arc::new(ZoneState {
        local_host: server.local_host,
        dns_table: server.dns_table,
        unreachable: unreachable_rx,
    });
    loop {
        let Some(port) = next_port(&mut dns_tables).await else {
            break;
        };

        let address = SocketAddr::new(server.host, port);
        tokio::select! {
            error = serve(address, state.clone()) => {
                tracing::error!(%address, %error, "DNS listener failed; retrying");
                sleep(RETRY_DELAY).await;
            }
            running = port_changed(&mut dns_tables, port) => {
                if !running {
                    break;
                }
            }
        }
    }

    prober.abort();
}

type DnsTables = watch::Receiver<Option<Arc<DnsTable>>>;

/// Waits until DNS is configured and returns its port, or `None` at shutdown.
async fn next_port(dns_tables: &mut DnsTables) -> Option<u16> {
    let dns_table = dns_tables.wait_for(Option::is_some).await.ok()?;
    dns_table.as_ref().map(|dns_table| dns_table.spec.port)
}

/// Waits until the DNS server's configured port is no longer `port`, or DNS is disabled, and then returns true. Returns
/// false if the gateway shuts down first.
async fn port_changed(dns_tables: &mut DnsTables, port: u16) -> bool {
    let other = |dns_table: &Option<Arc<DnsTable>>| {
        dns_table
            .as_ref()
            .is_none_or(|table| table.spec.port != port)
    };
    dns_tables.wait_for(other).await.is_ok()
}

async fn serve(address: SocketAddr, state: Arc<ZoneState>) -> io::Error {
    let result = async {
        Ok::<_, io::Error>((
            UdpSocket::bind(address).await?,
            TcpListener::bind(address).await?,
        ))
    };
    let (udp, tcp) = match result.await {
        Ok(result) => result,
        Err(error) => return error,
    };
    tracing::info!(%address, "DNS server listening");

    tokio::select! {
        error = serve_udp(udp, &state) => error,
        error = serve_tcp(tcp, &state) => error,
    }
}

async fn serve_udp(socket: UdpSocket, state: &ZoneState) -> io::Error {
    let mut limit = ResponseRateLimiter::new(Instant::now());
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    loop {
        let (length, from) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            // An ICMP error for an earlier response; the socket is still usable.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
            Err(error) => return error,
        };
        let Some((response, bytes_max)) = state.respond(&buffer[..length], from.ip()) else {
            continue;
        };

        let bytes = match limit.take(from.ip(), Instant::now()) {
            Verdict::Drop => continue,
            Verdict::Truncate => encode(&response.truncate()),
            Verdict::Send => encode_within(&response, bytes_max),
        };
        if let Some(bytes) = bytes
            && let Err(error) = socket.send_to(&bytes, from).await
        {
            tracing::debug!(%from, %error, "cannot send the DNS response");
        }
    }
}

/// Encodes a DNS response for UDP. If it exceeds `bytes_max`, encodes a truncated response instead, which makes the
/// client retry over TCP. Returns `None` if encoding fails.
fn encode_within(response: &Message, bytes_max: u16) -> Option<Vec<u8>> {
    let bytes = encode(response)?;
    if bytes.len() <= usize::from(bytes_max) {
        Some(bytes)
    } else {
        encode(&response.truncate())
    }
}

fn encode(message: &Message) -> Option<Vec<u8>> {
    message
        .to_vec()
        .inspect_err(|error| tracing::error!(%error, "cannot encode the DNS response"))
        .ok()
}

async fn serve_tcp(listener: TcpListener, state: &Arc<ZoneState>) -> io::Error {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return io::Error::other("the connection semaphore is closed");
        };
        match listener.accept().await {
            Ok((stream, from)) => {
                let state = state.clone();
                tokio::spawn(async move {
                    if let Err(error) = serve_connection(stream, from.ip(), &state).await {
                        tracing::debug!(%from, %error, "DNS connection failed");
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a DNS connection");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    from: IpAddr,
    state: &ZoneState,
) -> io::Result<()> {
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    for _ in 0..QUERIES_PER_CONNECTION_MAX {
        let read = async {
            let length = usize::from(stream.read_u16().await?);
            if length > QUERY_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the DNS query is too large",
                ));
            }

            stream.read_exact(&mut buffer[..length]).await?;
            Ok(length)
        };

        let length = match timeout(IO_TIMEOUT, read).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(length) => length?,
            Err(_) => return Ok(()),
        };
        let encoded = state
            .respond(&buffer[..length], from)
            .and_then(|(response, _)| encode(&response));
        let Some(bytes) = encoded else { return Ok(()) };
        let Ok(size) = u16::try_from(bytes.len()) else {
            return Ok(());
        };

        let framed = [&size.to_be_bytes()[..], &bytes].concat();
        timeout(IO_TIMEOUT, stream.write_all(&framed)).await??;
    }

    Ok(())
}

#[cfg(test)]
mod tests;
