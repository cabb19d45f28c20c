//! Computes an account's opening balance on a booking day.
//!
//! End-of-day processing books on the previous day while the next day is open, so the entries of the two days
//! interleave. The opening balance is therefore the running balance after the last entry of earlier days, minus the
//! day's own entries before that entry.

use dujiang_bank_domain::{AccountNumber, Currency};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;

use crate::common::errors::account_not_found;
use crate::common::rows::currency_of;

const CURRENCY: &str = "SELECT currency FROM accounts WHERE account = $1";
const BEFORE: &str = "
    WITH last AS MATERIALIZED (
        SELECT entry, balance_after FROM latest_entries($1, $2::date - 1, 9223372036854775807, 1)
    )
    SELECT (balance_after - coalesce((
        SELECT sum(amount_minor) FROM account_entries
        WHERE account = $1 AND booking_day = $2::date AND entry < (SELECT entry FROM last)
    ), 0))::bigint AS minor FROM last";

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
    let row = tx.query_opt(BEFORE, &[&account.to_string(), &day]).await?;
    Ok(row
        .map(|row| row.try_get("minor"))
        .transpose()?
        .unwrap_or_default())
}
