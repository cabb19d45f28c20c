//! Locks account rows in a deadlock-free order and loads their restrictions.

use std::collections::HashMap;

use dujiang_bank_domain::parties::state::Block;
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{BoundStatement, Code, Failure, Transaction};
use dujiang_types::Problem;
use jiff::civil::Date;
use tokio_postgres::Row;

use super::account::LockedAccount;
use super::restrictions::{Restrictions, block_from_row};
use super::writer::{ALLOCATE, Leg, PostingWriter};
use crate::common::rows::enum_from_text;
use crate::policy::principal::Owner;

/// Builds the query that reads accounts, and whose rows [`LockedAccount::from_row`] decodes. The arguments are an SQL
/// condition for reading the holder's name, and the query's last clauses.
///
/// `ARRAY(SELECT unnest(...))` hides the array's length from the planner, which would otherwise replan short lists and
/// scan the table for long lists. All batch statements use this form.
macro_rules! accounts {
    ($is_named:literal, $last_clauses:literal) => {
        concat!(
            "SELECT account, currency, limit_minor, balance_minor, held_minor, state, blocks,
                product IN (SELECT code FROM products_with_conditions) AS has_conditions,
                customer, member || '/' || branch || '/' || product AS location, member,
                coalesce(state <> 'closed' AND import_id IN (SELECT import_id FROM fenced_imports), false) AS is_fenced,
                coalesce(last_payment, 0) AS last_payment, xmin::text::oid AS version,
                CASE WHEN ",
            $is_named,
            " THEN (SELECT name FROM customers WHERE customers.customer = accounts.customer) END AS holder
            FROM accounts WHERE account = ANY(ARRAY(SELECT unnest($1::text[]))) ",
            $last_clauses
        )
    };
}

/// Locks the accounts `$1` in account number order, which prevents deadlocks.
pub(crate) const LOCK_ACCOUNTS: &str = accounts!("true", "ORDER BY account FOR NO KEY UPDATE");
/// Locks the accounts `$1` like [`LOCK_ACCOUNTS`], but reads the holder's name only for the accounts `$2`. Reading a
/// name costs as much as finding the account.
pub(crate) const LOCK_FOR_BATCH: &str = accounts!(
    "account IN (SELECT unnest($2::text[]))",
    "ORDER BY account FOR NO KEY UPDATE"
);
/// Like [`LOCK_FOR_BATCH`], but locks nothing.
///
/// The second condition matches no account. It makes the planner choose a bitmap scan, which requests the batch's pages
/// from the disk together. An index scan would wait for one page after another.
pub(crate) const READ_FOR_BATCH: &str =
    accounts!("account IN (SELECT unnest($2::text[]))", "OR account < ''");
/// Like [`LOCK_FOR_BATCH`], but skips the accounts that other transactions have locked.
pub(crate) const TRY_LOCK_FOR_BATCH: &str = accounts!(
    "account IN (SELECT unnest($2::text[]))",
    "ORDER BY account FOR NO KEY UPDATE SKIP LOCKED"
);
/// Selects the blocks of the accounts `$1` that are neither lifted nor expired on the day `$2`. Expired blocks have no
/// effect, and do not count towards an account's maximum number of blocks.
const BLOCKS: &str = "
    SELECT account, currency, block, scope, reason, note, account_blocks.amount_minor, from_day, until_day
    FROM account_blocks JOIN accounts USING (account)
    WHERE account = ANY($1) AND lifted_at IS NULL AND (until_day IS NULL OR until_day >= $2) ORDER BY account, block";

const CUSTOMERS: &str = "
    SELECT account, customers.state FROM accounts JOIN customers USING (customer) WHERE account = ANY($1)";

/// A set of locked accounts whose in-memory balances track the pending postings.
#[derive(Debug, Default)]
pub(crate) struct LockedAccounts(HashMap<AccountNumber, LockedAccount>);

