//! Accounts that are locked, and what may be done to them.

use std::collections::HashMap;
use std::sync::Arc;

use dujiang_bank_parties::state::{AccountState, Act, Life};
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Call, Code, Failure, Transaction};
use dujiang_types::{Currency, Money, Problem};
use tokio_postgres::Row;

use super::conditions::Conditions;
use super::draft::{Leg, PAGE, Page};
use super::restrictions::Restrictions;
use crate::accounts::number_of;
use crate::end_of_day::BOOKS_MOVE_IT;
use crate::general_ledger::books_of;
use crate::input::BALANCE_MINOR_MAX;
use crate::policy::Owner;

/// What [`Account::of`] reads, and what becomes of accounts that somebody else holds.
///
/// The list is made anew in the statement, so that how long it is tells the planner nothing: PostgreSQL would plan a short one each time,
/// which takes longer than to look it up, and have a long one compared with every account there is. So do all statements of
/// a batch.
macro_rules! lock {
    ($held:literal) => {
        concat!(
            "SELECT account, currency, limit_minor, balance_minor, held_minor, state, blocks,
                product IN (SELECT code FROM products_with_conditions) AS has_conditions,
                customer, member || '/' || branch || '/' || product AS kept, member
            FROM accounts WHERE account = ANY(ARRAY(SELECT unnest($1::text[]))) ORDER BY account FOR NO KEY UPDATE ",
            $held
        )
    };
}

/// Locked in the order of their numbers, by everybody, so that no two postings wait for each other.
pub(crate) const LOCK: &str = lock!("");
/// Accounts that nobody else holds at the moment.
pub(crate) const LOCK_FREE: &str = lock!("SKIP LOCKED");

/// Bits of `accounts.blocks`: what an account's product keeps from its customer, and whether there is more to be read.
const BLOCKED_OUT: i16 = 1;
const BLOCKED_IN: i16 = 2;
const RESTRICTED: i16 = 4;

/// An account, locked.
#[derive(Debug, Clone)]
pub(crate) struct Account {
    pub(crate) number: AccountNumber,
    pub(crate) currency: Currency,
    /// The balance is never below this.
    pub(crate) limit_minor: i64,
    pub(crate) balance_minor: i64,
    /// Sum of its open holds.
    pub(crate) held_minor: i64,
    /// What each stage permits is said in `apps/bank-parties`.
    pub(crate) life: Life,
    /// See `accounts.blocks`.
    pub(crate) blocks: i16,
    /// What else stands against something; [`Accounts::lock`] reads it for the few that have any.
    pub(crate) restrictions: Option<Box<Restrictions>>,
    /// Limits and fees, if its product has some. They hold once [`super::read_conditions`] has read them.
    pub(crate) conditions: Option<Box<Conditions>>,
    pub(crate) owner: Owner,
    /// See `entries.books`.
    pub(crate) books: Arc<str>,
}

fn life(word: &str) -> Result<Life, Failure> {
    let known = Life::ALL.into_iter().find(|life| life.name() == word);
    known.ok_or_else(|| Failure::internal("an account has an unknown state"))
}

impl Account {
    fn of(row: &Row) -> Result<Self, Failure> {
        let (currency, blocks): (&str, i16) = (row.try_get(1)?, row.try_get(6)?);
        // Limits and fees are its customer's: what only the bank moves has none.
        let has_conditions = row.try_get::<_, bool>(7)? && blocks & BOOKS_MOVE_IT != BOOKS_MOVE_IT;
        Ok(Self {
            number: number_of(row.try_get(0)?)?,
            currency: currency
                .parse()
                .map_err(|_| Failure::internal("an account has an unknown currency"))?,
            limit_minor: row.try_get(2)?,
            balance_minor: row.try_get(3)?,
            held_minor: row.try_get(4)?,
            life: life(row.try_get(5)?)?,
            blocks,
            restrictions: None,
            conditions: has_conditions.then(Box::default),
            owner: Owner { customer: row.try_get(8)?, member: row.try_get(10)? },
            books: books_of(row.try_get(9)?)?,
        })
    }

