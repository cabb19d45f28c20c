//! TLS for clients without a certificate: browsers at the console and customers at the gateway.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use dujiang_service::lock;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use x509_parser::extensions::GeneralName;

use crate::acceptor::HANDSHAKE_TIMEOUT;
use crate::error::Error;
use crate::pem::{self, CERTIFICATE, CROSS_CERTIFICATE};

/// The validity of the server certificate in the PEM `text` that expires first. CA certificates count only if the text has no
/// others. No signature is checked, so the certificates may use SM2.
pub fn earliest_validity(text: &str) -> Option<Range<SystemTime>> {
    let read = |block: String| {
        let der = CertificateDer::from_pem_slice(block.as_bytes()).ok()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
        let validity = parsed.validity();
        let [start, end] = [validity.not_before, validity.not_after]
            .map(|time| SystemTime::from(time.to_datetime()));
        Some((parsed.is_ca(), end, start))
    };

    let (_, end, start) = pem::blocks(text, CERTIFICATE)
        .into_iter()
        .filter_map(read)
        .min()?;
    Some(start..end)
}

/// An externally issued server certificate with its chain and key.
#[derive(Debug, Clone)]
pub struct ServerCertificate {
    certified: Arc<CertifiedKey>,
    hosts: Vec<String>,
    validity: Range<SystemTime>,
}

impl ServerCertificate {
    /// Parses PEM with the leaf certificate followed by its issuers. The key may be at any position.
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        let invalid = |reason: String| Error::Invalid(reason);
        // Files that were saved on Windows and then concatenated have a byte order mark before each part.
        let text = &text.replace('\u{feff}', "");
        let presented = presented_chain(text);
        let chain =
            CertificateDer::pem_slice_iter(presented.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain =
            chain.map_err(|_| invalid("the certificate or its key is not valid PEM".to_owned()))?;
        let first = chain
            .first()
            .ok_or_else(|| invalid("no certificate found".to_owned()))?;
        let (hosts, validity) = hosts_and_validity(first)?;
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
            rustls::pki_types::pem::Error::NoItemsFound => {
                invalid("no unencrypted private key found".to_owned())
            }
            // The parser's error can quote a line of the key.
            _ => invalid("the private key is not valid PEM".to_owned()),
        })?;

        let certified = CertifiedKey::from_der(chain, key, &crate::crypto::provider());
        let certified = certified.map_err(|error| match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                invalid("the key does not belong to the first certificate".to_owned())
            }
            other => invalid(format!("the certificate is not usable for TLS: {other}")),
        })?;

        Ok(Self {
            certified: Arc::new(certified),
            hosts,
            validity,
        })
    }

    /// The DNS names and IP addresses for which the certificate is valid, as they would appear in a URL. A name may be
    /// a wildcard.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// The start of the certificate's validity.
    pub fn not_before(&self) -> SystemTime {
        self.validity.start
    }

    /// The certificate's expiry.
    pub fn not_after(&self) -> SystemTime {
        self.validity.end
    }
}

/// Whether a certificate with the subject alternative names `names` is valid for `hostname`. A wildcard matches one
/// label (RFC 9525, section 6.3).
pub fn covers_hostname(names: &[String], hostname: &str) -> bool {
    names.iter().any(|name| match name.strip_prefix("*.") {
        Some(domain) => hostname
            .split_once('.')
            .is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain)),
        None => name.eq_ignore_ascii_case(hostname),
    })
}

/// The PEM chain that a server presents to clients. If `text` is a bundle with cross-certificates, these replace the
/// bundle's CA certificates, at which OpenSSL would stop looking for a trusted issuer.
fn presented_chain(text: &str) -> String {
    let mut chain = pem::blocks(text, CROSS_CERTIFICATE);
    match pem::blocks(text, CERTIFICATE).into_iter().next() {
        Some(leaf) if !chain.is_empty() => {
            chain.insert(0, leaf);
            pem::relabel(&chain.concat(), CROSS_CERTIFICATE, CERTIFICATE)
        }
        _ => text.to_owned(),
    }
}

