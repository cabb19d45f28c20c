//! The messages that open a connection to a member, and the relay of the bytes that follow.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use dujiang_api::application::member_set::{DataScript, MemberHealth};
use dujiang_pki::Connector;
use dujiang_types::{HostId, tolerant};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, copy_bidirectional_with_sizes};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use crate::frames;

/// The longest time between two heartbeats of a member.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member may take to accept a connection and its request.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The idle time after which the kernel checks that the other host still exists.
const KEEPALIVE_TIME: Duration = Duration::from_secs(30);
/// The size of each buffer of a relayed connection. Larger buffers save system calls, but a member has many connections.
const RELAY_BUFFER_BYTES: usize = 32 << 10;

/// A connection to a member's sidecar.
pub type Tunnel = TlsStream<Socket>;
/// The socket below a tunnel's TLS; see [`buffered`].
pub type Socket = BufReader<TcpStream>;

/// The first message on a connection to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The number of the volume on which the client expects the member. A replaced member has another number.
    pub volume: u32,
    /// The identity of the client, if the client is another member.
    pub peer: Option<MemberId>,
    /// What the connection carries.
    pub purpose: Purpose,
}

/// Identifies one member, until that member is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberId {
    /// The member's index.
    pub index: usize,
    /// The number of the member's volume.
    pub volume: u32,
}

/// What a connection to a member carries after its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Purpose {
    /// The member sends a [`Heartbeat`] every second, and whenever its health changes.
    Watch,
    /// The connection is relayed to this TCP port of the member.
    Connect(u16),
    /// The member runs this script. See [`crate::run_script`].
    Run(DataScript),
}

/// A member's answer to a [`Request`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// Why the member has refused the request; `None` if the member has accepted the request.
    pub refusal: Option<String>,
}

/// A member's statement of its current health.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    /// The last result of the member's `status` script; `None` if that result is too old.
    pub health: Option<MemberHealth>,
    /// Whether the member accepts the connections of applications.
    pub is_open: bool,
}

/// Writes one message as a frame of JSON.
pub async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &(impl Serialize + Sync),
) -> io::Result<()> {
    frames::write(stream, &serde_json::to_vec(message)?).await
}

/// Reads one message that [`write_message`] has written. Unknown fields are ignored.
pub async fn read_message<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    tolerant::from_slice(&frames::read(stream).await?).map_err(io::Error::other)
}

/// Sets the socket options of a relayed connection: no delay for small writes, and keepalives.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME))
}

/// Adds a read buffer to the socket of a tunnel, because rustls asks the kernel for only 4 KiB at a time.
pub fn buffered(stream: TcpStream) -> Socket {
    BufReader::with_capacity(RELAY_BUFFER_BYTES, stream)
}

/// The sidecar that a client expects at an address.
#[derive(Debug, Clone, Copy)]
pub struct Server<'a> {
    /// Where the sidecar listens.
    pub address: SocketAddr,
    /// The UID of the sidecar's application.
    pub uid: &'a str,
    /// The sidecar's host, if the client knows that host.
    pub host: Option<&'a HostId>,
}

impl Server<'_> {
    /// Connects under mutual TLS.
    ///
    /// # Errors
    /// If the certificate names another application or host. For example, another Pod may have taken over the address.
    pub async fn connect(self, connector: &Connector) -> io::Result<Tunnel> {
        let stream = TcpStream::connect(self.address).await?;
        tune(&stream)?;

        let (tunnel, server) = connector
            .connect_identified(self.address.ip(), buffered(stream))
            .await?;
        let is_on_host = self.host.is_none() || self.host == server.name.host();
        if server.name.uid() != self.uid || !is_on_host {
            return Err(io::Error::other("another process has the address"));
        }
        Ok(tunnel)
    }

    /// Connects to a member, and sends `request`.
    ///
    /// # Errors
    /// If [`Self::connect`] fails, or if the member refuses the request or does not answer within five seconds.
    pub async fn open(self, connector: &Connector, request: Request) -> io::Result<Tunnel> {
        let attempt = async {
            let mut tunnel = self.connect(connector).await?;

            write_message(&mut tunnel, &request).await?;
            match read_message::<Reply>(&mut tunnel).await?.refusal {
                Some(refusal) => Err(io::Error::other(refusal)),
                None => Ok(tunnel),
            }
        };

        timeout(OPEN_TIMEOUT, Box::pin(attempt)).await?
    }
}

/// Copies bytes in both directions until both have ended, or until `revoked` completes.
///
/// After a revocation or an error, `plain` is reset instead of closed. A program could otherwise take a truncated
/// stream for a complete one.
pub async fn relay(
    plain: &mut (impl AsyncRead + AsyncWrite + AsFd + Unpin),
    tunnel: &mut (impl AsyncRead + AsyncWrite + Unpin),
    revoked: impl Future<Output = ()>,
) {
    let copy = copy_bidirectional_with_sizes(plain, tunnel, RELAY_BUFFER_BYTES, RELAY_BUFFER_BYTES);
    let is_complete = tokio::select! {
        biased;
        () = revoked => false,
        result = copy => result.is_ok(),
    };

    if !is_complete {
        // It fails only if the connection is already gone.
        let _ = SockRef::from(&*plain).set_linger(Some(Duration::ZERO));
    }
}
