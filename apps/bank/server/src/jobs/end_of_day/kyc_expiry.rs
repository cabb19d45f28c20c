//! Tracks customers whose own identity documents, or a representative's, have expired, and suspends these customers
//! after the grace period.

use std::collections::BTreeSet;

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::parties::party_state::PartyTransition;
use dujiang_sdk::{Failure, Transaction, TransactionBody};
use jiff::civil::Date;

use crate::common::rows::parse_account_number;
use crate::operations::customers::kyc::ChangeCustomerState;
use crate::tasks::journaling::{self, Initiator};
use crate::tasks::task::Task;

/// Starts the grace period of each active customer whose last identity document expires on the day `$1`.
const INSERT_EXPIRED: &str = "
    INSERT INTO kyc_expirations (customer, since)
    SELECT DISTINCT customer, $1::date + 1 FROM identity_documents AS ended JOIN customers USING (customer)
    WHERE valid_until = $1::date AND state = 'active' AND NOT EXISTS (SELECT FROM identity_documents AS other
        WHERE other.customer = ended.customer AND (other.valid_until IS NULL OR other.valid_until > $1::date))
    ORDER BY customer ON CONFLICT DO NOTHING";
/// Starts the grace period of each active customer who has a representative with an expired document after the day `$1`.
const INSERT_REPRESENTED: &str = "
    INSERT INTO kyc_expirations (customer, since)
    SELECT DISTINCT customer, $1::date + 1 FROM relations JOIN customers USING (customer)
    WHERE (person ->> 'valid_until')::date <= $1::date AND (until_day IS NULL OR until_day > $1::date)
        AND state = 'active' AND has_expired_representative(customer, $1::date + 1)
    ORDER BY customer ON CONFLICT DO NOTHING";
const LOCK: &str = "
    SELECT customer FROM customers WHERE customer = ANY($1) AND state = 'active' ORDER BY customer FOR NO KEY UPDATE";
/// Ends the grace period of the customers `$1` who have a valid document again. Such a document may have been added
/// while the expiration was being recorded.
const DELETE_RENEWED: &str = "
    DELETE FROM kyc_expirations WHERE customer = ANY($1) AND EXISTS (SELECT FROM identity_documents AS renewed
        WHERE renewed.customer = kyc_expirations.customer AND (valid_until IS NULL OR valid_until > $2::date))
        AND NOT has_expired_representative(customer, $2::date + 1)";
const ACCOUNTS: &str = "
    SELECT customer, account FROM kyc_expirations JOIN accounts USING (customer) WHERE customer = ANY($1)";
const SUSPENDED: &str = "UPDATE kyc_expirations SET suspended = true WHERE customer = $1";

/// Starts the grace period of each active customer whose last valid identity document expires on `day`. The customer is
/// suspended if no valid document is added before that period ends.
pub(crate) async fn record_expired(tx: &Transaction, day: Date) -> Result<(), Failure> {
    tx.query(INSERT_EXPIRED, &[&day]).await.map(drop)
}

/// Starts the grace period of each active customer with a representative whose document expires on `day`, or has
/// expired earlier. Reads all relations of the unit.
pub(crate) async fn record_expired_representatives(
    tx: &Transaction,
    day: Date,
) -> Result<(), Failure> {
    tx.query(INSERT_REPRESENTED, &[&day]).await.map(drop)
}

/// Locks the customers whose grace period has ended, and checks their documents again. Returns the customers who must
/// still be suspended, and their accounts, which the caller locks next.
pub(crate) async fn lock(
    tx: &Transaction,
    day: Date,
    customers: &[String],
) -> Result<(BTreeSet<String>, Vec<AccountNumber>), Failure> {
    let mut due = BTreeSet::new();
    let mut accounts = Vec::new();
    if customers.is_empty() {
        return Ok((due, accounts));
    }

    let mut active = Vec::new();
    for row in tx.query(LOCK, &[&customers]).await? {
        active.push(row.try_get::<_, String>("customer")?);
    }

    tx.query(DELETE_RENEWED, &[&active, &day]).await?;
    for row in tx.query(ACCOUNTS, &[&active]).await? {
        due.insert(row.try_get("customer")?);
        accounts.push(parse_account_number(row.try_get("account")?)?);
    }

    Ok((due, accounts))
}

/// Suspends a customer whose grace period for an expired identity document has ended, with the same transition and
/// journal record as a manual request.
pub(crate) async fn suspend(tx: &Transaction, customer: &str) -> Result<(), Failure> {
    let step = PartyTransition::Suspend;
    let task = Task::CustomerStep {
        customer: customer.to_owned(),
        step,
    };
    journaling::journaled(
        tx,
        &task,
        Initiator::System,
        ChangeCustomerState { customer, step }.run(tx),
    )
    .await?;

    tx.query(SUSPENDED, &[&customer]).await.map(drop)
}
