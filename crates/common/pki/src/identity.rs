//! A process's certificate, key and trusted CAs, reloaded or reissued without a restart.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use dujiang_service::files::FileVersion;
use dujiang_service::lock;
use dujiang_types::keys::{KeyName, RevokedHolders};
use rustls::RootCertStore;
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;

use crate::bundle::{Bundle, CertificateInfo};
use crate::ca::{CertificateAuthority, renew_at};
use crate::crypto::{Fingerprint, provider};
use crate::error::Error;
use crate::key_store::KeyStore;
use crate::revocation;
use crate::spiffe::SpiffeId;

/// The minimum time between two routine checks of whether a process's TLS certificate must be reloaded or renewed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A process's TLS credentials. Each new connection uses the most recent certificate.
#[derive(Debug, Clone)]
pub struct Identity(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    source: Source,
    name: SpiffeId,
    state: Mutex<State>,
}

#[derive(Debug)]
enum Source {
    /// The certificate comes from a bundle file, and is reloaded when the issuer replaces that file.
    File(PathBuf),
    /// The certificate is issued and renewed by a CA in this process, for these IP addresses.
    Ca(Arc<CertificateAuthority>, Vec<IpAddr>),
    /// A CA in the key store. The certificate is reissued when that CA is rotated.
    Keys(KeyStore, KeyName, Vec<IpAddr>),
    /// A fixed certificate that is never renewed.
    Static,
}

#[derive(Debug)]
struct State {
    certified: Arc<CertifiedKey>,
    info: CertificateInfo,
    version: Option<FileVersion>,
    checked_at: Instant,
    /// The trusted CAs in PEM.
    ca_certificate: String,
    revoked: RevokedHolders,
    client_verifier: Arc<dyn ClientCertVerifier>,
    server_verifier: Arc<WebPkiServerVerifier>,
}

impl State {
    fn new(bundle: &Bundle, version: Option<FileVersion>) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        for anchor in bundle.trust_anchors()? {
            roots.add(anchor)?;
        }
        let roots = Arc::new(roots);

