//! The platform's two certificate authorities: one for processes and operators, and one for etcd, so that
//! only control servers and etcd members can connect to the store.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use dujiang_service::{files, lock};
use dujiang_types::{HostId, PlatformId};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::bundle::Bundle;
use crate::ca_key::CaKey;
use crate::crypto::{Fingerprint, new_key_pair};
use crate::error::Error;
use crate::hsm::Hsm;
use crate::pem::{self, CERTIFICATE, CROSS_CERTIFICATE};
use crate::revocation;
use crate::spiffe::{Role, SpiffeId, application_dns_name};

/// Default certificate lifetime. Renewal at the halfway point tolerates a control plane outage of 12 hours.
pub const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// How long the certificate of a new CA version is valid: ten years.
pub(crate) const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// How long before its real issue time a certificate becomes valid. The two hours tolerate clocks that are an hour off
/// in either direction.
const BACKDATED: Duration = Duration::from_secs(2 * 60 * 60);

/// The setting with which the platform's CAs issue certificates: their default lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuancePolicy {
    /// How long a new certificate is valid, in seconds, unless the caller asks for another lifetime.
    pub lifetime_s: u64,
}

impl Default for IssuancePolicy {
    fn default() -> Self {
        Self {
            lifetime_s: LIFETIME.as_secs(),
        }
    }
}

/// The path of the file with the public CA certificate of the platform in the data directory `data`. Clients use this
/// file to verify the gateways.
pub fn ca_file(data: &Path) -> PathBuf {
    data.join("ca.pem")
}

/// Writes the platform's public CA certificates, in PEM, to the [`ca_file`] in the data directory. Does nothing if the
/// file already has this content.
pub fn write_ca_file(data: &Path, certificates: &str) -> Result<(), Error> {
    // On a control host, two tasks of the agent write this file.
    static WRITER: Mutex<()> = Mutex::new(());
    let _only_writer = lock(&WRITER);

    let path = ca_file(data);
    if fs::read_to_string(&path).is_ok_and(|current| current == certificates) {
        return Ok(());
    }
    files::write_durably(&path, certificates.as_bytes(), files::MODE_PUBLIC)
        .map_err(Error::file("write", &path))
}

/// The parameters of a CA certificate. The path length is unlimited, because a CA certifies its successor during a
/// rotation.
pub(crate) fn ca_params(platform: &PlatformId, common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, platform.as_str());
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = validity(CA_LIFETIME);

    params
}

/// One version of a certificate authority: its certificate and its signing key. Each rotation of the CA creates a new
/// version.
pub(crate) struct CaVersion {
    pub(crate) issuer: Issuer<'static, CaKey>,
    certificate: String,
    subject: Fingerprint,
    not_after: SystemTime,
}

impl CaVersion {
    /// Loads a CA version from its PEM certificate and its private key. With an `hsm`, `private` is the key's label
    /// there; otherwise `private` is the key in PEM.
    pub(crate) fn new(
        certificate: &str,
        private: &str,
        hsm: Option<&Arc<Hsm>>,
    ) -> Result<Self, Error> {
        let unreadable = || Error::Invalid("the CA certificate cannot be read".to_owned());
        let der =
            CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|_| unreadable())?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).map_err(|_| unreadable())?;

        let key = match hsm {
            Some(hsm) => CaKey::Hsm {
                hsm: Arc::clone(hsm),
                label: private.to_owned(),
                public: parsed.public_key().subject_public_key.data.to_vec(),
            },
            None => CaKey::Memory(Box::new(KeyPair::from_pem(private)?)),
        };

        Ok(Self {
            issuer: Issuer::from_ca_cert_der(&der, key)?,
            certificate: certificate.to_owned(),
            subject: Fingerprint::of(parsed.subject().as_raw()),
            not_after: parsed.validity().not_after.to_datetime().into(),
        })
    }
}

