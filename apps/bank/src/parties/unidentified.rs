//! Customers whose documents have run out. They are listed that night, and have a time to bring another one; after it nothing
//! leaves their accounts until they do.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::Path;
use dujiang_bank_parties::party::last_day_of_grace;
use dujiang_bank_parties::state::PartyStep;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Failure, Problem, Rejection, Transaction, Work};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::TakeStep;
use crate::access::Access;
use crate::accounts::number_of;
use crate::input;
use crate::journal;
use crate::officers::Task;

/// Most that are shown.
const SHOWN_MAX: i64 = 500;
/// Whose last document ends with a day.
const RUN_OUT: &str = "
    INSERT INTO unidentified (customer, since)
    SELECT DISTINCT customer, $1::date + 1 FROM identity_documents AS ended JOIN customers USING (customer)
    WHERE valid_until = $1::date AND state = 'active' AND NOT EXISTS (SELECT FROM identity_documents AS other
        WHERE other.customer = ended.customer AND (other.valid_until IS NULL OR other.valid_until > $1::date))
    ORDER BY customer ON CONFLICT DO NOTHING";
const LOCK: &str = "
    SELECT customer FROM customers WHERE customer = ANY($1) AND state = 'active' ORDER BY customer FOR NO KEY UPDATE";
/// A document that was shown while the customer was being listed.
const FOUND: &str = "
    DELETE FROM unidentified WHERE customer = ANY($1) AND EXISTS (SELECT FROM identity_documents AS held
        WHERE held.customer = unidentified.customer AND (valid_until IS NULL OR valid_until > $2))";
const ACCOUNTS: &str = "
    SELECT customer, account FROM unidentified JOIN accounts USING (customer) WHERE customer = ANY($1)";
const SUSPENDED: &str = "UPDATE unidentified SET suspended = true WHERE customer = $1";
const IDENTIFIED: &str = "DELETE FROM unidentified WHERE customer = $1 RETURNING suspended";
const LIST: &str = "
    SELECT customer, since FROM unidentified JOIN customers USING (customer)
    WHERE state = 'active' AND ($2::text IS NULL OR home_member(customers) = $2) ORDER BY since, customer LIMIT $1";

/// Lists the customers whose documents have run out at the end of a day.
pub(crate) async fn run_out(tx: &Transaction, day: Date) -> Result<(), Failure> {
    tx.query(RUN_OUT, &[&day]).await.map(drop)
}

/// Locks customers whose time was over at the end of a day. Gives those for whom it still is, and their accounts, which are to
/// be locked next.
pub(crate) async fn lock(
    tx: &Transaction,
    day: Date,
    customers: &[String],
) -> Result<(BTreeSet<String>, Vec<AccountNumber>), Failure> {
    let (mut due, mut accounts) = (BTreeSet::new(), Vec::new());
    if customers.is_empty() {
        return Ok((due, accounts));
    }
    let mut active = Vec::new();
    for row in tx.query(LOCK, &[&customers]).await? {
        active.push(row.try_get::<_, String>("customer")?);
    }
    tx.query(FOUND, &[&active, &day]).await?;
    for row in tx.query(ACCOUNTS, &[&active]).await? {
        due.insert(row.try_get("customer")?);
        accounts.push(number_of(row.try_get("account")?)?);
    }
    Ok((due, accounts))
}

/// Suspends a customer because no document holds: by the same step, and with the same record in the journal, as by order.
pub(crate) async fn suspend(tx: &Transaction, customer: &str) -> Result<(), Failure> {
    let step = PartyStep::Suspend;
    let task = Task::CustomerStep { customer: customer.to_owned(), step };
    journal::keep(tx, &task, journal::By::Program, TakeStep { customer, step }.run(tx)).await?;
    tx.query(SUSPENDED, &[&customer]).await.map(drop)
}

/// Takes note that a customer has a document again. Who was suspended for nothing else is resumed, unless something else is
/// lacking.
pub(super) async fn identified(tx: &Transaction, customer: &str) -> Result<(), Failure> {
    let row = tx.query_opt(IDENTIFIED, &[&customer]).await?;
    if !row.map(|row| row.try_get("suspended")).transpose()?.unwrap_or(false) {
        return Ok(());
    }
    match (TakeStep { customer, step: PartyStep::Resume }).run(tx).await {
        Ok(_) | Err(Failure::Refused(_)) => Ok(()),
        Err(failure) => Err(failure),
    }
}

/// A customer without a document that holds.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Unidentified {
    /// Customer number.
    customer: String,
    /// The first day without one.
    #[schema(value_type = String, format = Date)]
    since: Date,
    /// The last day to bring another one: at its end the customer is suspended.
    #[schema(value_type = String, format = Date)]
    until: Date,
}

/// Lists the customers of one member, or of all.
struct List<'a>(Option<&'a str>);

impl Work for List<'_> {
    type Output = Vec<Unidentified>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<Unidentified>, Failure> {
        let mut listed = Vec::new();
        for row in tx.query(LIST, &[&SHOWN_MAX, &self.0]).await? {
            let since = row.try_get("since")?;
            listed.push(Unidentified {
                customer: row.try_get("customer")?,
                since,
                until: last_day_of_grace(since),
            });
        }
        Ok(listed)
    }
}

/// Customers of the account's unit whose documents have run out and who are not suspended yet, those with the least time first,
/// 500 at most.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/unidentified-customers", tag = "customers",
    operation_id = "list_unidentified_customers",
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses(
        (status = 200, description = "Who has to bring another document", body = Vec<Unidentified>),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Vec<Unidentified>>, Rejection> {
    input::own_account(&access, &account)?;
    Ok(Json(access.read(&List(access.member_filter())).await?))
}
