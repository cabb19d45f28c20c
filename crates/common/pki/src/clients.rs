//! Client side of TLS: a stream connector and HTTP client builders.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use dujiang_types::DcId;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::allowed_peers::AllowedPeers;
use crate::error::Error;
use crate::identity::Identity;
use crate::peer::Peer;
use crate::spiffe::Role;

/// Performs the client's side of the TLS handshake on outgoing connections.
#[derive(Clone)]
pub struct Connector(pub(crate) TlsConnector);

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connector")
    }
}

impl Connector {
    /// Creates the client side of mutual TLS. It presents `identity`, and requires a server certificate that matches
    /// `allowed`.
    pub fn new(identity: &Identity, allowed: AllowedPeers) -> Result<Self, Error> {
        Ok(Self(TlsConnector::from(Arc::new(crate::tls::client(
            identity, allowed,
        )?))))
    }

    /// Creates the client side of mutual TLS like [`Self::new`], and asks the server for `protocol` through ALPN.
    pub fn with_protocol(
        identity: &Identity,
        allowed: AllowedPeers,
        protocol: &[u8],
    ) -> Result<Self, Error> {
        let mut config: ClientConfig = crate::tls::client(identity, allowed)?;
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Creates a TLS connector that presents `identity`, and accepts only the PostgreSQL servers of the data center
    /// `dc`.
    pub fn to_database(identity: &Identity, dc: &DcId) -> Result<Self, Error> {
        let allowed = AllowedPeers::roles(&[Role::Postgres]).within(dc);
        Ok(Self(TlsConnector::from(Arc::new(
            crate::tls::database_client(identity, allowed)?,
        ))))
    }

    /// A connector that presents no client certificate, and trusts servers certified by one of the given CAs (PEM).
    pub fn anonymous(ca_certificates: &str) -> Result<Self, Error> {
        Ok(Self(TlsConnector::from(Arc::new(anonymous_config(
            ca_certificates,
        )?))))
    }

    /// A connector that presents `identity` to a server outside the platform, which one of the given CAs (PEM) must
    /// have certified. If the CA certificates cannot be parsed, the connector trusts no server.
    pub fn external(identity: &Identity, ca_certificates: &str) -> Self {
        let roots = roots(ca_certificates).unwrap_or_else(|_| RootCertStore::empty());
        Self(TlsConnector::from(Arc::new(external_config(
            identity, roots,
        ))))
    }

    /// Creates a TLS connector that presents a certificate `chain` and `key` from outside the platform, and accepts a
    /// server that one of the given CAs has certified. All arguments are in PEM.
    pub fn from_pem(chain: &str, key: &str, ca_certificates: &str) -> Result<Self, Error> {
        let invalid = |error: rustls::pki_types::pem::Error| {
            Error::Invalid(format!("the client certificate cannot be read: {error}"))
        };
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(invalid)?;
        let key =
            rustls::pki_types::PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(invalid)?;

        let config = ClientConfig::builder_with_provider(crate::crypto::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots(ca_certificates)?)
            .with_client_auth_cert(chain, key)?;
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Performs the handshake and verifies the certificate for `address`. The caller sets the timeout.
    pub async fn connect<S>(&self, address: IpAddr, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.0
            .connect(ServerName::IpAddress(address.into()), stream)
            .await
    }

    /// Like [`Self::connect`], to a server outside the platform whose certificate must name `host`, which is a hostname
    /// or an IP address.
    pub async fn connect_to_host<S>(&self, host: &str, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        self.0.connect(name, stream).await
    }

    /// Performs a TLS handshake only to learn the server's identity and its certificate's validity, and then closes the
    /// connection. The caller sets the timeout.
    pub async fn probe<S>(&self, address: IpAddr, stream: S) -> io::Result<Peer>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        Ok(self.connect_identified(address, stream).await?.1)
    }

    /// Performs the client's TLS handshake on `stream`, as [`Self::connect`] does, and also returns the identity in the
    /// server's certificate.
    pub async fn connect_identified<S>(
        &self,
        address: IpAddr,
        stream: S,
    ) -> io::Result<(TlsStream<S>, Peer)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let stream = self.connect(address, stream).await?;
        let peer = Peer::from_chain(stream.get_ref().1.peer_certificates())?;
        Ok((stream, peer))
    }
}