        Ok(Self {
            info: bundle.info()?,
            certified: Arc::new(bundle.certified_key()?),
            version,
            checked_at: Instant::now(),
            ca_certificate: bundle.ca_certificate().to_owned(),
            revoked: bundle.revoked_holders().clone(),
            client_verifier: WebPkiClientVerifier::builder_with_provider(
                Arc::clone(&roots),
                provider(),
            )
            .build()?,
            server_verifier: WebPkiServerVerifier::builder_with_provider(roots, provider())
                .build()?,
        })
    }

    fn is_due(&self) -> bool {
        SystemTime::now() >= renew_at(self.info.not_before, self.info.not_after)
    }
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

    /// Creates a TLS identity whose certificate `ca` issues in this process, and reissues halfway through its lifetime.
    /// Nothing is written to disk.
    pub fn from_ca(
        ca: Arc<CertificateAuthority>,
        name: &SpiffeId,
        addresses: &[IpAddr],
    ) -> Result<Self, Error> {
        let bundle = ca.issue(name, addresses)?;
        Self::new(Source::Ca(ca, addresses.to_vec()), &bundle, None)
    }

    /// Creates a TLS identity whose certificate is issued and renewed in this process, by the CA named `ca` in the key
    /// store. Unlike [`Self::from_ca`], the certificate is also reissued when that CA is rotated.
    pub fn from_keys(
        keys: &KeyStore,
        ca: KeyName,
        name: &SpiffeId,
        addresses: &[IpAddr],
    ) -> Result<Self, Error> {
        let bundle = keys.authority(ca).issue(name, addresses)?;
        Self::new(
            Source::Keys(keys.clone(), ca, addresses.to_vec()),
            &bundle,
            None,
        )
    }

    /// Creates a TLS identity from the certificate, key and trusted CAs in `bundle`. The certificate is never reloaded
    /// or renewed.
    pub fn from_bundle(bundle: &Bundle) -> Result<Self, Error> {
        Self::new(Source::Static, bundle, None)
    }

    fn new(source: Source, bundle: &Bundle, version: Option<FileVersion>) -> Result<Self, Error> {
        let state = State::new(bundle, version)?;
        Ok(Self(Arc::new(Inner {
            source,
            name: state.info.name.clone(),
            state: Mutex::new(state),
        })))
    }

    /// The SPIFFE ID that this process presents to its TLS peers. It stays the same when the certificate is renewed.
    pub fn name(&self) -> &SpiffeId {
        &self.0.name
    }

    /// Expiry of the current certificate.
    pub fn not_after(&self) -> SystemTime {
        self.0.current().info.not_after
    }

    /// Waits until the CA version with the subject `issuer` is retired, so that a listener can close the connections
    /// that this version authenticated. Never resolves unless the identity was created [from keys](Self::from_keys).
    pub(crate) async fn retirement_of(self, issuer: Fingerprint) {
        let Source::Keys(keys, ca, _) = &self.0.source else {
            return std::future::pending().await;
        };

        let mut changes = keys.subscribe();
        while keys.authority(*ca).trusts(issuer) && changes.changed().await.is_ok() {}
    }

    /// Makes a process that issues its own certificate refuse `revoked` as TLS peers. Any other process reads the revoked
    /// holders from its bundle.
    pub fn refuse(&self, revoked: RevokedHolders) {
        lock(&self.0.state).revoked = revoked;
    }

    /// Whether this process refuses the certificate that was issued to `name` at `issued_at`.
    pub(crate) fn refuses(
        &self,
        name: &SpiffeId,
        issued_at: SystemTime,
        serial_number: Option<u64>,
    ) -> bool {
        let revoked = &self.0.current().revoked;
        serial_number.is_some_and(|number| revoked.serial_numbers.contains(&number))
            || revocation::covers(revoked, name, issued_at)
    }

    pub(crate) fn client_verifier(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::clone(&self.0.current().client_verifier)
    }

    pub(crate) fn server_verifier(&self) -> Arc<WebPkiServerVerifier> {
        Arc::clone(&self.0.current().server_verifier)
    }

    pub(crate) fn server_resolver(&self) -> Arc<dyn ResolvesServerCert> {
        Arc::clone(&self.0) as Arc<dyn ResolvesServerCert>
    }

    pub(crate) fn client_resolver(&self) -> Arc<dyn ResolvesClientCert> {
        Arc::clone(&self.0) as Arc<dyn ResolvesClientCert>
    }
}

impl Inner {
    /// Returns the current certificate and trusted CAs, after checking about once a second whether to reload or reissue
    /// them. If that fails, the previous certificate stays in use.
    fn current(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        if state.checked_at.elapsed() >= CHECK_INTERVAL || self.is_rotated(&state) {
            state.checked_at = Instant::now();
            if let Err(error) = self.renew(&mut state) {
                tracing::warn!(identity = %self.name, %error, "cannot load the renewed certificate");
            }
        }

        state
    }

    fn is_rotated(&self, state: &State) -> bool {
        matches!(&self.source, Source::Keys(keys, ca, _) if keys.authority(*ca).certificate() != state.ca_certificate)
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
                if !state.is_due() {
                    return Ok(());
                }
                (ca.issue(&self.name, addresses)?, None)
            }
            Source::Keys(keys, ca, addresses) => {
                // The keys in memory remain usable if their file is not.
                let refreshed = keys.refresh();
                if !state.is_due() && !self.is_rotated(state) {
                    return refreshed;
                }
                (keys.authority(*ca).issue(&self.name, addresses)?, None)
            }
            Source::Static => return Ok(()),
        };

        let bundle = match self.source {
            Source::File(_) => bundle,
            _ => bundle.with_revoked_holders(state.revoked.clone()),
        };
        let info = bundle.info()?;
        if info.name != self.name {
            return Err(Error::Invalid(format!(
                "the certificate was issued to {}",
                info.name
            )));
        }

        *state = State::new(&bundle, version)?;
        tracing::debug!(identity = %self.name, "certificate renewed");

        Ok(())
    }
}

impl ResolvesServerCert for Inner {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().certified))
    }
}

impl ResolvesClientCert for Inner {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().certified))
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
