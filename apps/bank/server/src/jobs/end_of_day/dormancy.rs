//! End-of-day step that marks inactive accounts dormant and suspends customers whose KYC grace period has ended. The
//! step uses the same transitions and journal records as a manual request.

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::day::SliceExtent;
use dujiang_bank_domain::parties::party::DOCUMENT_GRACE_DAYS;
use dujiang_bank_domain::parties::state::{DORMANT_AFTER_DAYS, LifecycleTransition};
use dujiang_sdk::{Failure, Transaction, TransactionBody};
use jiff::civil::Date;
use tokio_postgres::Row;

use super::kyc_expiry::{self, record_expired};
use crate::common::rows::parse_account_number;
use crate::ledger::locking::LockedAccounts;
use crate::operations::accounts::states::ChangeAccountState;
use crate::subledgers::slice::{BEFORE_ALL, Bounds, SliceProgress};
use crate::tasks::journaling::{self, Initiator};
use crate::tasks::task::Task;

/// The maximum number of accounts in one slice of the dormancy step. The slice is small because each account needs its
/// own statements.
const ACCOUNTS: usize = 64;
/// The number of accounts that a slice examines, as a multiple of its size. Most accounts are no candidates, so a limit
/// on the candidates alone would let one statement read millions of accounts.
const EXAMINED_FACTOR: usize = 4;
/// Selects the `$3`th account of a range, unless the range ends before.
const HORIZON: &str = "SELECT account FROM accounts WHERE account > $1 AND account < $2 ORDER BY account OFFSET $3::bigint - 1 LIMIT 1";
/// Selects the accounts that may have become dormant, and the accounts of customers whose KYC grace period has ended.
///
/// The state transition checks a dormancy candidate again against its entries. An account can match both conditions; if
/// a slice boundary separates its two rows, the second row is handled the next night. A customer with a preloaded
/// account is left out until that account's cutover.
const CANDIDATES: &str = "
    (SELECT account, NULL::text AS customer FROM deposit_state JOIN accounts USING (account)
        WHERE account > $1 AND account <= $2 AND last_activity_on <= $3::date - $4::integer AND state = 'active'
            AND accounts.account > $1 AND accounts.account <= $2
            AND account NOT IN (SELECT account FROM skipped_accounts WHERE step = 'dormancy')
        ORDER BY account LIMIT $6)
    UNION ALL
    (SELECT account, customer FROM kyc_expirations JOIN customers USING (customer) JOIN accounts USING (customer)
        WHERE account > $1 AND account <= $2 AND since <= $3::date + 1 - $5::integer
            AND customers.state = 'active' AND accounts.state <> 'closed' AND NOT EXISTS (
                SELECT FROM accounts AS own JOIN fenced_imports USING (import_id) WHERE own.customer = customers.customer OFFSET 0)
            AND account NOT IN (SELECT account FROM skipped_accounts WHERE step = 'dormancy')
        ORDER BY account LIMIT $6)
    ORDER BY account LIMIT $6";

/// Returns up to `max_rows` accounts of a range that may have become dormant, or whose holder's grace period for an
/// expired identity document has ended, in account order. See [`CANDIDATES`].
pub(super) async fn candidates(
    tx: &Transaction,
    day: Date,
    (after, through): &Bounds,
    max_rows: usize,
) -> Result<Vec<Row>, Failure> {
    let limit = i64::try_from(max_rows).unwrap_or(i64::MAX);
    tx.query(
        CANDIDATES,
        &[
            after,
            through,
            &day,
            &DORMANT_AFTER_DAYS,
            &DOCUMENT_GRACE_DAYS,
            &limit,
        ],
    )
    .await
}

/// Marks the inactive accounts of the next slice of a range as dormant, and suspends the customers whose KYC grace
/// period has ended.
pub(crate) async fn process_slice(
    tx: &Transaction,
    day: Date,
    (after, through): &Bounds,
    size: usize,
) -> Result<SliceProgress, Failure> {
    record_expired(tx, day).await?;
    // Only the first slice of the first range has no lower bound.
    if after == BEFORE_ALL {
        kyc_expiry::record_expired_representatives(tx, day).await?;
    }

    let examined = i64::try_from(size * EXAMINED_FACTOR).unwrap_or(i64::MAX);
    let horizon = match tx.query_opt(HORIZON, &[after, through, &examined]).await? {
        Some(row) => Some(parse_account_number(row.try_get(0)?)?),
        None => None,
    };
    let bounds = (
        after.clone(),
        horizon.map_or_else(|| through.clone(), String::from),
    );
    let max_rows = size.min(ACCOUNTS);
    let found = candidates(tx, day, &bounds, max_rows).await?;

    let mut accounts = Vec::new();
    let mut idle = Vec::new();
    let mut customers = Vec::new();
    for row in &found {
        let account = parse_account_number(row.try_get("account")?)?;
        accounts.push(account);
        match row.try_get("customer")? {
            Some(customer) => customers.push(customer),
            None => idle.push(account),
        }
    }

    // Lock order: customers, accounts, journal.
    let (customers, their_accounts) = kyc_expiry::lock(tx, day, &customers).await?;
    if !idle.is_empty() || !their_accounts.is_empty() {
        LockedAccounts::lock(tx, &[&idle[..], &their_accounts].concat(), 0).await?;
    }
    for customer in &customers {
        kyc_expiry::suspend(tx, customer).await?;
    }
    for account in &idle {
        mark_dormant(tx, *account).await?;
    }

    let mut progress = SliceProgress::of(&accounts, max_rows, |account| *account);
    if let Some(account) = progress.through().or(horizon) {
        progress.reached = SliceExtent::Account(account);
    }

    Ok(progress)
}

async fn mark_dormant(tx: &Transaction, account: AccountNumber) -> Result<(), Failure> {
    let step = LifecycleTransition::FallDormant;
    let task = Task::AccountStep {
        account,
        step,
        to: None,
        text: String::new(),
    };

    match journaling::journaled(
        tx,
        &task,
        Initiator::System,
        ChangeAccountState { account, step }.run(tx),
    )
    .await
    {
        // The account had activity after the cut-off.
        Ok(_) | Err(Failure::Rejected(_)) => Ok(()),
        Err(failure) => Err(failure),
    }
}
