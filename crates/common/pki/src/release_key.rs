//! The key that signs releases: ECDSA P-256 with SHA-256 and ASN.1 signatures, as cosign expects.

use rcgen::{KeyPair, SigningKey as _};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;

use crate::crypto::new_key_pair;
use crate::error::Error;

/// The length of an uncompressed P-256 point, with which its `SubjectPublicKeyInfo` ends (RFC 5480, section 2.2).
const POINT_BYTES: usize = 65;

/// Extracts the uncompressed curve point, the last 65 bytes, from a P-256 public key in PEM. Returns `None` if the text
/// is not such a PEM block or is too short.
pub(crate) fn p256_point(pem: &str) -> Option<Vec<u8>> {
    let der = SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).ok()?;
    Some(der.last_chunk::<POINT_BYTES>()?.to_vec())
}

/// The platform's ECDSA P-256 key for signing and verifying releases. The key is used for nothing else.
#[derive(Debug)]
pub struct ReleaseKey {
    pub(crate) active: KeyPair,
    /// The public keys of all versions, as curve points. Trusting retired versions is safe: the control store pins the
    /// digest of each release, so a retired key cannot introduce a release.
    pub(crate) versions: Vec<Vec<u8>>,
}

impl ReleaseKey {
    /// Generates a new key for signing releases, which is kept only in memory.
    pub fn generate() -> Result<Self, Error> {
        let active = new_key_pair()?;
        Ok(Self {
            versions: vec![active.public_key_raw().to_vec()],
            active,
        })
    }

    /// Signs `message` with the active version of the release key, and returns the ECDSA signature in ASN.1.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.active.sign(message)?)
    }

    /// Whether `signature` is a valid signature of `message` by any version of the platform's release key, including
    /// retired versions.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        self.versions.iter().any(|point| {
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point)
                .verify(message, signature)
                .is_ok()
        })
    }
}
