//! KYC operations: add identity documents and related parties, and change a customer's state.

use std::fmt;

use dujiang_bank_domain::parties::party::{KycDocument, Name, PartyKind};
use dujiang_bank_domain::parties::party_state::{PartyState, PartyTransition};
use dujiang_bank_domain::parties::relation::{Relation, RelationKind, validate_relation};
use dujiang_bank_domain::parties::{Party, PartyId};
use dujiang_sdk::{Failure, StoredResponse, Transaction, TransactionBody, UnitContext};
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;

use super::claims::IdentityClaim;
use super::identity::{DocumentBody, PersonBody, identity_key, invalid};
use super::record::{
    KycRecord, PartyView, kyc_rejection, malformed, parse_relation_kind, relation_kind_name,
};
use crate::common::input::plausible_date;
use crate::common::rows::enum_to_text;

const OWNER: &str = "SELECT customer FROM identities WHERE identity = $1";
const INSERT_IDENTITY: &str =
    "INSERT INTO identities (identity, customer) VALUES ($1, $2) ON CONFLICT DO NOTHING";
const INSERT_DOCUMENT: &str = "
    INSERT INTO identity_documents (customer, document, details, valid_from, valid_until)
    SELECT $1::text, next_number(max(document)), $2::jsonb, $3::date, $4::date FROM identity_documents WHERE customer = $1";
const UPDATE_PARTY: &str = "
    UPDATE customers SET name = $2, kind = $3, birth_date = $4, incapable = $5, state = coalesce(state, 'pending') WHERE customer = $1";
const INSERT_RELATION: &str = "
    INSERT INTO relations (customer, relation, kind, share_bp, holder, person, from_day, until_day, holder_customer)
    SELECT $1::text, next_number(max(relation)), $2::text, $3::smallint, $4::text, $5::jsonb, $6::date, $7::date, $8::text FROM relations
    WHERE customer = $1";
/// Gives the relation `$2` of the customer `$1` the last day `$3`.
///
/// A relation lasts whole days, but a mandate must be revocable at once. A relation without `holder_customer` grants no
/// access, so that column is cleared unless the mandate remains in force after today.
const END: &str = "
    UPDATE relations SET until_day = greatest(from_day, $3::date),
        holder_customer = CASE WHEN $3::date > due_through() AND $3::date >= from_day THEN holder_customer END
    WHERE customer = $1 AND relation = $2 AND CASE
        WHEN holder_customer IS NULL THEN from_day <= $3::date AND (until_day IS NULL OR until_day > $3::date)
        ELSE until_day IS NULL OR until_day >= $3::date
    END RETURNING 1";
/// Locks all accounts of the customer `$1` in number order. Run this before changing the customer's state, so that the
/// trigger that updates the accounts sees concurrently placed blocks.
const LOCK_ACCOUNTS: &str =
    "SELECT state FROM accounts WHERE customer = $1 ORDER BY account FOR NO KEY UPDATE";
const SET: &str = "UPDATE customers SET state = $2 WHERE customer = $1";
/// Forgets that the customer `$1` was suspended automatically. After a manual state change, a new document must not
/// resume the customer.
const CLEAR_AUTO_SUSPENSION: &str =
    "UPDATE kyc_expirations SET suspended = false WHERE customer = $1 AND suspended";
const CLEAR_EXPIRY: &str = "DELETE FROM kyc_expirations WHERE customer = $1 RETURNING suspended";

/// Adds an identity document to a customer. The customer's first document creates the KYC record.
pub(crate) struct AddIdentityDocument<'a> {
    pub(crate) customer: &'a str,
    pub(crate) request: &'a DocumentRequest,
    pub(crate) context: &'a UnitContext,
}

