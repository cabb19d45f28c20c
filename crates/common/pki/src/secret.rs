//! The platform secret, from which database passwords and the key for messages between units are derived.

use std::path::Path;
use std::{fmt, fs, io};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use dujiang_api::UnitId;
use ring::hmac::{self, HMAC_SHA256, Key};

/// Messages need a separate key: otherwise the signature of the body `UNIT/ROLE` would be a database password.
const MESSAGE_KEY_LABEL: &[u8] = b"dujiang messages between units";

/// The platform secret. Its debug output is redacted.
#[derive(Clone)]
pub struct PlatformSecret(Vec<u8>);

impl fmt::Debug for PlatformSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PlatformSecret")
    }
}

impl PlatformSecret {
    /// Wraps the secret, without surrounding whitespace.
    pub fn new(bytes: &[u8]) -> Self {
        Self(bytes.trim_ascii().to_vec())
    }

    /// Reads the secret from a file. Fails if it is empty.
    pub fn read(path: &Path) -> io::Result<Self> {
        let secret = Some(Self::new(&fs::read(path)?)).filter(|secret| !secret.0.is_empty());
        secret.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the secret file is empty"))
    }

    /// The password of a role in a unit's database: HMAC-SHA-256 of `UNIT/ROLE`, in hexadecimal.
    pub fn password(&self, unit: &UnitId, role: &str) -> String {
        HEXLOWER.encode(self.derive(format!("{unit}/{role}").as_bytes()).as_ref())
    }

    /// The HMAC-SHA-256 signature of a message body, in hexadecimal.
    pub fn sign(&self, body: &[u8]) -> String {
        HEXLOWER.encode(hmac::sign(&self.message_key(), body).as_ref())
    }

    /// Verifies a signature in constant time.
    pub fn verify(&self, body: &[u8], signature: &str) -> bool {
        let tag = HEXLOWER_PERMISSIVE.decode(signature.as_bytes());
        tag.is_ok_and(|tag| hmac::verify(&self.message_key(), body, &tag).is_ok())
    }

    fn message_key(&self) -> Key {
        Key::new(HMAC_SHA256, self.derive(MESSAGE_KEY_LABEL).as_ref())
    }

    fn derive(&self, label: &[u8]) -> hmac::Tag {
        hmac::sign(&Key::new(HMAC_SHA256, &self.0), label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_matches_openssl() {
        // printf unit-1/app | openssl dgst -sha256 -hmac key
        let expected = "98f4aa9aac022dc5cd9a0707a5c3f501db651ec29f35fa23610bc2805b239b08";
        assert_eq!(PlatformSecret::new(b"key\n").password(&UnitId::new("unit-1").unwrap(), "app"), expected);
    }

    #[test]
    fn signature_is_bound_to_body_and_is_not_a_password() {
        let secret = PlatformSecret::new(b"key");
        let signature = secret.sign(b"unit-1/app");
        assert!(secret.verify(b"unit-1/app", &signature));
        assert!(!secret.verify(b"unit-1/app2", &signature));
        assert_ne!(signature, secret.password(&UnitId::new("unit-1").unwrap(), "app"));
        for invalid in ["", "0", "zz", "é", &signature[2..]] {
            assert!(!secret.verify(b"unit-1/app", invalid), "{invalid}");
        }
    }

    #[test]
    fn trims_file_and_rejects_empty_secret() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        fs::write(&path, " key\n").unwrap();
        assert_eq!(PlatformSecret::read(&path).unwrap().0, b"key");
        fs::write(&path, "\n").unwrap();
        assert!(PlatformSecret::read(&path).is_err());
    }
}
