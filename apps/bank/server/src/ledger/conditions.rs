//! Product limits and transaction fees of an account, with its usage counters.

use dujiang_bank_domain::rules::product::fee::{Fee, FeeEvent};
use dujiang_bank_domain::rules::product::limit::{Breach, Limits};
use dujiang_bank_domain::{AccountNumber, BankCode};
use dujiang_sdk::Failure;
use dujiang_types::Problem;
use jiff::civil::Date;
use tokio_postgres::Row;

/// An account's limits, fees and usage on the open day. Empty until loaded.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Conditions {
    pub(crate) limits: Limits,
    pub(crate) fees: Vec<Fee>,
    pub(crate) used: UsageCounters,
    /// The general ledger keys that a fee debits and credits, in that order.
    pub(crate) gl: Option<[String; 2]>,
}

/// An account's debits of the day and its transaction counts of the month, which determine the daily limit and the
/// remaining free transactions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UsageCounters {
    /// The business day whose debits, and whose month's transactions, the counters hold.
    pub(crate) day: Date,
    /// The sum of the customer's debits on `day`, in minor units.
    pub(crate) out_minor: i64,
    /// The number of cash deposits in the month of `day`.
    pub(crate) deposits: u32,
    /// The number of cash withdrawals in the month of `day`.
    pub(crate) withdrawals: u32,
    /// The number of transfers in the month of `day`.
    pub(crate) transfers: u32,
    /// The number of payments to other banks in the month of `day`.
    pub(crate) payments: u32,
    pub(crate) changed: bool,
}

impl UsageCounters {
    /// Decodes the counters that were stored on `day`, for use on `today`. A counter whose day or month has ended
    /// starts again at zero.
    pub(crate) fn on(today: Date, day: Date, row: &Row) -> Result<Self, Failure> {
        let count = |column| -> Result<u32, Failure> {
            let count: i32 = row.try_get(column)?;
            Ok(if same_month(day, today) {
                count.try_into().unwrap_or(0)
            } else {
                0
            })
        };
        let out_minor = if day == today {
            row.try_get("out_minor")?
        } else {
            0
        };

        Ok(Self {
            day: today,
            out_minor,
            deposits: count("deposits")?,
            withdrawals: count("withdrawals")?,
            transfers: count("transfers")?,
            payments: count("payments")?,
            changed: false,
        })
    }

    /// Returns the account's counter of this month's transactions of one kind, such as cash withdrawals. The count
    /// determines how many free transactions remain.
    pub(crate) fn counter(&mut self, event: FeeEvent) -> &mut u32 {
        match event {
            FeeEvent::Deposit => &mut self.deposits,
            FeeEvent::Withdrawal => &mut self.withdrawals,
            FeeEvent::TransferOut => &mut self.payments,
            _ => &mut self.transfers,
        }
    }

    /// Increments an event's monthly counter and returns its previous value.
    pub(crate) fn count(&mut self, event: FeeEvent) -> u32 {
        let count = self.counter(event);
        let before = *count;
        *count = before.saturating_add(1);
        self.changed = true;
        before
    }
}

pub(crate) fn same_month(one: Date, other: Date) -> bool {
    (one.year(), one.month()) == (other.year(), other.month())
}

impl Conditions {
    /// Rejects a movement (positive for a credit) that breaches a limit. For debits, holds count as already
    /// spent today.
    pub(crate) fn check(
        &self,
        account: AccountNumber,
        balance_minor: i64,
        held_minor: i64,
        movement_minor: i64,
    ) -> Result<(), Problem> {
        let held_minor = if movement_minor > 0 { 0 } else { held_minor };
        let left = balance_minor.saturating_sub(held_minor);
        let out = self.used.out_minor.saturating_add(held_minor);
        let breach = match self.limits.check(left, movement_minor, out) {
            Ok(()) => return Ok(()),
            Err(breach) => breach,
        };

        // Errors omit the balance, because the account may not be the caller's.
        Err(match breach {
            Breach::BalanceTooLow { .. } => {
                let detail =
                    format!("the balance of {account} would fall below the product's minimum");
                Problem::new(BankCode::InsufficientFunds, detail)
            }
            Breach::BalanceTooHigh { .. } | Breach::OutOfRange => {
                let detail = format!("the balance of {account} would exceed the product's maximum");
                Problem::new(BankCode::LimitExceeded, detail)
            }
            Breach::TransactionTooLarge { .. } | Breach::DailyLimitExceeded { .. } => {
                Problem::new(BankCode::LimitExceeded, format!("{account}: {breach}"))
            }
        })
    }

    /// Rejects a debit that would breach the minimum balance.
    pub(crate) fn check_minimum(
        &self,
        account: AccountNumber,
        balance_minor: i64,
        held_minor: i64,
        minor: i64,
    ) -> Result<(), Problem> {
        let limits = Limits {
            balance_min_minor: self.limits.balance_min_minor,
            ..Limits::default()
        };
        Self {
            limits,
            ..Self::default()
        }
        .check(account, balance_minor, held_minor, -minor)
    }

    /// Adds a customer's debit, in minor units, to the account's total for the day, which counts towards the daily
    /// limit.
    pub(crate) fn record_debit(&mut self, minor: i64) {
        self.used.out_minor = self.used.out_minor.saturating_add(minor);
        self.used.changed = true;
    }
}