    /// Refuses another currency than the account's.
    pub(crate) fn require(&self, currency: Currency) -> Result<(), Problem> {
        if self.currency == currency {
            return Ok(());
        }
        let detail = format!("{} is kept in {}, the amount is in {currency}", self.number, self.currency);
        Err(Problem::new(Code::CurrencyMismatch, detail))
    }

    /// Takes money out: what is held stays, and the balance is never below the limit. The answer does not tell the
    /// balance: it may be another's account.
    pub(crate) fn debit(&mut self, minor: i64) -> Result<Leg, Problem> {
        if let Some(conditions) = &self.conditions {
            conditions.check(self.number, self.balance_minor, self.held_minor, -minor)?;
        }
        let leg = self.take(Act::Debit, minor)?;
        if let Some(conditions) = &mut self.conditions {
            conditions.moved_out(minor);
        }
        Ok(leg)
    }

    /// Takes a fee. It is not what the owner moves out, but leaves the smallest balance, too.
    pub(super) fn take_fee(&mut self, minor: i64) -> Result<Leg, Problem> {
        self.take_above_smallest(Act::Fee, minor)
    }

    /// Takes money out that stays its owner's and comes back here, as a time deposit: it leaves the smallest balance.
    pub(crate) fn put_aside(&mut self, minor: i64) -> Result<Leg, Problem> {
        self.take_above_smallest(Act::Debit, minor)
    }

    fn take_above_smallest(&mut self, act: Act, minor: i64) -> Result<Leg, Problem> {
        if let Some(conditions) = &self.conditions {
            conditions.check_smallest(self.number, self.balance_minor, self.held_minor, minor)?;
        }
        self.take(act, minor)
    }

    /// Takes an entry back that had brought money in.
    pub(crate) fn reverse_out(&mut self, minor: i64) -> Result<Leg, Problem> {
        self.take(Act::ReversalOut, minor)
    }

    /// Pays out all there is, because the account ends.
    pub(crate) fn close_out(&mut self) -> Result<Leg, Problem> {
        self.take(Act::Closing, self.balance_minor)
    }

    fn take(&mut self, act: Act, minor: i64) -> Result<Leg, Problem> {
        let kept = self.kept_minor(act)?;
        let after = self.balance_minor.checked_sub(minor);
        let available = after.and_then(|after| after.checked_sub(self.held_minor));
        if available.is_none_or(|available| available < self.limit_minor) {
            let detail = format!("the balance of {} would fall below its limit", self.number);
            return Err(Problem::new(Code::InsufficientFunds, detail));
        }
        // What is held for merchants stays beside what is held fast: either finds its own.
        if kept.is_some_and(|kept| available.is_none_or(|available| available < kept)) {
            return Err(self.not_permitted());
        }
        Ok(self.moved(-minor, after.unwrap_or_default()))
    }

    /// Refuses what the account's life or something upon it does not permit. Gives how much of the balance has to stay, if
    /// blocks hold an amount fast.
    pub(crate) fn kept_minor(&self, act: Act) -> Result<Option<i64>, Problem> {
        let kept_from_customer = match act {
            Act::Debit | Act::Fee | Act::ReversalOut => BLOCKED_OUT,
            Act::Credit | Act::ReversalIn => BLOCKED_IN,
            Act::Closing => BLOCKED_OUT | BLOCKED_IN,
            Act::Interest => 0,
        };
        if !self.life.permits(act) || self.blocks & kept_from_customer != 0 {
            return Err(self.not_permitted());
        }
        if !self.is_restricted() {
            return Ok(None);
        }
        // Not read means that nobody knows: nothing moves.
        let restrictions = self.restrictions.as_ref().ok_or_else(|| self.not_permitted())?;
        restrictions.kept_minor(self.life, act).map_err(|_| self.not_permitted())
    }

    /// True if there is more to be read about what may be done with it.
    pub(super) fn is_restricted(&self) -> bool {
        self.blocks & RESTRICTED != 0
    }

