//! rustls configuration for mutual TLS 1.3, with verifiers that also check the peer's SPIFFE ID.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig,
    SignatureScheme,
};

use crate::allowed_peers::AllowedPeers;
use crate::bundle::CertificateInfo;
use crate::crypto::{Fingerprint, VERSIONS, provider};
use crate::error::Error;
use crate::identity::Identity;
use crate::peer::Peer;
use crate::spiffe::{Role, SpiffeId, application_dns_name};

/// Checks self-signed host certificates against the pinned host keys, because no CA vouches for a host key.
pub trait HostKeyCheck: std::fmt::Debug + Send + Sync {
    /// Whether `key` is the fingerprint that the platform has registered for the host in `name`. The TLS handshake has
    /// not yet proven that the client owns the key.
    fn is_pinned(&self, name: &SpiffeId, key: Fingerprint) -> bool;
}

/// Builds the server configuration for mutual TLS 1.3, which presents `identity` and accepts the `allowed` clients.
/// Session resumption is disabled so that every connection presents a currently valid certificate.
pub(crate) fn server(
    identity: &Identity,
    allowed: AllowedPeers,
    host_keys: Option<Arc<dyn HostKeyCheck>>,
) -> Result<ServerConfig, Error> {
    let verifier = Arc::new(ClientVerifier {
        identity: identity.clone(),
        peer_check: PeerCheck {
            own: identity.clone(),
            allowed,
            // The control API looks its caller up at each request, and tells a revoked caller the reason.
            refuses_revoked: host_keys.is_none(),
        },
        host_keys,
    });

    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(identity.server_resolver());
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Builds the client configuration for mutual TLS 1.3, which presents `identity` and accepts the `allowed` servers. The
/// server's certificate must also list the dialed address, unless the server is an application.
pub(crate) fn client(identity: &Identity, allowed: AllowedPeers) -> Result<ClientConfig, Error> {
    client_with(provider(), identity, allowed)
}

/// Client configuration for PostgreSQL, which supports only P-256. Offering another group first costs a round
/// trip.
pub(crate) fn database_client(
    identity: &Identity,
    allowed: AllowedPeers,
) -> Result<ClientConfig, Error> {
    let groups = vec![rustls::crypto::ring::kx_group::SECP256R1];
    let provider = CryptoProvider {
        kx_groups: groups,
        ..Arc::unwrap_or_clone(provider())
    };
    client_with(Arc::new(provider), identity, allowed)
}

fn client_with(
    crypto: Arc<CryptoProvider>,
    identity: &Identity,
    allowed: AllowedPeers,
) -> Result<ClientConfig, Error> {
    let verifier = Arc::new(ServerVerifier {
        identity: identity.clone(),
        peer_check: PeerCheck {
            own: identity.clone(),
            allowed,
            refuses_revoked: true,
        },
    });

    let mut config = ClientConfig::builder_with_provider(crypto)
        .with_protocol_versions(VERSIONS)?
        .dangerous() // the custom verifier wraps the default one and only adds a check
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(identity.client_resolver());
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

/// Checks a certificate's SPIFFE ID against the allowed peers and the revoked holders.
#[derive(Debug)]
struct PeerCheck {
    own: Identity,
    allowed: AllowedPeers,
    refuses_revoked: bool,
}

impl PeerCheck {
    fn verify(&self, certificate: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let bad = rustls::Error::InvalidCertificate(CertificateError::BadEncoding);
        let peer = Peer::of(certificate).map_err(|_| bad)?;
        if self.refuses_revoked && peer.is_revoked_for(&self.own) {
            tracing::warn!(peer = %peer.name, "TLS peer rejected: its certificate is revoked");
            return Err(CertificateError::Revoked.into());
        }

        match self.allowed.rejection(self.own.name(), &peer.name) {
            None => Ok(()),
            Some(reason) => {
                tracing::warn!(reason, "TLS peer rejected");
                Err(rustls::Error::InvalidCertificate(
                    CertificateError::ApplicationVerificationFailure,
                ))
            }
        }
    }
}

#[derive(Debug)]
struct ClientVerifier {
    identity: Identity,
    host_keys: Option<Arc<dyn HostKeyCheck>>,
    peer_check: PeerCheck,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // The CAs change, and a client has only one certificate to choose from.
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if let Some(host_keys) = &self.host_keys
            && let Ok(info) = CertificateInfo::parse(certificate)
            && info.name.role() == Role::HostKey
        {
            if !host_keys.is_pinned(&info.name, info.key) {
                return Err(CertificateError::ApplicationVerificationFailure.into());
            }
            return Ok(ClientCertVerified::assertion());
        }

        // Without intermediates, the issuer that a certificate names is the version of the CA that vouches for it.
        let verified = self
            .identity
            .client_verifier()
            .verify_client_cert(certificate, &[], now)?;
        self.peer_check.verify(certificate)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.identity
            .client_verifier()
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.identity
            .client_verifier()
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.identity.client_verifier().supported_verify_schemes()
    }
}

#[derive(Debug)]
struct ServerVerifier {
    identity: Identity,
    peer_check: PeerCheck,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // A Pod's address is not known when its application's certificate is issued.
        let name = CertificateInfo::parse(certificate)
            .map(|info| info.name)
            .ok();
        let application = name
            .as_ref()
            .filter(|name| name.role() == Role::Application)
            .and_then(SpiffeId::subject);
        let own_name =
            application.and_then(|name| ServerName::try_from(application_dns_name(name)).ok());
        let server_name = own_name.as_ref().unwrap_or(server_name);

        let verified = self.identity.server_verifier().verify_server_cert(
            certificate,
            intermediates,
            server_name,
            ocsp_response,
            now,
        )?;
        self.peer_check.verify(certificate)?;

        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.identity
            .server_verifier()
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.identity
            .server_verifier()
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.identity.server_verifier().supported_verify_schemes()
    }
}
