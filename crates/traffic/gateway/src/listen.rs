//! Creates listening sockets, optionally shared between threads with `SO_REUSEPORT`.

use std::io;
use std::net::{SocketAddr, TcpListener};

use socket2::{Domain, Protocol, Socket, Type};

use crate::error::Error;

/// The most connections that the kernel queues for one of the gateway's listeners until they are accepted. It is sized
/// for a burst of reconnecting clients.
const BACKLOG: i32 = 1024;

/// Binds one `SO_REUSEPORT` listener per thread and returns them with the bound address.
pub(crate) fn shared(
    address: SocketAddr,
    threads: usize,
) -> Result<(Vec<TcpListener>, SocketAddr), Error> {
    let failed = |source| Error::Listen { address, source };
    // Bind exclusively first; `SO_REUSEPORT` would silently share the port with a leftover gateway.
    let probe = bind(address, false).map_err(failed)?;
    let address = probe
        .local_addr()
        .ok()
        .and_then(|address| address.as_socket())
        .unwrap_or(address);
    drop(probe);

    let listeners = (0..threads).map(|_| bind(address, true).and_then(listen));
    Ok((
        listeners.collect::<Result<_, _>>().map_err(failed)?,
        address,
    ))
}

/// Binds a TCP listener that does not share its port with other sockets, and returns it with the bound address.
pub(crate) fn exclusive(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let failed = |source| Error::Listen { address, source };
    let listener = bind(address, false).and_then(listen).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

fn bind(address: SocketAddr, shared: bool) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;

    // Allows binding while connections of a previous process are in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shared)?;
    if address.is_ipv6() {
        // After a boot, an IPv6 address is unusable until duplicate address detection has finished.
        socket.set_freebind_v6(true)?;
    }

    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

fn listen(socket: Socket) -> io::Result<TcpListener> {
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_port_between_threads_only() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let (listeners, address) = shared(any, 3).unwrap();
        assert_eq!(listeners.len(), 3);
        assert!(
            listeners
                .iter()
                .all(|listener| listener.local_addr().unwrap() == address)
        );
        assert!(matches!(shared(address, 2), Err(Error::Listen { .. })));
        assert!(matches!(exclusive(address), Err(Error::Listen { .. })));

        drop(listeners);
        assert!(shared(address, 2).is_ok());
    }
}