/// Returns an HTTP client builder with the settings that this module's clients share: no proxy and no redirects.
///
/// A tenant's program or a single host could otherwise use a redirect to make a control server request any address,
/// with the control server's network access and certificate.
fn builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
}

/// An HTTP client for servers without TLS. It trusts no certificate.
pub fn plain_http_client() -> reqwest::ClientBuilder {
    let config = ClientConfig::builder_with_provider(crate::crypto::provider())
        .with_protocol_versions(crate::crypto::VERSIONS)
        .expect("the provider has the suites of TLS 1.3")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    builder().tls_backend_preconfigured(config)
}

/// An HTTPS client without a client certificate that trusts the given CAs (PEM).
pub fn anonymous_http_client(ca_certificates: &str) -> Result<reqwest::ClientBuilder, Error> {
    let config = anonymous_config(ca_certificates)?;
    Ok(builder().https_only(true).tls_backend_preconfigured(config))
}

fn anonymous_config(ca_certificates: &str) -> Result<ClientConfig, Error> {
    Ok(
        ClientConfig::builder_with_provider(crate::crypto::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots(ca_certificates)?)
            .with_no_client_auth(),
    )
}

/// Parses all certificates in a PEM text; there are several during a CA rotation.
fn roots(ca_certificates: &str) -> Result<RootCertStore, Error> {
    let certificates =
        CertificateDer::pem_slice_iter(ca_certificates.as_bytes()).collect::<Result<Vec<_>, _>>();
    let unreadable = |error| Error::Invalid(format!("a certificate cannot be read: {error}"));
    let mut roots = RootCertStore::empty();
    match roots.add_parsable_certificates(certificates.map_err(unreadable)?) {
        (0, _) => Err(Error::Invalid("no CA certificate found".to_owned())),
        _ => Ok(roots),
    }
}

/// An HTTP client for servers outside the platform. It presents `identity` to servers signed by `ca` (PEM);
/// without a CA it supports only plain HTTP.
pub fn external_http_client(
    identity: &Identity,
    ca: Option<&str>,
) -> Result<reqwest::ClientBuilder, Error> {
    let roots = ca.map_or_else(|| Ok(RootCertStore::empty()), roots)?;
    Ok(builder().tls_backend_preconfigured(external_config(identity, roots)))
}

fn external_config(identity: &Identity, roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(crate::crypto::provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the suites of TLS 1.3")
        .with_root_certificates(roots)
        .with_client_cert_resolver(identity.client_resolver())
}

/// Returns a builder for an HTTPS client that presents `identity` over mutual TLS, and accepts only servers that match
/// `allowed`. The client uses no proxy and follows no redirects.
pub fn http_client(
    identity: &Identity,
    allowed: AllowedPeers,
) -> Result<reqwest::ClientBuilder, Error> {
    let config = crate::tls::client(identity, allowed)?;
    Ok(builder().https_only(true).tls_backend_preconfigured(config))
}

/// The start of the body of an HTTP response.
#[derive(Debug)]
pub struct LimitedBody {
    /// The first bytes of the body, at most as many as the limit.
    pub bytes: Vec<u8>,
    /// Whether the body was longer than the limit.
    pub is_truncated: bool,
}

/// Reads at most `bytes_max` bytes of a response's body, so that a server cannot fill the client's memory.
pub async fn read_limited(
    mut response: reqwest::Response,
    bytes_max: usize,
) -> reqwest::Result<LimitedBody> {
    let mut bytes = Vec::new();
    while bytes.len() <= bytes_max
        && let Some(chunk) = response.chunk().await?
    {
        bytes.extend_from_slice(&chunk);
    }

    let is_truncated = bytes.len() > bytes_max;
    bytes.truncate(bytes_max);
    Ok(LimitedBody {
        bytes,
        is_truncated,
    })
}
