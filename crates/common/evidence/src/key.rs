//! Ed25519 and SM2 keys for signing and verifying reports.

use std::fmt;

use ed25519_dalek::pkcs8::spki::EncodePublicKey;
use ed25519_dalek::pkcs8::spki::der::pem::LineEnding;
use ed25519_dalek::pkcs8::{DecodePrivateKey, DecodePublicKey, EncodePrivateKey};
use ed25519_dalek::{Signer as _, Verifier as _};
use jiff::Timestamp;

use crate::{Digest, SignatureAlgorithm};

/// The signer's identifier that the SM2 algorithm includes in the hash of each signed message. The value is the default
/// distinguishing identifier from GM/T 0009-2012.
const DISTID: &str = "1234567812345678";

/// A failure to decode or encode a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The text is neither an Ed25519 nor an SM2 key in PEM.
    #[error("not a PEM-encoded Ed25519 or SM2 {kind} key")]
    Unreadable {
        /// Which kind of key was expected: `private` or `public`.
        kind: &'static str,
    },
    /// The key could not be encoded as PEM.
    #[error("the key cannot be written as PEM")]
    Unwritable,
}

/// An Ed25519 or SM2 private key with which evidence reports are signed.
pub struct Signer(Private);

enum Private {
    Ed25519(ed25519_dalek::SigningKey),
    Sm2(sm2::SecretKey, Box<sm2::dsa::SigningKey>),
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print key material.
        f.debug_tuple("Signer").field(&self.algorithm()).finish()
    }
}

impl Signer {
    /// Generates a random private key for `algorithm`.
    pub fn generate(algorithm: SignatureAlgorithm) -> Self {
        match algorithm {
            SignatureAlgorithm::Ed25519 => Self(Private::Ed25519(
                ed25519_dalek::SigningKey::from_bytes(&rand::random()),
            )),
            SignatureAlgorithm::Sm2 => loop {
                // One in 2^32 random values is not a valid scalar.
                let bytes: [u8; 32] = rand::random();
                if let Some(signer) = sm2::SecretKey::from_slice(&bytes).ok().and_then(Self::sm2) {
                    return signer;
                }
            },
        }
    }

    /// Generates a key pair, and returns the public key and then the private key, both in PEM.
    pub fn generate_pem(algorithm: SignatureAlgorithm) -> Result<(String, String), KeyError> {
        let signer = Self::generate(algorithm);
        Ok((signer.public().to_pem()?, signer.to_pem()?))
    }

    fn sm2(secret: sm2::SecretKey) -> Option<Self> {
        let signing = sm2::dsa::SigningKey::new(DISTID, &secret).ok()?;
        Some(Self(Private::Sm2(secret, Box::new(signing))))
    }

    /// Parses a PEM-encoded PKCS#8 private key.
    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        if let Ok(key) = ed25519_dalek::SigningKey::from_pkcs8_pem(pem) {
            return Ok(Self(Private::Ed25519(key)));
        }
        let sm2 = <sm2::SecretKey as sm2::pkcs8::DecodePrivateKey>::from_pkcs8_pem(pem).ok();
        sm2.and_then(Self::sm2)
            .ok_or(KeyError::Unreadable { kind: "private" })
    }

    /// Encodes the private key as PKCS#8 in PEM. The result is a secret.
    pub fn to_pem(&self) -> Result<String, KeyError> {
        let pem = match &self.0 {
            Private::Ed25519(key) => key.to_pkcs8_pem(LineEnding::LF).ok(),
            Private::Sm2(key, _) => {
                sm2::pkcs8::EncodePrivateKey::to_pkcs8_pem(key, sm2::pkcs8::LineEnding::LF).ok()
            }
        };
        pem.map(|pem| pem.to_string()).ok_or(KeyError::Unwritable)
    }

    /// The signature algorithm of this private key: Ed25519 or SM2.
    pub fn algorithm(&self) -> SignatureAlgorithm {
        match &self.0 {
            Private::Ed25519(_) => SignatureAlgorithm::Ed25519,
            Private::Sm2(..) => SignatureAlgorithm::Sm2,
        }
    }

    /// Derives the public key with which others can verify this key's signatures.
    pub fn public(&self) -> PublicKey {
        match &self.0 {
            Private::Ed25519(key) => PublicKey::new(Public::Ed25519(key.verifying_key())),
            Private::Sm2(_, key) => {
                PublicKey::new(Public::Sm2(Box::new(key.verifying_key().clone())))
            }
        }
    }

    /// Returns the 64-byte Ed25519 or SM2 signature of `message`.
    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        match &self.0 {
            Private::Ed25519(key) => key.sign(message).to_bytes().to_vec(),
            Private::Sm2(_, key) => sm2_sign(key, message),
        }
    }
}

fn sm2_sign(key: &sm2::dsa::SigningKey, message: &[u8]) -> Vec<u8> {
    let signature: sm2::dsa::Signature = sm2::dsa::signature::Signer::sign(key, message);
    signature.to_bytes().to_vec()
}

/// An Ed25519 or SM2 public key with which the signatures of evidence reports are verified.
#[derive(Debug, Clone)]
pub struct PublicKey {
    key: Public,
    /// The time at which the key was revoked, if it was. Reports that are dated later are rejected, even with a valid
    /// signature.
    pub revoked_at: Option<Timestamp>,
}

