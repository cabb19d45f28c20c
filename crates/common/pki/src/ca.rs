//! The platform's two certificate authorities: one for processes and operators, and one for etcd, so that
//! only control servers and etcd members can connect to the store.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use dujiang_api::{HostId, PlatformId};
use dujiang_service::files;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateSigningRequestParams,
    DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::bundle::{Bundle, write_secret};
use crate::engine::EngineIdentity;
use crate::error::Error;
use crate::issuer::TokenIssuer;
use crate::release_key::ReleaseKey;
use crate::revocation;
use crate::spiffe::{Role, SpiffeId, application_dns_name};

/// Default certificate lifetime. Renewal at the halfway point tolerates a control plane outage of 12 hours.
pub const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// Lifetime of a CA certificate.
const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// Certificates are backdated to tolerate clocks that are an hour off in either direction.
const BACKDATED: Duration = Duration::from_secs(2 * 60 * 60);

/// How certificates are issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuancePolicy {
    /// Certificate lifetime in seconds.
    pub lifetime_s: u64,
}

impl Default for IssuancePolicy {
    fn default() -> Self {
        Self {
            lifetime_s: LIFETIME.as_secs(),
        }
    }
}

/// The public copy of the CA certificate of the platform in `data`, with which clients verify the gateways.
pub fn ca_file(data: &Path) -> PathBuf {
    data.join("ca.pem")
}

/// The directory with the CA keys. Read access allows impersonating any process or operator.
#[derive(Debug, Clone)]
pub struct CaDirectory(PathBuf);

impl CaDirectory {
    /// The CA directory within the data directory `data`.
    pub fn of(data: &Path) -> Self {
        Self(data.join("ca"))
    }

    /// Generates missing keys and stores the policy.
    pub fn prepare(&self, platform: &PlatformId, policy: IssuancePolicy) -> Result<(), Error> {
        files::create_private_dir(&self.0).map_err(Error::file("create", &self.0))?;
        for (path, purpose) in [
            (self.platform_file(), "platform"),
            (self.store_file(), "store"),
        ] {
            if !path.exists() {
                let generated = CertificateAuthority::generate(platform, purpose, policy)?;
                write_secret(
                    &path,
                    &format!("{}{}", generated.certificate, generated.key),
                )?;
            }
        }

        for path in [self.token_key_file(), self.release_key_file()]
            .iter()
            .filter(|path| !path.exists())
        {
            write_secret(path, &KeyPair::generate()?.serialize_pem())?;
        }

        if !self.engine_file().exists() {
            write_secret(&self.engine_file(), &EngineIdentity::generate()?.pem)?;
        }

        let text =
            serde_json::to_string(&policy).map_err(|error| Error::Invalid(error.to_string()))?;
        write_secret(&self.policy_file(), &text)
    }

    /// The CA for processes and operators.
    pub fn platform(&self) -> Result<CertificateAuthority, Error> {
        self.open(self.platform_file())
    }

    /// The CA for etcd members and clients.
    pub fn store(&self) -> Result<CertificateAuthority, Error> {
        self.open(self.store_file())
    }

    /// The issuer of access tokens for applications.
    pub fn token_issuer(&self) -> Result<TokenIssuer, Error> {
        TokenIssuer::open(self.platform()?.platform(), &self.token_key_file())
    }

    /// The client certificate for infrastructure engines.
    pub fn engine_identity(&self) -> Result<EngineIdentity, Error> {
        let path = self.engine_file();
        Ok(EngineIdentity {
            pem: fs::read_to_string(&path).map_err(Error::file("read", &path))?,
        })
    }

    /// The key that signs releases.
    pub fn release_key(&self) -> Result<ReleaseKey, Error> {
        let path = self.release_key_file();
        Ok(ReleaseKey(KeyPair::from_pem(
            &fs::read_to_string(&path).map_err(Error::file("read", &path))?,
        )?))
    }

    fn release_key_file(&self) -> PathBuf {
        self.0.join("release-key.pem")
    }

    fn engine_file(&self) -> PathBuf {
        self.0.join("engine-client.pem")
    }

    fn token_key_file(&self) -> PathBuf {
        self.0.join("token-issuer.pem")
    }

    fn platform_file(&self) -> PathBuf {
        self.0.join("platform.pem")
    }

    fn store_file(&self) -> PathBuf {
        self.0.join("store.pem")
    }

    fn policy_file(&self) -> PathBuf {
        self.0.join("policy.json")
    }

    fn open(&self, path: PathBuf) -> Result<CertificateAuthority, Error> {
        let read = |path: &Path| fs::read_to_string(path).map_err(Error::file("read", path));
        let policy =
            serde_json::from_str(&read(&self.policy_file())?).map_err(|error| Error::Unusable {
                path: self.policy_file(),
                reason: error.to_string(),
            })?;
        let text = read(&path)?;

        CertificateAuthority::from_pem(&text, policy).map_err(|error| Error::Unusable {
            path,
            reason: error.to_string(),
        })
    }
}

/// A certificate authority.
pub struct CertificateAuthority {
    platform: PlatformId,
    certificate: String,
    key: String,
    issuer: Issuer<'static, KeyPair>,
    policy: IssuancePolicy,
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority")
            .field("platform", &self.platform)
            .finish_non_exhaustive()
    }
}

