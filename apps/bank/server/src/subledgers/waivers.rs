//! The record of waived charges.

use dujiang_bank_domain::end_of_day::waivers::Charge;
use dujiang_bank_domain::{AccountNumber, BankCode};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;

use crate::common::rows::enum_to_text;

const ADD: &str = "
    INSERT INTO waivers (account, charge, day, amount_minor) VALUES ($1, $2, $3, $4)
    ON CONFLICT (account, charge, day) DO UPDATE SET amount_minor = waivers.amount_minor + excluded.amount_minor";
/// Selects how much of the charge `$2` can still be waived on the current account `$1`: the total charged since the
/// account's opening, minus earlier waivers.
const WAIVABLE: &str = "
    SELECT (coalesce(CASE $2::text WHEN 'fees' THEN (
            SELECT sum(receivables.amount_minor) FROM receivables JOIN postings USING (posting)
            WHERE receivables.account = $1 AND kind = 'fee_due'
        ) ELSE (SELECT settled_overdraft_minor FROM deposit_state WHERE account = $1) END, 0)
        - coalesce((SELECT sum(amount_minor) FROM waivers WHERE account = $1 AND charge = $2::text), 0))::bigint AS minor";
const LAST_INTEREST_WAIVER: &str =
    "SELECT max(day) AS day FROM waivers WHERE account = $1 AND charge = 'overdraft_interest'";
/// Selects a row if the overdraft interest of the account `$1` may still change. That is so if a back-valued entry
/// awaits the next end of day, if version 0.1 was the last to accrue the account, or if a set-aside deposit will pay
/// into the account late.
const PENDING_CORRECTIONS: &str = "
    SELECT FROM entry_rows WHERE account = $1 AND value_day < booking_day
        AND booking_day >= (SELECT until FROM deposit_state WHERE account = $1)
    UNION ALL SELECT FROM deposit_state WHERE account = $1 AND floored_until IS DISTINCT FROM until
    UNION ALL SELECT FROM payees JOIN skipped_accounts USING (account) WHERE paid_to = $1 LIMIT 1";

/// Records that `minor` minor units of a charge, such as fees or penalty interest, were waived on the account on `day`.
/// Nothing is posted. A negative amount takes a waiver back.
pub(crate) async fn record(
    tx: &Transaction,
    account: AccountNumber,
    charge: Charge,
    day: Date,
    minor: i64,
) -> Result<(), Failure> {
    tx.query(
        ADD,
        &[&account.to_string(), &enum_to_text(&charge)?, &day, &minor],
    )
    .await
    .map(drop)
}

/// Returns how much of a locked current account's fees or overdraft interest can still be waived, in minor units: the
/// total charged minus earlier waivers. Rejected for overdraft interest while a recomputation may still change
/// that interest.
pub(crate) async fn waivable_minor(
    tx: &Transaction,
    account: AccountNumber,
    charge: Charge,
) -> Result<i64, Failure> {
    let name = account.to_string();
    if charge == Charge::OverdraftInterest
        && tx.query_opt(PENDING_CORRECTIONS, &[&name]).await?.is_some()
    {
        let detail = "a back-valued posting or an upgrade may change the account's overdraft interest; retry after the next end of day";
        return Err(Failure::rejected(BankCode::DayRejected, detail));
    }

    let row = tx
        .query_one(WAIVABLE, &[&name, &enum_to_text(&charge)?])
        .await?;
    Ok(row.try_get("minor")?)
}

/// Rejects a credit whose value date precedes a waiver of the account's overdraft interest. Recomputing the interest
/// after such a credit would refund the waived interest a second time.
pub(crate) async fn require_no_waiver_after(
    tx: &Transaction,
    account: AccountNumber,
    value_on: Date,
) -> Result<(), Failure> {
    let row = tx
        .query_one(LAST_INTEREST_WAIVER, &[&account.to_string()])
        .await?;
    match row.try_get::<_, Option<Date>>("day")? {
        Some(day) if value_on < day => Err(Failure::rejected(
            BankCode::DayRejected,
            format!(
                "overdraft interest of {account} was waived on {day}; post a credit with that value date or a later one"
            ),
        )),
        _ => Ok(()),
    }
}
