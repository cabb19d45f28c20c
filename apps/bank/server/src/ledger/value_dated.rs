//! Reads an account's balances by value date, and enforces the rules for earlier value dates.

use dujiang_bank_domain::rules::value_date::{ValueDateError, ValueDatedBalances, check_window};
use dujiang_bank_domain::{AccountNumber, BankCode};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;

use super::account::LockedAccount;

/// Sums the entries of the account `$1` by value date from `$2` on, and flags the days with a loan repayment.
///
/// The query relies on two facts: an entry's value date is at most 31 days after its booking day, and only an entry
/// with an explicit general ledger key can be a repayment.
const MOVEMENTS: &str = "
    SELECT value_day, sum(amount_minor)::bigint AS minor, bool_or(CASE WHEN gl IS NULL THEN false ELSE (
        SELECT kind = 'repayment' AND state = 'completed' FROM postings WHERE postings.posting = entries.posting
    ) END) AS has_repayment
    FROM entries_since($1, $2::date - 31) AS entries WHERE value_day >= $2::date GROUP BY value_day";

/// Reads an account's balances by value date, from `since` on. The account must be locked, and `current` must be its
/// current balance in minor units.
pub(crate) async fn read_balances(
    tx: &Transaction,
    account: AccountNumber,
    current: i64,
    since: Date,
) -> Result<ValueDatedBalances, Failure> {
    let mut balances = ValueDatedBalances {
        current,
        ..ValueDatedBalances::default()
    };

    for row in tx.query(MOVEMENTS, &[&account.to_string(), &since]).await? {
        let day = row.try_get("value_day")?;
        balances.movements.insert(day, row.try_get("minor")?);
        if row.try_get("has_repayment")? {
            balances.repayment_days.insert(day);
        }
    }

    Ok(balances)
}

/// Checks a backdated debit: rejects the transaction if the account's balance by value date would be below its limit on
/// any day from `day` on, or if a loan was repaid from the removed funds. A value date of `today` or later needs no
/// check.
///
/// Call this after the debit and its fee are posted, so that the check includes both. The rejection rolls them back.
pub(crate) async fn require_cover(
    tx: &Transaction,
    debited: &LockedAccount,
    day: Date,
    today: Date,
) -> Result<(), Failure> {
    if day >= today {
        return Ok(());
    }

    let balances = read_balances(tx, debited.number, debited.balance_minor, day).await?;
    balances
        .check_cover(day, debited.limit_minor)
        .map_err(|error| {
            let detail = format!("{}: {error}", debited.number);
            Failure::rejected(BankCode::InsufficientFunds, detail)
        })
}

/// Rejects the reversal of a posting whose value date `day` is more than 92 days before `today`. Such a posting must be
/// corrected by a new posting instead.
pub(crate) fn require_reversible_on(day: Date, today: Date) -> Result<(), Failure> {
    // A posting that a restore has booked again can have a later value date than the open day.
    match check_window(day.min(today), today) {
        Err(ValueDateError::OutsideWindow { earliest, .. }) => Err(Failure::rejected(
            BankCode::NotReversible,
            format!(
                "the posting's value date is before {earliest}; correct it with a new posting instead"
            ),
        )),
        _ => Ok(()),
    }
}
