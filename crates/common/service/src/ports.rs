//! Reserves ports for servers that are started later, such as temporary databases and the servers of tests.
//!
//! Binding port 0 and closing the socket is racy: the kernel can reassign the port to any outgoing connection. These
//! ports are below the ephemeral range, and an abstract Unix socket locks each against other processes.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};

use socket2::{Domain, Socket, Type};

/// The ports from which reservations are made. They lie below Linux's default ephemeral range, which starts at 32768.
const PORTS: Range<u16> = 20_000..32_000;

/// A reserved port, which no other reservation gets until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    /// The port number.
    pub port: u16,
    _lock: UnixDatagram,
}

impl Reservation {
    /// Reserves a port that is unused for TCP and UDP on every IPv4 address. Fails if there is no such port.
    pub fn new() -> io::Result<Self> {
        // Starting at different offsets avoids the ports of a process that has just exited.
        let offset = std::process::id() as usize * 61 % PORTS.len();
        let mut candidates = PORTS.cycle().skip(offset).take(PORTS.len());
        candidates
            .find_map(|port| lock(port).ok())
            .ok_or_else(|| io::Error::other(format!("no free port in {PORTS:?}")))
    }
}

/// Reserves a port as [`Reservation::new`] does, until this process exits.
pub fn reserve() -> io::Result<u16> {
    let reservation = Reservation::new()?;
    let port = reservation.port;

    // The kernel releases the lock when the process exits.
    std::mem::forget(reservation);
    Ok(port)
}

fn lock(port: u16) -> io::Result<Reservation> {
    let lock = UnixDatagram::bind_addr(&net::SocketAddr::from_abstract_name(format!(
        "dujiang-port-{port}"
    ))?)?;
    check_unused(port)?;

    Ok(Reservation { port, _lock: lock })
}

/// Fails if a TCP or UDP socket uses `port`.
///
/// The check must not occupy the port, even briefly. If another thread starts a child process at that moment, the child
/// keeps a copy of the socket until it calls `exec`, and the server for which the port was reserved cannot bind.
fn check_unused(port: u16) -> io::Result<()> {
    // With SO_REUSEADDR, a TCP socket conflicts with a server only once the socket listens.
    let tcp = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    tcp.set_reuse_address(true)?;
    tcp.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;

    // UDP has no such state, so the kernel's socket tables are read. The IPv6 table is missing if IPv6 is disabled.
    let ipv4 = procfs::net::udp().map_err(io::Error::other)?;
    let ipv6 = procfs::net::udp6().unwrap_or_default();
    let mut sockets = ipv4.iter().chain(&ipv6);
    if sockets.any(|socket| socket.local_address.port() == port) {
        return Err(io::ErrorKind::AddrInUse.into());
    }

    Ok(())
}

/// Reserves an unused TCP and UDP port for a test until the process exits, as [`reserve`] does, but panics on failure.
pub fn free_port() -> u16 {
    reserve().expect("reserve a port")
}

/// Reserves an unused port, as [`free_port`] does, and returns its address on 127.0.0.1. Panics on failure. For tests.
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn skips_reserved_and_bound_ports() {
        let reserved = free_address();
        assert!(lock(reserved.port()).is_err());
        assert_ne!(free_port(), reserved.port());
        TcpListener::bind(reserved).unwrap();

        let tcp = TcpListener::bind("127.0.0.2:0").unwrap();
        assert!(lock(tcp.local_addr().unwrap().port()).is_err());

        let udp = UdpSocket::bind("127.0.0.2:0").unwrap();
        assert!(lock(udp.local_addr().unwrap().port()).is_err());
    }
}
