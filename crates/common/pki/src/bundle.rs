//! PEM bundles: certificate, CA certificate and private key in one file, so that renewal replaces them
//! atomically.

use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use dujiang_service::files;
use dujiang_service::text_file;
use dujiang_types::keys::RevokedHolders;
use rcgen::CertificateParams;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::extensions::GeneralName;

use crate::crypto::{Fingerprint, new_key_pair, stamp};
use crate::error::Error;
use crate::pem::{self, CERTIFICATE, CROSS_CERTIFICATE};
use crate::spiffe::SpiffeId;

/// The size limit of a bundle file. A bundle has about 2 KB, plus about 50 bytes for each removed host and for each user
/// whose access has ended.
const BYTES_MAX: u64 = 8 << 20;
/// The start of the line that lists the [`RevokedHolders`] as JSON. Engines ignore text between PEM blocks (RFC 7468).
const REVOKED_PREFIX: &str = "Revoked: ";

/// A certificate, its CA certificate and its private key, in PEM.
#[derive(Clone)]
pub struct Bundle {
    /// The holder's certificate, followed by any cross-certificates.
    certificate: String,
    ca_certificate: String,
    key: String,
    /// The certificate revocation lists in PEM, against which a database checks its clients. Empty unless the bundle
    /// belongs to a database.
    revocation_list: String,
    revoked_holders: RevokedHolders,
}

impl fmt::Debug for Bundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bundle")
    }
}

/// The parsed fields of a certificate that the platform has issued: its SPIFFE ID, DNS names, key and issuer
/// fingerprints, and validity period.
#[derive(Debug, Clone)]
pub(crate) struct CertificateInfo {
    pub(crate) name: SpiffeId,
    dns_names: Vec<String>,
    pub(crate) key: Fingerprint,
    pub(crate) issuer: Fingerprint,
    /// `None` for a random serial number, which is longer than one that can be revoked.
    pub(crate) serial_number: Option<u64>,
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
}

impl CertificateInfo {
    pub(crate) fn parse(certificate: &CertificateDer<'_>) -> Result<Self, Error> {
        let unreadable = || Error::Invalid("the certificate cannot be read".to_owned());
        let (_, parsed) =
            x509_parser::parse_x509_certificate(certificate).map_err(|_| unreadable())?;
        let alternatives = parsed
            .subject_alternative_name()
            .map_err(|_| unreadable())?;
        let mut uris = alternatives
            .iter()
            .flat_map(|names| &names.value.general_names);

        let mut uris = uris.by_ref().filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });

        // An X.509-SVID has exactly one URI SAN; several would be ambiguous.
        let (Some(uri), None) = (uris.next(), uris.next()) else {
            return Err(Error::Invalid(
                "the certificate must have exactly one URI SAN".to_owned(),
            ));
        };

        let at = |time: x509_parser::time::ASN1Time| {
            SystemTime::UNIX_EPOCH
                + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or_default())
        };
        let names = alternatives
            .iter()
            .flat_map(|names| &names.value.general_names);
        let dns_names = names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        });

        let validity = parsed.validity();
        Ok(Self {
            name: uri.parse()?,
            dns_names: dns_names.collect(),
            key: Fingerprint::of(&parsed.public_key().subject_public_key.data),
            issuer: Fingerprint::of(parsed.issuer().as_raw()),
            serial_number: u64::try_from(&parsed.serial).ok(),
            not_before: at(validity.not_before),
            not_after: at(validity.not_after),
        })
    }
}

impl Bundle {
    /// Assembles a bundle, without a revocation list, from a certificate, its CA certificates and its private key, all
    /// in PEM. Nothing is verified.
    pub(crate) fn new(certificate: String, ca_certificate: String, key: String) -> Self {
        Self {
            certificate,
            ca_certificate,
            key,
            revocation_list: String::new(),
            revoked_holders: RevokedHolders::default(),
        }
    }

    /// Returns this bundle with another certificate revocation list, in PEM. A database uses the list to refuse revoked
    /// client certificates.
    #[must_use]
    pub fn with_revocation_list(self, revocation_list: String) -> Self {
        Self {
            revocation_list,
            ..self
        }
    }

