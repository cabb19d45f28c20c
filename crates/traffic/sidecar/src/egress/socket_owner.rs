//! Finds the user who has opened a TCP connection on this machine, through netlink `sock_diag`.
//!
//! A program without its own network namespace shares the loopback interface with all users of the machine. The owner of
//! the connecting socket then tells the program's service calls from the calls of other users.

use std::fs::File;
use std::io::{self, Read as _, Write as _};

use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use tokio::net::TcpStream;

/// `INET_DIAG_NOCOOKIE`, which matches every socket.
const ANY_COOKIE: [u8; 8] = [0xff; 8];

/// The user ID of the other end of an accepted IPv4 connection. Fails if that end has already been closed.
pub(crate) fn peer_uid(stream: &TcpStream) -> io::Result<u32> {
    let peer = stream.peer_addr()?;
    let local = stream.local_addr()?;
    let query = InetRequest {
        family: AF_INET,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_address: peer.ip(),
            source_port: peer.port(),
            destination_address: local.ip(),
            destination_port: local.port(),
            interface_id: 0,
            cookie: ANY_COOKIE,
        },
    };

    match exchange(query)? {
        // A closed socket has no inode, and the kernel may report root as its owner. If the socket is gone, the kernel
        // may report a listener on the same port.
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(socket))
            if socket.header.inode != 0
                && socket.header.socket_id.destination_port == local.port() =>
        {
            Ok(socket.header.uid)
        }
        NetlinkPayload::Error(error) => Err(error.to_io()),
        _ => Err(io::ErrorKind::NotConnected.into()),
    }
}

fn exchange(query: InetRequest) -> io::Result<NetlinkPayload<SockDiagMessage>> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST;
    let mut request = NetlinkMessage::new(header, SockDiagMessage::InetRequest(query).into());
    request.finalize();

    let mut buffer = [0; 4_096];
    let length = request.buffer_len();
    request.serialize(&mut buffer[..length]);

    // The kernel answers during the write, so the read does not block.
    let netlink = socket(
        AddressFamily::Netlink,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkSockDiag,
    )?;
    let mut netlink = File::from(netlink);
    netlink.write_all(&buffer[..length])?;
    let length = netlink.read(&mut buffer)?;

    Ok(NetlinkMessage::deserialize(&buffer[..length])
        .map_err(io::Error::other)?
        .payload)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_an_open_socket_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        assert_eq!(
            peer_uid(&accepted).unwrap(),
            nix::unistd::geteuid().as_raw()
        );

        drop(client);
        accepted.read_u8().await.unwrap_err();
        assert!(peer_uid(&accepted).is_err());
    }
}
