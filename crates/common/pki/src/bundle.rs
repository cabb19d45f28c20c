//! PEM bundles: certificate, CA certificate and private key in one file, so that renewal replaces them
//! atomically.

use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use dujiang_service::files;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::extensions::GeneralName;

use crate::error::Error;
use crate::spiffe::SpiffeId;

/// Size limit; a bundle has about 2 KB, and 40 bytes for each removed host.
const BYTES_MAX: u64 = 1 << 20;
/// Characters of a line in PEM.
const PEM_LINE: usize = 64;

/// A certificate, its CA certificate and its private key, in PEM.
#[derive(Clone)]
pub struct Bundle {
    certificate: String,
    ca_certificate: String,
    key: String,
    /// Empty unless the certificate is a database's.
    revocation_list: String,
}

impl fmt::Debug for Bundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bundle")
    }
}

/// Parsed fields of a platform certificate.
#[derive(Debug, Clone)]
pub(crate) struct CertificateInfo {
    pub(crate) name: SpiffeId,
    dns_names: Vec<String>,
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
            not_before: at(validity.not_before),
            not_after: at(validity.not_after),
        })
    }
}

impl Bundle {
    /// Assembles a bundle from PEM blocks.
    pub(crate) fn new(certificate: String, ca_certificate: String, key: String) -> Self {
        Self {
            certificate,
            ca_certificate,
            key,
            revocation_list: String::new(),
        }
    }

    /// Replaces the PEM revocation list.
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

    /// Combines a request's key with the CA's response. Fails if the certificate is for another key.
    pub fn from_response(
        request: &SigningRequest,
        certificate: String,
        ca_certificate: String,
    ) -> Result<Self, Error> {
        let bundle = Self::new(certificate, ca_certificate, request.key.clone());
        bundle.certified_key()?;
        Ok(bundle)
    }

    /// Certificate, CA certificate, key and revocation list, concatenated.
    pub fn to_pem(&self) -> String {
        format!(
            "{}{}{}{}",
            self.certificate, self.ca_certificate, self.key, self.revocation_list
        )
    }

    /// Certificate and key, for programs that read the CA certificate from a separate file.
    pub fn certificate_and_key(&self) -> String {
        format!("{}{}", self.certificate, self.key)
    }

    /// The CA certificate in PEM.
    pub fn ca_certificate(&self) -> &str {
        &self.ca_certificate
    }

    /// The three base64 bodies, joined by dots.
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

    /// Parses the output of [`Self::to_line`].
    pub(crate) fn from_line(line: &str) -> Result<Self, Error> {
        let pem = |what: &str, body: &str| {
            let mut pem = format!("-----BEGIN {what}-----\n");
            for (at, character) in body.chars().enumerate() {
                if at > 0 && at % PEM_LINE == 0 {
                    pem.push('\n');
                }
                pem.push(character);
            }

            format!("{pem}\n-----END {what}-----\n")
        };

        let parts: Vec<&str> = line.split('.').collect();
        let [certificate, ca_certificate, key] = parts[..] else {
            return Err(Error::Invalid(
                "expected three dot-separated parts".to_owned(),
            ));
        };

        let bundle = Self::new(
            pem("CERTIFICATE", certificate),
            pem("CERTIFICATE", ca_certificate),
            pem("PRIVATE KEY", key),
        );
        bundle.certified_key()?;
        Ok(bundle)
    }

    /// Parses the output of [`Self::to_pem`].
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        let mut rest = text;
        let mut block = |what: &str| {
            let begin = format!("-----BEGIN {what}-----");
            let end = format!("-----END {what}-----");
            let start = rest.find(&begin);
            let stop =
                start.and_then(|start| rest[start..].find(&end).map(|at| start + at + end.len()));
            let (Some(start), Some(stop)) = (start, stop) else {
                return Err(Error::Invalid(format!("missing PEM block {what}")));
            };

            let block = format!("{}\n", &rest[start..stop]);
            rest = &rest[stop..];
            Ok(block)
        };

        Ok(Self {
            certificate: block("CERTIFICATE")?,
            ca_certificate: block("CERTIFICATE")?,
            key: block("PRIVATE KEY")?,
            revocation_list: block("X509 CRL").unwrap_or_default(),
        })
    }

    /// Reads a file.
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
            return Err(unusable("the file is larger than 1 MiB".to_owned()));
        }

        let text = fs::read_to_string(path).map_err(file)?;
        Self::from_pem(&text).map_err(|error| unusable(error.to_string()))
    }

    /// Replaces the file atomically, with mode 0600.
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        write_secret(path, &self.to_pem())
    }

    /// Parses the certificate.
    pub(crate) fn info(&self) -> Result<CertificateInfo, Error> {
        CertificateInfo::parse(&certificate(&self.certificate)?)
    }

    /// The certificate's SPIFFE ID.
    pub fn name(&self) -> Result<SpiffeId, Error> {
        Ok(self.info()?.name)
    }

    /// The certificate's expiry.
    pub fn not_after(&self) -> Result<SystemTime, Error> {
        Ok(self.info()?.not_after)
    }

    /// The DNS names among the certificate's subject alternative names.
    pub fn dns_names(&self) -> Result<Vec<String>, Error> {
        Ok(self.info()?.dns_names)
    }

    pub(crate) fn ca_der(&self) -> Result<CertificateDer<'static>, Error> {
        certificate(&self.ca_certificate)
    }

    /// Converts to the rustls type, verifying that the key matches the certificate.
    pub(crate) fn certified_key(&self) -> Result<rustls::sign::CertifiedKey, Error> {
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes())
            .map_err(|error| Error::Invalid(format!("the key cannot be read: {error}")))?;
        let chain = vec![certificate(&self.certificate)?];
        Ok(rustls::sign::CertifiedKey::from_der(
            chain,
            key,
            &crate::crypto::provider(),
        )?)
    }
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
    /// Generates a key and a CSR.
    pub fn new() -> Result<Self, Error> {
        let key = KeyPair::generate()?;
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
