//! Server side of mutual TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::allowed_peers::AllowedPeers;
use crate::error::Error;
use crate::identity::Identity;
use crate::peer::Peer;
use crate::tls::{self, HostKeyCheck};

/// The time limit of a TLS handshake, so that a stalled client cannot occupy a connection slot.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an open connection's peer is compared with the revoked holders.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Performs the server's side of mutual TLS handshakes, and accepts only peers whose certificate has an allowed
/// identity.
#[derive(Clone)]
pub struct Acceptor {
    tls: TlsAcceptor,
    pub(crate) identity: Identity,
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Acceptor")
    }
}

impl Acceptor {
    /// Creates the server side of mutual TLS. It presents `identity`, and requires a client certificate that matches
    /// `allowed`.
    pub fn new(identity: &Identity, allowed: AllowedPeers) -> Result<Self, Error> {
        Self::with_host_keys(identity, allowed, None)
    }

    /// Like [`Self::new`], but also accepts a host's self-signed certificate if `host_keys` recognizes its key. A host
    /// needs this to obtain its agent's certificate.
    pub fn with_host_keys(
        identity: &Identity,
        allowed: AllowedPeers,
        host_keys: Option<Arc<dyn HostKeyCheck>>,
    ) -> Result<Self, Error> {
        Ok(Self {
            tls: TlsAcceptor::from(Arc::new(tls::server(identity, allowed, host_keys)?)),
            identity: identity.clone(),
        })
    }

    /// Returns an acceptor that also offers HTTP/2 to clients that use ALPN. HTTP/1.1 is still preferred.
    #[must_use]
    pub fn with_http2(self) -> Self {
        let mut config = rustls::ServerConfig::clone(self.tls.config());
        config.alpn_protocols = vec![b"http/1.1".to_vec(), b"h2".to_vec()];
        Self {
            tls: TlsAcceptor::from(Arc::new(config)),
            ..self
        }
    }

    /// Performs the server's side of the mutual TLS handshake, and returns the encrypted stream and the client's
    /// identity. Fails if the client is not allowed, or after five seconds.
    pub async fn accept<S>(&self, stream: S) -> io::Result<(TlsStream<S>, Peer)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.tls.accept(stream)).await??;
        let peer = Peer::from_chain(stream.get_ref().1.peer_certificates())?;
        Ok((stream, peer))
    }

    /// Returns a future that resolves when `peer` is revoked, so that a server can close the peer's open connection. The
    /// future never resolves for a process of the server's own host.
    pub fn revocation_of(&self, peer: &Peer) -> impl Future<Output = ()> + Send + use<> {
        let identity = self.identity.clone();
        let peer = peer.clone();

        async move {
            if peer.name.host() == identity.name().host() {
                return std::future::pending().await;
            }
            while !peer.is_revoked_for(&identity) {
                tokio::time::sleep(REVOCATION_CHECK_INTERVAL).await;
            }
        }
    }
}