impl CertificateAuthority {
    /// Generates a self-signed CA with `purpose` as its common name.
    pub fn generate(
        platform: &PlatformId,
        purpose: &str,
        policy: IssuancePolicy,
    ) -> Result<Self, Error> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, platform.as_str());
        params.distinguished_name.push(DnType::CommonName, purpose);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        (params.not_before, params.not_after) = validity(CA_LIFETIME);

        let certificate = params.self_signed(&key)?.pem();
        let text = format!("{certificate}{}", key.serialize_pem());
        Self::from_pem(&text, policy)
    }

    fn from_pem(text: &str, policy: IssuancePolicy) -> Result<Self, Error> {
        let start = text
            .find("-----BEGIN PRIVATE KEY")
            .ok_or_else(|| Error::Invalid("no private key found".to_owned()))?;
        let (certificate, key) = text.split_at(start);
        let der = CertificateDer::from_pem_slice(certificate.as_bytes())
            .map_err(|error| Error::Invalid(format!("the certificate cannot be read: {error}")))?;
        let issuer = Issuer::from_ca_cert_der(&der, KeyPair::from_pem(key)?)?;
        let platform = platform_of(&der)?;

        Ok(Self {
            platform,
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            issuer,
            policy,
        })
    }

    /// The platform that this CA belongs to.
    pub fn platform(&self) -> &PlatformId {
        &self.platform
    }

    /// The CA certificate in PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Generates a key and issues a certificate for it.
    pub fn issue(&self, name: &SpiffeId, addresses: &[IpAddr]) -> Result<Bundle, Error> {
        self.issue_for(name, addresses, Duration::from_secs(self.policy.lifetime_s))
    }

    /// Like [`Self::issue`], with a custom lifetime.
    pub fn issue_for(
        &self,
        name: &SpiffeId,
        addresses: &[IpAddr],
        lifetime: Duration,
    ) -> Result<Bundle, Error> {
        let key = KeyPair::generate()?;
        let certificate = self.certify(&key, name, addresses, &[], lifetime)?;
        let bundle = Bundle::new(
            certificate.pem(),
            self.certificate.clone(),
            key.serialize_pem(),
        );

        Ok(bundle.with_revocation_list(self.revocation_list(name, &[])?))
    }

    /// The PEM revocation list that the holder of `name` needs, given the removed hosts. Empty unless it is a database.
    pub fn revocation_list(&self, name: &SpiffeId, removed: &[HostId]) -> Result<String, Error> {
        if name.role() != Role::Postgres {
            return Ok(String::new());
        }
        // An expired list would reject every client.
        Ok(revocation::list_of(removed, validity(CA_LIFETIME))
            .signed_by(&self.issuer)?
            .pem()?)
    }

    /// Signs a PEM certificate signing request. Only its public key is used, after its signature is verified.
    pub fn sign(
        &self,
        request: &str,
        name: &SpiffeId,
        addresses: &[IpAddr],
    ) -> Result<String, Error> {
        self.sign_for(
            request,
            name,
            addresses,
            Duration::from_secs(self.policy.lifetime_s),
        )
    }

    /// Like [`Self::sign`], with a custom lifetime.
    pub fn sign_for(
        &self,
        request: &str,
        name: &SpiffeId,
        addresses: &[IpAddr],
        lifetime: Duration,
    ) -> Result<String, Error> {
        let request = CertificateSigningRequestParams::from_pem(request)?;
        Ok(self
            .certify(&request.public_key, name, addresses, &[], lifetime)?
            .pem())
    }

    /// Like [`Self::sign`], for a server that clients also reach by DNS names.
    pub fn sign_with_dns_names(
        &self,
        request: &str,
        name: &SpiffeId,
        addresses: &[IpAddr],
        dns_names: &[String],
    ) -> Result<String, Error> {
        let request = CertificateSigningRequestParams::from_pem(request)?;
        let lifetime = Duration::from_secs(self.policy.lifetime_s);
        Ok(self
            .certify(&request.public_key, name, addresses, dns_names, lifetime)?
            .pem())
    }

    fn certify(
        &self,
        key: &impl PublicKeyData,
        name: &SpiffeId,
        addresses: &[IpAddr],
        dns_names: &[String],
        lifetime: Duration,
    ) -> Result<Certificate, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, DnValue::Utf8String(name.common_name()));

        let uri = name.to_string().as_str().try_into()?;
        params.subject_alt_names = vec![SanType::URI(uri)];
        params
            .subject_alt_names
            .extend(addresses.iter().copied().map(SanType::IpAddress));

        let own_name = name
            .subject()
            .filter(|_| name.role() == Role::Application)
            .map(application_dns_name);
        for dns_name in dns_names.iter().chain(&own_name) {
            params
                .subject_alt_names
                .push(SanType::DnsName(dns_name.as_str().try_into()?));
        }

        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Most processes are both servers and clients.
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.serial_number = name
            .host()
            .filter(|_| matches!(name.role(), Role::Postgres | Role::Application))
            .map(revocation::serial_number);
        params.use_authority_key_identifier_extension = true;
        (params.not_before, params.not_after) = validity(lifetime);

        Ok(params.signed_by(key, &self.issuer)?)
    }
}

fn validity(lifetime: Duration) -> (OffsetDateTime, OffsetDateTime) {
    let now = SystemTime::now();
    (
        OffsetDateTime::from(now - BACKDATED),
        OffsetDateTime::from(now + lifetime),
    )
}

/// Reads the platform name from the subject's organization.
fn platform_of(certificate: &CertificateDer<'_>) -> Result<PlatformId, Error> {
    let unreadable = || Error::Invalid("the CA certificate does not name a platform".to_owned());
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| unreadable())?;
    let organization = parsed
        .subject()
        .iter_organization()
        .next()
        .and_then(|name| name.as_str().ok());

    organization
        .and_then(|name| PlatformId::new(name).ok())
        .ok_or_else(unreadable)
}

/// The midpoint of a certificate's lifetime, ignoring the backdating.
pub(crate) fn renew_at(not_before: SystemTime, not_after: SystemTime) -> SystemTime {
    let issued = not_before + BACKDATED;
    let lifetime = not_after.duration_since(issued).unwrap_or_default();
    not_after - lifetime / 2
}
