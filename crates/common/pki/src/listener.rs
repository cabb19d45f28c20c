//! TLS listeners for the HTTP serve loop.

use std::io;

use dujiang_service::http::{Client, Connection, Handshake, Listener};
use tokio::net::TcpListener;

use crate::acceptor::Acceptor;
use crate::public::PublicAcceptor;
use crate::spiffe::{Role, SpiffeId};
use crate::uds::{UdsListener, accept_uds};

/// A TCP listener that performs a TLS handshake on each connection.
#[derive(Debug)]
pub struct TlsListener {
    tcp: TcpListener,
    mode: Mode,
    uds: Option<UdsListener>,
    close_on_expiry: bool,
}

#[derive(Debug, Clone)]
enum Mode {
    Mutual(Acceptor),
    Public(PublicAcceptor),
}

impl TlsListener {
    /// Creates a listener for mutual TLS. It requires a client certificate, and adds the client's [`crate::Peer`] to
    /// each request's extensions.
    pub fn mutual(tcp: TcpListener, acceptor: Acceptor) -> Self {
        Self {
            tcp,
            mode: Mode::Mutual(acceptor),
            uds: None,
            close_on_expiry: false,
        }
    }

    /// Creates a TLS listener for clients without a certificate, such as browsers and customers.
    pub fn public(tcp: TcpListener, acceptor: PublicAcceptor) -> Self {
        Self {
            tcp,
            mode: Mode::Public(acceptor),
            uds: None,
            close_on_expiry: false,
        }
    }

    /// Makes the listener close each connection gracefully when the client's certificate expires, or when the CA
    /// version that issued it is retired. Otherwise a connection is closed only when its client is revoked.
    #[must_use]
    pub fn close_on_expiry(self) -> Self {
        Self {
            close_on_expiry: true,
            ..self
        }
    }

    /// Also accepts local processes of the same user on a Unix domain socket. Their requests have no `Peer`.
    #[must_use]
    pub fn with_uds(self) -> Self {
        let uds = self.tcp.local_addr().and_then(UdsListener::bind).inspect_err(|error| {
            tracing::warn!(%error, "cannot bind the Unix domain socket; local clients will use TCP");
        });
        Self {
            uds: uds.ok(),
            ..self
        }
    }
}

impl Listener for TlsListener {
    async fn next_connection(&self) -> io::Result<Handshake> {
        let tcp = tokio::select! {
            tcp = self.tcp.next_connection() => tcp?,
            Some(stream) = async { Some(self.uds.as_ref()?.accept().await) } => {
                let stream = stream?;
                return Ok(Box::pin(async { accept_uds(stream).await.map(Connection::new) }));
            }
        };
        let mode = self.mode.clone();
        let close_on_expiry = self.close_on_expiry;

        Ok(Box::pin(async move {
            let mut connection = tcp.await?;
            match mode {
                Mode::Public(acceptor) => {
                    connection.stream = Box::new(acceptor.accept(connection.stream).await?);
                }
                Mode::Mutual(acceptor) => {
                    let (stream, peer) = acceptor.accept(connection.stream).await?;
                    connection.stream = Box::new(stream);
                    if !close_on_expiry {
                        connection.revocation = Box::pin(acceptor.revocation_of(&peer));
                    } else if peer.name.role() != Role::HostKey {
                        connection.max_age = Some(peer.remaining());
                        connection.revocation =
                            Box::pin(acceptor.identity.retirement_of(peer.issuer));
                    }
                    connection.client = client_of(&peer.name);
                    connection.extensions.insert(peer);
                }
            }

            Ok(connection)
        }))
    }
}

/// The client toward which a connection with the certificate `name` counts when a full server evicts connections.
fn client_of(name: &SpiffeId) -> Client {
    match (name.role(), name.subject(), name.host()) {
        (Role::Application, Some(id), _) => Client::Application(id.to_owned()),
        (Role::Control, ..) | (_, _, None) => Client::Platform,
        (_, _, Some(host)) => Client::Host(host.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCa;

    #[test]
    fn connections_of_a_host_can_be_evicted() {
        let ca = TestCa::default();
        for (path, expected) in [
            ("dc/a/host/a2/telemetry", Client::Host("a2".to_owned())),
            ("dc/a/host/a2/agent", Client::Host("a2".to_owned())),
            ("dc/a/gateway", Client::Host("a".to_owned())),
            (
                "dc/a/application/shop",
                Client::Application("shop".to_owned()),
            ),
            ("dc/a/control", Client::Platform),
            ("operator/li", Client::Platform),
        ] {
            assert_eq!(client_of(&ca.name(path)), expected, "{path}");
        }
    }
}
