//! Identity documents in requests: validation, canonical keys and masking.

use std::fmt;

use dujiang_bank_domain::controls::journal::Digest;
use dujiang_bank_domain::parties::identity::{CreditCode, ResidentId};
use dujiang_bank_domain::parties::party::{KycDocument, Name, PartyKind};
use dujiang_bank_domain::parties::{IdentityDocument, Party, PartyId, mask};
use dujiang_sdk::{Code, Problem};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::common::input::plausible_date;

/// An identity document with its full number.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum DocumentBody {
    /// Identity card or residence permit: the number of GB 11643.
    Resident {
        /// The resident identity number: 17 digits, then a digit or X.
        number: String,
    },
    /// A company's business licence, identified by its unified social credit code (GB 32100).
    CreditCode {
        /// The company's unified social credit code, which has 18 characters.
        number: String,
    },
    /// A passport, identified by its issuing country and number.
    Passport {
        /// The passport number: 5 to 20 characters of A-Z and 0-9.
        number: String,
        /// The country that issued the passport, as a two-letter uppercase ISO 3166 code.
        country: String,
    },
    /// An identity document of any other type, such as a travel permit.
    Other {
        /// The document's number as printed, 1 to 30 characters.
        number: String,
        /// Document type, 1 to 30 characters.
        kind: String,
    },
}

/// Masks the document's number, because debug output can reach logs.
impl fmt::Debug for DocumentBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.masked())
    }
}

/// Converts an error in a customer's identity data, such as a malformed document number, to a `request.invalid` problem
/// for the client.
pub(crate) fn invalid(error: impl std::fmt::Display) -> Problem {
    Problem::new(Code::RequestInvalid, error.to_string())
}

impl DocumentBody {
    /// The document's number for display. A person's number is masked; a company's credit code is not.
    pub(crate) fn masked(&self) -> String {
        match self {
            Self::CreditCode { number } => number.clone(),
            Self::Resident { number }
            | Self::Passport { number, .. }
            | Self::Other { number, .. } => mask::number(number),
        }
    }

    /// Validates the document's number as of `today`, and returns the parsed identity document.
    pub(crate) fn check(&self, today: Date) -> Result<IdentityDocument, Problem> {
        match self {
            Self::Resident { number } => ResidentId::parse(number, today)
                .map(IdentityDocument::Resident)
                .map_err(invalid),
            Self::CreditCode { number } => CreditCode::parse(number)
                .map(IdentityDocument::CreditCode)
                .map_err(invalid),
            Self::Passport { number, country } => {
                IdentityDocument::passport(number, country).map_err(invalid)
            }
            Self::Other { number, kind } => IdentityDocument::other(number, kind).map_err(invalid),
        }
    }
}

/// Returns the text that uniquely identifies an identity document, whatever the input formatting, such as `passport CN
/// E12345678`. It is used to detect that two customers have the same document, and contains the unmasked number.
pub(crate) fn identity_key(document: &IdentityDocument) -> String {
    match document {
        IdentityDocument::Resident(id) => format!("resident {}", id.reveal()),
        IdentityDocument::CreditCode(code) => format!("credit code {}", code.as_str()),
        IdentityDocument::Passport { number, country } => {
            format!(
                "passport {} {}",
                String::from_utf8_lossy(country),
                number.reveal()
            )
        }
        IdentityDocument::Other { number, kind } => format!("{kind} {}", number.reveal()),
    }
}

/// The name, date of birth and identity document of a person who has a role for a customer, such as a guardian.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PersonBody {
    /// The related person's name.
    #[schema(min_length = 1, max_length = 140)]
    pub(crate) name: String,
    /// Date of birth.
    #[schema(value_type = String, format = Date)]
    pub(crate) birth_date: Date,
    /// The person's identity document.
    pub(crate) document: DocumentBody,
    /// The first day on which the person's identity document is valid.
    #[schema(value_type = String, format = Date)]
    pub(crate) valid_from: Date,
    /// The last day on which the person's identity document is valid; absent if it does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    pub(crate) valid_until: Option<Date>,
}

impl fmt::Debug for PersonBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", mask::name(&self.name), self.document)
    }
}

impl PersonBody {
    /// Validates a related person, such as a guardian, whose document must be valid `today`. Returns the person as a
    /// party whose ID is derived from the document, and the document's canonical key.
    pub(crate) fn check(&self, today: Date) -> Result<(Party, String), Problem> {
        [self.birth_date, self.valid_from]
            .into_iter()
            .try_for_each(|day| plausible_date(day).map(drop))?;

        let document = self.document.check(today)?;
        let identity = identity_key(&document);
        let held = KycDocument {
            document,
            valid_from: self.valid_from,
            valid_until: self.valid_until,
        };
        if !held.is_valid_on(today) {
            return Err(invalid("the document is not valid today"));
        }

        let name = Name::new(self.name.as_str()).map_err(invalid)?;
        let kind = PartyKind::Person {
            born: self.birth_date,
            incapable: false,
        };
        let party = Party::new(derived_party_id(&identity)?, name, kind, held).map_err(invalid)?;
        Ok((party, identity))
    }
}

/// A stable ID, derived from the document, for a person who is not a customer of the unit.
fn derived_party_id(identity: &str) -> Result<PartyId, Problem> {
    let digest = Digest::from_bytes(Sha256::digest(identity).into()).to_string();
    PartyId::new(format!("p-{}", &digest[..30])).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    const TODAY: Date = date(2026, 12, 18);

    #[test]
    fn identity_key_is_canonical() {
        let of = |number: &str| {
            let body = DocumentBody::Resident {
                number: number.into(),
            };
            body.check(TODAY)
                .map(|document| identity_key(&document))
                .map_err(|problem| problem.code)
        };
        assert_eq!(of("11010519491231002x"), of("11010519491231002X"));
        assert_eq!(
            of("110105194912310021"),
            Err(Code::RequestInvalid.to_string())
        );

        let passport = |country: &str| DocumentBody::Passport {
            number: "E12345678".into(),
            country: country.into(),
        };
        let [cn, de] =
            ["CN", "DE"].map(|country| identity_key(&passport(country).check(TODAY).unwrap()));
        assert_ne!(cn, de);
        assert_ne!(
            derived_party_id(&cn).unwrap(),
            derived_party_id(&de).unwrap()
        );
    }
}