fn hosts_and_validity(
    certificate: &CertificateDer<'_>,
) -> Result<(Vec<String>, Range<SystemTime>), Error> {
    let unreadable = || Error::Invalid("the first certificate cannot be read".to_owned());
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| unreadable())?;
    let alternatives = parsed
        .subject_alternative_name()
        .map_err(|_| unreadable())?;
    let names = alternatives
        .iter()
        .flat_map(|names| &names.value.general_names);
    let hosts: Vec<String> = names.filter_map(host).collect();

    if hosts.is_empty() {
        // Browsers ignore the common name.
        return Err(Error::Invalid(
            "the first certificate names no host as subject alternative name".to_owned(),
        ));
    }

    let validity = parsed.validity();
    let [start, end] = [validity.not_before, validity.not_after].map(|time| {
        SystemTime::UNIX_EPOCH
            + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or_default())
    });
    Ok((hosts, start..end))
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(|bytes| Ipv4Addr::from(bytes).to_string());
            v4.or_else(|_| {
                <[u8; 16]>::try_from(*bytes).map(|bytes| format!("[{}]", Ipv6Addr::from(bytes)))
            })
            .ok()
        }
        _ => None,
    }
}

/// Accepts TLS 1.2 and 1.3 connections from any client and selects the certificate by SNI (RFC 6066, section 3).
#[derive(Clone)]
pub struct PublicAcceptor {
    tls: TlsAcceptor,
    resolver: Arc<SniResolver>,
}

#[derive(Debug, Default)]
struct SniResolver {
    /// Certificates that are presented only for the hostname to which they are assigned.
    assigned: Mutex<BTreeMap<String, ServerCertificate>>,
    /// Certificates that are presented for every other name that they cover.
    general: Mutex<Vec<ServerCertificate>>,
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls has converted the server name to lower case.
        if let Some(name) = hello.server_name()
            && let Some(certificate) = lock(&self.assigned).get(name)
        {
            return Some(Arc::clone(&certificate.certified));
        }

        let certificates = lock(&self.general);
        let named = hello.server_name().and_then(|name| {
            certificates
                .iter()
                .find(|one| covers_hostname(&one.hosts, name))
        });
        named
            .or(certificates.last())
            .map(|certificate| Arc::clone(&certificate.certified))
    }
}

impl fmt::Debug for PublicAcceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PublicAcceptor")
    }
}

impl PublicAcceptor {
    /// Returns an acceptor that also offers HTTP/2 through ALPN, and prefers it. The caller must then serve HTTP/2.
    #[must_use]
    pub fn with_http2(self) -> Self {
        let mut config = ServerConfig::clone(self.tls.config());
        config.alpn_protocols.insert(0, b"h2".to_vec());
        Self {
            tls: TlsAcceptor::from(Arc::new(config)),
            ..self
        }
    }

    /// Returns an acceptor that offers clients this application protocol through ALPN, instead of HTTP.
    #[must_use]
    pub fn with_protocol(self, protocol: &[u8]) -> Self {
        let mut config = ServerConfig::clone(self.tls.config());
        config.alpn_protocols = vec![protocol.to_vec()];
        Self {
            tls: TlsAcceptor::from(Arc::new(config)),
            ..self
        }
    }

    /// An acceptor without certificates; handshakes fail until some are set.
    pub fn new() -> Result<Self, Error> {
        let resolver = Arc::new(SniResolver::default());
        // TLS 1.2 is for older browsers.
        let mut config = ServerConfig::builder_with_provider(crate::crypto::provider())
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&resolver) as Arc<dyn ResolvesServerCert>);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];

        Ok(Self {
            tls: TlsAcceptor::from(Arc::new(config)),
            resolver,
        })
    }

    /// Replaces the certificates for new connections. A connection gets the first certificate that covers its server
    /// name, or else the last certificate.
    pub(crate) fn set_certificates(&self, certificates: Vec<ServerCertificate>) {
        *lock(&self.resolver.general) = certificates;
    }

    /// Replaces the certificates that are assigned to single hostnames, which must be in lower case. An assigned
    /// certificate takes precedence for its hostname, and is never presented for its other names.
    pub fn assign_certificates(&self, by_hostname: BTreeMap<String, ServerCertificate>) {
        *lock(&self.resolver.assigned) = by_hostname;
    }

    /// Performs the server's side of a TLS handshake with a client that needs no certificate, and returns the encrypted
    /// stream. Fails after five seconds.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        tokio::time::timeout(HANDSHAKE_TIMEOUT, self.tls.accept(stream)).await?
    }
}

