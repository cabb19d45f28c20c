//! Loads a customer's KYC record and presents it with masked document numbers.

use dujiang_bank_domain::parties::party::{KycDocument, Name, PartyKind};
use dujiang_bank_domain::parties::party_state::PartyState;
use dujiang_bank_domain::parties::relation::{KycGap, Relation, RelationKind, kyc_gaps};
use dujiang_bank_domain::parties::{Party, PartyId};
use dujiang_sdk::{BoundStatement, Code, Failure, Transaction};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;

use super::identity::{DocumentBody, PersonBody};
use crate::common::business_day::open_day;
use crate::common::errors::customer_not_found;
use crate::common::rows::enum_from_text;

/// Locks the customer, so additions are validated against a stable record.
const LOCK: &str = "SELECT FROM customers WHERE customer = $1 FOR NO KEY UPDATE";
const CUSTOMER: &str =
    "SELECT name, kind, birth_date, incapable, state FROM customers WHERE customer = $1";
const DOCUMENTS: &str = "
    SELECT details, valid_from, valid_until FROM identity_documents WHERE customer = $1 ORDER BY document";
const RELATIONS: &str = "
    SELECT relation, kind, share_bp, holder, person, from_day, until_day FROM relations WHERE customer = $1 ORDER BY relation";
const DAY: &str = "SELECT day FROM business_day";

/// A stored record that a person has a role for a customer, such as guardian, with that person's identity data.
struct StoredRelation {
    number: i32,
    relation: Relation,
    person: PersonBody,
}

/// A customer's stored know-your-customer (KYC) data: name, identity documents, state and related persons.
pub(super) struct KycRecord {
    pub(super) name: String,
    /// The customer's identity data and KYC state; `None` for a customer registered by name only.
    pub(super) party: Option<(Party, PartyState)>,
    relations: Vec<StoredRelation>,
}

impl KycRecord {
    pub(super) async fn read(
        tx: &Transaction,
        customer: &str,
        today: Date,
    ) -> Result<Self, Failure> {
        let [rows, documents, relations] = tx
            .batch(&[
                BoundStatement::new(CUSTOMER, &[&customer]),
                BoundStatement::new(DOCUMENTS, &[&customer]),
                BoundStatement::new(RELATIONS, &[&customer]),
            ])
            .await?;
        let row = rows.first().ok_or_else(|| customer_not_found(customer))?;
        let name: String = row.try_get("name")?;

        let party = match row.try_get::<_, Option<&str>>("state")? {
            Some(state) => Some((
                party(customer, &name, row, &documents, today)?,
                enum_from_text(state)?,
            )),
            None => None,
        };
        let relations = relations
            .iter()
            .map(|row| relation(customer, row))
            .collect::<Result<_, _>>()?;

        Ok(Self {
            name,
            party,
            relations,
        })
    }

    pub(super) async fn lock(tx: &Transaction, customer: &str) -> Result<(Self, Date), Failure> {
        tx.query_opt(LOCK, &[&customer])
            .await?
            .ok_or_else(|| customer_not_found(customer))?;
        let today = open_day(tx).await?;
        Ok((Self::read(tx, customer, today).await?, today))
    }

    /// Returns the customer's identity data and KYC state. Fails for a customer registered by name only.
    pub(super) fn require_party(&self) -> Result<(&Party, PartyState), Failure> {
        let party = self.party.as_ref().map(|(party, state)| (party, *state));
        party.ok_or_else(|| {
            kyc_rejection("the customer has no KYC record; add an identity document first")
        })
    }

    pub(super) fn relations(&self) -> Vec<Relation> {
        self.relations
            .iter()
            .map(|held| held.relation.clone())
            .collect()
    }

    pub(super) fn missing_requirements(&self, today: Date) -> Vec<KycGap> {
        let Some((party, _)) = &self.party else {
            return Vec::new();
        };

        let mut missing = kyc_gaps(party, &self.relations(), today);
        if self.has_expired_representative(today) {
            missing.push(KycGap::RepresentativeDocument);
        }

        missing
    }

