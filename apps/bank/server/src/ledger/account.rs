//! Locked accounts and the rules for debiting and crediting them.

use std::sync::Arc;

use dujiang_bank_domain::parties::state::{AccountAction, AccountState, Lifecycle};
use dujiang_bank_domain::{AccountNumber, BankCode, Currency, Money};
use dujiang_sdk::Failure;
use dujiang_types::Problem;
use tokio_postgres::Row;

use super::conditions::Conditions;
use super::details::is_same_name;
use super::restrictions::Restrictions;
use super::writer::Leg;
use crate::common::chart::account_gl_key;
use crate::common::input::BALANCE_MINOR_MAX;
use crate::common::rows::parse_account_number;
use crate::policy::principal::Owner;

/// The bit of `accounts.blocks` that is set if the product forbids customer debits.
///
/// `BLOCKED_IN` forbids customer credits, and `RESTRICTED` means that the account's restrictions must be loaded.
/// `functions/accounts.sql` names the same bits for queries.
const BLOCKED_OUT: i16 = 1;
const BLOCKED_IN: i16 = 2;
const RESTRICTED: i16 = 4;
/// `accounts.blocks` of loans and time deposits: the customer can neither debit nor credit them.
pub(crate) const BANK_MANAGED: i16 = 3;

/// A customer account whose database row this transaction has locked. Its methods check debits and credits, and change
/// only the in-memory balance; the caller writes the resulting posting.
#[derive(Debug, Clone)]
pub(crate) struct LockedAccount {
    pub(crate) number: AccountNumber,
    pub(crate) currency: Currency,
    /// The lowest permitted balance, in minor units; negative for an overdraft or a loan.
    pub(crate) limit_minor: i64,
    pub(crate) balance_minor: i64,
    /// The sum of the account's open holds, in minor units.
    pub(crate) held_minor: i64,
    /// The account's lifecycle state, such as active or dormant, which determines the permitted operations.
    pub(crate) status: Lifecycle,
    /// The bits of the column `accounts.blocks`: `BLOCKED_OUT`, `BLOCKED_IN` and `RESTRICTED`.
    pub(crate) blocks: i16,
    /// Blocks and customer state; loaded only if the `RESTRICTED` bit is set.
    pub(crate) restrictions: Option<Box<Restrictions>>,
    /// Product limits and fees, if any. Enforced once `read_conditions` has loaded them.
    pub(crate) conditions: Option<Box<Conditions>>,
    pub(crate) owner: Owner,
    /// The owner's name. A batch reads it only where a command needs it.
    pub(crate) holder: Option<String>,
    /// The general ledger key of the account's balance, which each entry stores in `entries.default_gl`.
    pub(crate) gl_key: Arc<str>,
    /// True if the account belongs to an import that is not live, so that requests must not change the account.
    pub(crate) is_fenced: bool,
    /// The account's newest linked payment when the row was read, or 0.
    pub(crate) last_payment: i64,
    /// The ID of the transaction that wrote the row. An optimistic batch locks the row only in its write, and compares
    /// this version there.
    pub(crate) version: u32,
}

fn parse_status(name: &str) -> Result<Lifecycle, Failure> {
    let known = Lifecycle::ALL
        .into_iter()
        .find(|status| status.name() == name);
    known.ok_or_else(|| Failure::internal("an account has an unknown state"))
}

impl LockedAccount {
    pub(crate) fn from_row(row: &Row) -> Result<Self, Failure> {
        let currency: &str = row.try_get("currency")?;
        let blocks: i16 = row.try_get("blocks")?;

        // Limits and fees do not apply to bank-managed accounts.
        let has_conditions =
            row.try_get::<_, bool>("has_conditions")? && blocks & BANK_MANAGED != BANK_MANAGED;
        Ok(Self {
            number: parse_account_number(row.try_get("account")?)?,
            currency: currency
                .parse()
                .map_err(|_| Failure::internal("an account has an unknown currency"))?,
            limit_minor: row.try_get("limit_minor")?,
            balance_minor: row.try_get("balance_minor")?,
            held_minor: row.try_get("held_minor")?,
            status: parse_status(row.try_get("state")?)?,
            blocks,
            restrictions: None,
            conditions: has_conditions.then(Box::default),
            owner: Owner {
                customer: row.try_get("customer")?,
                member: row.try_get("member")?,
            },
            gl_key: account_gl_key(row.try_get("location")?)?,
            is_fenced: row.try_get("is_fenced")?,
            holder: row.try_get("holder")?,
            last_payment: row.try_get("last_payment")?,
            version: row.try_get("version")?,
        })
    }

