//! The key that signs releases: ECDSA P-256 with SHA-256 and ASN.1 signatures, as cosign expects.

use rcgen::{KeyPair, SigningKey as _};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};

use crate::error::Error;

/// Signs releases, and nothing else.
#[derive(Debug)]
pub struct ReleaseKey(pub(crate) KeyPair);

impl ReleaseKey {
    /// A new key that is not persisted.
    pub fn generate() -> Result<Self, Error> {
        Ok(Self(KeyPair::generate()?))
    }

    /// The public key in PEM.
    pub fn public_pem(&self) -> String {
        self.0.public_key_pem()
    }

    /// Signs a message.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.0.sign(message)?)
    }

    /// Whether this key has signed the message.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, self.0.public_key_raw())
            .verify(message, signature)
            .is_ok()
    }
}
