//! Stores time deposit contracts and runs their daily accrual and maturity processing.

use std::collections::BTreeMap;

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::posting::AccountRef;
use dujiang_bank_domain::end_of_day::time_deposits::{Holding, TimeDeposit, accrue};
use dujiang_bank_domain::end_of_day::{Posting, ProcessingError};
use dujiang_bank_domain::rules::notice::Notice;
use dujiang_bank_domain::rules::product::ProductKind;
use dujiang_bank_domain::rules::product::line::Agreement;
use dujiang_sdk::{Code, Failure, Transaction};
use jiff::civil::Date;
use serde_json::{Value, json};
use tokio_postgres::Row;

use super::forfeitures;
use super::posting::{account_ref, account_refs, post_end_of_day, post_instruction};
use super::set_aside::require_caught_up;
use super::slice::bounds_of;
use crate::catalog::products::Catalog;
use crate::common::business_day;
use crate::common::chart::accounting_rules;
use crate::common::errors::{account_not_found, internal_error};
use crate::common::rows::parse_account_number;
use crate::journal::append::record_system_change;
use crate::ledger::locking::LockedAccounts;

/// Selects the time deposit contracts in effect at the end of the day `$3`, for the accounts in `($1, $2]`. Accounts
/// that are set aside are included only if `$4` is true.
///
/// `OFFSET 0` forces one lookup per deposit. A merge join would read all earlier accounts again for each slice.
const CONTRACTS: &str = "
    SELECT account, contract, paid_to, member, branch, product, product_version, cohort, opened_on FROM (
        SELECT DISTINCT ON (account) account, contract FROM time_deposits
        WHERE account > $1 AND account <= $2 AND since <= $3::date ORDER BY account, since DESC
    ) AS latest, LATERAL (
        SELECT paid_to, member, branch, product, product_version, cohort, opened_on, import_id
        FROM accounts JOIN payees USING (account) WHERE account = latest.account OFFSET 0
    ) AS own
    WHERE contract IS NOT NULL AND coalesce(import_id NOT IN (SELECT import_id FROM preloaded_imports), true)
        AND ($4 OR account NOT IN (SELECT account FROM skipped_accounts WHERE step = 'deposits')) ORDER BY account";
const PAYEE: &str = "SELECT paid_to FROM payees WHERE account = $1";
/// Records, for each new time deposit in `$1`, the current account in `$2` that receives its principal and interest.
const INSERT_PAYEES: &str =
    "INSERT INTO payees (account, paid_to) SELECT * FROM unnest($1::text[], $2::text[])";
const UPSERT: &str = "
    INSERT INTO time_deposits (account, since, contract, cancelled_notices)
    SELECT account, $2::date, contract, '[]' FROM unnest($1::text[], $3::jsonb[]) AS new (account, contract)
    ON CONFLICT (account, since) DO UPDATE SET contract = excluded.contract";
const ADD_CANCELLATION: &str = "
    UPDATE time_deposits SET cancelled_notices = cancelled_notices || $3::jsonb WHERE account = $1 AND since = $2";
const CLOSE: &str = "UPDATE accounts SET state = 'closed' WHERE account = ANY($1)";

/// Runs the end-of-day processing of `day` for the time deposits in `(after, through]`: posts their accrued interest,
/// and renews or pays out the deposits that mature. A deposit that is paid out is closed.
pub(crate) async fn accrue_day(
    tx: &Transaction,
    day: Date,
    (after, through): (&str, &str),
    catalog: &Catalog,
) -> Result<(), Failure> {
    let deposits = read(tx, day, (after, through), false, catalog).await?;
    let next = day.tomorrow().map_err(|error| internal_error(&error))?;
    let announced = (&catalog.rates, catalog.tables.holidays(next)?);
    let slice = accrue(day, &deposits, announced, accounting_rules()?)
        .map_err(|error| internal_error(&error))?;
    let ends = deposits
        .iter()
        .flat_map(|deposit| [&deposit.account_ref, &deposit.paid_to]);
    let ends: BTreeMap<AccountNumber, &AccountRef> = ends.map(|end| (end.account, end)).collect();
    post_end_of_day(tx, &slice.postings, &ends).await?;
    forfeitures::reconcile(tx, day, (after, through), &deposits, &catalog.rates).await?;

    let matured = slice
        .matured
        .iter()
        .map(|(account, contract)| (*account, contract.as_ref()))
        .collect::<Vec<_>>();
    save(tx, next, &matured).await
}

