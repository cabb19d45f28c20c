//! A process's certificate and key, reloaded or reissued without a restart.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use dujiang_service::files::FileVersion;
use dujiang_service::lock;
use rustls::RootCertStore;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::bundle::{Bundle, CertificateInfo};
use crate::ca::{CertificateAuthority, renew_at};
use crate::error::Error;
use crate::spiffe::SpiffeId;

/// Minimum time between checks for a renewed certificate.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A process's TLS credentials. Each new connection uses the most recent certificate.
#[derive(Debug, Clone)]
pub struct Identity(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    source: Source,
    name: SpiffeId,
    roots: Arc<RootCertStore>,
    state: Mutex<State>,
}

#[derive(Debug)]
enum Source {
    /// A file that the issuer replaces.
    File(PathBuf),
    /// A CA in this process.
    Ca(Arc<CertificateAuthority>, Vec<IpAddr>),
    /// Never renewed.
    Static,
}

#[derive(Debug)]
struct State {
    certified: Arc<CertifiedKey>,
    info: CertificateInfo,
    version: Option<FileVersion>,
    checked_at: Instant,
}

impl Identity {
    /// Loads a bundle file, and reloads it whenever it is replaced.
    pub fn from_file(path: &Path) -> Result<Self, Error> {
        // Reading the version first ensures that a concurrent replacement is noticed.
        let version = FileVersion::of(path);
        let bundle = Bundle::read(path)?;
        Self::new(Source::File(path.to_owned()), &bundle, version).map_err(|error| {
            Error::Unusable {
                path: path.to_owned(),
                reason: error.to_string(),
            }
        })
    }

    /// Issues and renews the certificate in memory.
    pub fn from_ca(
        ca: Arc<CertificateAuthority>,
        name: &SpiffeId,
        addresses: &[IpAddr],
    ) -> Result<Self, Error> {
        let bundle = ca.issue(name, addresses)?;
        Self::new(Source::Ca(ca, addresses.to_vec()), &bundle, None)
    }

    /// An identity that is never renewed.
    pub fn from_bundle(bundle: &Bundle) -> Result<Self, Error> {
        Self::new(Source::Static, bundle, None)
    }

    fn new(source: Source, bundle: &Bundle, version: Option<FileVersion>) -> Result<Self, Error> {
        let info = bundle.info()?;
        let mut roots = RootCertStore::empty();
        roots.add(bundle.ca_der()?)?;

        let certified = Arc::new(bundle.certified_key()?);
        let name = info.name.clone();
        let state = Mutex::new(State {
            certified,
            info,
            version,
            checked_at: Instant::now(),
        });

        Ok(Self(Arc::new(Inner {
            source,
            name,
            roots: Arc::new(roots),
            state,
        })))
    }

    /// The SPIFFE ID, which renewals preserve.
    pub fn name(&self) -> &SpiffeId {
        &self.0.name
    }

    /// Expiry of the current certificate.
    pub fn not_after(&self) -> SystemTime {
        self.0.current();
        lock(&self.0.state).info.not_after
    }

    pub(crate) fn roots(&self) -> Arc<RootCertStore> {
        Arc::clone(&self.0.roots)
    }

    pub(crate) fn server_resolver(&self) -> Arc<dyn ResolvesServerCert> {
        Arc::clone(&self.0) as Arc<dyn ResolvesServerCert>
    }

    pub(crate) fn client_resolver(&self) -> Arc<dyn ResolvesClientCert> {
        Arc::clone(&self.0) as Arc<dyn ResolvesClientCert>
    }
}

impl Inner {
    /// The most recent certificate. If renewal fails, the previous one stays in use.
    fn current(&self) -> Arc<CertifiedKey> {
        let mut state = lock(&self.state);
        if state.checked_at.elapsed() >= CHECK_INTERVAL {
            state.checked_at = Instant::now();
            if let Err(error) = self.renew(&mut state) {
                tracing::warn!(identity = %self.name, %error, "cannot load the renewed certificate");
            }
        }

        Arc::clone(&state.certified)
    }

    fn renew(&self, state: &mut State) -> Result<(), Error> {
        let (bundle, version) = match &self.source {
            Source::File(path) => {
                let version = FileVersion::of(path);
                if version.is_none() || version == state.version {
                    return Ok(());
                }
                (Bundle::read(path)?, version)
            }
            Source::Ca(ca, addresses) => {
                if SystemTime::now() < renew_at(state.info.not_before, state.info.not_after) {
                    return Ok(());
                }
                (ca.issue(&self.name, addresses)?, None)
            }
            Source::Static => return Ok(()),
        };

        let info = bundle.info()?;
        if info.name != self.name {
            return Err(Error::Invalid(format!(
                "the certificate was issued to {}",
                info.name
            )));
        }

        *state = State {
            certified: Arc::new(bundle.certified_key()?),
            info,
            version,
            checked_at: Instant::now(),
        };
        tracing::debug!(identity = %self.name, "certificate renewed");

        Ok(())
    }
}

impl ResolvesServerCert for Inner {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for Inner {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl Bundle {
    /// When the certificate is due for renewal: halfway through its lifetime.
    pub fn renew_at(&self) -> Result<SystemTime, Error> {
        let info = self.info()?;
        Ok(renew_at(info.not_before, info.not_after))
    }
}
