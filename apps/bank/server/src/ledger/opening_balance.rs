//! Computes an account's opening balance on a booking day.
//!
//! End-of-day processing books on the previous day while the next day is open, so the entries of the two days
//! interleave. The opening balance is therefore the running balance after the last entry of earlier days, minus the
//! day's own entries before that entry.

use dujiang_bank_domain::{AccountNumber, Currency};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;

use crate::archive::history::ArchivedHistory;
use crate::common::errors::account_not_found;
use crate::common::rows::currency_of;

const CURRENCY: &str = "SELECT currency FROM accounts WHERE account = $1";
/// Selects the opening balance of the account `$1` on the day `$2`. Next to archived days, the last entry in the
/// database may not be the last entry, so the few remaining entries are summed instead.
const BEFORE: &str = "
    WITH last AS MATERIALIZED (
        SELECT entry, booking_day, balance_after FROM latest_stored_entries($1, $2::date - 1, 9223372036854775807, 1)
    )
    SELECT coalesce((
        SELECT balance_after - coalesce((
            SELECT sum(amount_minor) FROM next_entries($1, $2::date, 0, $2::date, NULL, last.entry - 1)
        ), 0) FROM last
        WHERE NOT EXISTS (SELECT FROM archived_balances WHERE account = $1 AND last_day + 1 >= last.booking_day)
    ), summed_balance($1, $2::date))::bigint AS minor";
/// Sums the entries of the account `$1` on the booking day `$2` up to the entry number `$3`.
const WITHIN_DAY: &str = "
    SELECT coalesce(sum(amount_minor), 0)::bigint AS minor FROM next_entries($1, $2, 0, $2, NULL, $3)";

/// Reads an account's currency. Fails with `account.not_found` if the account does not exist.
pub(crate) async fn account_currency(
    tx: &Transaction,
    account: AccountNumber,
) -> Result<Currency, Failure> {
    let row = tx.query_opt(CURRENCY, &[&account.to_string()]).await?;
    currency_of(&row.ok_or_else(|| account_not_found(account))?)
}

/// The balance at the start of a booking day, in minor units.
pub(crate) async fn opening_balance(
    tx: &Transaction,
    account: AccountNumber,
    day: Date,
) -> Result<i64, Failure> {
    balance_after(tx, account, day, 0).await
}

/// The balance in a statement after the entries of a booking day up to the number `entry`, in minor units.
pub(crate) async fn balance_after(
    tx: &Transaction,
    account: AccountNumber,
    day: Date,
    entry: i64,
) -> Result<i64, Failure> {
    let account = account.to_string();
    if let Some(history) = ArchivedHistory::of(tx, &account).await?
        && let Some(balance) = history.balance_at(tx, (day, entry)).await?
    {
        return Ok(balance);
    }

    let opening: i64 = tx.query_one(BEFORE, &[&account, &day]).await?.try_get(0)?;
    let within_day = tx.query_one(WITHIN_DAY, &[&account, &day, &entry]).await?;
    let balance = opening.checked_add(within_day.try_get(0)?);
    balance.ok_or_else(|| Failure::internal("balance overflow"))
}
