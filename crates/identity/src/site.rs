//! TLS for clients without a certificate: browsers at the console and customers at the gateway.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use x509_parser::extensions::GeneralName;

use crate::accept::HANDSHAKE_TIME_MAX;
use crate::error::Error;

/// A certificate that the bank has issued, with its chain and its key.
#[derive(Debug, Clone)]
pub struct SiteCertificate {
    certified: Arc<CertifiedKey>,
    hosts: Vec<String>,
    not_after: SystemTime,
}

impl SiteCertificate {
    /// Of one text in PEM: the certificate, then those of who has certified it; and the key, before or behind them.
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        let invalid = |why: String| Error::Invalid(why);
        let chain = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|error| invalid(format!("a certificate cannot be read: {error}")))?;
        let first = chain.first().ok_or_else(|| invalid("there is no certificate in it".to_owned()))?;
        let (hosts, not_after) = facts(first)?;
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
            rustls::pki_types::pem::Error::NoItemsFound => {
                invalid("there is no key in it, or an encrypted one".to_owned())
            }
            other => invalid(format!("the key cannot be read: {other}")),
        })?;
        let certified = CertifiedKey::from_der(chain, key, &crate::tls::provider());
        let certified = certified.map_err(|error| match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                invalid("the key does not belong to the first certificate".to_owned())
            }
            other => invalid(format!("it is of no use for TLS: {other}")),
        })?;
        Ok(Self { certified: Arc::new(certified), hosts, not_after })
    }

    /// The hosts it is for, as URLs name them; `*.` stands for one word.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// True if it is valid for the DNS name. A wildcard matches one label (RFC 9525, section 6.3).
    fn covers(&self, name: &str) -> bool {
        self.hosts.iter().any(|host| match host.strip_prefix("*.") {
            Some(domain) => {
                name.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain))
            }
            None => host.eq_ignore_ascii_case(name),
        })
    }

    /// When it runs out.
    pub fn not_after(&self) -> SystemTime {
        self.not_after
    }
}

/// Hosts and end.
fn facts(certificate: &CertificateDer<'_>) -> Result<(Vec<String>, SystemTime), Error> {
    let unreadable = || Error::Invalid("the first certificate cannot be read".to_owned());
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| unreadable())?;
    let alternatives = parsed.subject_alternative_name().map_err(|_| unreadable())?;
    let names = alternatives.iter().flat_map(|names| &names.value.general_names);
    let hosts: Vec<String> = names.filter_map(host).collect();
    if hosts.is_empty() {
        // Browsers have not looked at the common name for years.
        return Err(Error::Invalid(
            "the first certificate names no host as subject alternative name".to_owned(),
        ));
    }
    let end = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or_default();
    Ok((hosts, SystemTime::UNIX_EPOCH + Duration::from_secs(end)))
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(|bytes| Ipv4Addr::from(bytes).to_string());
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(|bytes| format!("[{}]", Ipv6Addr::from(bytes))))
                .ok()
        }
        _ => None,
    }
}

/// Accepts TLS 1.2 and 1.3 connections from any client and selects the certificate by SNI (RFC 6066, section 3).
#[derive(Clone)]
pub struct SiteAcceptor {
    tls: TlsAcceptor,
    shown: Arc<Shown>,
}

#[derive(Debug, Default)]
struct Shown(Mutex<Vec<SiteCertificate>>);

impl ResolvesServerCert for Shown {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let certificates = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let named = hello.server_name().and_then(|name| certificates.iter().find(|one| one.covers(name)));
        named.or(certificates.last()).map(|certificate| Arc::clone(&certificate.certified))
    }
}

impl fmt::Debug for SiteAcceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SiteAcceptor")
    }
}

impl SiteAcceptor {
    /// Without a certificate yet: whoever comes is sent away.
    pub fn new() -> Result<Self, Error> {
        let shown = Arc::new(Shown::default());
        // Browsers of a bank may be old.
        let mut config = ServerConfig::builder_with_provider(crate::tls::provider())
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&shown) as Arc<dyn ResolvesServerCert>);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self { tls: TlsAcceptor::from(Arc::new(config)), shown })
    }

    /// Replaces the certificates for new connections. The first that covers the server name is used, otherwise the last.
    pub(crate) fn show(&self, certificates: Vec<SiteCertificate>) {
        *self.shown.0.lock().unwrap_or_else(PoisonError::into_inner) = certificates;
    }

    /// Shakes hands; an error if that fails or takes too long.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        tokio::time::timeout(HANDSHAKE_TIME_MAX, self.tls.accept(stream)).await?
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::TlsConnector;

    use super::*;

    /// A certificate for these names, and its key.
    fn made(names: &[&str]) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let certificate = CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    #[tokio::test]
    async fn old_browsers_and_new_ones_are_let_in() {
        let (certificate, key) = made(&["workbench.bank.example"]);
        let acceptor = SiteAcceptor::new().unwrap();
        acceptor.show(vec![SiteCertificate::from_pem(&format!("{certificate}{key}")).unwrap()]);
        for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
            let mut roots = RootCertStore::empty();
            roots.add(CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()).unwrap();
            let config = ClientConfig::builder_with_provider(crate::tls::provider());
            let config = config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
            let mut config = config.with_no_client_auth();
            config.alpn_protocols = [&b"h2"[..], b"http/1.1"].map(<[u8]>::to_vec).to_vec();
            let (near, far) = tokio::io::duplex(1 << 16);
            let host = ServerName::try_from("workbench.bank.example").unwrap();
            let connector = TlsConnector::from(Arc::new(config));
            let (accepted, connected) = tokio::join!(acceptor.accept(far), connector.connect(host, near));
            let session = connected.unwrap();
            let agreed = (session.get_ref().1.protocol_version(), session.get_ref().1.alpn_protocol());
            assert_eq!(agreed, (Some(version.version), Some(&b"http/1.1"[..])));
            drop(accepted.unwrap());
        }
    }

    #[test]
    fn a_certificate_is_taken_with_its_key_and_nothing_else_is() {
        let (certificate, key) = made(&["workbench.bank.example", "*.bank.example", "10.1.1.1", "fd00::1"]);
        let (other, other_key) = made(&["other.bank.example"]);
        let hosts = ["workbench.bank.example", "*.bank.example", "10.1.1.1", "[fd00::1]"];
        for right in [format!("{certificate}{other}{key}"), format!("{key}{certificate}")] {
            assert_eq!(SiteCertificate::from_pem(&right).unwrap().hosts(), hosts);
        }
        let (nameless, its_key) = made(&[]);
        let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        for (wrong, why) in [
            (String::new(), "there is no certificate in it"),
            (key.clone(), "there is no certificate in it"),
            (certificate.clone(), "there is no key in it, or an encrypted one"),
            (format!("{certificate}{encrypted}"), "there is no key in it, or an encrypted one"),
            (format!("{certificate}{other_key}"), "the key does not belong to the first certificate"),
            (format!("{other}{certificate}{key}"), "the key does not belong to the first certificate"),
            (
                format!("{nameless}{its_key}"),
                "the first certificate names no host as subject alternative name",
            ),
            (certificate.replace("MII", "NII") + &key, "the first certificate cannot be read"),
        ] {
            assert_eq!(SiteCertificate::from_pem(&wrong).unwrap_err().to_string(), why, "{wrong}");
        }
    }
}
