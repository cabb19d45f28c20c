//! Time-based one-time passwords (RFC 6238): six digits, 30-second period.
//!
//! Uses HMAC-SHA-1, which all authenticator apps support and which SHA-1 collisions do not affect.

use std::fmt;

use data_encoding::BASE32_NOPAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha1::Sha1;

/// The length of a TOTP secret in bytes, as the RFC recommends.
pub const SECRET_BYTES: usize = 20;
/// The time after which an authenticator app shows the next code, in seconds.
const PERIOD_S: i64 = 30;
/// The number of decimal digits in a TOTP code.
const DIGITS: usize = 6;
/// The number of 30-second periods by which a TOTP code may be early or late and still be accepted. This allows for
/// clock skew.
const SKEW: u64 = 1;

/// The secret from which both the platform and a user's authenticator app compute time-based one-time passwords (TOTP).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Secret([u8; SECRET_BYTES]);

impl Secret {
    /// Creates a TOTP secret from random bytes that the caller has generated.
    pub fn new(random: [u8; SECRET_BYTES]) -> Self {
        Self(random)
    }

    /// The `otpauth://` enrollment URI. Names need no escaping: they contain only lowercase letters, digits
    /// and hyphens.
    pub fn uri(&self, platform: &str, user: &str) -> String {
        let secret = String::from(self.clone());
        format!(
            "otpauth://totp/Dujiang%20{platform}:{user}?secret={secret}&issuer=Dujiang%20{platform}&algorithm=SHA1&digits={DIGITS}&period={PERIOD_S}"
        )
    }

    /// Checks a TOTP code, and returns the number of the 30-second period to which the code belongs. The code must be
    /// current, and from a later period than `last`, the period of the last accepted code, so that no code can be
    /// replayed.
    pub fn verify(&self, code: &str, now: Timestamp, last: u64) -> Option<u64> {
        let code: String = code
            .chars()
            .filter(|character| !character.is_whitespace())
            .collect();
        let now = u64::try_from(now.as_second().div_euclid(PERIOD_S)).ok()?;
        let mut window = now.saturating_sub(SKEW)..=now + SKEW;
        window.find(|period| *period > last && self.code(*period) == code)
    }

    /// Computes the six-digit code for a `period`, which is the number of 30-second periods since the Unix epoch (RFC
    /// 4226, 5.3).
    pub fn code(&self, period: u64) -> String {
        let mut mac = Hmac::<Sha1>::new_from_slice(&self.0).expect("HMAC takes keys of any length");
        mac.update(&period.to_be_bytes());

        let hash = mac.finalize().into_bytes();
        let at = usize::from(hash[hash.len() - 1] & 0xF);
        let number =
            u32::from_be_bytes([hash[at], hash[at + 1], hash[at + 2], hash[at + 3]]) & 0x7FFF_FFFF;
        let digits = format!("{number:010}");
        digits[digits.len() - DIGITS..].to_owned()
    }
}

impl From<Secret> for String {
    fn from(secret: Secret) -> Self {
        BASE32_NOPAD.encode(&secret.0)
    }
}

impl TryFrom<String> for Secret {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = BASE32_NOPAD
            .decode(text.as_bytes())
            .map_err(|_| "the TOTP secret must be base32")?;
        bytes
            .try_into()
            .map(Self)
            .map_err(|_| "the TOTP secret must have 20 bytes")
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// RFC 6238, appendix B, with the last six of its eight digits.
    #[test]
    fn matches_rfc_vectors() {
        let secret = Secret::new(*b"12345678901234567890");
        for (second, code) in [
            (59, "287082"),
            (1_111_111_109, "081804"),
            (1_111_111_111, "050471"),
            (1_234_567_890, "005924"),
            (2_000_000_000, "279037"),
            (20_000_000_000, "353130"),
        ] {
            let period = u64::try_from(second / PERIOD_S).unwrap();
            assert_eq!(secret.code(period), code);
            assert_eq!(secret.verify(code, at(second), 0), Some(period));
        }
    }

    #[test]
    fn rejects_replayed_and_expired_codes() {
        let secret = Secret::new(*b"12345678901234567890");
        let code = secret.code(100);
        let typed = format!("{} {}", &code[..3], &code[3..]);
        for (second, last, accepted) in [
            (2_969, 0, None),
            (2_970, 0, Some(100)),
            (3_059, 99, Some(100)),
            (3_059, 100, None),
            (3_060, 0, None),
        ] {
            assert_eq!(
                secret.verify(&typed, at(second), last),
                accepted,
                "{second} {last}"
            );
        }

        assert_eq!(secret.verify("", at(3_000), 0), None);
    }

    #[test]
    fn encodes_secret() {
        let secret = Secret::new(*b"12345678901234567890");
        let uri = secret.uri("demo", "li");
        assert!(
            uri.starts_with(
                "otpauth://totp/Dujiang%20demo:li?secret=GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ&"
            ),
            "{uri}"
        );

        let json = serde_json::to_string(&secret).unwrap();
        assert_eq!(serde_json::from_str::<Secret>(&json).unwrap(), secret);
        assert!(serde_json::from_str::<Secret>("\"GEZDGNBV\"").is_err());
        assert_eq!(format!("{secret:?}"), "Secret");
    }
}
