//! Unix domain sockets between processes of one user, authenticated by `SO_PEERCRED`.
//!
//! A server adds an abstract socket named after its TCP address. The name disappears with the process and is
//! local to the network namespace. TLS would add nothing, because the same user can read the private keys.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use crate::acceptor::HANDSHAKE_TIMEOUT;

/// The first byte that a server sends. Clients wait for this byte, because the kernel completes connections even to a
/// frozen process.
const GREETING: u8 = b'+';

/// The socket name for a TCP address. The leading NUL selects the abstract namespace.
fn name(address: SocketAddr) -> OsString {
    format!("\0dujiang/{address}").into()
}

fn current_uid() -> u32 {
    nix::unistd::geteuid().as_raw()
}

/// Returns `stream` if the process at its other end runs with the user ID `user`. Otherwise fails with
/// `PermissionDenied`.
fn require_uid(user: u32, stream: UnixStream) -> io::Result<UnixStream> {
    if stream.peer_cred()?.uid() == user {
        return Ok(stream);
    }
    Err(io::Error::new(
        io::ErrorKind::PermissionDenied,
        "the peer runs as another user",
    ))
}

/// The Unix domain socket that accompanies a TCP listener.
#[derive(Debug)]
pub struct UdsListener(UnixListener);

impl UdsListener {
    /// Binds an abstract Unix domain socket that is named after `address`, a TCP address on which this process listens.
    /// Local clients of the same user can then connect without TLS.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        UnixListener::bind(name(address)).map(Self)
    }

    /// Accepts a connection on the Unix domain socket, without checking the client. The caller must pass the connection
    /// to [`accept_uds`], which checks the client's user.
    pub async fn accept(&self) -> io::Result<UnixStream> {
        self.0.accept().await.map(|(stream, _)| stream)
    }
}

/// Completes the server's side of a new Unix domain connection: fails unless the client runs as the same user, and then
/// sends the one-byte greeting for which the client waits.
pub async fn accept_uds(stream: UnixStream) -> io::Result<UnixStream> {
    let mut stream = require_uid(current_uid(), stream)?;
    tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.write_all(&[GREETING])).await??;
    Ok(stream)
}

/// Connects, over a Unix domain socket, to the local process that listens on the TCP `address`, and waits for its
/// greeting. Fails if that process runs as another user. Sends nothing; the caller sets the timeout.
pub async fn connect_uds(address: SocketAddr) -> io::Result<UnixStream> {
    let mut stream = require_uid(current_uid(), UnixStream::connect(name(address)).await?)?;
    match stream.read_u8().await? {
        GREETING => Ok(stream),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "unexpected greeting on the Unix domain socket",
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn connects_by_tcp_address() {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = tcp.local_addr().unwrap();
        let unbound = connect_uds(address).await.unwrap_err();
        assert_eq!(unbound.kind(), io::ErrorKind::ConnectionRefused);

        let listener = UdsListener::bind(address).unwrap();
        assert_eq!(
            UdsListener::bind(address).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
        let server = async { accept_uds(listener.accept().await.unwrap()).await.unwrap() };
        let (server, client) = tokio::join!(server, connect_uds(address));
        let mut server = server;
        let mut client = client.unwrap();
        client.write_all(b"?").await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), b'?');

        drop(listener);
        let closed = connect_uds(address).await.unwrap_err();
        assert_eq!(
            closed.kind(),
            io::ErrorKind::ConnectionRefused,
            "the name is released"
        );
    }

    #[tokio::test]
    async fn waits_for_greeting() {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = tcp.local_addr().unwrap();
        // The kernel connects for a process that is frozen, too.
        let _frozen = UdsListener::bind(address).unwrap();
        let connecting = tokio::time::timeout(Duration::from_millis(50), connect_uds(address));
        assert!(connecting.await.is_err(), "connected without a greeting");
    }

    #[tokio::test]
    async fn rejects_other_users() {
        let (one, other) = UnixStream::pair().unwrap();
        assert_eq!(
            require_uid(current_uid() + 1, one).unwrap_err().kind(),
            io::ErrorKind::PermissionDenied
        );
        assert!(require_uid(current_uid(), other).is_ok());
    }
}