    /// True if only the bank moves it, as a loan or a time deposit.
    pub(crate) fn is_moved_by_bank(&self) -> bool {
        self.blocks & (BLOCKED_OUT | BLOCKED_IN) != 0
    }

    /// Its state as the rules have it.
    pub(crate) fn state(&self) -> AccountState {
        let blocks = self.restrictions.as_ref().map_or_else(Vec::new, |upon| upon.blocks.clone());
        AccountState::stored(self.life, blocks)
    }

    /// Puts money in.
    pub(crate) fn credit(&mut self, minor: i64) -> Result<Leg, Problem> {
        self.kept_minor(Act::Credit)?;
        if let Some(conditions) = &self.conditions {
            conditions.check(self.number, self.balance_minor, self.held_minor, minor)?;
        }
        let after = self.balance_minor.checked_add(minor).filter(|after| *after <= BALANCE_MINOR_MAX);
        let after = after.ok_or_else(|| {
            Problem::new(Code::AmountInvalid, format!("the balance of {} would be too large", self.number))
        })?;
        Ok(self.moved(minor, after))
    }

    /// Has a loan owe more, up to its limit. Its owner cannot do that: its blocks are not looked at.
    pub(crate) fn owe(&mut self, minor: i64) -> Result<Leg, Problem> {
        let after = self.balance_minor.checked_sub(minor).filter(|after| *after >= self.limit_minor);
        let after = after.ok_or_else(|| {
            Problem::new(Code::LimitExceeded, format!("{} would owe more than its limit", self.number))
        })?;
        Ok(self.moved(-minor, after))
    }

    /// Takes an entry back that had taken money out. There is always room for what was there before.
    pub(crate) fn reverse_in(&mut self, minor: i64) -> Result<Leg, Failure> {
        self.kept_minor(Act::ReversalIn).map_err(Failure::Refused)?;
        self.give_back(minor)
    }

    /// Puts in what only the bank does, whatever the account permits its customer.
    pub(crate) fn give_back(&mut self, minor: i64) -> Result<Leg, Failure> {
        let after = self.balance_minor.checked_add(minor);
        let after = after.ok_or_else(|| Failure::internal("a balance is beyond every bound"))?;
        Ok(self.moved(minor, after))
    }

    fn not_permitted(&self) -> Problem {
        Problem::new(Code::AccountBlocked, format!("the state of {} does not permit it", self.number))
    }

    fn moved(&mut self, minor: i64, after: i64) -> Leg {
        self.balance_minor = after;
        Leg {
            account: self.number.to_string(),
            amount: Money::new(minor, self.currency),
            balance_after: Some(after),
            gl: None,
            books: Some(Arc::clone(&self.books)),
        }
    }
}

/// Accounts that are locked; their balances follow what is decided.
#[derive(Debug, Default)]
pub(crate) struct Accounts(HashMap<AccountNumber, Account>);

impl FromIterator<Account> for Accounts {
    fn from_iter<T: IntoIterator<Item = Account>>(accounts: T) -> Self {
        Self(accounts.into_iter().map(|account| (account.number, account)).collect())
    }
}

impl Accounts {
    /// Reads the rows of [`LOCK`].
    pub(crate) fn of(rows: &[Row]) -> Result<Self, Failure> {
        rows.iter().map(Account::of).collect()
    }

    /// Locks accounts, and takes as many numbers of entries.
    pub(crate) async fn lock(
        tx: &Transaction,
        numbers: &[AccountNumber],
        entries: usize,
    ) -> Result<(Self, Page), Failure> {
        let numbers: Vec<String> = numbers.iter().map(ToString::to_string).collect();
        let entries = i64::try_from(entries).unwrap_or(i64::MAX);
        let [accounts, page] =
            tx.batch(&[Call::new(LOCK, &[&numbers]), Call::new(PAGE, &[&entries])]).await?;
        let (mut accounts, page) = (Self::of(&accounts)?, Page::of(&page)?);
        accounts.read_restrictions(tx, page.day()).await?;
        Ok((accounts, page))
    }