impl FromIterator<LockedAccount> for LockedAccounts {
    fn from_iter<T: IntoIterator<Item = LockedAccount>>(accounts: T) -> Self {
        Self(
            accounts
                .into_iter()
                .map(|account| (account.number, account))
                .collect(),
        )
    }
}

impl LockedAccounts {
    /// Builds the set of locked accounts from the rows that the query [`LOCK_ACCOUNTS`] has returned.
    pub(crate) fn from_rows(rows: &[Row]) -> Result<Self, Failure> {
        rows.iter().map(LockedAccount::from_row).collect()
    }

    /// Locks the accounts' rows and loads their blocks. Returns the accounts, and a writer that knows the open business
    /// day and has `entries` entry numbers for new postings. Accounts that do not exist are left out. Fails with a
    /// retryable error if any account is being migrated.
    pub(crate) async fn lock(
        tx: &Transaction,
        numbers: &[AccountNumber],
        entries: usize,
    ) -> Result<(Self, PostingWriter), Failure> {
        let numbers: Vec<String> = numbers.iter().map(ToString::to_string).collect();
        let entries = i64::try_from(entries).unwrap_or(i64::MAX);
        let [accounts, writer] = tx
            .batch(&[
                BoundStatement::new(LOCK_ACCOUNTS, &[&numbers]),
                BoundStatement::new(ALLOCATE, &[&entries]),
            ])
            .await?;
        let mut accounts = Self::from_rows(&accounts)?;
        if accounts.fenced().next().is_some() {
            return Err(Failure::not_executed(
                Code::UnitUnavailable,
                "the account is being migrated",
            ));
        }

        let mut writer = PostingWriter::from_rows(&writer)?;
        writer.continue_chains(accounts.last_payments());
        accounts.read_restrictions(tx, writer.day()).await?;

        Ok((accounts, writer))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &LockedAccount> {
        self.0.values()
    }

    /// Each account with its newest linked payment, for [`PostingWriter::continue_chains`].
    pub(crate) fn last_payments(&self) -> impl Iterator<Item = (AccountNumber, i64)> {
        self.iter()
            .map(|account| (account.number, account.last_payment))
    }

    pub(crate) fn remove(&mut self, number: AccountNumber) -> Option<LockedAccount> {
        self.0.remove(&number)
    }

    /// The locked accounts that a legacy system owns, or is about to own. Requests for these accounts must be retried.
    pub(crate) fn fenced(&self) -> impl Iterator<Item = AccountNumber> {
        self.0
            .values()
            .filter(|account| account.is_fenced)
            .map(|account| account.number)
    }

    /// Returns a locked account for changes in memory. Fails with `account.not_found` if the account is not in this
    /// set, normally because it does not exist.
    pub(crate) fn get(&mut self, number: AccountNumber) -> Result<&mut LockedAccount, Problem> {
        let missing = || {
            Problem::new(
                BankCode::AccountNotFound,
                format!("account {number} was not found"),
            )
        };
        self.0.get_mut(&number).ok_or_else(missing)
    }

    /// Returns the account if it is in the locked set and is not being migrated.
    pub(crate) fn unfenced(&mut self, number: AccountNumber) -> Option<&mut LockedAccount> {
        self.0.get_mut(&number).filter(|account| !account.is_fenced)
    }

    /// Returns the customer and the member credit union to which a locked account belongs, for authorization; `None` if
    /// the account is not in this set.
    pub(crate) fn owner(&self, number: AccountNumber) -> Option<&Owner> {
        self.0.get(&number).map(|account| &account.owner)
    }

    /// The locked accounts that are flagged as having blocks or a restricted customer, so that these restrictions must
    /// be loaded before a posting.
    pub(crate) fn restricted(&mut self) -> impl Iterator<Item = &mut LockedAccount> {
        self.0
            .values_mut()
            .filter(|account| account.is_restricted())
    }

    /// Accounts that have limits or fees.
    pub(crate) fn with_conditions(&self) -> impl Iterator<Item = &LockedAccount> {
        self.0
            .values()
            .filter(|account| account.conditions.is_some())
    }

    /// True if any of the locked accounts has product limits or fees.
    pub(crate) fn have_conditions(&self) -> bool {
        self.with_conditions().next().is_some()
    }

    /// Copies the in-memory state of the given accounts, so that [`Self::restore`] can undo later changes.
    pub(crate) fn snapshot(
        &self,
        numbers: impl Iterator<Item = AccountNumber>,
    ) -> Vec<LockedAccount> {
        numbers
            .filter_map(|number| self.0.get(&number).cloned())
            .collect()
    }

    /// Adds accounts, or replaces their in-memory state. With the copies from [`Self::snapshot`], this undoes a
    /// rejected instruction. The database is not changed.
    pub(crate) fn restore(&mut self, before: Vec<LockedAccount>) {
        self.0
            .extend(before.into_iter().map(|account| (account.number, account)));
    }

    /// Moves `amount` between two locked accounts in memory, and returns the debit leg and the credit leg for the
    /// posting. A rejection leaves both balances unchanged.
    pub(crate) fn transfer(
        &mut self,
        from: AccountNumber,
        to: AccountNumber,
        amount: Money,
    ) -> Result<[Leg; 2], Problem> {
        self.get(to)?;
        self.get(from)?.require_currency(amount.currency)?;
        self.get(to)?.require_currency(amount.currency)?;

        let before = self.get(from)?.balance_minor;
        let debit = self.get(from)?.debit(amount.minor)?;
        let credit = self.get(to)?.credit(amount.minor);
        if credit.is_err() {
            self.get(from)?.balance_minor = before;
        }

        Ok([debit, credit?])
    }
}

impl LockedAccounts {
    /// Loads the blocks and the customer's state of each locked account that is marked as restricted.
    pub(crate) async fn read_restrictions(
        &mut self,
        tx: &Transaction,
        day: Date,
    ) -> Result<(), Failure> {
        let names: Vec<String> = self
            .restricted()
            .map(|account| account.number.to_string())
            .collect();
        if names.is_empty() {
            return Ok(());
        }

        let [blocks, customers] = tx
            .batch(&[
                BoundStatement::new(BLOCKS, &[&names, &day]),
                BoundStatement::new(CUSTOMERS, &[&names]),
            ])
            .await?;
        let mut by_account: HashMap<String, Vec<Block>> = HashMap::new();

        for row in &blocks {
            by_account
                .entry(row.try_get("account")?)
                .or_default()
                .push(block_from_row(row)?);
        }

        let mut states = HashMap::new();
        for row in &customers {
            let state: Option<&str> = row.try_get("state")?;
            states.insert(
                row.try_get::<_, String>("account")?,
                state.map(enum_from_text).transpose()?,
            );
        }

        for account in self.restricted() {
            let name = account.number.to_string();
            let blocks = by_account.remove(&name).unwrap_or_default();
            let customer = states.remove(&name).flatten();
            account.restrictions = Some(Box::new(Restrictions::new(blocks, customer, day)));
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dujiang_bank_domain::Currency;

    use super::*;
    use crate::common::input::BALANCE_MINOR_MAX;
    use crate::ledger::account::test_account;

    #[test]
    fn failed_credit_restores_payer() {
        let a = test_account(1, 10, 0);
        let b = test_account(2, BALANCE_MINOR_MAX, 0);
        let from = a.number;
        let to = b.number;
        let mut accounts: LockedAccounts = [a, b].into_iter().collect();
        let rejected = accounts
            .transfer(from, to, Money::new(1, Currency::CNY))
            .unwrap_err();
        assert_eq!(rejected.code, BankCode::AmountInvalid);
        assert_eq!(accounts.get(from).unwrap().balance_minor, 10);
    }
}