    /// The PEM revocation list against which the holder checks its clients.
    pub fn revocation_list(&self) -> &str {
        &self.revocation_list
    }

    /// Returns this bundle with other hosts and operators to refuse.
    #[must_use]
    pub fn with_revoked_holders(self, revoked_holders: RevokedHolders) -> Self {
        Self {
            revoked_holders,
            ..self
        }
    }

    /// The hosts and operators that a process with this bundle refuses as TLS peers.
    pub fn revoked_holders(&self) -> &RevokedHolders {
        &self.revoked_holders
    }

    /// Builds a bundle from the private key of a signing request and the certificates that the CA returned for it.
    /// Fails if the certificate is for another key.
    pub fn from_response(
        request: &SigningRequest,
        certificate: String,
        ca_certificate: String,
    ) -> Result<Self, Error> {
        let bundle = Self::new(certificate, ca_certificate, request.key.clone());
        bundle.certified_key()?;
        Ok(bundle)
    }

    /// The bundle as one PEM text: the certificate, the CA certificate, the private key and the revocations. The
    /// result is a secret.
    pub fn to_pem(&self) -> String {
        let revoked = if self.revoked_holders == RevokedHolders::default() {
            String::new()
        } else {
            let holders = serde_json::json!(self.revoked_holders);
            format!("{REVOKED_PREFIX}{holders}\n")
        };

        format!(
            "{revoked}{}{}{}{}",
            self.certificate, self.ca_certificate, self.key, self.revocation_list
        )
    }

    /// The certificate and its private key as one PEM text, for programs that read the CA certificate from a separate
    /// file. The result is a secret.
    pub fn certificate_and_key(&self) -> String {
        format!("{}{}", self.certificate, self.key)
    }

    /// The certificates of the trusted CAs in PEM.
    pub fn ca_certificate(&self) -> &str {
        &self.ca_certificate
    }

    /// Encodes the bundle as one line: the base64 bodies of the certificate, the CA certificate and the key, joined by
    /// dots.
    pub(crate) fn to_line(&self) -> String {
        let body = |pem: &str| {
            pem.lines()
                .filter(|line| !line.starts_with('-'))
                .collect::<String>()
        };
        [&self.certificate, &self.ca_certificate, &self.key]
            .map(|pem| body(pem))
            .join(".")
    }

    /// Parses a bundle from the one-line form of [`Self::to_line`], which join tokens use. Fails if the key does not
    /// match the certificate.
    pub(crate) fn from_line(line: &str) -> Result<Self, Error> {
        let parts: Vec<&str> = line.split('.').collect();
        let [certificate, ca_certificate, key] = parts[..] else {
            return Err(Error::Invalid(
                "expected three dot-separated parts".to_owned(),
            ));
        };

        let bundle = Self::new(
            pem::block(CERTIFICATE, certificate),
            pem::block(CERTIFICATE, ca_certificate),
            pem::block("PRIVATE KEY", key),
        );
        bundle.certified_key()?;
        Ok(bundle)
    }

    /// Parses a bundle from PEM text as [`Self::to_pem`] writes it. Fails unless the text has the holder's certificate
    /// first, at least one CA certificate, and a private key.
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        let missing = |label: &str| Error::Invalid(format!("missing PEM block {label}"));
        let mut certificates = pem::blocks(text, CERTIFICATE);
        if certificates.len() < 2 {
            return Err(missing(CERTIFICATE));
        }

        let ca_certificates = certificates.split_off(1);
        certificates.extend(pem::blocks(text, CROSS_CERTIFICATE));
        let key = pem::blocks(text, "PRIVATE KEY").into_iter().next();
        let revoked_holders = text
            .lines()
            .find_map(|line| line.strip_prefix(REVOKED_PREFIX))
            .map(serde_json::from_str)
            .transpose()
            .map_err(|error| Error::Invalid(format!("the revocations cannot be read: {error}")))?;

