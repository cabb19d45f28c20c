//! Identity document types, with validation and masking.

mod credit_code;
mod resident;

use std::fmt;

pub use credit_code::{CreditCode, CreditCodeError};
pub use resident::{ResidentId, ResidentIdError, Sex};

use crate::parties::mask;

/// Maximum length of a free-form document number.
pub const NUMBER_CHARS_MAX: usize = 30;

/// Proof of a party's identity.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum IdentityDocument {
    /// Identity card or residence permit: the number of GB 11643-1999.
    Resident(ResidentId),
    /// An organisation's business licence, identified by its unified social credit code (GB 32100-2015).
    CreditCode(CreditCode),
    /// A passport, identified by its issuing country and number.
    Passport {
        /// The passport number as printed: 5 to 20 characters of `A-Z 0-9`.
        number: DocumentNumber,
        /// The issuing country, as a two-letter ISO 3166 code.
        country: [u8; 2],
    },
    /// Another document, such as a travel permit or military ID.
    Other {
        /// The document number as printed.
        number: DocumentNumber,
        /// Document type, at most 30 characters.
        kind: String,
    },
}

/// A free-form number: 1 to 30 characters, trimmed, without control characters.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct DocumentNumber(String);

/// Document validation errors. They never include the number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The number is not a valid Chinese resident identity number, for the given reason.
    #[error("not a resident identity number: {0}")]
    Resident(#[from] ResidentIdError),
    /// The number is not a valid unified social credit code (the registration number of an organisation), for the given
    /// reason.
    #[error("not a unified social credit code: {0}")]
    CreditCode(#[from] CreditCodeError),
    /// The number of an identity document is empty or too long, has leading or trailing spaces, or contains control
    /// characters.
    #[error(
        "a document number must have 1 to {NUMBER_CHARS_MAX} characters, without padding or control characters"
    )]
    Number,
    /// The passport number does not consist of 5 to 20 uppercase letters and digits.
    #[error("a passport number must have 5 to 20 characters of A-Z and 0-9")]
    Passport,
    /// The document's country is not an uppercase, two-letter ISO 3166 code.
    #[error("country must be an uppercase ISO 3166 alpha-2 code")]
    Country,
}

impl DocumentNumber {
    /// Creates the number of an identity document. Fails unless it has 1 to [`NUMBER_CHARS_MAX`] characters, without
    /// control characters or surrounding white space.
    pub fn new(number: impl Into<String>) -> Result<Self, IdentityError> {
        let number = number.into();
        let ok = (1..=NUMBER_CHARS_MAX).contains(&number.chars().count())
            && number.trim() == number
            && !number.chars().any(char::is_control);
        if ok {
            Ok(Self(number))
        } else {
            Err(IdentityError::Number)
        }
    }

    /// The unmasked number, for storage and comparison. Must not be logged.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for DocumentNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&mask::number(&self.0))
    }
}

impl IdentityDocument {
    /// Creates a passport document. Fails unless `number` has 5 to 20 characters of `A-Z 0-9`, and `country` is two
    /// uppercase letters.
    pub fn passport(number: &str, country: &str) -> Result<Self, IdentityError> {
        let plain = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
        if !(5..=20).contains(&number.len()) || !number.bytes().all(plain) {
            return Err(IdentityError::Passport);
        }

        let country: [u8; 2] = country
            .as_bytes()
            .try_into()
            .map_err(|_| IdentityError::Country)?;
        if !country.iter().all(u8::is_ascii_uppercase) {
            return Err(IdentityError::Country);
        }

        Ok(Self::Passport {
            number: DocumentNumber::new(number)?,
            country,
        })
    }

    /// Creates a document of a free-form type, such as a travel permit. Fails if `number` or `kind` is malformed.
    pub fn other(number: &str, kind: &str) -> Result<Self, IdentityError> {
        // The type is displayed verbatim, so apply the same validation.
        let kind = DocumentNumber::new(kind)?.0;
        Ok(Self::Other {
            number: DocumentNumber::new(number)?,
            kind,
        })
    }

    /// Returns the document's number for screens and receipts, with at most its last four characters visible. A
    /// company's credit code is public, and is not masked.
    pub fn masked(&self) -> String {
        match self {
            Self::Resident(id) => mask::number(id.reveal()),
            // Credit codes are public.
            Self::CreditCode(code) => code.as_str().to_owned(),
            Self::Passport { number, .. } | Self::Other { number, .. } => {
                mask::number(number.reveal())
            }
        }
    }

    /// Returns the name of the document's type for display, such as `passport`.
    pub fn kind(&self) -> &str {
        match self {
            Self::Resident(_) => "resident identity number",
            Self::CreditCode(_) => "unified social credit code",
            Self::Passport { .. } => "passport",
            Self::Other { kind, .. } => kind,
        }
    }
}

/// Masks the number to keep it out of logs.
impl fmt::Debug for IdentityDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.masked())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_free_form_numbers() {
        assert!(IdentityDocument::passport("E12345678", "CN").is_ok());
        for (number, country) in [
            ("E123", "CN"),
            ("E1234567890123456789X", "CN"),
            ("e1234567", "CN"),
            ("E12 4567", "CN"),
            ("E1234567", "cn"),
            ("E1234567", "CHN"),
            ("Ｅ1234567", "CN"),
        ] {
            assert!(
                IdentityDocument::passport(number, country).is_err(),
                "{number} {country}"
            );
        }

        assert!(IdentityDocument::other("军字第1234567号", "军官证").is_ok());
        for number in [
            "",
            " 1",
            "1\n",
            "a\u{0}b",
            "1234567890123456789012345678901",
        ] {
            assert!(
                IdentityDocument::other(number, "军官证").is_err(),
                "{number:?}"
            );
        }
    }

    #[test]
    fn debug_masks_numbers() {
        let today = jiff::civil::date(2026, 11, 23);
        let documents = [
            (
                IdentityDocument::Resident(ResidentId::parse("11010519491231002X", today).unwrap()),
                "110105",
            ),
            (
                IdentityDocument::passport("E12345678", "CN").unwrap(),
                "E1234",
            ),
            (
                IdentityDocument::other("军字第1234567号", "军官证").unwrap(),
                "军字第",
            ),
        ];

        for (document, secret) in documents {
            let printed = format!(
                "{document:?} {document:#?} {} {:?}",
                document.masked(),
                Some(&document)
            );
            assert!(!printed.contains(secret), "{printed}");
            assert!(printed.contains('*'), "{printed}");
        }
    }
}