/// Reads the time deposits in `(after, through]` with the contracts in effect at the end of `day`. Accounts that
/// end-of-day processing has set aside after an error are omitted unless `includes_set_aside` is true.
async fn read<'c>(
    tx: &Transaction,
    day: Date,
    (after, through): (&str, &str),
    includes_set_aside: bool,
    catalog: &'c Catalog,
) -> Result<Vec<TimeDeposit<'c>>, Failure> {
    let rows = tx
        .query(CONTRACTS, &[&after, &through, &day, &includes_set_aside])
        .await?;
    let names = rows
        .iter()
        .map(|row| row.try_get("paid_to"))
        .collect::<Result<Vec<&str>, _>>()?;
    let payees = account_refs(tx, &names).await?;
    let mut deposits = Vec::with_capacity(rows.len());

    for (row, payee) in rows.iter().zip(&names) {
        let payee = payees
            .get(*payee)
            .ok_or_else(|| Failure::internal("a time deposit's payout account is missing"))?;
        deposits.push(deposit(row, day, payee, catalog)?);
    }

    Ok(deposits)
}

fn deposit<'c>(
    row: &Row,
    day: Date,
    payee: &AccountRef,
    catalog: &'c Catalog,
) -> Result<TimeDeposit<'c>, Failure> {
    let contract = serde_json::from_value(row.try_get("contract")?)
        .map_err(|error| Failure::internal(format!("malformed time deposit contract: {error}")))?;
    let agreement = Agreement {
        member: row.try_get("member")?,
        cohort: row.try_get("cohort")?,
        opened: row.try_get("opened_on")?,
        version: row
            .try_get::<_, i32>("product_version")?
            .try_into()
            .map_err(|_| Failure::internal("negative product version"))?,
    };

    let line = catalog.line(row.try_get("product")?)?;
    let kind = |day: Date| -> Result<&'c ProductKind, Failure> {
        // There are no terms before the opening day.
        let terms = line
            .terms(&agreement, day.max(agreement.opened))
            .map_err(|error| internal_error(&error))?;
        Ok(terms.kind)
    };
    let before = day.yesterday().map_err(|error| internal_error(&error))?;

    Ok(TimeDeposit {
        account_ref: account_ref(row)?,
        holding: contract,
        kind: kind(day)?,
        kind_before: kind(before)?,
        paid_to: payee.clone(),
    })
}

/// Stores contract versions that take effect on the day `since`. An account whose contract is `None` is closed.
async fn save(
    tx: &Transaction,
    since: Date,
    contract: &[(AccountNumber, Option<&Holding>)],
) -> Result<(), Failure> {
    if contract.is_empty() {
        return Ok(());
    }

    let names = |filter: fn(Option<&Holding>) -> bool| -> Vec<String> {
        let of = contract.iter().filter(|(_, contract)| filter(*contract));
        of.map(|(account, _)| account.to_string()).collect()
    };
    let document =
        |contract: &Holding| serde_json::to_value(contract).map_err(|error| internal_error(&error));
    let documents: Vec<Option<Value>> = contract
        .iter()
        .map(|(_, contract)| contract.map(document).transpose())
        .collect::<Result<_, _>>()?;
    tx.query(UPSERT, &[&names(|_| true), &since, &documents])
        .await?;

    let ended = names(|contract| contract.is_none());
    tx.query(CLOSE, &[&ended]).await?;
    record_system_change(tx, &ended, "close").await
}

/// Stores new time deposits, given as (account, payout account, contract).
pub(crate) async fn insert_contracts(
    tx: &Transaction,
    day: Date,
    deposits: &[(AccountNumber, AccountNumber, Holding)],
) -> Result<(), Failure> {
    let (accounts, payees): (Vec<String>, Vec<String>) = deposits
        .iter()
        .map(|(account, from, _)| (account.to_string(), from.to_string()))
        .unzip();
    tx.query(INSERT_PAYEES, &[&accounts, &payees]).await?;

    let contract: Vec<_> = deposits
        .iter()
        .map(|(account, _, contract)| (*account, Some(contract)))
        .collect();
    save(tx, day, &contract).await
}

/// A time deposit with the contract that is in effect on the open business day. A withdrawal or a notice changes the
/// contract through this type.
pub(crate) struct CurrentContract<'c> {
    pub(crate) deposit: TimeDeposit<'c>,
    pub(crate) day: Date,
    catalog: &'c Catalog,
}

