//! The credentials within a SeaweedFS cluster, all derived from one key that only the cluster's hosts have.
//!
//! SeaweedFS and etcd accept every certificate of their CA. The cluster therefore cannot use the platform's CA, which
//! also certifies applications. Ed25519 signatures are deterministic, so every host derives the same CA.

use std::net::IpAddr;

use data_encoding::HEXLOWER;
use dujiang_types::Secret;
use dujiang_types::versioned_secret::{SecretVersion, VersionedSecret};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, PKCS_ED25519, SanType,
};
use ring::hmac::{self, HMAC_SHA256};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, RootCertStore};

use crate::crypto::{VERSIONS, provider};
use crate::error::Error;

/// The DER of an Ed25519 private key up to its 32 bytes (RFC 8410, section 10.3).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

fn derive(version: &SecretVersion, label: &str) -> hmac::Tag {
    hmac::sign(
        &hmac::Key::new(HMAC_SHA256, version.value.0.as_bytes()),
        label.as_bytes(),
    )
}

fn subject(version: &SecretVersion, name: &str) -> Result<(CertificateParams, KeyPair), Error> {
    let seed = derive(version, &format!("certificate/{name}"));
    let der = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, seed.as_ref()].concat());
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519)?;

    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok((params, key))
}

fn authority(version: &SecretVersion) -> Result<(CertificateParams, KeyPair), Error> {
    let (mut params, key) = subject(version, &format!("object store CA {}", version.number))?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    Ok((params, key))
}

/// The versioned key of an object store. A host trusts the CA derived from each version, and presents a certificate
/// from the CA of the active version.
#[derive(Debug, Clone)]
pub struct StorageKey(pub VersionedSecret);

impl StorageKey {
    /// The access key ID with which S3 gateways sign their requests to SeaweedFS.
    pub const ACCESS_KEY: &str = "gateway";

    /// The key of a store that has been replaced `generation` times, whose servers thus refuse those of the earlier stores.
    pub fn of_generation(secret: VersionedSecret, generation: u32) -> Self {
        let mut secret = secret;
        for version in secret.0.iter_mut().filter(|_| generation > 0) {
            let derived = derive(version, &format!("generation/{generation}"));
            version.value = Secret(HEXLOWER.encode(derived.as_ref()));
        }
        Self(secret)
    }

    /// The secret access key that belongs to [`Self::ACCESS_KEY`].
    pub fn secret_key(&self) -> Secret {
        Secret(HEXLOWER.encode(derive(&self.0.active(), "s3").as_ref()))
    }

    /// The certificates of the CAs, and the certificate and key of the host at `address`.
    fn issue(&self, address: IpAddr) -> Result<(Vec<Certificate>, Certificate, KeyPair), Error> {
        let mut authorities = Vec::new();
        for version in &self.0.0 {
            let (params, key) = authority(version)?;
            authorities.push(params.self_signed(&key)?);
        }

        let active = self.0.active();
        let (ca_params, ca_key) = authority(&active)?;
        let (mut params, key) = subject(&active, &address.to_string())?;
        params.subject_alt_names = vec![SanType::IpAddress(address)];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let certificate = params.signed_by(&key, &Issuer::new(ca_params, ca_key))?;

        Ok((authorities, certificate, key))
    }

    /// Derives the TLS files of the object store's server at `address`. Returns, in PEM, the certificates of the
    /// trusted CAs, and then the server's own certificate followed by its private key.
    pub fn member_files(&self, address: IpAddr) -> Result<(String, Secret), Error> {
        let (authorities, certificate, key) = self.issue(address)?;
        Ok((
            authorities.iter().map(Certificate::pem).collect(),
            Secret(format!("{}{}", certificate.pem(), key.serialize_pem())),
        ))
    }

    /// An HTTPS client for the servers of the cluster, with the certificate of the host at `address`.
    pub fn http_client(&self, address: IpAddr) -> Result<reqwest::ClientBuilder, Error> {
        let (authorities, certificate, key) = self.issue(address)?;
        let mut roots = RootCertStore::empty();
        for ca in authorities {
            roots.add(ca.der().clone())?;
        }

        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(VERSIONS)?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate.der().clone()], key.into())?;

        Ok(reqwest::Client::builder()
            .no_proxy()
            .https_only(true)
            .tls_backend_preconfigured(config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_of_one_store_derive_the_same_ca() {
        let ca = |key: &str, host: u8| {
            let key = StorageKey(Secret(key.to_owned()).into());
            let address = IpAddr::from([10, 0, 0, host]);
            key.http_client(address).unwrap().build().unwrap();
            key.member_files(address).unwrap().0
        };

        assert_eq!(ca("a", 1), ca("a", 2));
        assert_ne!(ca("a", 1), ca("b", 1));
    }
}
