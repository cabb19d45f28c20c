//! Parties (individuals and companies) and their KYC documents.

use std::fmt;

use jiff::ToSpan;
use jiff::civil::Date;

use crate::parties::identity::{CreditCode, IdentityDocument};
use crate::parties::mask;

/// Maximum name length (ISO 20022 `Max140Text`).
pub const NAME_CHARS_MAX: usize = 140;
/// Maximum documents per party, including expired ones.
pub const DOCUMENTS_MAX: usize = 20;
/// Age of majority (Civil Code of China, article 17).
pub const AGE_OF_MAJORITY: i16 = 18;

/// Grace period to replace expired KYC documents. PBC order No. 2 of 2007, article 19, requires suspension
/// after "a reasonable time", customarily 90 days.
pub const DOCUMENT_GRACE_DAYS: i32 = 90;

/// A customer ID: 1 to 32 characters of `A-Z a-z 0-9 -`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartyId(String);

/// The reason why the data of a customer (a party), such as the ID or the name, is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PartyError {
    /// Malformed customer ID.
    #[error("a customer ID must have 1 to 32 characters of A-Z, a-z, 0-9 and '-'")]
    Id,
    /// The customer's name is empty or too long, has leading or trailing spaces, or contains control characters.
    #[error(
        "a name must have 1 to {NAME_CHARS_MAX} characters, without padding or control characters"
    )]
    Name,
    /// The document type does not match the party type.
    #[error(
        "wrong document type: use a personal ID for individuals, a credit code or registration for companies"
    )]
    Document,
    /// The date of birth differs from the identity number's.
    #[error("the date of birth does not match the identity number")]
    Birth,
    /// The identity document's last valid day is before its first valid day.
    #[error("the document's expiry date precedes its start date")]
    Validity,
    /// The party already has [`DOCUMENTS_MAX`] identity documents, so no more can be added.
    #[error("a party can have at most {DOCUMENTS_MAX} documents")]
    TooMany,
}

impl PartyId {
    /// Creates a customer ID. Fails unless it has 1 to 32 ASCII letters, digits and hyphens.
    pub fn new(id: impl Into<String>) -> Result<Self, PartyError> {
        let id = id.into();
        let ok = (1..=32).contains(&id.len())
            && id
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if ok {
            Ok(Self(id))
        } else {
            Err(PartyError::Id)
        }
    }

    /// Returns the customer ID as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Returns the last day before a customer without a valid identity document is suspended. `without_since` is the first
/// day without one, and the grace period is [`DOCUMENT_GRACE_DAYS`] days.
pub fn last_day_of_grace(without_since: Date) -> Date {
    without_since.saturating_add((DOCUMENT_GRACE_DAYS - 1).days())
}

/// A name of a person or company.
#[derive(Clone, PartialEq, Eq)]
pub struct Name(String);

impl Name {
    /// Creates the name of a person or company. Fails unless it has 1 to [`NAME_CHARS_MAX`] characters, without control
    /// characters or surrounding white space.
    pub fn new(name: impl Into<String>) -> Result<Self, PartyError> {
        let name = name.into();
        let ok = (1..=NAME_CHARS_MAX).contains(&name.chars().count())
            && name.trim() == name
            && !name.chars().any(char::is_control);
        if ok {
            Ok(Self(name))
        } else {
            Err(PartyError::Name)
        }
    }

    /// The unmasked name, for statements and messages. Must not be logged.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The name with all but the first character masked.
    pub fn masked(&self) -> String {
        mask::name(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.masked())
    }
}

/// An identity document on file, with its validity period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KycDocument {
    /// The document's type and number.
    pub document: IdentityDocument,
    /// First valid day.
    pub valid_from: Date,
    /// Last valid day; `None` for permanent cards, issued from age 46.
    pub valid_until: Option<Date>,
}

impl KycDocument {
    /// True if the document is valid on `day`.
    pub fn is_valid_on(&self, day: Date) -> bool {
        self.valid_from <= day && self.valid_until.is_none_or(|until| day <= until)
    }
}

