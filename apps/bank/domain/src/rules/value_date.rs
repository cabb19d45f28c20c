//! The rules for a posting whose value date precedes its booking date: a back-valued posting or a reversal.
//!
//! Interest is recomputed from the balances by value date, so a debit with an earlier value date changes the past.
//! For example, a customer deposits 10,000 on 1 March, withdraws 10,000 on 2 March, and deposits 10,000 on 1 May.
//! The current balance covers a reversal of the first deposit. But by value date the account would be overdrawn
//! from 2 March to 30 April, and would be charged overdraft interest. The bank refuses such a debit.

use std::collections::{BTreeMap, BTreeSet};

use jiff::ToSpan;
use jiff::civil::Date;

/// The maximum number of days by which a value date may precede the booking date: one quarter, the interest settlement
/// period. Older errors are corrected manually.
pub const BACK_VALUE_DAYS_MAX: i32 = 92;

/// The reason why a posting's value date is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ValueDateError {
    /// The value date is in the future, or too far in the past.
    #[error("the value date must be between {earliest} and {today}")]
    OutsideWindow {
        /// The earliest permitted value date.
        earliest: Date,
        /// The open business day.
        today: Date,
    },
    /// A balance by value date would be below the account's limit.
    #[error(
        "the balance would be below its limit on or after {0}; post a debit with today's value date instead"
    )]
    NotCovered(Date),
    /// A debit with an earlier value date is refused, because it would make the balance negative on the given day, on
    /// which the account repaid a loan. An overdraft cannot cover a repayment.
    #[error(
        "the funds repaid a loan on {0}; reverse that repayment first, or post a debit with today's value date"
    )]
    RepaidLoan(Date),
}

/// Checks that `day` is neither after `today` nor more than [`BACK_VALUE_DAYS_MAX`] days before `today`.
pub fn check_window(day: Date, today: Date) -> Result<(), ValueDateError> {
    let earliest = today.saturating_sub(BACK_VALUE_DAYS_MAX.days());
    if (earliest..=today).contains(&day) {
        Ok(())
    } else {
        Err(ValueDateError::OutsideWindow { earliest, today })
    }
}

/// An account's closing balances by value date, in minor units. The balances are derived backwards from the current
/// balance, so only the movements after the earliest queried day are needed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ValueDatedBalances {
    /// The account's current balance in minor units: the sum of all its entries, whatever their value date.
    pub current: i64,
    /// The net movement of each value date, positive for a credit.
    pub movements: BTreeMap<Date, i64>,
    /// The value dates of the loan repayments from this account that are not reversed.
    pub repayment_days: BTreeSet<Date>,
}

impl ValueDatedBalances {
    /// Adds a movement, positive for a credit, to the current balance and to its value date.
    pub fn add(&mut self, day: Date, minor: i64) {
        self.current += minor;
        *self.movements.entry(day).or_default() += minor;
    }

    /// The closing balance of `day`.
    pub fn on(&self, day: Date) -> i64 {
        self.backwards_to(day).last().unwrap_or(self.current)
    }

    /// The lowest closing balance of `day` and all later days.
    pub fn lowest_from(&self, day: Date) -> i64 {
        self.backwards_to(day).fold(self.current, i64::min)
    }

    /// The balance before each movement after `day`, latest first.
    fn backwards_to(&self, day: Date) -> impl Iterator<Item = i64> {
        let later = self
            .movements
            .iter()
            .rev()
            .take_while(move |(on, _)| **on > day);
        later.scan(self.current, |balance, (_, minor)| {
            *balance = balance.saturating_sub(*minor);
            Some(*balance)
        })
    }

    /// Checks that the account can cover a debit with the value date `day`, which the caller has already added. Fails
    /// if a closing balance from that day on is below `limit_minor`, or is negative on a day on which the account
    /// repaid a loan.
    pub fn check_cover(&self, day: Date, limit_minor: i64) -> Result<(), ValueDateError> {
        // Loan collection never uses an overdraft. A negative balance on a repayment day therefore means that the
        // instalment would have been in arrears.
        let mut repayment_days = self.repayment_days.range(day..);
        if let Some(repaid_on) = repayment_days.find(|repaid_on| self.on(**repaid_on) < 0) {
            return Err(ValueDateError::RepaidLoan(*repaid_on));
        }

        if self.lowest_from(day) < limit_minor {
            return Err(ValueDateError::NotCovered(day));
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    fn march(day: i8) -> Date {
        date(2026, 3, day)
    }

    fn balances(movements: &[(i8, i64)]) -> ValueDatedBalances {
        let mut balances = ValueDatedBalances::default();
        for (day, minor) in movements {
            balances.add(march(*day), *minor);
        }
        balances
    }

    #[test]
    fn finds_lowest_later_balance() {
        let balances = balances(&[(1, 5), (10, 100), (12, -80), (15, 30)]);
        let days = [9, 10, 12, 14, 15].map(march);
        assert_eq!(days.map(|day| balances.on(day)), [5, 105, 25, 25, 55]);
        assert_eq!(
            days.map(|day| balances.lowest_from(day)),
            [5, 25, 25, 25, 55]
        );
    }

    #[test]
    fn debit_needs_cover_on_every_day_since() {
        // The last movement reverses the first.
        let mut balances = balances(&[(1, 100), (2, -100), (20, 100), (1, -100)]);
        assert_eq!(
            balances.check_cover(march(1), -99),
            Err(ValueDateError::NotCovered(march(1)))
        );
        assert_eq!(balances.check_cover(march(1), -100), Ok(()));

        balances.repayment_days.insert(march(2));
        assert_eq!(
            balances.check_cover(march(1), -100),
            Err(ValueDateError::RepaidLoan(march(2)))
        );
    }

    #[test]
    fn window_is_one_quarter() {
        let today = date(2026, 6, 1);
        for (day, is_valid) in [
            (date(2026, 2, 28), false),
            (march(1), true),
            (today, true),
            (date(2026, 6, 2), false),
        ] {
            assert_eq!(check_window(day, today).is_ok(), is_valid, "{day}");
        }
    }
}