    /// The account; none is a refusal.
    pub(crate) fn get(&mut self, number: AccountNumber) -> Result<&mut Account, Problem> {
        let missing = || Problem::new(Code::AccountNotFound, format!("there is no account {number}"));
        self.0.get_mut(&number).ok_or_else(missing)
    }

    /// The owner of an account, if the account exists.
    pub(crate) fn owner(&self, number: AccountNumber) -> Option<&Owner> {
        self.0.get(&number).map(|account| &account.owner)
    }

    /// Accounts with something upon them that has to be read.
    pub(super) fn restricted(&mut self) -> impl Iterator<Item = &mut Account> {
        self.0.values_mut().filter(|account| account.is_restricted())
    }

    /// Accounts that have limits or fees.
    pub(super) fn with_conditions(&self) -> impl Iterator<Item = &Account> {
        self.0.values().filter(|account| account.conditions.is_some())
    }

    /// True if any has limits or fees.
    pub(crate) fn have_conditions(&self) -> bool {
        self.with_conditions().next().is_some()
    }

    /// Accounts as they are, for [`Accounts::put_back`].
    pub(crate) fn copy(&self, numbers: impl Iterator<Item = AccountNumber>) -> Vec<Account> {
        numbers.filter_map(|number| self.0.get(&number).cloned()).collect()
    }

    /// Has accounts be again what they were.
    pub(crate) fn put_back(&mut self, before: Vec<Account>) {
        self.0.extend(before.into_iter().map(|account| (account.number, account)));
    }