/// Whether a customer (a party) is a natural person or an organisation.
#[derive(Clone, PartialEq, Eq)]
pub enum PartyKind {
    /// A natural person.
    Person {
        /// Date of birth.
        born: Date,
        /// Whether a court has declared the person legally incapable (Civil Code, article 24).
        incapable: bool,
    },
    /// A company, cooperative, authority or other organisation.
    Company,
}

/// Omits the date of birth, which is personal data.
impl fmt::Debug for PartyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Person {
                incapable: true, ..
            } => f.write_str("Person (incapable)"),
            Self::Person { .. } => f.write_str("Person"),
            Self::Company => f.write_str("Company"),
        }
    }
}

/// A customer of the bank, either a person or a company, with a name and the identity documents on file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Party {
    id: PartyId,
    name: Name,
    kind: PartyKind,
    documents: Vec<KycDocument>,
}

impl Party {
    /// Creates a party with its first document. The date of birth must match a resident identity number.
    pub fn new(
        id: PartyId,
        name: Name,
        kind: PartyKind,
        document: KycDocument,
    ) -> Result<Self, PartyError> {
        let mut party = Self {
            id,
            name,
            kind,
            documents: Vec::new(),
        };
        party.add_document(document)?;

        Ok(party)
    }

    /// Adds an identity document to the party. Fails if its validity ends before it begins, its type or date of birth
    /// does not fit the party, or the party already has [`DOCUMENTS_MAX`] documents.
    pub fn add_document(&mut self, document: KycDocument) -> Result<(), PartyError> {
        if document
            .valid_until
            .is_some_and(|until| until < document.valid_from)
        {
            return Err(PartyError::Validity);
        }

        match (&self.kind, &document.document) {
            (PartyKind::Person { born, .. }, IdentityDocument::Resident(id))
                if id.born() != *born =>
            {
                return Err(PartyError::Birth);
            }
            (PartyKind::Person { .. }, IdentityDocument::CreditCode(_))
            | (
                PartyKind::Company,
                IdentityDocument::Resident(_) | IdentityDocument::Passport { .. },
            ) => {
                return Err(PartyError::Document);
            }
            _ => {}
        }

        if self.documents.len() >= DOCUMENTS_MAX {
            return Err(PartyError::TooMany);
        }

        self.documents.push(document);
        Ok(())
    }

    /// Customer ID.
    pub fn id(&self) -> &PartyId {
        &self.id
    }

    /// Name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Returns whether the party is a person, with date of birth and legal capacity, or a company.
    pub fn kind(&self) -> &PartyKind {
        &self.kind
    }

    /// Documents in the order they were added.
    pub fn documents(&self) -> &[KycDocument] {
        &self.documents
    }

    /// Returns the company's unified social credit code, from the most recently added document that has one; `None` if
    /// there is no such document.
    pub fn credit_code(&self) -> Option<&CreditCode> {
        self.documents
            .iter()
            .rev()
            .find_map(|held| match &held.document {
                IdentityDocument::CreditCode(code) => Some(code),
                _ => None,
            })
    }

    /// True if any document is valid on `day`. See also [`DOCUMENT_GRACE_DAYS`].
    pub fn has_valid_document(&self, day: Date) -> bool {
        self.documents.iter().any(|held| held.is_valid_on(day))
    }

    /// Age in completed years; `None` for companies.
    pub fn age_on(&self, day: Date) -> Option<i16> {
        let PartyKind::Person { born, .. } = &self.kind else {
            return None;
        };
        let before_birthday = (day.month(), day.day()) < (born.month(), born.day());
        Some(day.year() - born.year() - i16::from(before_birthday))
    }

