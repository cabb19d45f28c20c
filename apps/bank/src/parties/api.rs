//! Parties as the API shows them: numbers of documents are masked.

use std::fmt;

use axum::extract::Path;
use dujiang_bank_parties::party::{HeldDocument, PartyKind};
use dujiang_bank_parties::state::{PartyState, PartyStep};
use dujiang_sdk::{Code, Failure, Problem, Rejection, Reply, Transaction, Write};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::identity::{DocumentBody, PersonBody};
use super::{Held, Known, word};
use crate::access::Access;
use crate::input;
use crate::officers::{OfficerOrder, Task};

const DAY: &str = "SELECT day FROM business_day";

/// What kind of party a customer is.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum KindBody {
    /// A natural person.
    Person {
        /// Day of birth.
        #[schema(value_type = String, format = Date)]
        born: Date,
        /// True if a court has found that the person cannot act alone.
        #[serde(default)]
        incapable: bool,
    },
    /// A company, cooperative or other organisation.
    Company {},
}

/// A day of birth is personal data.
impl fmt::Debug for KindBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Self::Company {}) { "company" } else { "person" })
    }
}

/// A document that was shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DocumentRequest {
    /// Who shows it.
    pub(super) party: KindBody,
    /// The name it says, if that is another one than the customer had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 140)]
    pub(super) name: Option<String>,
    /// The document.
    pub(crate) document: DocumentBody,
    /// Since when it is valid.
    #[schema(value_type = String, format = Date)]
    pub(super) valid_from: Date,
    /// Its last day; none for cards without term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    pub(super) valid_until: Option<Date>,
}

/// Who is something to a customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RelationRequest {
    /// `legal_representative`, `authorised_signatory`, `beneficial_owner` or `guardian`.
    #[schema(pattern = "^(legal_representative|authorised_signatory|beneficial_owner|guardian)$")]
    pub(crate) kind: String,
    /// Share of a beneficial owner in basis points; 0 for control by other means.
    #[serde(default)]
    #[schema(maximum = 10_000)]
    pub(super) share_bp: u16,
    /// The person, whether a customer or not.
    pub(super) holder: PersonBody,
    /// The holder's customer number, whose tokens then carry the mandate. Without it the relation grants no access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) holder_customer: Option<String>,
    /// The first day.
    #[schema(value_type = String, format = Date)]
    pub(super) from: Date,
    /// The last day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    pub(super) until: Option<Date>,
}

/// The end of a relation.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RelationEndRequest {
    /// Its last day.
    #[schema(value_type = String, format = Date)]
    until: Date,
}

/// A step of a customer's state.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CustomerStepRequest {
    /// `verify`, `suspend`, `resume`, `end` or `close`.
    #[schema(value_type = String, example = "verify", pattern = "^(verify|suspend|resume|end|close)$")]
    step: PartyStep,
}

/// Who a customer is.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PartyView {
    /// `person` or `company`.
    kind: String,
    /// `pending`, `active`, `suspended`, `ended` or `closed`.
    #[schema(value_type = String, example = "active")]
    state: PartyState,
    /// Documents, the oldest first.
    documents: Vec<DocumentView>,
    /// Who is something to the customer.
    relations: Vec<RelationView>,
    /// What is missing for business today.
    lacking: Vec<String>,
}

/// A document, as far as it is shown.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DocumentView {
    /// Which one.
    kind: String,
    /// Its number, of a person's all but the last characters hidden.
    #[schema(example = "**************002X")]
    number: String,
    /// Since when it is valid.
    #[schema(value_type = String, format = Date)]
    valid_from: Date,
    /// Its last day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    valid_until: Option<Date>,
}

/// Who is something to a customer, as far as it is shown.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RelationView {
    /// Its number with the customer.
    relation: i32,
    /// What.
    kind: String,
    /// Share in basis points.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    share_bp: Option<u16>,
    /// Number of the person: the customer's, if it is one of the unit.
    holder: String,
    /// Name.
    name: String,
    /// The first day.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// The last day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    until: Option<Date>,
}

