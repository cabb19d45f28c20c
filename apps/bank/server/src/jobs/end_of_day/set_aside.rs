//! Sets aside an account whose end-of-day processing fails, so that the day closes, and lets the account catch up later.
//!
//! For example, a loan fails on 10 March. The step `loans` skips the loan from that day on, and the loan accepts no repayments. After
//! each closing, the bank retries 10 March. When the cause is repaired on 13 March, the retry processes 10, 11 and 12 March, one
//! transaction each. Those days are closed, so the postings keep their value dates and are booked on 13 March.

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::{SliceId, Step};
use dujiang_sdk::{Failure, Transaction, TransactionBody, UnitContext};
use jiff::civil::Date;
use tokio_postgres::error::SqlState;

use super::steps;
use crate::catalog::products::{Catalog, ReadCatalog};
use crate::common::business_day::{self, last_closed, open_day, step_name};
use crate::common::errors::internal_error;
use crate::common::rows::{enum_from_text, parse_account_number};

/// The maximum number of accounts that one unit sets aside. If more accounts fail, the cause is not in their data, and
/// the day is not closed until the cause is repaired.
const ACCOUNTS_MAX: i64 = 1_000;

/// Locks the account before it is set aside. The lock waits for a concurrent change of the account that has already
/// passed `require_caught_up`.
const LOCK_ACCOUNT: &str = "SELECT FROM accounts WHERE account = $1 FOR NO KEY UPDATE";
const INSERT: &str = "
    INSERT INTO set_aside_accounts (account, step, since, next_day, error)
    SELECT $1::text, $2::text, $3::date, $3::date, left($4::text, 1000) WHERE (SELECT count(*) FROM skipped_accounts) < $5 RETURNING 1";
const COUNT: &str = "SELECT count(DISTINCT account) AS accounts FROM skipped_accounts";
/// Selects the next set-aside account whose retry is due. The oldest skipped day comes first, so that all accounts
/// catch up together, in the order of the days and of each day's steps.
const NEXT_RETRY: &str = "
    SELECT account, step, since, next_day, xmin::text::bigint AS row_version FROM set_aside_accounts
    WHERE caught_up_on IS NULL AND (retried_on IS NULL OR retried_on < (SELECT day FROM business_day))
    ORDER BY next_day, step <> 'loans', step = 'dormancy', step, account LIMIT 1";
/// Marks a set-aside account as caught up and advances its next day, so that the step's queries select the account
/// again.
const ADMIT: &str = "
    UPDATE set_aside_accounts SET caught_up_on = $4, next_day = next_day + 1
    WHERE account = $1 AND step = $2 AND next_day = $3 AND caught_up_on IS NULL RETURNING 1";
const KEEP_ASIDE: &str = "UPDATE set_aside_accounts SET caught_up_on = NULL WHERE account = $1 AND step = $2 AND since = $3";
/// Stores the cause of a failed retry, and postpones the next retry until after the next closing.
///
/// The statement changes nothing if the row has changed since the retry began. An operator has then requested another
/// retry, perhaps after a repair that came too late for this one, so the retry stays due.
const RECORD_FAILURE: &str = "
    UPDATE set_aside_accounts SET error = left($3, 1000), retried_on = (SELECT day FROM business_day)
    WHERE account = $1 AND step = $2 AND caught_up_on IS NULL AND xmin::text::bigint = $4";

/// True if repeating the transaction would fail again, as opposed to a timeout, a lost race or an unavailable database.
pub(super) fn is_permanent(failure: &Failure) -> bool {
    match failure {
        Failure::Internal { .. } | Failure::Rejected(_) => true,
        // The SDK has repeated the transaction several times, so the duplicate does not come from a race.
        Failure::Conflict(error) => error.code() == Some(&SqlState::UNIQUE_VIOLATION),
        _ => false,
    }
}

/// Records that the slice's step skips the account from the slice's day on. Fails if too many accounts are set aside.
pub(super) async fn insert(
    tx: &Transaction,
    slice: SliceId,
    account: AccountNumber,
    cause: &str,
) -> Result<(), Failure> {
    let name = account.to_string();
    tx.query(LOCK_ACCOUNT, &[&name]).await?;

    let inserted = tx
        .query(
            INSERT,
            &[
                &name,
                &step_name(slice.step),
                &slice.day,
                &cause,
                &ACCOUNTS_MAX,
            ],
        )
        .await?;
    if inserted.is_empty() {
        return Err(Failure::internal(format!(
            "{ACCOUNTS_MAX} accounts are set aside, and account {account} fails too: {cause}"
        )));
    }

    Ok(())
}