    /// True if the party may act for itself on `day`: an adult whom no court has declared incapable. Always false for a
    /// company, which acts through representatives.
    pub fn has_legal_capacity(&self, day: Date) -> bool {
        match &self.kind {
            PartyKind::Person { incapable, .. } => {
                !incapable && self.age_on(day).is_some_and(|age| age >= AGE_OF_MAJORITY)
            }
            PartyKind::Company => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parties::identity::ResidentId;
    use jiff::civil::date;

    fn card() -> KycDocument {
        let id = ResidentId::parse("11010519491231002X", date(2026, 11, 23)).unwrap();
        KycDocument {
            document: IdentityDocument::Resident(id),
            valid_from: date(2010, 1, 1),
            valid_until: Some(date(2029, 12, 31)),
        }
    }

    fn person(born: Date, document: KycDocument) -> Result<Party, PartyError> {
        let kind = PartyKind::Person {
            born,
            incapable: false,
        };
        Party::new(
            PartyId::new("C-1").unwrap(),
            Name::new("王小丫").unwrap(),
            kind,
            document,
        )
    }

    #[test]
    fn validates_documents() {
        let born = date(1949, 12, 31);
        let party = person(born, card()).unwrap();
        assert!(party.has_valid_document(date(2029, 12, 31)));
        assert!(!party.has_valid_document(date(2030, 1, 1)));
        assert_eq!(person(date(1950, 1, 1), card()), Err(PartyError::Birth));

        let code = IdentityDocument::CreditCode(CreditCode::parse("91350100M000100Y43").unwrap());
        assert_eq!(
            person(
                born,
                KycDocument {
                    document: code,
                    ..card()
                }
            ),
            Err(PartyError::Document)
        );

        let inverse = KycDocument {
            valid_until: Some(date(2009, 1, 1)),
            ..card()
        };
        assert_eq!(person(born, inverse), Err(PartyError::Validity));

        let company = Party::new(
            PartyId::new("C-2").unwrap(),
            Name::new("青神县竹编专业合作社").unwrap(),
            PartyKind::Company,
            card(),
        );
        assert_eq!(company, Err(PartyError::Document));

        let mut party = party;
        assert!((1..DOCUMENTS_MAX).all(|_| party.add_document(card()).is_ok()));
        assert_eq!(party.add_document(card()), Err(PartyError::TooMany));
    }

    #[test]
    fn grace_period_is_90_days() {
        for (since, last) in [
            (date(2026, 1, 1), date(2026, 3, 31)),
            (date(2028, 1, 1), date(2028, 3, 30)),
            (date(2026, 12, 2), date(2027, 3, 1)),
            (Date::MAX, Date::MAX),
        ] {
            assert_eq!(last_day_of_grace(since), last, "{since}");
        }
    }

    #[test]
    fn age_handles_leap_years() {
        for (born, day, age) in [
            (date(2008, 11, 23), date(2026, 11, 22), 17),
            (date(2008, 11, 23), date(2026, 11, 23), 18),
            (date(2008, 2, 29), date(2026, 2, 28), 17),
            (date(2008, 2, 29), date(2026, 3, 1), 18),
        ] {
            let passport = IdentityDocument::passport("E12345678", "CN").unwrap();
            let party = person(
                born,
                KycDocument {
                    document: passport,
                    ..card()
                },
            )
            .unwrap();
            assert_eq!(party.age_on(day), Some(age), "{born} {day}");
            assert_eq!(party.has_legal_capacity(day), age >= 18);
        }
    }

    #[test]
    fn debug_redacts_personal_data() {
        let printed = format!("{:?}", person(date(1949, 12, 31), card()).unwrap());
        for secret in ["小丫", "110105", "1949"] {
            assert!(!printed.contains(secret), "{printed}");
        }
    }

    #[test]
    fn validates_names_and_ids() {
        for bad in ["", " a", "a ", "a\nb", &"农".repeat(141)] {
            assert_eq!(Name::new(bad), Err(PartyError::Name));
        }
        for bad in ["", "a b", "客户", &"a".repeat(33)] {
            assert_eq!(PartyId::new(bad), Err(PartyError::Id));
        }
    }
}