/// A snapshot of a certificate authority: the version that currently signs, and all versions that are currently
/// trusted.
pub struct CertificateAuthority {
    platform: PlatformId,
    /// The trusted versions of the CA. The first version signs new certificates.
    versions: Vec<CaVersion>,
    /// The concatenated PEM certificates of the trusted versions.
    certificate: String,
    /// The certificates, in PEM, with which each earlier CA version has certified its successor. Servers present them,
    /// so that a client that trusts only an earlier version still accepts new certificates.
    cross_certificates: String,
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
        let key = new_key_pair()?;
        let certificate = ca_params(platform, purpose).self_signed(&key)?.pem();
        let version = CaVersion::new(&certificate, &key.serialize_pem(), None)?;
        Ok(Self::new(platform, vec![version], "", policy))
    }

    pub(crate) fn new(
        platform: &PlatformId,
        versions: Vec<CaVersion>,
        cross_certificates: &str,
        policy: IssuancePolicy,
    ) -> Self {
        assert!(!versions.is_empty(), "a CA needs a version that signs");
        Self {
            platform: platform.clone(),
            certificate: versions
                .iter()
                .map(|version| version.certificate.as_str())
                .collect(),
            cross_certificates: pem::relabel(cross_certificates, CERTIFICATE, CROSS_CERTIFICATE),
            versions,
            policy,
        }
    }

    /// The platform that this CA belongs to.
    pub fn platform(&self) -> &PlatformId {
        &self.platform
    }

    /// The PEM certificate of the version that signs.
    pub fn issuer_certificate(&self) -> &str {
        &self.versions[0].certificate
    }

    /// The expiry of the CA version that signs new certificates.
    pub fn not_after(&self) -> SystemTime {
        self.versions[0].not_after
    }

    /// Whether certificates from this issuer are still trusted: true if `issuer` is the fingerprint of the subject name
    /// of a CA version that is not retired.
    pub(crate) fn trusts(&self, issuer: Fingerprint) -> bool {
        self.versions
            .iter()
            .any(|version| version.subject == issuer)
    }

    /// The PEM certificates of the trusted versions, of which there are several during a rotation.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Generates a private key and issues a certificate for the identity `name` at these IP addresses, with the default
    /// lifetime. Returns both in a bundle with the CA's certificates.
    pub fn issue(&self, name: &SpiffeId, addresses: &[IpAddr]) -> Result<Bundle, Error> {
        self.issue_for(name, addresses, Duration::from_secs(self.policy.lifetime_s))
    }

    /// Generates a private key and issues a certificate for the identity `name`, like [`Self::issue`], but valid for
    /// `lifetime`.
    pub fn issue_for(
        &self,
        name: &SpiffeId,
        addresses: &[IpAddr],
        lifetime: Duration,
    ) -> Result<Bundle, Error> {
        let key = new_key_pair()?;
        let certificate = self.certify(&key, name, addresses, &[], lifetime, None)?;
        let bundle = Bundle::new(certificate, self.certificate.clone(), key.serialize_pem());

        Ok(bundle.with_revocation_list(self.revocation_list(name, &[], &[])?))
    }

    /// The PEM revocation list for the holder of the certificate `name`. The result is empty unless the holder is a
    /// database.
    ///
    /// The list revokes the certificates of the `removed` hosts, and the [revocable](Self::sign_revocable) certificates
    /// with the given `serial_numbers`.
    pub fn revocation_list(
        &self,
        name: &SpiffeId,
        removed: &[HostId],
        serial_numbers: &[u64],
    ) -> Result<String, Error> {
        if name.role() != Role::Postgres {
            return Ok(String::new());
        }

        // An expired list would reject every client, and so would a missing list of the client's CA.
        let content = revocation::list_of(removed, serial_numbers, validity(CA_LIFETIME));
        let mut lists = String::new();
        for version in &self.versions {
            lists.push_str(&content.signed_by(&version.issuer)?.pem()?);
        }

        Ok(lists)
    }

    /// Issues a certificate, in PEM, for the identity `name` and the public key in a PEM certificate signing request.
    /// The request's signature is verified, and everything else in the request is ignored.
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

    /// Issues a certificate for the key in a PEM certificate signing request, like [`Self::sign`], but valid for
    /// `lifetime`.
    pub fn sign_for(
        &self,
        request: &str,
        name: &SpiffeId,
        addresses: &[IpAddr],
        lifetime: Duration,
    ) -> Result<String, Error> {
        let request = CertificateSigningRequestParams::from_pem(request)?;
        self.certify(&request.public_key, name, addresses, &[], lifetime, None)
    }

    /// Like [`Self::sign_for`], for a user's database certificate. A [revocation list](Self::revocation_list) can name its
    /// `serial_number`, which comes from [`serial_number_of`](crate::serial_number_of).
    pub fn sign_revocable(
        &self,
        request: &str,
        name: &SpiffeId,
        lifetime: Duration,
        serial_number: u64,
    ) -> Result<String, Error> {
        let request = CertificateSigningRequestParams::from_pem(request)?;
        let key = &request.public_key;
        self.certify(key, name, &[], &[], lifetime, Some(serial_number))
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
        self.certify(
            &request.public_key,
            name,
            addresses,
            dns_names,
            lifetime,
            None,
        )
    }

    fn certify(
        &self,
        key: &impl PublicKeyData,
        name: &SpiffeId,
        addresses: &[IpAddr],
        dns_names: &[String],
        lifetime: Duration,
        serial_number: Option<u64>,
    ) -> Result<String, Error> {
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

        let own_name = if name.role() == Role::Application {
            name.subject().map(application_dns_name)
        } else {
            None
        };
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
        let of_host = if matches!(
            name.role(),
            Role::Postgres | Role::Application | Role::Store
        ) {
            name.host()
                .map(|host| revocation::serial_number_of(host.as_str()))
        } else {
            None
        };
        params.serial_number = serial_number.or(of_host).map(Into::into);
        params.use_authority_key_identifier_extension = true;
        (params.not_before, params.not_after) = validity(lifetime);

        let mut certificate = params.signed_by(key, &self.versions[0].issuer)?.pem();

        // Customers, operators and hosts that were off may know only an earlier version of the CA.
        if matches!(
            name.role(),
            Role::Control | Role::Gateway | Role::DmzGateway
        ) {
            certificate.push_str(&self.cross_certificates);
        }
        Ok(certificate)
    }
}

pub(crate) fn validity(lifetime: Duration) -> (OffsetDateTime, OffsetDateTime) {
    let now = SystemTime::now();
    (
        OffsetDateTime::from(now - BACKDATED),
        OffsetDateTime::from(now + lifetime),
    )
}

/// When a certificate was issued, given the backdated start of its validity.
pub(crate) fn issued_at(not_before: SystemTime) -> SystemTime {
    not_before + BACKDATED
}

/// When a certificate should be renewed: halfway between its real issue time and its expiry. The real issue time is two
/// hours after the backdated `not_before`.
pub(crate) fn renew_at(not_before: SystemTime, not_after: SystemTime) -> SystemTime {
    let issued = issued_at(not_before);
    let lifetime = not_after.duration_since(issued).unwrap_or_default();
    not_after - lifetime / 2
}