    /// Rejects a currency other than the account's.
    pub(crate) fn require_currency(&self, currency: Currency) -> Result<(), Problem> {
        if self.currency == currency {
            return Ok(());
        }

        let detail = format!(
            "{} is denominated in {}, but the amount is in {currency}",
            self.number, self.currency
        );
        Err(Problem::new(BankCode::CurrencyMismatch, detail))
    }

    /// Rejects a stated payee name that does not match the account holder's name. The error discloses neither name.
    pub(crate) fn require_holder(&self, name: Option<&str>) -> Result<(), Problem> {
        let holder = self.holder.as_deref();
        if name.is_none_or(|name| holder.is_some_and(|holder| is_same_name(name, holder))) {
            return Ok(());
        }
        Err(Problem::new(
            BankCode::NameMismatch,
            format!("{} is held under another name", self.number),
        ))
    }

    /// Debits `minor` from the in-memory balance, adds it to the day's debits, and returns the posting leg. Fails if
    /// the available funds, a product limit, a block or the account's state forbids the debit. Errors omit the balance,
    /// because the account may not be the caller's.
    pub(crate) fn debit(&mut self, minor: i64) -> Result<Leg, Problem> {
        if let Some(conditions) = &self.conditions {
            conditions.check(self.number, self.balance_minor, self.held_minor, -minor)?;
        }

        let leg = self.debit_for(AccountAction::Debit, minor)?;
        if let Some(conditions) = &mut self.conditions {
            conditions.record_debit(minor);
        }

        Ok(leg)
    }

    /// Debits a fee from the in-memory balance, and returns the posting leg. Funds and blocks are checked, but of the
    /// product limits only the minimum balance applies.
    pub(crate) fn debit_fee(&mut self, minor: i64) -> Result<Leg, Problem> {
        self.debit_above_minimum(AccountAction::Fee, minor)
    }

    /// Debits a current account in memory to fund a time deposit, and returns the posting leg. Funds and blocks are
    /// checked, but of the product limits only the minimum balance applies.
    pub(crate) fn debit_to_time_deposit(&mut self, minor: i64) -> Result<Leg, Problem> {
        self.debit_above_minimum(AccountAction::Debit, minor)
    }

    fn debit_above_minimum(
        &mut self,
        operation: AccountAction,
        minor: i64,
    ) -> Result<Leg, Problem> {
        if let Some(conditions) = &self.conditions {
            conditions.check_minimum(self.number, self.balance_minor, self.held_minor, minor)?;
        }
        self.debit_for(operation, minor)
    }

    /// Debits the in-memory balance to reverse an earlier credit, and returns the posting leg. Funds and blocks are
    /// checked, but product limits are not.
    pub(crate) fn reverse_out(&mut self, minor: i64) -> Result<Leg, Problem> {
        self.debit_for(AccountAction::ReversalOut, minor)
    }

    /// Debits the whole in-memory balance so that the account can be closed, and returns the posting leg. Fails if a
    /// block applies.
    pub(crate) fn close_out(&mut self) -> Result<Leg, Problem> {
        self.debit_for(AccountAction::Closing, self.balance_minor)
    }

    fn debit_for(&mut self, operation: AccountAction, minor: i64) -> Result<Leg, Problem> {
        let blocked = self.blocked_minor(operation)?;
        let after = self.balance_minor.checked_sub(minor);
        let available = after.and_then(|after| after.checked_sub(self.held_minor));
        if available.is_none_or(|available| available < self.limit_minor) {
            let detail = format!("the balance of {} would fall below its limit", self.number);
            return Err(Problem::new(BankCode::InsufficientFunds, detail));
        }

        // Holds and blocked amounts must both remain covered.
        if blocked.is_some_and(|blocked| available.is_none_or(|available| available < blocked)) {
            return Err(self.not_permitted());
        }

        Ok(self.apply(-minor, after.unwrap_or_default()))
    }

    /// Checks that the account's state, the customer's state and the blocks permit an operation. Returns the frozen
    /// amount that the operation must leave in the account, in minor units; `None` if no amount is frozen.
    pub(crate) fn blocked_minor(&self, operation: AccountAction) -> Result<Option<i64>, Problem> {
        let forbidding_bits = match operation {
            AccountAction::Debit | AccountAction::Fee | AccountAction::ReversalOut => BLOCKED_OUT,
            AccountAction::Credit | AccountAction::ReversalIn => BLOCKED_IN,
            AccountAction::Closing => BLOCKED_OUT | BLOCKED_IN,
            AccountAction::Interest => 0,
        };
        if !self.status.permits(operation) || self.blocks & forbidding_bits != 0 {
            return Err(self.not_permitted());
        }
        if !self.is_restricted() {
            return Ok(None);
        }

        // Fail closed if the restrictions were not loaded.
        let restrictions = self
            .restrictions
            .as_ref()
            .ok_or_else(|| self.not_permitted())?;
        restrictions
            .blocked_minor(self.status, operation)
            .map_err(|_| self.not_permitted())
    }

