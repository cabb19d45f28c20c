//! The TLS versions, the cryptography provider and the digests that the platform uses.

use std::fmt;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::crypto::CryptoProvider;

pub(crate) const VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];
/// Size of symmetric keys, and of keys on Curve25519.
pub(crate) const KEY_BYTES: usize = 32;
/// The length of a stamp in bytes. A short digest suffices, because a stamp only distinguishes the rotation states of
/// one key.
const STAMP_BYTES: usize = 8;

#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but aws-lc takes minutes to build"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Generates a key on the curve P-256, which the verifiers of tokens and releases expect.
pub(crate) fn new_key_pair() -> Result<rcgen::KeyPair, rcgen::Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

pub(crate) fn random_key() -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    SystemRandom::new()
        .fill(&mut key)
        .expect("the system has a source of randomness");
    key
}

pub(crate) fn decode_key(hexadecimal: &str) -> Option<[u8; KEY_BYTES]> {
    HEXLOWER
        .decode(hexadecimal.as_bytes())
        .ok()?
        .try_into()
        .ok()
}

/// Computes a key's stamp: a short hexadecimal digest of `public`, the public parts of the key's trusted versions. Two
/// hosts with the same stamp use and trust the same versions.
pub(crate) fn stamp(public: &str) -> String {
    HEXLOWER.encode(&Fingerprint::of(public.as_bytes()).0[..STAMP_BYTES])
}

/// The SHA-256 of a public key or a distinguished name. It is displayed in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; SHA256_OUTPUT_LEN]);

impl Fingerprint {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self(
            digest(&SHA256, bytes)
                .as_ref()
                .try_into()
                .expect("SHA-256 has 32 bytes"),
        )
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}