impl TransactionBody for AddIdentityDocument<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (record, today) = KycRecord::lock(tx, self.customer).await?;
        let DocumentRequest {
            party,
            name,
            document,
            valid_from,
            valid_until,
        } = self.request;
        plausible_date(*valid_from).map_err(Failure::Rejected)?;

        let document = document.check(today).map_err(Failure::Rejected)?;
        let identity = identity_key(&document);
        let held = KycDocument {
            document,
            valid_from: *valid_from,
            valid_until: *valid_until,
        };
        let kind = match party {
            KindBody::Person {
                birth_date,
                incapable,
            } => PartyKind::Person {
                born: plausible_date(*birth_date).map_err(Failure::Rejected)?,
                incapable: *incapable,
            },
            KindBody::Company {} => PartyKind::Company,
        };

        let rejected = |error| Failure::Rejected(invalid(error));
        let name = name.as_deref().unwrap_or(&record.name);
        let checked = Name::new(name).map_err(rejected)?;
        if let Some((before, _)) = &record.party {
            let same = match (before.kind(), &kind) {
                (PartyKind::Company, PartyKind::Company) => true,
                (
                    PartyKind::Person { born: before, .. },
                    PartyKind::Person {
                        born: birth_date, ..
                    },
                ) => before == birth_date,
                _ => false,
            };

            if !same {
                return Err(kyc_rejection(
                    "the party type and date of birth cannot change",
                ));
            }

            before
                .clone()
                .add_document(held.clone())
                .map_err(rejected)?;
        }

        let id = PartyId::new(self.customer).map_err(rejected)?;
        Party::new(id, checked, kind.clone(), held).map_err(rejected)?;

        let (birth_date, incapable) = match kind {
            PartyKind::Person {
                born: birth_date,
                incapable,
            } => (Some(birth_date), incapable),
            PartyKind::Company => (None, false),
        };
        let word = if birth_date.is_some() {
            "person"
        } else {
            "company"
        };

        if record.party.is_none() {
            tx.query(LOCK_ACCOUNTS, &[&self.customer]).await?;
        }

        tx.query(
            UPDATE_PARTY,
            &[&self.customer, &name, &word, &birth_date, &incapable],
        )
        .await?;

        let details = serde_json::to_value(&self.request.document).map_err(malformed)?;
        tx.query(
            INSERT_DOCUMENT,
            &[&self.customer, &details, valid_from, valid_until],
        )
        .await?;
        if valid_until.is_none_or(|until| until >= today)
            && !record.has_expired_representative(today)
        {
            clear_expiry(tx, self.customer).await?;
        }

        IdentityClaim::new(&identity, self.customer)
            .make(tx, self.context)
            .await?;
        tx.query(INSERT_IDENTITY, &[&identity, &self.customer])
            .await?;
        party_response(tx, self.customer, today).await
    }
}

/// Reads the customer's updated know-your-customer (KYC) record, and returns the record in a 201 response.
async fn party_response(
    tx: &Transaction,
    customer: &str,
    today: Date,
) -> Result<StoredResponse, Failure> {
    let view = PartyView::of(&KycRecord::read(tx, customer, today).await?, today);
    StoredResponse::json(
        StatusCode::CREATED,
        &view.ok_or_else(|| malformed("the KYC record is missing"))?,
    )
}

/// A transaction that adds a representative, signatory, beneficial owner or guardian to a customer's know-your-customer
/// record, after validating the relation.
pub(crate) struct AddRelation<'a> {
    pub(crate) customer: &'a str,
    pub(crate) request: &'a RelationRequest,
}

impl TransactionBody for AddRelation<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (record, today) = KycRecord::lock(tx, self.customer).await?;
        let (party, _) = record.require_party()?;
        let RelationRequest {
            kind,
            share_bp,
            holder,
            holder_customer,
            from,
            until,
        } = self.request;
        plausible_date(*from).map_err(Failure::Rejected)?;

        let (mut person, identity) = holder.check(today).map_err(Failure::Rejected)?;
        let local = tx.query_opt(OWNER, &[&identity]).await?;
        let local: Option<String> = local.map(|row| row.try_get("customer")).transpose()?;
        if let Some(number) = holder_customer.as_deref().or(local.as_deref()) {
            if local.as_deref().is_some_and(|local| local != number) {
                return Err(kyc_rejection(
                    "the holder's document belongs to another customer than holder_customer",
                ));
            }

            let id = PartyId::new(number).map_err(|error| Failure::Rejected(invalid(error)))?;
            let document = person.documents()[0].clone();
            person = Party::new(id, person.name().clone(), person.kind().clone(), document)
                .map_err(malformed)?;
        }

        let unknown = || Failure::Rejected(invalid("unknown relation kind"));
        let relation = Relation {
            kind: parse_relation_kind(kind, *share_bp).ok_or_else(unknown)?,
            holder: person.id().clone(),
            subject: party.id().clone(),
            from: *from,
            until: *until,
        };
        validate_relation(&relation, &person, party, &record.relations()).map_err(kyc_rejection)?;

        let share = match relation.kind {
            RelationKind::BeneficialOwner { share_bp } => {
                i16::try_from(share_bp).map_err(malformed)?
            }
            _ => 0,
        };
        let name = relation_kind_name(relation.kind);
        let details = serde_json::to_value(holder).map_err(malformed)?;
        let holder = relation.holder.as_str();
        tx.query(
            INSERT_RELATION,
            &[
                &self.customer,
                &name,
                &share,
                &holder,
                &details,
                from,
                until,
                holder_customer,
            ],
        )
        .await?;

        clear_expiry_if_complete(tx, self.customer, today).await?;
        party_response(tx, self.customer, today).await
    }
}

/// A transaction that sets the last day of a customer's relation, such as with a signatory. It can only shorten the
/// relation, and not to before its first day. A last day of today or earlier revokes a mandate at once.
pub(crate) struct EndRelation<'a> {
    pub(crate) customer: &'a str,
    pub(crate) relation: i32,
    pub(crate) until: Date,
}

impl TransactionBody for EndRelation<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (_, today) = KycRecord::lock(tx, self.customer).await?;
        plausible_date(self.until).map_err(Failure::Rejected)?;
        if tx
            .query_opt(END, &[&self.customer, &self.relation, &self.until])
            .await?
            .is_none()
        {
            return Err(kyc_rejection(
                "the relation does not exist or cannot end on that day",
            ));
        }

        clear_expiry_if_complete(tx, self.customer, today).await?;
        party_response(tx, self.customer, today).await
    }
}