#[derive(Debug, Clone)]
enum Public {
    Ed25519(ed25519_dalek::VerifyingKey),
    Sm2(Box<sm2::dsa::VerifyingKey>),
}

impl PublicKey {
    fn new(key: Public) -> Self {
        Self {
            key,
            revoked_at: None,
        }
    }

    /// Reads a `SubjectPublicKeyInfo` in PEM.
    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        if let Ok(key) = ed25519_dalek::VerifyingKey::from_public_key_pem(pem) {
            return Ok(Self::new(Public::Ed25519(key)));
        }
        let sm2 = <sm2::PublicKey as sm2::pkcs8::DecodePublicKey>::from_public_key_pem(pem).ok();
        let sm2 = sm2.and_then(|key| sm2::dsa::VerifyingKey::new(DISTID, key).ok());
        sm2.map(|key| Self::new(Public::Sm2(Box::new(key))))
            .ok_or(KeyError::Unreadable { kind: "public" })
    }

    /// The key as a PEM-encoded `SubjectPublicKeyInfo`.
    pub fn to_pem(&self) -> Result<String, KeyError> {
        let pem = match &self.key {
            Public::Ed25519(key) => key.to_public_key_pem(LineEnding::LF).ok(),
            Public::Sm2(key) => {
                let key = sm2::PublicKey::from(&**key);
                sm2::pkcs8::EncodePublicKey::to_public_key_pem(&key, sm2::pkcs8::LineEnding::LF)
                    .ok()
            }
        };
        pem.ok_or(KeyError::Unwritable)
    }

    /// The signature algorithm of this public key: Ed25519 or SM2.
    pub fn algorithm(&self) -> SignatureAlgorithm {
        match &self.key {
            Public::Ed25519(_) => SignatureAlgorithm::Ed25519,
            Public::Sm2(_) => SignatureAlgorithm::Sm2,
        }
    }

    /// The key's fingerprint: the signature algorithm, a colon, and the digest of the key's bytes.
    pub fn fingerprint(&self) -> String {
        let (algorithm, bytes) = match &self.key {
            Public::Ed25519(key) => (SignatureAlgorithm::Ed25519, key.to_bytes().to_vec()),
            Public::Sm2(key) => (SignatureAlgorithm::Sm2, key.to_sec1_bytes().to_vec()),
        };
        format!("{}:{}", algorithm.name(), Digest::of(algorithm, &bytes))
    }

    /// True if `signature` is valid for `message`.
    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.key {
            Public::Ed25519(key) => ed25519_dalek::Signature::from_slice(signature)
                .is_ok_and(|signature| key.verify(message, &signature).is_ok()),
            Public::Sm2(key) => sm2::dsa::Signature::from_slice(signature).is_ok_and(|signature| {
                sm2::dsa::signature::Verifier::verify(&**key, message, &signature).is_ok()
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALGORITHMS: [SignatureAlgorithm; 2] =
        [SignatureAlgorithm::Ed25519, SignatureAlgorithm::Sm2];

    #[test]
    fn pem_round_trip() {
        for algorithm in ALGORITHMS {
            let signer = Signer::generate(algorithm);
            let decoded = Signer::from_pem(&signer.to_pem().unwrap()).unwrap();
            assert_eq!(decoded.algorithm(), algorithm);
            let public = PublicKey::from_pem(&signer.public().to_pem().unwrap()).unwrap();
            assert_eq!(public.fingerprint(), signer.public().fingerprint());
            assert!(public.verifies(b"message", &decoded.sign(b"message")));
        }
    }

    #[test]
    fn rejects_wrong_message_or_key() {
        for algorithm in ALGORITHMS {
            let first = Signer::generate(algorithm);
            let second = Signer::generate(algorithm);
            let signature = first.sign(b"message");
            assert!(!first.public().verifies(b"massage", &signature));
            assert!(!second.public().verifies(b"message", &signature));

            let mut broken = signature.clone();
            broken[7] ^= 1;
            assert!(!first.public().verifies(b"message", &broken));
            assert!(!first.public().verifies(b"message", &signature[1..]));
            assert_ne!(first.public().fingerprint(), second.public().fingerprint());
        }
    }

    #[test]
    fn rejects_invalid_pem_and_redacts_debug() {
        assert!(
            Signer::from_pem("-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n")
                .is_err()
        );
        assert!(PublicKey::from_pem("").is_err());
        assert_eq!(
            format!("{:?}", Signer::generate(SignatureAlgorithm::Sm2)),
            "Signer(Sm2)"
        );
    }

    /// RFC 8032, section 7.1, test 1: the empty message.
    #[test]
    fn matches_ed25519_test_vector() {
        let secret = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
        let bytes: Vec<u8> = (0..32)
            .map(|index| u8::from_str_radix(&secret[2 * index..2 * index + 2], 16).unwrap())
            .collect();
        let key = ed25519_dalek::SigningKey::from_bytes(&bytes.try_into().unwrap());
        let signature = Signer(Private::Ed25519(key)).sign(b"");
        assert_eq!(signature[..4], [0xe5, 0x56, 0x43, 0x00]);
        assert_eq!(signature[60..], [0x8e, 0x7a, 0x10, 0x0b]);
    }
}