    /// True if the account may have blocks or a restricted customer, so that its restrictions must be loaded before a
    /// posting.
    pub(crate) fn is_restricted(&self) -> bool {
        self.blocks & RESTRICTED != 0
    }

    /// True for loans and time deposits, to which only the bank posts.
    pub(crate) fn is_bank_managed(&self) -> bool {
        self.blocks & (BLOCKED_OUT | BLOCKED_IN) != 0
    }

    /// Returns the account's lifecycle state and its blocks as an [`AccountState`], on which state changes and new
    /// blocks can be validated. The blocks come from `restrictions`, so the result has no blocks unless that field was
    /// loaded.
    pub(crate) fn state(&self) -> AccountState {
        let blocks = self
            .restrictions
            .as_ref()
            .map_or_else(Vec::new, |restrictions| restrictions.blocks.clone());
        AccountState::from_parts(self.status, blocks)
    }

    /// Adds `minor` to the in-memory balance, and returns the posting leg. Fails if the account's state, a block or the
    /// maximum balance forbids the credit.
    pub(crate) fn credit(&mut self, minor: i64) -> Result<Leg, Problem> {
        self.blocked_minor(AccountAction::Credit)?;
        if let Some(conditions) = &self.conditions {
            conditions.check(self.number, self.balance_minor, self.held_minor, minor)?;
        }

        let after = self
            .balance_minor
            .checked_add(minor)
            .filter(|after| *after <= BALANCE_MINOR_MAX);
        let after = after.ok_or_else(|| {
            Problem::new(
                BankCode::AmountInvalid,
                format!("the balance of {} would be too large", self.number),
            )
        })?;

        Ok(self.apply(minor, after))
    }

    /// Debits a loan account in memory to pay out principal, and returns the posting leg. Fails if the debt would
    /// exceed the account's limit. The flags that keep customers from debiting a loan account are ignored.
    pub(crate) fn disburse(&mut self, minor: i64) -> Result<Leg, Problem> {
        let after = self
            .balance_minor
            .checked_sub(minor)
            .filter(|after| *after >= self.limit_minor);
        let after = after.ok_or_else(|| {
            Problem::new(
                BankCode::LimitExceeded,
                format!("{} would owe more than its limit", self.number),
            )
        })?;

        Ok(self.apply(-minor, after))
    }

    /// Credits the account to reverse an earlier debit. The maximum balance does not apply.
    pub(crate) fn reverse_in(&mut self, minor: i64) -> Result<Leg, Failure> {
        self.blocked_minor(AccountAction::ReversalIn)
            .map_err(Failure::Rejected)?;
        self.force_credit(minor)
    }

    /// Adds `minor` to the in-memory balance regardless of the account's state, blocks and limits, and returns the
    /// posting leg. Fails only on overflow.
    pub(crate) fn force_credit(&mut self, minor: i64) -> Result<Leg, Failure> {
        let after = self.balance_minor.checked_add(minor);
        let after = after.ok_or_else(|| Failure::internal("balance overflow"))?;
        Ok(self.apply(minor, after))
    }

    fn not_permitted(&self) -> Problem {
        Problem::new(
            BankCode::AccountBlocked,
            format!(
                "the state of {} does not permit this operation",
                self.number
            ),
        )
    }

    fn apply(&mut self, minor: i64, after: i64) -> Leg {
        self.balance_minor = after;
        Leg {
            account: self.number.to_string(),
            amount: Money::new(minor, self.currency),
            balance_after: Some(after),
            gl: None,
            default_gl: Some(Arc::clone(&self.gl_key)),
        }
    }
}

/// Creates an account for tests: an active CNY account without holds or restrictions.
#[cfg(test)]
pub(crate) fn test_account(serial: u64, balance_minor: i64, limit_minor: i64) -> LockedAccount {
    let slot = dujiang_types::Slot::new(0).unwrap();
    LockedAccount {
        number: AccountNumber::new(slot, serial).unwrap(),
        currency: Currency::CNY,
        limit_minor,
        balance_minor,
        held_minor: 0,
        status: Lifecycle::Active,
        blocks: 0,
        restrictions: None,
        conditions: None,
        owner: Owner::default(),
        holder: Some("Li Bing".into()),
        gl_key: "0001/0001/201101".into(),
        is_fenced: false,
        last_payment: 0,
        version: 0,
    }
}