/// A transaction that changes a customer's state, such as from pending to active. Activation needs complete documents
/// and relations, and closing needs all accounts to be closed.
pub(crate) struct ChangeCustomerState<'a> {
    pub(crate) customer: &'a str,
    pub(crate) step: PartyTransition,
}

impl TransactionBody for ChangeCustomerState<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (record, today) = KycRecord::lock(tx, self.customer).await?;
        let (_, state) = record.require_party()?;
        let accounts = tx.query(LOCK_ACCOUNTS, &[&self.customer]).await?;
        let next = state.transition(self.step);
        let next = next.ok_or_else(|| {
            kyc_rejection(format!(
                "this transition is not allowed for a customer in state {}",
                state.name()
            ))
        })?;

        if next == PartyState::Active
            && let Some(missing) = record.missing_requirements(today).first()
        {
            return Err(kyc_rejection(missing));
        }

        let is_open = |row: &Row| Ok::<_, Failure>(row.try_get::<_, &str>("state")? != "closed");
        for account in &accounts {
            if next == PartyState::Closed && is_open(account)? {
                return Err(kyc_rejection(
                    "the customer has an open account: close it first",
                ));
            }
        }

        tx.query(SET, &[&self.customer, &enum_to_text(&next)?])
            .await?;
        tx.query(CLEAR_AUTO_SUSPENSION, &[&self.customer]).await?;
        party_response(tx, self.customer, today).await
    }
}

/// Whether the holder of an identity document is a natural person or an organisation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum KindBody {
    /// A natural person.
    Person {
        /// Date of birth.
        #[schema(value_type = String, format = Date)]
        birth_date: Date,
        /// True if a court has declared the person legally incapacitated.
        #[serde(default)]
        incapable: bool,
    },
    /// A company, cooperative or other organisation.
    Company {},
}

/// Omits the date of birth, which is personal data.
impl fmt::Debug for KindBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Self::Company {}) {
            "company"
        } else {
            "person"
        })
    }
}

/// A request to add an identity document to a customer's know-your-customer (KYC) record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DocumentRequest {
    /// Whether the customer is a person, with date of birth and legal capacity, or a company. The type and the date of
    /// birth cannot change after the first document.
    pub(crate) party: KindBody,
    /// The name on the document, if it differs from the customer's. The customer is then renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 140)]
    pub(crate) name: Option<String>,
    /// The identity document: its type and full number.
    pub(crate) document: DocumentBody,
    /// The first day on which the identity document is valid.
    #[schema(value_type = String, format = Date)]
    pub(crate) valid_from: Date,
    /// Last day of validity; absent if the document does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    pub(crate) valid_until: Option<Date>,
}

/// A request to record that a person has a role for a customer, such as guardian or legal representative.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RelationRequest {
    /// The role that the person has for the customer: `legal_representative`, `authorised_signatory`,
    /// `beneficial_owner` or `guardian`.
    #[schema(pattern = "^(legal_representative|authorised_signatory|beneficial_owner|guardian)$")]
    pub(crate) kind: String,
    /// Share of a beneficial owner in basis points; 0 for control by other means.
    #[serde(default)]
    #[schema(maximum = 10_000)]
    pub(crate) share_bp: u16,
    /// The person who takes the role, with an identity document. The person need not be a customer.
    pub(crate) holder: PersonBody,
    /// The related person's own customer number. That customer's tokens can then use the mandate. Without this number,
    /// the relation grants no access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) holder_customer: Option<String>,
    /// The first day on which the person has this role for the customer.
    #[schema(value_type = String, format = Date)]
    pub(crate) from: Date,
    /// The last day of the relation; absent if the relation has no end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    pub(crate) until: Option<Date>,
}

/// Ends the grace period or the automatic suspension, if a change of the customer's relations has met all requirements.
async fn clear_expiry_if_complete(
    tx: &Transaction,
    customer: &str,
    today: Date,
) -> Result<(), Failure> {
    let record = KycRecord::read(tx, customer, today).await?;
    if record.missing_requirements(today).is_empty() {
        clear_expiry(tx, customer).await?;
    }

    Ok(())
}

/// Ends the grace period that began when an identity document expired, after a valid document was added.
/// A customer who was suspended automatically for that expiry is resumed, if all other requirements are met.
async fn clear_expiry(tx: &Transaction, customer: &str) -> Result<(), Failure> {
    let row = tx.query_opt(CLEAR_EXPIRY, &[&customer]).await?;
    if !row
        .map(|row| row.try_get("suspended"))
        .transpose()?
        .unwrap_or(false)
    {
        return Ok(());
    }

    match (ChangeCustomerState {
        customer,
        step: PartyTransition::Resume,
    })
    .run(tx)
    .await
    {
        Ok(_) | Err(Failure::Rejected(_)) => Ok(()),
        Err(failure) => Err(failure),
    }
}
