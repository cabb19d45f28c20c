//! SHA-256 over length-prefixed fields, which makes the encoding unambiguous.

use std::fmt;
use std::str::FromStr;

use sha2::Digest as _;

/// A SHA-256 digest.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Digest([u8; 32]);

/// The error for text that is not a digest: 64 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a digest must be 64 lowercase hexadecimal digits")]
pub struct DigestError;

impl Digest {
    /// Creates a digest from its stored bytes.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The raw bytes.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        let digits = text.as_bytes();
        if digits.len() != 64 {
            return Err(DigestError);
        }

        let mut bytes = [0; 32];
        for (byte, pair) in bytes.iter_mut().zip(digits.chunks(2)) {
            let digit = |at: usize| match pair[at] {
                byte @ b'0'..=b'9' => Ok(byte - b'0'),
                byte @ b'a'..=b'f' => Ok(byte - b'a' + 10),
                _ => Err(DigestError),
            };
            *byte = digit(0)? << 4 | digit(1)?;
        }

        Ok(Self(bytes))
    }
}

/// Computes a SHA-256 digest over a sequence of fields. Each field is prefixed with its length, so that different
/// sequences never give the same input.
pub(super) struct FieldHasher(sha2::Sha256);

impl FieldHasher {
    /// Starts a hash with `purpose` as the domain separator.
    pub(super) fn new(purpose: &str) -> Self {
        Self(sha2::Sha256::new()).text(purpose)
    }

    pub(super) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.update((bytes.len() as u64).to_be_bytes());
        self.0.update(bytes);
        self
    }

    pub(super) fn text(self, text: &str) -> Self {
        self.bytes(text.as_bytes())
    }

    pub(super) fn number(self, number: i128) -> Self {
        self.bytes(&number.to_be_bytes())
    }

    /// Adds an optional text to the hash. `None` is encoded differently from an empty string.
    pub(super) fn optional(self, text: Option<&str>) -> Self {
        match text {
            None => self.bytes(&[0]),
            Some(text) => self.bytes(&[1]).text(text),
        }
    }

    pub(super) fn digest(self) -> Digest {
        Digest(self.0.finalize().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_print_and_parse() {
        let digest = FieldHasher::new("test").digest();
        assert_eq!(digest.to_string().parse(), Ok(digest));
        for bad in ["", "00", &"g".repeat(64), &"A".repeat(64), &"é".repeat(32)] {
            assert_eq!(bad.parse::<Digest>(), Err(DigestError), "{bad}");
        }
    }

    #[test]
    fn encoding_is_unambiguous() {
        let digests = [
            FieldHasher::new("t").text("ab").text("c").digest(),
            FieldHasher::new("t").text("a").text("bc").digest(),
            FieldHasher::new("t").text("abc").digest(),
            FieldHasher::new("u").text("abc").digest(),
            FieldHasher::new("t").optional(None).digest(),
            FieldHasher::new("t").optional(Some("")).digest(),
            FieldHasher::new("t").text("").digest(),
        ];
        for (index, one) in digests.iter().enumerate() {
            assert!(!digests[..index].contains(one), "{index}");
        }
    }

    /// Changing the encoding would invalidate every stored journal.
    #[test]
    fn encoding_is_stable() {
        // printf '\0\0\0\0\0\0\0\1t\0\0\0\0\0\0\0\2ab' | sha256sum
        let digest = FieldHasher::new("t").text("ab").digest();
        assert_eq!(
            digest.to_string(),
            "fb410cf4a51feb80885d8f15ee8e98b816249de5c84f2ee6d0a1a66dd47cfa39"
        );
    }
}