impl<'c> CurrentContract<'c> {
    /// Locks a time deposit and its payout account for a change, and reads the contract. Rejected if end-of-day
    /// processing has set the deposit aside, and fails with a retryable error while the deposit's maturity is still
    /// being processed.
    pub(crate) async fn lock(
        tx: &Transaction,
        account: AccountNumber,
        catalog: &'c Catalog,
    ) -> Result<Self, Failure> {
        // One statement locks both accounts in number order, which prevents deadlocks.
        let payee = tx
            .query_opt(PAYEE, &[&account.to_string()])
            .await?
            .ok_or_else(|| account_not_found(account))?;
        let (_, writer) = LockedAccounts::lock(
            tx,
            &[account, parse_account_number(payee.try_get("paid_to")?)?],
            0,
        )
        .await?;

        require_caught_up(tx, account).await?;

        // Read this before the contract: once the previous day is closed, all its changes are visible.
        let closing = business_day::read(tx).await?.closing().is_some();
        let current = Self::read(tx, account, writer.day(), catalog).await?;
        let holidays = catalog.tables.holidays(current.day)?;
        if closing
            && current
                .deposit
                .is_maturity_pending(current.day, holidays)
                .map_err(|error| internal_error(&error))?
        {
            let detail =
                "the deposit matures today and maturity processing is pending; retry later";
            return Err(Failure::not_executed(Code::Overloaded, detail));
        }

        Ok(current)
    }

    /// Reads a time deposit's contract on the open business day, without locking. Fails with `account.not_found` if the
    /// account is not an open time deposit.
    pub(crate) async fn read_today(
        tx: &Transaction,
        account: AccountNumber,
        catalog: &'c Catalog,
    ) -> Result<Self, Failure> {
        Self::read(tx, account, business_day::read(tx).await?.open(), catalog).await
    }

    async fn read(
        tx: &Transaction,
        account: AccountNumber,
        day: Date,
        catalog: &'c Catalog,
    ) -> Result<Self, Failure> {
        let (after, through) = bounds_of(account);
        let deposits = read(tx, day, (&after, &through), true, catalog).await?;
        let mut deposit = deposits
            .into_iter()
            .next()
            .ok_or_else(|| account_not_found(account))?;
        deposit.holding = deposit.holding.on(day);

        Ok(Self {
            deposit,
            day,
            catalog,
        })
    }

    /// Writes the postings of an instruction, such as a withdrawal, and stores `contract` as the time deposit's
    /// contract from the open day on. If `contract` is `None`, the deposit's account is closed.
    pub(crate) async fn change(
        &self,
        tx: &Transaction,
        contract: Option<&Holding>,
        postings: &[Posting],
        text: &str,
    ) -> Result<(), Failure> {
        post_instruction(
            tx,
            postings,
            &[&self.deposit.account_ref, &self.deposit.paid_to],
            text,
        )
        .await?;
        forfeitures::record_change(tx, self.day, &self.deposit, contract, &self.catalog.rates)
            .await?;
        save(
            tx,
            self.day,
            &[(self.deposit.account_ref.account, contract)],
        )
        .await
    }

    /// Stores a notice deposit's contract after a withdrawal notice was given or cancelled, and posts any resulting
    /// change of the accrued interest.
    pub(crate) async fn amend(&self, tx: &Transaction, contract: &Holding) -> Result<(), Failure> {
        let rates = &self.catalog.rates;
        let rules = accounting_rules()?;
        let postings = self
            .deposit
            .adjust_accrual(Some(contract), 0, self.day, rates, rules)
            .map_err(rule_failure)?;
        self.change(tx, Some(contract), &postings, "notice").await
    }

    /// Records the cancellation of a notice for the auditor. Must follow [`Self::amend`], which stores the day's row.
    pub(crate) async fn record_cancellation(
        &self,
        tx: &Transaction,
        notice: &Notice,
    ) -> Result<(), Failure> {
        let account = self.deposit.account_ref.account.to_string();
        let principal_minor = self.deposit.holding.principal().minor;
        let cancellation = json!([{"notice": notice, "principal_minor": principal_minor}]);

        tx.query(ADD_CANCELLATION, &[&account, &self.day, &cancellation])
            .await
            .map(drop)
    }
}

/// Maps a business rule violation to a rejection, and any other error to an internal failure.
pub(crate) fn rule_failure(why: ProcessingError) -> Failure {
    match why {
        ProcessingError::Rule(error) => Failure::rejected(Code::Rejected, error.to_string()),
        why => internal_error(&why),
    }
}
