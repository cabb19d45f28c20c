//! Product limits on balances and transactions.

use serde::{Deserialize, Serialize};

/// A product's limits on an account's balance and debits, in minor units. A limit of `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Minimum balance; negative permits an overdraft.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balance_min_minor: Option<i64>,
    /// Maximum balance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balance_max_minor: Option<i64>,
    /// Maximum single debit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction_max_minor: Option<i64>,
    /// Maximum total debits per day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub day_max_minor: Option<i64>,
}

/// The product limit that a debit or credit would violate, and for which it is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Breach {
    /// The balance would fall below its minimum.
    #[error("balance of {balance_minor} minor units would be below the minimum of {min_minor}")]
    BalanceTooLow {
        /// The balance that the debit would leave, in minor units.
        balance_minor: i64,
        /// The lowest balance that the product allows, in minor units.
        min_minor: i64,
    },
    /// The balance would rise above its maximum.
    #[error("balance of {balance_minor} minor units would exceed the maximum of {max_minor}")]
    BalanceTooHigh {
        /// The balance that the credit would produce, in minor units.
        balance_minor: i64,
        /// The highest balance that the product allows, in minor units.
        max_minor: i64,
    },
    /// The debit exceeds the per-transaction limit.
    #[error("amount exceeds the per-transaction limit of {max_minor} minor units")]
    TransactionTooLarge {
        /// The largest single debit that the product allows, in minor units.
        max_minor: i64,
    },
    /// The debit exceeds the daily limit.
    #[error(
        "today's debits of {day_minor} minor units would exceed the daily limit of {max_minor}"
    )]
    DailyLimitExceeded {
        /// The sum of today's debits including the refused one, in minor units.
        day_minor: i64,
        /// The largest sum of debits per day that the product allows, in minor units.
        max_minor: i64,
    },
    /// The balance would overflow.
    #[error("the balance would be out of range")]
    OutOfRange,
}

impl Limits {
    /// Checks a change of an account's balance (positive for a credit) against the product's limits. `day_minor` is the
    /// sum of today's earlier debits. A movement that reduces an existing violation is allowed.
    pub fn check(
        &self,
        balance_minor: i64,
        movement_minor: i64,
        day_minor: i64,
    ) -> Result<(), Breach> {
        let after = balance_minor
            .checked_add(movement_minor)
            .ok_or(Breach::OutOfRange)?;
        if movement_minor > 0 {
            return match self.balance_max_minor {
                Some(max_minor) if after > max_minor => Err(Breach::BalanceTooHigh {
                    balance_minor: after,
                    max_minor,
                }),
                _ => Ok(()),
            };
        }

        let out = movement_minor.checked_neg().ok_or(Breach::OutOfRange)?;
        let day = day_minor.checked_add(out).ok_or(Breach::OutOfRange)?;
        if let Some(max_minor) = self.transaction_max_minor.filter(|max| out > *max) {
            return Err(Breach::TransactionTooLarge { max_minor });
        }

        if let Some(max_minor) = self.day_max_minor.filter(|max| day > *max) {
            return Err(Breach::DailyLimitExceeded {
                day_minor: day,
                max_minor,
            });
        }

        match self.balance_min_minor {
            Some(min_minor) if out > 0 && after < min_minor => Err(Breach::BalanceTooLow {
                balance_minor: after,
                min_minor,
            }),
            _ => Ok(()),
        }
    }
}