    /// Whether the identity document of a person who represents the customer today has expired. The nightly check uses
    /// the SQL function of the same name.
    pub(super) fn has_expired_representative(&self, today: Date) -> bool {
        let is_adult = self
            .party
            .as_ref()
            .is_some_and(|(party, _)| party.has_legal_capacity(today));
        self.relations.iter().any(|held| {
            let represents = match held.relation.kind {
                RelationKind::BeneficialOwner { .. } => false,
                RelationKind::Guardian => !is_adult,
                RelationKind::LegalRepresentative | RelationKind::AuthorisedSignatory => true,
            };
            represents
                && held.relation.is_effective_on(today)
                && held.person.valid_until.is_some_and(|until| until < today)
        })
    }
}

pub(super) fn kyc_rejection(error: impl std::fmt::Display) -> Failure {
    Failure::rejected(Code::Rejected, error.to_string())
}

pub(super) fn malformed(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("a stored party is malformed: {error}"))
}

fn party(
    customer: &str,
    name: &str,
    row: &Row,
    documents: &[Row],
    today: Date,
) -> Result<Party, Failure> {
    let kind = match row.try_get::<_, Option<Date>>("birth_date")? {
        Some(birth_date) => PartyKind::Person {
            born: birth_date,
            incapable: row.try_get("incapable")?,
        },
        None => PartyKind::Company,
    };
    let mut details = documents.iter().map(|row| {
        let body: DocumentBody =
            serde_json::from_value(row.try_get("details")?).map_err(malformed)?;
        let document = body.check(today).map_err(malformed)?;
        let valid_from = row.try_get("valid_from")?;
        let valid_until = row.try_get("valid_until")?;
        Ok::<_, Failure>(KycDocument {
            document,
            valid_from,
            valid_until,
        })
    });

    let first = details
        .next()
        .ok_or_else(|| malformed("it has no document"))??;
    let id = PartyId::new(customer).map_err(malformed)?;
    let name = Name::new(name).map_err(malformed)?;
    let mut party = Party::new(id, name, kind, first).map_err(malformed)?;
    for document in details {
        party.add_document(document?).map_err(malformed)?;
    }

    Ok(party)
}

fn relation(customer: &str, row: &Row) -> Result<StoredRelation, Failure> {
    let share: i16 = row.try_get("share_bp")?;
    let kind = parse_relation_kind(
        row.try_get("kind")?,
        u16::try_from(share).map_err(malformed)?,
    );
    let relation = Relation {
        kind: kind.ok_or_else(|| malformed("an unknown relation"))?,
        holder: PartyId::new(row.try_get::<_, &str>("holder")?).map_err(malformed)?,
        subject: PartyId::new(customer).map_err(malformed)?,
        from: row.try_get("from_day")?,
        until: row.try_get("until_day")?,
    };

    let person = serde_json::from_value(row.try_get("person")?).map_err(malformed)?;
    Ok(StoredRelation {
        number: row.try_get("relation")?,
        relation,
        person,
    })
}

pub(super) fn parse_relation_kind(name: &str, share_bp: u16) -> Option<RelationKind> {
    Some(match name {
        "legal_representative" => RelationKind::LegalRepresentative,
        "authorised_signatory" => RelationKind::AuthorisedSignatory,
        "beneficial_owner" => RelationKind::BeneficialOwner { share_bp },
        "guardian" => RelationKind::Guardian,
        _ => return None,
    })
}

pub(super) fn relation_kind_name(kind: RelationKind) -> &'static str {
    match kind {
        RelationKind::LegalRepresentative => "legal_representative",
        RelationKind::AuthorisedSignatory => "authorised_signatory",
        RelationKind::BeneficialOwner { .. } => "beneficial_owner",
        RelationKind::Guardian => "guardian",
    }
}