        Ok(Self {
            certificate: certificates.concat(),
            ca_certificate: ca_certificates.concat(),
            key: key.ok_or_else(|| missing("PRIVATE KEY"))?,
            revocation_list: pem::blocks(text, "X509 CRL").concat(),
            revoked_holders: revoked_holders.unwrap_or_default(),
        })
    }

    /// Reads a bundle from a PEM file of at most 8 MiB.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let file = |source| Error::File {
            operation: "read",
            path: path.to_owned(),
            source,
        };
        let unusable = |reason: String| Error::Unusable {
            path: path.to_owned(),
            reason,
        };
        if fs::metadata(path).map_err(file)?.len() > BYTES_MAX {
            return Err(unusable("the file is larger than 8 MiB".to_owned()));
        }

        let text = text_file::read(path).map_err(file)?;
        Self::from_pem(&text).map_err(|error| unusable(error.to_string()))
    }

    /// Writes the bundle, including its private key, to a PEM file with mode 0600. An existing file is replaced
    /// atomically.
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        write_secret(path, &self.to_pem())
    }

    /// Parses the holder's certificate, and returns its SPIFFE ID, DNS names, key and issuer fingerprints, and
    /// validity.
    pub(crate) fn info(&self) -> Result<CertificateInfo, Error> {
        CertificateInfo::parse(&certificate(&self.certificate)?)
    }

    /// Reads the holder's identity, a SPIFFE ID, from the bundle's certificate. Fails if the certificate cannot be
    /// parsed.
    pub fn name(&self) -> Result<SpiffeId, Error> {
        Ok(self.info()?.name)
    }

    /// Reads the time at which the bundle's certificate expires. Fails if the certificate cannot be parsed.
    pub fn not_after(&self) -> Result<SystemTime, Error> {
        Ok(self.info()?.not_after)
    }

    /// The DNS names among the certificate's subject alternative names.
    pub fn dns_names(&self) -> Result<Vec<String>, Error> {
        Ok(self.info()?.dns_names)
    }

    /// The fingerprint of the certificate's public key, which every renewal changes.
    pub fn key_fingerprint(&self) -> Result<Fingerprint, Error> {
        Ok(self.info()?.key)
    }

    /// A short digest of the bundle's CA certificates, which identifies the issuing CA version and the trusted
    /// versions.
    pub fn stamp(&self) -> String {
        stamp(&self.ca_certificate)
    }

    pub(crate) fn trust_anchors(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        certificates(&self.ca_certificate)
    }

    /// Converts to the rustls type, verifying that the key matches the certificate.
    pub(crate) fn certified_key(&self) -> Result<rustls::sign::CertifiedKey, Error> {
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes())
            .map_err(|error| Error::Invalid(format!("the key cannot be read: {error}")))?;
        let chain = certificates(&pem::relabel(
            &self.certificate,
            CROSS_CERTIFICATE,
            CERTIFICATE,
        ))?;
        Ok(rustls::sign::CertifiedKey::from_der(
            chain,
            key,
            &crate::crypto::provider(),
        )?)
    }
}

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    pem::blocks(text, CERTIFICATE)
        .iter()
        .map(|block| certificate(block))
        .collect()
}

fn certificate(pem: &str) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| Error::Invalid(format!("the certificate cannot be read: {error}")))
}

/// Replaces a file atomically and durably, with mode 0600.
pub(crate) fn write_secret(path: &Path, text: &str) -> Result<(), Error> {
    files::write_durably(path, text.as_bytes(), files::MODE_SECRET)
        .map_err(Error::file("write", path))
}

/// A new private key and its certificate signing request (CSR). The key never leaves the host.
pub struct SigningRequest {
    request: String,
    key: String,
}

impl fmt::Debug for SigningRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningRequest")
    }
}

impl SigningRequest {
    /// Generates a new private key in memory, and the certificate signing request with which a CA can certify that key.
    pub fn new() -> Result<Self, Error> {
        let key = new_key_pair()?;
        let request = CertificateParams::default()
            .serialize_request(&key)?
            .pem()?;
        Ok(Self {
            request,
            key: key.serialize_pem(),
        })
    }

    /// The CSR in PEM. The CA ignores its subject and derives the name from the authenticated caller.
    pub fn pem(&self) -> &str {
        &self.request
    }
}
