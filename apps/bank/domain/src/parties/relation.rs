//! Relationships between parties and their validation.
//!
//! Sources: Civil Code of China, articles 17 to 39 (capacity, guardians) and 61 (legal representative); PBC
//! and State Administration for Market Regulation, order No. 3 of 2024 (beneficial owners).

use jiff::civil::Date;

use crate::parties::party::{Party, PartyId, PartyKind};

/// The smallest share that makes a person a beneficial owner of a company, in basis points: 25 %.
pub const BENEFICIAL_SHARE_MIN: u16 = 2_500;
/// The whole ownership of a company, 100 %, in basis points. The shares of its beneficial owners may not add up to
/// more.
const FULL_OWNERSHIP_BP: u32 = 10_000;
/// Maximum relationships per party.
pub const RELATIONS_MAX: usize = 200;

/// The role that one party has for another party, such as legal representative, signatory, beneficial owner or
/// guardian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelationKind {
    /// Acts for a company by law; one at a time.
    LegalRepresentative,
    /// May operate the accounts of a company or an adult.
    AuthorisedSignatory,
    /// The relation's holder is a person who ultimately owns or controls the company that is the relation's subject.
    BeneficialOwner {
        /// Share in basis points; 0 for control by other means.
        share_bp: u16,
    },
    /// The relation's holder acts for the subject, who is a minor or a person without legal capacity.
    Guardian,
}

/// A role that one party, the `holder`, has for another party, the `subject`, such as guardian of a minor or legal
/// representative of a company.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relation {
    /// The role that the holder has for the subject, such as guardian or legal representative.
    pub kind: RelationKind,
    /// The party that has the role.
    pub holder: PartyId,
    /// The party that is represented or owned.
    pub subject: PartyId,
    /// The first day on which the relationship is effective.
    pub from: Date,
    /// The last day on which the relationship is effective; `None` if it has no end date.
    pub until: Option<Date>,
}

impl Relation {
    /// True if the relationship is effective on `day`.
    pub fn is_effective_on(&self, day: Date) -> bool {
        self.from <= day && self.until.is_none_or(|until| day <= until)
    }

    /// True if the effective periods overlap.
    fn overlaps(&self, other: &Self) -> bool {
        self.until.is_none_or(|until| other.from <= until)
            && other.until.is_none_or(|until| self.from <= until)
    }
}

/// The reason why a relationship between two parties, such as a guardianship, is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RelationError {
    /// The parties that were passed for validation are not the holder and the subject that the relationship names.
    #[error("the parties do not match the relationship")]
    PartyMismatch,
    /// The relationship would give a party a role for itself: its holder and its subject are the same party.
    #[error("a party cannot be related to itself")]
    SelfRelation,
    /// The relationship's last day is before its first day.
    #[error("the end date precedes the start date")]
    InvalidPeriod,
    /// The party that would have the role, such as guardian or signatory, is not a natural person.
    #[error("the holder must be an individual")]
    NotAPerson,
    /// The person who would have the role, such as guardian or signatory, lacks legal capacity.
    #[error("the holder must be an adult with legal capacity")]
    NotCapable,
    /// The role exists only for companies, but the party that would be represented or owned is not a company.
    #[error("this relationship only applies to companies")]
    NotACompany,
    /// A guardian was named for a company or for an adult with legal capacity, neither of which can have one.
    #[error("only a minor or legally incapable person can have a guardian")]
    NotAWard,
    /// A person without legal capacity cannot appoint a signatory. Such a person needs a guardian instead.
    #[error("a person without legal capacity cannot appoint a signatory; use a guardian")]
    GrantorNotCapable,
    /// For part of the period, the company already has a legal representative, or the holder already has the same role
    /// for the subject.
    #[error("an overlapping relationship exists; end it first")]
    Overlap,
    /// The shares of a company's beneficial owners would add up to more than 100%.
    #[error("ownership shares exceed 100%")]
    SharesExceedTotal,
    /// A beneficial owner's share of the company is below the threshold of 25%. A share of 0 is allowed, and means
    /// control by other means.
    #[error("a beneficial owner's share must be at least 25%; use 0 for control by other means")]
    ShareTooSmall,
    /// The subject already has [`RELATIONS_MAX`] relationships, so no more can be added.
    #[error("a party has at most {RELATIONS_MAX} relations")]
    TooMany,
}

