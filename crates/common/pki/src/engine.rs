//! TLS to infrastructure engines such as Incus, where each side pins the other's self-signed certificate.

use std::sync::Arc;

use data_encoding::{BASE64, HEXLOWER};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose};
use ring::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::crypto::{VERSIONS, new_key_pair, provider};
use crate::error::Error;

const KEY_MARKER: &str = "-----BEGIN PRIVATE KEY";

/// The platform's client certificate and key for engines. It is not renewed, because engines trust it by fingerprint.
#[derive(Clone)]
pub struct EngineIdentity {
    pub(crate) pem: String,
}

impl std::fmt::Debug for EngineIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EngineIdentity")
    }
}

impl EngineIdentity {
    /// Generates a new private key and a self-signed client certificate, with which the platform can authenticate to
    /// engines such as Incus.
    pub fn generate() -> Result<Self, Error> {
        let key = new_key_pair()?;
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, "dujiang");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(Self {
            pem: format!("{}{}", params.self_signed(&key)?.pem(), key.serialize_pem()),
        })
    }

    /// The platform's client certificate in PEM, without its private key, to be added to an engine's trusted clients.
    pub fn certificate(&self) -> &str {
        self.pem
            .split_once(KEY_MARKER)
            .map_or("", |(certificate, _)| certificate)
    }

    /// An HTTPS client for the server whose certificate has this SHA-256 fingerprint, in lowercase hexadecimal.
    pub fn http_client(&self, fingerprint: &str) -> Result<reqwest::ClientBuilder, Error> {
        let invalid = |error| {
            Error::Invalid(format!(
                "the engine client certificate is unreadable: {error}"
            ))
        };
        let certificate = CertificateDer::from_pem_slice(self.pem.as_bytes()).map_err(invalid)?;
        let key = PrivateKeyDer::from_pem_slice(self.pem.as_bytes()).map_err(invalid)?;
        let algorithms = provider().signature_verification_algorithms;
        let verifier = PinnedVerifier {
            fingerprint: fingerprint.to_owned(),
            algorithms,
        };

        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(VERSIONS)?
            .dangerous() // the pin replaces chain and name validation
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(vec![certificate], key)?;
        Ok(reqwest::Client::builder()
            .no_proxy()
            .https_only(true)
            .tls_backend_preconfigured(config))
    }
}

/// The platform's client certificate for an engine such as Incus, in the forms needed to add it to the engine's trusted
/// clients or to find it there.
#[derive(Debug)]
pub struct EngineCertificate(CertificateDer<'static>);

impl EngineCertificate {
    /// Parses a client certificate for an engine from PEM text.
    pub fn parse(pem: &str) -> Result<Self, Error> {
        CertificateDer::from_pem_slice(pem.as_bytes())
            .map(Self)
            .map_err(|error| {
                Error::Invalid(format!(
                    "the engine client certificate is unreadable: {error}"
                ))
            })
    }

    /// The certificate's DER encoding in base64.
    pub fn base64(&self) -> String {
        BASE64.encode(&self.0)
    }

    /// The SHA-256 digest of the certificate's DER encoding, in lowercase hexadecimal.
    pub fn fingerprint(&self) -> String {
        HEXLOWER.encode(digest(&SHA256, &self.0).as_ref())
    }
}

#[derive(Debug)]
struct PinnedVerifier {
    fingerprint: String,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let actual = HEXLOWER.encode(digest(&SHA256, certificate).as_ref());
        if actual == self.fingerprint {
            return Ok(ServerCertVerified::assertion());
        }
        Err(rustls::Error::General(format!(
            "the server's certificate has the fingerprint {actual}"
        )))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
