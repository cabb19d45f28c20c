//! Settles accrued interest on a current account that is being closed.

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::deposits::{Totals, close};
use dujiang_bank_domain::rules::product::ProductKind;
use dujiang_sdk::{Code, Failure, Transaction};

use super::set_aside::require_caught_up;
use super::slice::bounds_of;
use super::{deposits, loans};
use crate::catalog::products::Catalog;
use crate::common::business_day;
use crate::common::chart::accounting_rules;
use crate::common::errors::internal_error;
use crate::common::rows::account_numbers;
use crate::ledger::locking::LockedAccounts;

/// Selects the product of the account `$1`, and two conditions that prevent its closure: it receives another open
/// account's interest, or it has an entry with a value date after the day `$2`.
const OBSTACLES: &str = "
    SELECT product,
        EXISTS (SELECT FROM payees JOIN accounts AS payer USING (account)
            WHERE paid_to = $1 AND payer.state <> 'closed') AS is_paid,
        EXISTS (SELECT FROM entry_rows AS entries WHERE entries.account = $1 AND value_day > booking_day
            AND value_day > $2::date AND booking_day > $2::date - 31) AS is_ahead
    FROM accounts WHERE accounts.account = $1";
/// Selects the loans whose instalments are collected from the account `$1`.
const LOANS: &str = "SELECT account FROM loan_agreements WHERE repaid_from = $1";

/// Settles and pays a current account's interest through the day before the open day, and returns the amounts.
///
/// If end-of-day accrual is still pending for the account, that accrual runs first. A product whose rate is fixed on
/// the settlement day uses the open day's rate. The caller then collects receivables, pays out the balance and closes
/// the account in the same transaction.
///
/// Rejects time deposits, and accounts that repay an outstanding loan, receive another account's interest or have an
/// entry with a future value date.
pub(crate) async fn settle_interest(
    tx: &Transaction,
    account: AccountNumber,
) -> Result<Totals, Failure> {
    let (mut accounts, _) = LockedAccounts::lock(tx, &[account], 0).await?;
    accounts.get(account).map_err(Failure::Rejected)?;
    require_caught_up(tx, account).await?;

    let day = business_day::read(tx).await?;
    let open = day.open();
    let name = account.to_string();
    let row = tx.query_one(OBSTACLES, &[&name, &open]).await?;
    let is_paid = row.try_get("is_paid")?;
    let is_ahead = row.try_get("is_ahead")?;

    for (applies, why) in [
        (
            has_outstanding_loan(tx, &name).await?,
            "a loan is repaid from this account; repay the loan first",
        ),
        (
            is_paid,
            "this account receives another account's interest; close that account first",
        ),
        (
            is_ahead,
            "an entry has a future value date; close the account on or after that date",
        ),
    ] {
        if applies {
            return Err(Failure::rejected(
                Code::Rejected,
                format!("{account}: {why}"),
            ));
        }
    }

    let catalog = Catalog::read(tx).await?;
    let kind = &catalog
        .line(row.try_get("product")?)?
        .versions()
        .first()
        .ok_or_else(|| Failure::internal("a product has no version"))?
        .kind;

    if matches!(
        kind,
        ProductKind::FixedTerm { .. } | ProductKind::NoticeDeposit { .. }
    ) {
        return Err(Failure::rejected(
            Code::Rejected,
            format!("{account}: withdraw the deposit instead"),
        ));
    }

    let only = bounds_of(account);
    if let Some(closing) = day.closing() {
        let accounts = deposits::read(tx, &only, closing, 1).await?;
        deposits::accrue_day(tx, closing, accounts, &catalog).await?;
    }

    let accounts = deposits::read(tx, &only, open, 1).await?;
    let rows = deposits::rows(tx, open, accounts, &catalog).await?;
    let Some(deposit) = rows.first() else {
        return Ok(Totals::default());
    };

    let before = deposit
        .state
        .as_ref()
        .map_or(Totals::default(), |state| state.settled);
    let closed = close(open, deposit, &catalog.rates, accounting_rules()?)
        .map_err(|error| internal_error(&error))?;
    deposits::save(tx, open, &rows, &closed).await?;

    let now = closed
        .states
        .first()
        .map_or(before, |(_, state)| state.settled);
    now.less(before).map_err(|error| internal_error(&error))
}

/// True if a loan repaid from the account is outstanding, even if it is written off.
async fn has_outstanding_loan(tx: &Transaction, account: &str) -> Result<bool, Failure> {
    let numbers = account_numbers(&tx.query(LOANS, &[&account]).await?)?;
    for loan in loans::read(tx, &numbers).await? {
        if loan
            .row
            .state
            .has_debt()
            .map_err(|error| internal_error(&error))?
        {
            return Ok(true);
        }
    }

    Ok(false)
}