/// Validates a new relationship against the subject's `existing` ones. Capacity is assessed on its start
/// date.
pub fn validate_relation(
    relation: &Relation,
    holder: &Party,
    subject: &Party,
    existing: &[Relation],
) -> Result<(), RelationError> {
    use RelationError as Error;
    if *holder.id() != relation.holder || *subject.id() != relation.subject {
        return Err(Error::PartyMismatch);
    }
    if relation.holder == relation.subject {
        return Err(Error::SelfRelation);
    }
    if relation.until.is_some_and(|until| until < relation.from) {
        return Err(Error::InvalidPeriod);
    }
    if existing.len() >= RELATIONS_MAX {
        return Err(Error::TooMany);
    }

    let is_person = matches!(holder.kind(), PartyKind::Person { .. });
    let of_company = matches!(subject.kind(), PartyKind::Company);
    if !is_person {
        return Err(Error::NotAPerson);
    }

    // Minors can inherit shares, so only beneficial owners need no legal capacity.
    let needs_capacity = !matches!(relation.kind, RelationKind::BeneficialOwner { .. });
    if needs_capacity && !holder.has_legal_capacity(relation.from) {
        return Err(Error::NotCapable);
    }

    match relation.kind {
        RelationKind::LegalRepresentative | RelationKind::BeneficialOwner { .. } if !of_company => {
            return Err(Error::NotACompany);
        }
        RelationKind::AuthorisedSignatory
            if !of_company && !subject.has_legal_capacity(relation.from) =>
        {
            return Err(Error::GrantorNotCapable);
        }
        RelationKind::Guardian if of_company || subject.has_legal_capacity(relation.from) => {
            return Err(Error::NotAWard);
        }
        RelationKind::BeneficialOwner { share_bp }
            if share_bp != 0 && share_bp < BENEFICIAL_SHARE_MIN =>
        {
            return Err(Error::ShareTooSmall);
        }
        _ => {}
    }

    check_conflicts(relation, existing)
}

fn check_conflicts(relation: &Relation, existing: &[Relation]) -> Result<(), RelationError> {
    let overlapping = existing
        .iter()
        .filter(|other| other.subject == relation.subject && other.overlaps(relation));
    let mut shares = 0_u32;
    for other in overlapping {
        match (other.kind, relation.kind) {
            (RelationKind::LegalRepresentative, RelationKind::LegalRepresentative) => {
                return Err(RelationError::Overlap);
            }
            (RelationKind::BeneficialOwner { share_bp }, RelationKind::BeneficialOwner { .. }) => {
                if other.holder == relation.holder {
                    return Err(RelationError::Overlap);
                }
                shares += u32::from(share_bp);
            }
            (RelationKind::AuthorisedSignatory, RelationKind::AuthorisedSignatory)
            | (RelationKind::Guardian, RelationKind::Guardian)
                if other.holder == relation.holder =>
            {
                return Err(RelationError::Overlap);
            }
            _ => {}
        }
    }

    match relation.kind {
        RelationKind::BeneficialOwner { share_bp }
            if shares + u32::from(share_bp) > FULL_OWNERSHIP_BP =>
        {
            Err(RelationError::SharesExceedTotal)
        }
        _ => Ok(()),
    }
}

/// A know-your-customer (KYC) requirement that a customer does not meet, and that prevents the customer's activation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KycGap {
    /// The customer has no identity document that is valid on the day of the check.
    #[error("no valid identity document")]
    Document,
    /// A company without legal representative.
    #[error("the company has no legal representative")]
    LegalRepresentative,
    /// A company without beneficial owner.
    #[error("the company has no beneficial owner")]
    BeneficialOwner,
    /// A minor or legally incapable person has no guardian.
    #[error("the person lacks legal capacity and has no guardian")]
    Guardian,
    /// The identity document of a legal representative, a signatory or a guardian has expired.
    #[error("the identity document of a representative has expired")]
    RepresentativeDocument,
}

/// Returns the know-your-customer (KYC) requirements that the party does not meet on `day`, such as a valid document or
/// a guardian; empty if the party can be activated.
pub fn kyc_gaps(party: &Party, relations: &[Relation], day: Date) -> Vec<KycGap> {
    let has = |expected: fn(RelationKind) -> bool| {
        relations.iter().any(|relation| {
            relation.subject == *party.id()
                && relation.is_effective_on(day)
                && expected(relation.kind)
        })
    };
    let mut missing = Vec::new();
    if !party.has_valid_document(day) {
        missing.push(KycGap::Document);
    }

    match party.kind() {
        PartyKind::Company => {
            if !has(|kind| kind == RelationKind::LegalRepresentative) {
                missing.push(KycGap::LegalRepresentative);
            }
            if !has(|kind| matches!(kind, RelationKind::BeneficialOwner { .. })) {
                missing.push(KycGap::BeneficialOwner);
            }
        }
        PartyKind::Person { .. } => {
            if !party.has_legal_capacity(day) && !has(|kind| kind == RelationKind::Guardian) {
                missing.push(KycGap::Guardian);
            }
        }
    }

    missing
}