/// A customer's know-your-customer (KYC) record as the API returns it, including identity documents and related
/// persons.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PartyView {
    /// Whether the customer is a `person` or a `company`.
    kind: String,
    /// The customer's state, which determines the permitted operations: `pending`, `active`, `suspended`, `ended` or
    /// `closed`.
    #[schema(value_type = String, example = "active")]
    state: PartyState,
    /// The customer's identity documents, the oldest first.
    documents: Vec<DocumentView>,
    /// The customer's representatives, signatories, beneficial owners and guardians, including those whose relation has
    /// ended.
    relations: Vec<RelationView>,
    /// The know-your-customer (KYC) requirements that the customer does not meet today.
    missing_requirements: Vec<String>,
}

/// A customer's identity document as the API returns it, with the document's number masked.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DocumentView {
    /// The type of the identity document, such as `passport`.
    kind: String,
    /// Document number; for a person, all but the last characters are masked.
    #[schema(example = "**************002X")]
    number: String,
    /// The first day on which the identity document is valid.
    #[schema(value_type = String, format = Date)]
    valid_from: Date,
    /// The last day on which the identity document is valid; absent if it does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    valid_until: Option<Date>,
}

/// A person who has a role for a customer, such as guardian or legal representative, with the period of that role.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RelationView {
    /// The number that identifies this relation among the relations of the same customer.
    relation: i32,
    /// The role that the person has for the customer: `legal_representative`, `authorised_signatory`,
    /// `beneficial_owner` or `guardian`.
    kind: String,
    /// A beneficial owner's share of the company, in basis points; absent for other relations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    share_bp: Option<u16>,
    /// Party ID: the customer number, or an ID derived from the document.
    holder: String,
    /// The related person's name.
    name: String,
    /// The first day on which the person has this role for the customer.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// The last day of the relation; absent if the relation has no end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    until: Option<Date>,
}

impl PartyView {
    /// Builds the API view of a KYC record. Returns `None` for a customer registered by name only.
    pub(super) fn of(record: &KycRecord, today: Date) -> Option<Self> {
        let (party, state) = record.party.as_ref()?;
        let kind = if matches!(party.kind(), PartyKind::Company) {
            "company"
        } else {
            "person"
        };
        Some(Self {
            kind: kind.into(),
            state: *state,
            documents: party.documents().iter().map(DocumentView::of).collect(),
            relations: record.relations.iter().map(RelationView::of).collect(),
            missing_requirements: record
                .missing_requirements(today)
                .iter()
                .map(ToString::to_string)
                .collect(),
        })
    }

    /// Reads a customer's know-your-customer record for an API response, with personal document numbers masked. Returns
    /// `None` for a customer registered by name only, and fails if the customer does not exist.
    pub(crate) async fn read(tx: &Transaction, customer: &str) -> Result<Option<Self>, Failure> {
        let today = tx.query_one(DAY, &[]).await?.try_get("day")?;
        Ok(Self::of(
            &KycRecord::read(tx, customer, today).await?,
            today,
        ))
    }
}

impl DocumentView {
    fn of(stored: &KycDocument) -> Self {
        Self {
            kind: stored.document.kind().to_owned(),
            number: stored.document.masked(),
            valid_from: stored.valid_from,
            valid_until: stored.valid_until,
        }
    }
}

impl RelationView {
    fn of(stored: &StoredRelation) -> Self {
        let relation = &stored.relation;
        let share_bp = match relation.kind {
            dujiang_bank_domain::parties::RelationKind::BeneficialOwner { share_bp } => {
                Some(share_bp)
            }
            _ => None,
        };

        Self {
            relation: stored.number,
            kind: relation_kind_name(relation.kind).into(),
            share_bp,
            holder: relation.holder.as_str().to_owned(),
            name: stored.person.name.clone(),
            from: relation.from,
            until: relation.until,
        }
    }
}