/// Counts the accounts that end-of-day processing currently skips because it failed on them.
pub(super) async fn count(tx: &Transaction) -> Result<i64, Failure> {
    Ok(tx.query_one(COUNT, &[]).await?.try_get("accounts")?)
}

/// Processes the missed days of the accounts that end-of-day processing has skipped (set aside) after a failure. Each
/// account is retried once after each closing, and again when an operator requests it.
///
/// Returns false if no retry is due. Call this only while no day is closing.
pub(super) async fn retry(unit: &UnitContext) -> Result<bool, Failure> {
    let mut next = unit.read(&NextRetry).await?;
    if next.is_none() {
        return Ok(false);
    }

    let catalog = unit.read(&ReadCatalog).await?;
    while let Some(skipped) = next {
        match unit
            .write(&CatchUp {
                skipped,
                catalog: &catalog,
            })
            .await
        {
            Ok(true) => {}
            Ok(false) => break,
            Err(failure) if is_permanent(&failure) => {
                let cause = internal_error(&failure).to_string();
                tracing::error!(unit = %unit.unit().name(), account = %skipped.account, day = %skipped.next_day, cause, "an account failed to catch up");
                unit.write(&RecordFailure {
                    skipped,
                    cause: &cause,
                })
                .await?;
            }
            Err(failure) => return Err(failure),
        }

        next = unit.read(&NextRetry).await?;
    }

    Ok(true)
}

/// An account that one end-of-day step skips after a failure, with the first skipped day and the next day to catch up
/// on.
#[derive(Debug, Clone, Copy)]
struct Skipped {
    account: AccountNumber,
    step: Step,
    since: Date,
    next_day: Date,
    /// PostgreSQL's `xmin` of the row in `set_aside_accounts`, which changes with every update of the row.
    row_version: i64,
}

struct NextRetry;

impl TransactionBody for NextRetry {
    type Output = Option<Skipped>;
    async fn run(&self, tx: &Transaction) -> Result<Option<Skipped>, Failure> {
        let Some(row) = tx.query_opt(NEXT_RETRY, &[]).await? else {
            return Ok(None);
        };

        Ok(Some(Skipped {
            account: parse_account_number(row.try_get("account")?)?,
            step: enum_from_text(row.try_get("step")?)?,
            since: row.try_get("since")?,
            next_day: row.try_get("next_day")?,
            row_version: row.try_get("row_version")?,
        }))
    }
}

/// A transaction that runs an end-of-day step for the oldest missed day of an account that was skipped after a failure.
/// After the last missed day, the account is no longer skipped.
struct CatchUp<'a> {
    skipped: Skipped,
    catalog: &'a Catalog,
}

impl TransactionBody for CatchUp<'_> {
    /// False if nothing was processed, because a cut-off or another instance came first.
    type Output = bool;

    async fn run(&self, tx: &Transaction) -> Result<bool, Failure> {
        let Skipped {
            account,
            step,
            since,
            next_day,
            ..
        } = self.skipped;

        // Holding the day open excludes a cut-off until this transaction ends.
        let open = open_day(tx).await?;
        let is_closing = business_day::read(tx).await?.closing().is_some();
        let Some(last) = last_closed(tx).await? else {
            return Ok(false);
        };

        let name = account.to_string();
        if is_closing
            || tx
                .query(ADMIT, &[&name, &step_name(step), &next_day, &open])
                .await?
                .is_empty()
        {
            return Ok(false);
        }

        steps::catch_up(tx, account, (step, next_day), since..=last, self.catalog).await?;
        if next_day < last {
            tx.query(KEEP_ASIDE, &[&name, &step_name(step), &since])
                .await?;
        }

        Ok(true)
    }
}

struct RecordFailure<'a> {
    skipped: Skipped,
    cause: &'a str,
}

impl TransactionBody for RecordFailure<'_> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let account = self.skipped.account.to_string();
        let step = step_name(self.skipped.step);
        tx.query(
            RECORD_FAILURE,
            &[&account, &step, &self.cause, &self.skipped.row_version],
        )
        .await
        .map(drop)
    }
}