#[cfg(test)]
mod tests {
    use rcgen::CertificateParams;
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::TlsConnector;

    use super::*;

    /// A certificate for these names, and its key.
    fn self_signed(names: &[&str]) -> (String, String) {
        let key = crate::crypto::new_key_pair().unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let certificate = CertificateParams::new(names)
            .unwrap()
            .self_signed(&key)
            .unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    #[tokio::test]
    async fn accepts_tls_12_and_13() {
        let (certificate, key) = self_signed(&["console.corp.example"]);
        let acceptor = PublicAcceptor::new().unwrap();
        acceptor.set_certificates(vec![
            ServerCertificate::from_pem(&format!("{certificate}{key}")).unwrap(),
        ]);
        for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
            let mut roots = RootCertStore::empty();
            roots
                .add(CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap())
                .unwrap();

            let config = ClientConfig::builder_with_provider(crate::crypto::provider());
            let config = config
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots);
            let mut config = config.with_no_client_auth();
            config.alpn_protocols = [&b"h2"[..], b"http/1.1"].map(<[u8]>::to_vec).to_vec();

            let (client_io, server_io) = tokio::io::duplex(1 << 16);
            let host = ServerName::try_from("console.corp.example").unwrap();
            let connector = TlsConnector::from(Arc::new(config));
            let (accepted, connected) = tokio::join!(
                acceptor.accept(server_io),
                connector.connect(host, client_io)
            );
            let session = connected.unwrap();
            let agreed = (
                session.get_ref().1.protocol_version(),
                session.get_ref().1.alpn_protocol(),
            );

            assert_eq!(agreed, (Some(version.version), Some(&b"http/1.1"[..])));
            drop(accepted.unwrap());
        }
    }

    #[test]
    fn requires_matching_certificate_and_key() {
        let (certificate, key) = self_signed(&[
            "console.corp.example",
            "*.corp.example",
            "10.1.1.1",
            "fd00::1",
        ]);
        let (other, other_key) = self_signed(&["other.corp.example"]);
        let hosts = [
            "console.corp.example",
            "*.corp.example",
            "10.1.1.1",
            "[fd00::1]",
        ];

        for valid in [
            format!("{certificate}{other}{key}"),
            format!("{key}{certificate}"),
        ] {
            assert_eq!(ServerCertificate::from_pem(&valid).unwrap().hosts(), hosts);
        }

        let (nameless, its_key) = self_signed(&[]);
        let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        for (invalid, reason) in [
            (String::new(), "no certificate found"),
            (key.clone(), "no certificate found"),
            (certificate.clone(), "no unencrypted private key found"),
            (
                format!("{certificate}{encrypted}"),
                "no unencrypted private key found",
            ),
            (
                format!("{certificate}{other_key}"),
                "the key does not belong to the first certificate",
            ),
            (
                format!("{other}{certificate}{key}"),
                "the key does not belong to the first certificate",
            ),
            (
                format!("{nameless}{its_key}"),
                "the first certificate names no host as subject alternative name",
            ),
            (
                certificate.replace("MII", "NII") + &key,
                "the first certificate cannot be read",
            ),
        ] {
            assert_eq!(
                ServerCertificate::from_pem(&invalid)
                    .unwrap_err()
                    .to_string(),
                reason,
                "{invalid}"
            );
        }
    }
}