#[cfg(test)]
mod tests {
    use dujiang_bank_domain::parties::state::{Block, BlockReason, BlockScope};
    use jiff::civil::date;

    use super::*;

    fn code(leg: Result<Leg, Problem>) -> Result<i64, BankCode> {
        leg.map(|leg| leg.balance_after.unwrap())
            .map_err(|problem| BankCode::parse(&problem.code).unwrap())
    }

    #[test]
    fn enforces_limit_and_range() {
        let held = |balance, limit| test_account(1, balance, limit);
        assert_eq!(code(held(10, 0).debit(10)), Ok(0));
        assert_eq!(
            code(held(10, 0).debit(11)),
            Err(BankCode::InsufficientFunds)
        );
        assert_eq!(code(held(10, -5).debit(15)), Ok(-5));
        assert_eq!(
            code(held(i64::MIN, i64::MIN).debit(1)),
            Err(BankCode::InsufficientFunds)
        );
        assert_eq!(
            code(held(BALANCE_MINOR_MAX - 1, 0).credit(1)),
            Ok(BALANCE_MINOR_MAX)
        );
        assert_eq!(
            code(held(BALANCE_MINOR_MAX, 0).credit(1)),
            Err(BankCode::AmountInvalid)
        );

        let back = held(BALANCE_MINOR_MAX, 0).force_credit(1).unwrap();
        assert_eq!(back.balance_after, Some(BALANCE_MINOR_MAX + 1));
    }

    #[test]
    fn holds_reduce_available_balance() {
        let mut account = LockedAccount {
            held_minor: 4,
            ..test_account(1, 10, -1)
        };
        assert_eq!(code(account.debit(8)), Err(BankCode::InsufficientFunds));
        assert_eq!(code(account.debit(7)), Ok(3));
        assert_eq!(code(account.credit(1)), Ok(4));
    }

    #[test]
    fn enforces_states_and_blocks() {
        let cases = [
            (Lifecycle::Active, 0, true, true),
            (Lifecycle::Active, BLOCKED_OUT, false, true),
            (Lifecycle::Active, BLOCKED_IN, true, false),
            (Lifecycle::Active, BLOCKED_OUT | BLOCKED_IN, false, false),
            (Lifecycle::Pending, 0, false, false),
            (Lifecycle::Dormant, 0, false, true),
            (Lifecycle::Closing, 0, false, false),
            (Lifecycle::Closed, 0, false, false),
        ];
        for (status, blocks, debit, credit) in cases {
            let fresh = LockedAccount {
                status,
                blocks,
                ..test_account(1, 10, 0)
            };
            let allowed = |leg: Result<Leg, Problem>| match leg {
                Ok(_) => true,
                Err(problem) => {
                    assert_eq!(problem.code, BankCode::AccountBlocked);
                    false
                }
            };

            assert_eq!(
                allowed(fresh.clone().debit(1)),
                debit,
                "{status:?} {blocks}"
            );
            assert_eq!(
                allowed(fresh.clone().credit(1)),
                credit,
                "{status:?} {blocks}"
            );
        }
    }

    #[test]
    fn states_follow_domain_rules() {
        for status in Lifecycle::ALL {
            for operation in AccountAction::ALL {
                let account = LockedAccount {
                    status,
                    ..test_account(1, 10, 0)
                };
                assert_eq!(
                    account.blocked_minor(operation).is_ok(),
                    status.permits(operation),
                    "{status:?} {operation:?}"
                );
            }
        }
    }

    #[test]
    fn blocked_amounts_add_to_holds() {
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
            LockedAccount {
                blocks: RESTRICTED,
                restrictions,
                held_minor: 10,
                ..test_account(1, 100, -50)
            }
        };

        let two = with(vec![block(1, Some(30)), block(2, Some(20))]);
        assert_eq!(code(two.clone().debit(41)), Err(BankCode::AccountBlocked));
        assert_eq!(code(two.clone().debit(40)), Ok(60));
        assert_eq!(code(two.clone().credit(1)), Ok(101));
        assert_eq!(code(two.clone().close_out()), Err(BankCode::AccountBlocked));
        assert_eq!(
            code(with(vec![block(1, None)]).debit(1)),
            Err(BankCode::AccountBlocked)
        );
        assert_eq!(
            code(with(Vec::new()).debit(140)),
            Ok(-40),
            "expired blocks have no effect"
        );

        // The restrictions were not loaded.
        let unread = LockedAccount {
            restrictions: None,
            ..two
        };
        assert_eq!(
            code(unread.clone().credit(1)),
            Err(BankCode::AccountBlocked)
        );
        assert_eq!(code(unread.clone().debit(1)), Err(BankCode::AccountBlocked));
    }
}