impl PartyView {
    /// None for who is known by name only.
    pub(super) fn of(known: &Known, today: Date) -> Option<Self> {
        let (party, state) = known.party.as_ref()?;
        let kind = if matches!(party.kind(), PartyKind::Company) { "company" } else { "person" };
        Some(Self {
            kind: kind.into(),
            state: *state,
            documents: party.documents().iter().map(DocumentView::of).collect(),
            relations: known.relations.iter().map(RelationView::of).collect(),
            lacking: known.lacking(today).iter().map(ToString::to_string).collect(),
        })
    }

    /// Of a customer who is there.
    pub(crate) async fn read(tx: &Transaction, customer: &str) -> Result<Option<Self>, Failure> {
        let today = tx.query_one(DAY, &[]).await?.try_get("day")?;
        Ok(Self::of(&Known::read(tx, customer, today).await?, today))
    }
}

impl DocumentView {
    fn of(held: &HeldDocument) -> Self {
        Self {
            kind: held.document.kind().to_owned(),
            number: held.document.masked(),
            valid_from: held.valid_from,
            valid_until: held.valid_until,
        }
    }
}

impl RelationView {
    fn of(held: &Held) -> Self {
        let relation = &held.relation;
        let share_bp = match relation.kind {
            dujiang_bank_parties::RelationKind::BeneficialOwner { share_bp } => Some(share_bp),
            _ => None,
        };
        Self {
            relation: held.number,
            kind: word(relation.kind).into(),
            share_bp,
            holder: relation.holder.as_str().to_owned(),
            name: held.person.name.clone(),
            from: relation.from,
            until: relation.until,
        }
    }
}

/// Takes an identity document. The first one makes a person or a company of a name; the customer is `pending` until verified.
#[utoipa::path(
    post, path = "/v1/customers/{customer}/documents", tag = "customers", request_body = DocumentRequest,
    params(
        ("customer" = String, Path, description = "Customer number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Who the customer is now", body = PartyView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn show_document(
    access: Access,
    Path(customer): Path<String>,
    write: Write<DocumentRequest>,
) -> Result<Reply, Rejection> {
    input::own_customer(&access, &customer)?;
    let task = Task::Document { customer, shown: Box::new(write.body) };
    Ok(access.order(&write.key, task).await?)
}

/// Has somebody be something to a customer: represent it, own it, act for it.
#[utoipa::path(
    post, path = "/v1/customers/{customer}/relations", tag = "customers", request_body = RelationRequest,
    params(
        ("customer" = String, Path, description = "Customer number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Who the customer is now", body = PartyView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn relate(
    access: Access,
    Path(customer): Path<String>,
    write: Write<RelationRequest>,
) -> Result<Reply, Rejection> {
    input::own_customer(&access, &customer)?;
    let task = Task::Relation { customer, relation: Box::new(write.body) };
    Ok(access.order(&write.key, task).await?)
}

/// Ends a relation.
#[utoipa::path(
    post, path = "/v1/customers/{customer}/relations/{relation}/end", tag = "customers", request_body = RelationEndRequest,
    params(
        ("customer" = String, Path, description = "Customer number"),
        ("relation" = String, Path, description = "Number of the relation with the customer"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Who the customer is now", body = PartyView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn end_relation(
    access: Access,
    Path((customer, relation)): Path<(String, String)>,
    write: Write<RelationEndRequest>,
) -> Result<Reply, Rejection> {
    input::own_customer(&access, &customer)?;
    let number = relation.parse::<i32>().ok().filter(|number| *number > 0 && number.to_string() == relation);
    let relation =
        number.ok_or_else(|| Rejection::new(Code::NotFound, "a relation's number is 1 or above"))?;
    let task = Task::RelationEnd { customer, relation, until: write.body.until };
    Ok(access.order(&write.key, task).await?)
}

/// Takes a step of a customer's state: `verify` once documents and relations are complete.
#[utoipa::path(
    post, path = "/v1/customers/{customer}/state", tag = "customers", request_body = CustomerStepRequest,
    params(
        ("customer" = String, Path, description = "Customer number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Who the customer is now", body = PartyView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn take_customer_step(
    access: Access,
    Path(customer): Path<String>,
    write: Write<CustomerStepRequest>,
) -> Result<Reply, Rejection> {
    input::own_customer(&access, &customer)?;
    let task = Task::CustomerStep { customer, step: write.body.step };
    Ok(access.order(&write.key, task).await?)
}
