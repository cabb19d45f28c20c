//! Passes sockets of the host's network to a program on the SDK, so that its requests and queries cross no relay.
//!
//! The program sends one [`Request`] on an abstract Unix socket, which exists only in its network namespace. The reply is an
//! `errno`, with the socket as `SCM_RIGHTS` if that is zero. Outside a sandbox, [`listen`] and [`connect`] need no broker.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net as unix;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nix::{libc, setsockopt_impl, sockopt_impl};
use serde::{Deserialize, Serialize};
use socket2::{SockFilter, SockRef};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::network::Network;
use super::policy::read_policy;
use crate::descriptors;

/// The name of the environment variable that is set for a sandboxed program whose supervisor offers a socket broker.
/// The program must then ask the broker for sockets on the host's network.
pub const ENV_BROKER: &str = "DUJIANG_SOCKET_BROKER";
const NAME: &str = "dujiang-socket-broker";
const REQUEST_BYTES_MAX: u64 = 256;
const REQUESTS_MAX: usize = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const BACKLOG: u32 = 1_024;

sockopt_impl!(
    /// The socket option `SO_LOCK_FILTER` of socket(7), which keeps a sandboxed program from removing or changing the
    /// packet filter of a socket that it was given.
    LockFilter,
    SetOnly,
    libc::SOL_SOCKET,
    libc::SO_LOCK_FILTER,
    bool
);

/// The socket that a program asks for, as JSON.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// Asks the broker for a socket that listens on this address of the host's network. Only the instance's own address
    /// is allowed.
    Listen(SocketAddr),
    /// Asks the broker for a TCP connection to this address from the host's network. Only the application's databases
    /// are allowed.
    Connect(SocketAddr),
}

/// Listens on an address of the host. In a sandbox, any address other than the instance's own fails with `EACCES`.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    if std::env::var_os(ENV_BROKER).is_none() {
        return TcpListener::bind(address).await;
    }
    TcpListener::from_std(request(Request::Listen(address)).await?.into())
}

/// Connects to `address` from the host's network. In a sandbox, any address other than the application's databases
/// fails with `EACCES`.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    if std::env::var_os(ENV_BROKER).is_none() {
        return TcpStream::connect(address).await;
    }
    TcpStream::from_std(request(Request::Connect(address)).await?.into())
}

async fn request(request: Request) -> io::Result<OwnedFd> {
    let mut stream = UnixStream::connect(format!("\0{NAME}")).await?;
    stream.write_all(&serde_json::to_vec(&request)?).await?;
    stream.shutdown().await?;

    stream
        .async_io(Interest::READABLE, || receive_reply(&stream))
        .await?
}

/// Receives the broker's reply with its socket. The outer error is a failure of the stream; the inner error is the
/// broker's answer.
fn receive_reply(stream: &UnixStream) -> io::Result<io::Result<OwnedFd>> {
    let mut errno = libc::ECONNRESET.to_be_bytes();
    let socket = descriptors::receive(stream, &mut errno)?;
    Ok(socket.ok_or_else(|| io::Error::from_raw_os_error(i32::from_be_bytes(errno))))
}

fn send_reply(stream: &UnixStream, reply: &io::Result<OwnedFd>) -> io::Result<()> {
    let socket = reply.as_ref().ok().map(OwnedFd::as_fd);
    let errno = match reply {
        Ok(_) => 0,
        Err(error) => error.raw_os_error().unwrap_or(libc::EIO),
    };
    descriptors::send(stream, &errno.to_be_bytes(), socket.as_slice()).map(drop)
}

/// Starts the socket broker on the current runtime. The broker hands sockets of the host's network to the sandboxed
/// program in `network`. The program may listen only on `address`, and connect only to the databases in the `policy`
/// file.
pub fn start(network: &Network, address: SocketAddr, policy: PathBuf) -> io::Result<()> {
    let name = unix::SocketAddr::from_abstract_name(NAME)?;
    let requests = network.within(|| unix::UnixListener::bind_addr(&name))?;
    requests.set_nonblocking(true)?;

    let broker = Arc::new(Broker { address, policy });
    tokio::spawn(broker.serve(UnixListener::from_std(requests)?));
    Ok(())
}

struct Broker {
    address: SocketAddr,
    policy: PathBuf,
}

impl Broker {
    async fn serve(self: Arc<Self>, requests: UnixListener) {
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((stream, _)) = requests.accept().await else {
                sleep(ACCEPT_RETRY).await;
                continue;
            };

            let broker = Arc::clone(&self);
            tokio::spawn(async move {
                // The program sees a failure as a closed stream.
                let _ = timeout(REQUEST_TIMEOUT, broker.respond(stream)).await;
                drop(permit);
            });
        }
    }

    async fn respond(&self, mut stream: UnixStream) -> io::Result<()> {
        let mut request = Vec::new();
        (&mut stream)
            .take(REQUEST_BYTES_MAX)
            .read_to_end(&mut request)
            .await?;

        let reply = self.open(serde_json::from_slice(&request)?).await;
        send_reply(&stream, &reply)
    }

    async fn open(&self, request: Request) -> io::Result<OwnedFd> {
        match request {
            Request::Listen(address) if address == self.address => {
                let socket = TcpSocket::new_v4()?;
                // First, because connections inherit the filter when they arrive.
                restrict(&SockRef::from(&socket), address.port())?;
                socket.set_reuseaddr(true)?;
                socket.bind(address)?;

                Ok(socket.listen(BACKLOG)?.into_std()?.into())
            }
            // The file is read each time, because the program may learn of a new replica at the same moment.
            Request::Connect(address)
                if read_policy(&self.policy)?.databases.contains(&address) =>
            {
                let stream = TcpStream::connect(address).await?;
                restrict(&SockRef::from(&stream), 0)?;
                Ok(stream.into_std()?.into())
            }
            _ => Err(io::Error::from_raw_os_error(libc::EACCES)),
        }
    }
}

/// Keeps a socket from completing any handshake, except as the server on `port`.
///
/// A program could otherwise disconnect it with `AF_UNSPEC`, and connect it to anything on the host's network. The filter
/// is classic BPF over the TCP header (RFC 9293, section 3.1).
fn restrict(socket: &socket2::Socket, port: u16) -> io::Result<()> {
    const LOAD_BYTE: u16 = 0x30;
    const LOAD_HALFWORD: u16 = 0x28;
    const JUMP_IF_SET: u16 = 0x45;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    const DESTINATION_PORT_OFFSET: u32 = 2;
    const FLAGS_OFFSET: u32 = 13;
    const SYN: u32 = 0x02;
    const ACK: u32 = 0x10;
    const ACCEPT: u32 = u32::MAX;
    const DROP: u32 = 0;

    socket.attach_filter(&[
        SockFilter::new(LOAD_BYTE, 0, 0, FLAGS_OFFSET),
        SockFilter::new(JUMP_IF_SET, 0, 3, SYN),
        SockFilter::new(JUMP_IF_SET, 3, 0, ACK),
        SockFilter::new(LOAD_HALFWORD, 0, 0, DESTINATION_PORT_OFFSET),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, port.into()),
        SockFilter::new(RETURN, 0, 0, ACCEPT),
        SockFilter::new(RETURN, 0, 0, DROP),
    ])?;
    Ok(nix::sys::socket::setsockopt(socket, LockFilter, &true)?)
}
