//! An account's balances by value date, against which a back-valued debit is checked.

use std::collections::BTreeMap;

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;

/// An entry's value date is at most 31 days after its booking day.
const MOVEMENTS: &str = "
    SELECT value_day, sum(amount_minor)::bigint FROM entries
    WHERE account = $1 AND booking_day >= $2::date - 31 AND value_day > $2::date GROUP BY value_day";

/// The current balance and the net movements after a day, in minor units.
#[derive(Debug, Clone)]
pub(crate) struct ValueDatedBalances {
    current: i64,
    movements: BTreeMap<Date, i64>,
}

impl ValueDatedBalances {
    /// Reads the balances from `since` on. The account must be locked, and have the balance `current`.
    pub(crate) async fn read(
        tx: &Transaction,
        account: AccountNumber,
        current: i64,
        since: Date,
    ) -> Result<Self, Failure> {
        let rows = tx.query(MOVEMENTS, &[&account.to_string(), &since]).await?;
        let movements = rows
            .iter()
            .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
            .collect::<Result<_, Failure>>()?;
        Ok(Self { current, movements })
    }

    /// Adds a movement that is not posted.
    pub(crate) fn add(&mut self, day: Date, minor: i64) {
        self.current += minor;
        *self.movements.entry(day).or_default() += minor;
    }

    /// The lowest closing balance of `day` and all later days.
    pub(crate) fn lowest_from(&self, day: Date) -> i64 {
        let later = self.movements.iter().rev().take_while(|(on, _)| **on > day);
        let balances = later.scan(self.current, |balance, (_, minor)| {
            *balance = balance.saturating_sub(*minor);
            Some(*balance)
        });
        balances.fold(self.current, i64::min)
    }
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    #[test]
    fn finds_lowest_later_balance() {
        let mut balances = ValueDatedBalances {
            current: 5,
            movements: BTreeMap::new(),
        };
        for (day, minor) in [(10, 100), (12, -80), (15, 30)] {
            balances.add(date(2026, 3, day), minor);
        }

        assert_eq!(
            [9, 10, 12, 14, 15].map(|day| balances.lowest_from(date(2026, 3, day))),
            [5, 25, 25, 25, 55]
        );
    }
}