    /// Moves an amount from one account to another: both legs, or a refusal and nothing.
    pub(crate) fn transfer(
        &mut self,
        from: AccountNumber,
        to: AccountNumber,
        amount: Money,
    ) -> Result<[Leg; 2], Problem> {
        self.get(to)?;
        self.get(from)?.require(amount.currency)?;
        self.get(to)?.require(amount.currency)?;
        let before = self.get(from)?.balance_minor;
        let debit = self.get(from)?.debit(amount.minor)?;
        let credit = self.get(to)?.credit(amount.minor);
        if credit.is_err() {
            self.get(from)?.balance_minor = before;
        }
        Ok([debit, credit?])
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use dujiang_bank_parties::state::{Block, BlockReason, BlockScope};
    use jiff::civil::date;

    use super::*;

    pub(crate) fn account(serial: u64, balance_minor: i64, limit_minor: i64) -> Account {
        let slot = dujiang_types::Slot::new(0).unwrap();
        Account {
            number: AccountNumber::new(slot, serial).unwrap(),
            currency: Currency::CNY,
            limit_minor,
            balance_minor,
            held_minor: 0,
            life: Life::Active,
            blocks: 0,
            restrictions: None,
            conditions: None,
            owner: Owner::default(),
            books: "0001/0001/201101".into(),
        }
    }

    fn code(leg: Result<Leg, Problem>) -> Result<i64, Code> {
        leg.map(|leg| leg.balance_after.unwrap()).map_err(|problem| problem.code)
    }

    #[test]
    fn balances_stay_within_limit_and_range() {
        let held = |balance, limit| account(1, balance, limit);
        assert_eq!(code(held(10, 0).debit(10)), Ok(0));
        assert_eq!(code(held(10, 0).debit(11)), Err(Code::InsufficientFunds));
        assert_eq!(code(held(10, -5).debit(15)), Ok(-5));
        assert_eq!(code(held(i64::MIN, i64::MIN).debit(1)), Err(Code::InsufficientFunds));
        assert_eq!(code(held(BALANCE_MINOR_MAX - 1, 0).credit(1)), Ok(BALANCE_MINOR_MAX));
        assert_eq!(code(held(BALANCE_MINOR_MAX, 0).credit(1)), Err(Code::AmountInvalid));
        let back = held(BALANCE_MINOR_MAX, 0).give_back(1).unwrap();
        assert_eq!(back.balance_after, Some(BALANCE_MINOR_MAX + 1));
    }

    #[test]
    fn what_is_held_cannot_be_taken() {
        let mut account = Account { held_minor: 4, ..account(1, 10, -1) };
        assert_eq!(code(account.debit(8)), Err(Code::InsufficientFunds));
        assert_eq!(code(account.debit(7)), Ok(3));
        assert_eq!(code(account.credit(1)), Ok(4));
    }

    #[test]
    fn states_and_blocks_permit_what_they_say() {
        let cases = [
            (Life::Active, 0, true, true),
            (Life::Active, BLOCKED_OUT, false, true),
            (Life::Active, BLOCKED_IN, true, false),
            (Life::Active, BLOCKED_OUT | BLOCKED_IN, false, false),
            (Life::Pending, 0, false, false),
            (Life::Dormant, 0, false, true),
            (Life::Closing, 0, false, false),
            (Life::Closed, 0, false, false),
        ];
        for (life, blocks, debit, credit) in cases {
            let fresh = Account { life, blocks, ..account(1, 10, 0) };
            let allowed = |leg: Result<Leg, Problem>| match leg {
                Ok(_) => true,
                Err(problem) => {
                    assert_eq!(problem.code, Code::AccountBlocked);
                    false
                }
            };
            assert_eq!(allowed(fresh.clone().debit(1)), debit, "{life:?} {blocks}");
            assert_eq!(allowed(fresh.clone().credit(1)), credit, "{life:?} {blocks}");
        }
    }

    #[test]
    fn every_life_permits_what_its_rules_do() {
        for life in Life::ALL {
            for act in Act::ALL {
                let account = Account { life, ..account(1, 10, 0) };
                assert_eq!(account.kept_minor(act).is_ok(), life.permits(act), "{life:?} {act:?}");
            }
        }
    }

    #[test]
    fn what_is_held_fast_stays_beside_what_is_held() {
        let block = |id, minor: Option<i64>| Block {
            id,
            scope: BlockScope::Debits,
            reason: BlockReason::Bank,
            note: "looked into".into(),
            amount: minor.map(|minor| Money::new(minor, Currency::CNY)),
            from: date(2026, 12, 18),
            until: None,
        };
        let with = |blocks| {
            let restrictions = Restrictions::new(blocks, None, date(2026, 12, 18));
            let restrictions = Some(Box::new(restrictions));
            Account { blocks: RESTRICTED, restrictions, held_minor: 10, ..account(1, 100, -50) }
        };
        let two = with(vec![block(1, Some(30)), block(2, Some(20))]);
        assert_eq!(code(two.clone().debit(41)), Err(Code::AccountBlocked));
        assert_eq!(code(two.clone().debit(40)), Ok(60));
        assert_eq!(code(two.clone().credit(1)), Ok(101));
        assert_eq!(code(two.clone().close_out()), Err(Code::AccountBlocked));
        assert_eq!(code(with(vec![block(1, None)]).debit(1)), Err(Code::AccountBlocked));
        assert_eq!(code(with(Vec::new()).debit(140)), Ok(-40), "blocks that are over forbid nothing");
        // Nobody has looked what there is.
        let unread = Account { restrictions: None, ..two };
        assert_eq!(code(unread.clone().credit(1)), Err(Code::AccountBlocked));
        assert_eq!(code(unread.clone().debit(1)), Err(Code::AccountBlocked));
    }

    #[test]
    fn a_transfer_that_cannot_be_credited_leaves_the_payer_as_it_was() {
        let (a, b) = (account(1, 10, 0), account(2, BALANCE_MINOR_MAX, 0));
        let (from, to) = (a.number, b.number);
        let mut accounts: Accounts = [a, b].into_iter().collect();
        let refused = accounts.transfer(from, to, Money::new(1, Currency::CNY)).unwrap_err();
        assert_eq!(refused.code, Code::AmountInvalid);
        assert_eq!(accounts.get(from).unwrap().balance_minor, 10);
    }
}
