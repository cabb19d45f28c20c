//! Product fee definitions and fee calculation.

use serde::{Deserialize, Serialize};

use crate::rules::interest::percentage_of;
use crate::rules::{Rate, RuleError};

/// An event for which a product can charge a fee, such as a cash withdrawal. [`super::Product::validate`] rejects a fee
/// for an event that is not supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeeEvent {
    /// An account is opened.
    Opening,
    /// A month ends, and the account's maintenance fee is charged.
    Month,
    /// Cash deposit.
    Deposit,
    /// Cash withdrawal.
    Withdrawal,
    /// A transfer within the bank.
    Transfer,
    /// A transfer to another bank.
    TransferOut,
    /// A statement on paper is issued. Product validation rejects a fee for this event.
    Statement,
    /// A reminder of an overdue amount is sent. Product validation rejects a fee for this event.
    Reminder,
}

/// Fee formula. The result is rounded half up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeeAmount {
    /// A fixed amount.
    Flat {
        /// The fixed fee, in minor units.
        minor: i64,
    },
    /// A percentage of the transaction amount.
    Share {
        /// The percentage of the transaction amount that is charged as the fee.
        rate: Rate,
        /// The lowest fee that is charged, in minor units, even if the percentage gives less.
        #[serde(default)]
        min_minor: i64,
        /// The highest fee that is charged, in minor units; `None` if there is no cap.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        max_minor: Option<i64>,
    },
}

/// A charge that a product levies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fee {
    /// The event for which the fee is charged, such as a cash withdrawal or the end of a month.
    pub event: FeeEvent,
    /// How the fee is computed: as a fixed amount, or as a percentage of the transaction.
    pub amount: FeeAmount,
    /// The number of transactions per month for which this fee is not charged.
    #[serde(default)]
    pub free_per_month: u32,
}

impl FeeAmount {
    /// Computes the fee for a transaction amount, in minor units.
    pub fn compute(self, amount_minor: i64) -> Result<i64, RuleError> {
        match self {
            Self::Flat { minor } => Ok(minor),
            Self::Share {
                rate,
                min_minor,
                max_minor,
            } => {
                let fee = percentage_of(amount_minor, rate)?.max(min_minor);
                Ok(max_minor.map_or(fee, |max| fee.min(max)))
            }
        }
    }
}

impl Fee {
    /// Computes the fee for a transaction of `amount_minor`, in minor units. `this_month` is the number of earlier such
    /// transactions this month; the fee is 0 while free transactions remain.
    pub fn due(&self, amount_minor: i64, this_month: u32) -> Result<i64, RuleError> {
        if this_month < self.free_per_month {
            Ok(0)
        } else {
            self.amount.compute(amount_minor)
        }
    }
}

impl FeeEvent {
    /// True for fees triggered by a date rather than a transaction.
    pub fn is_scheduled(self) -> bool {
        matches!(self, Self::Opening | Self::Month)
    }

    /// Returns the fee that `fees` defines for this event, such as account opening or month end, in minor units; 0 if
    /// none is defined.
    pub fn scheduled_fee(self, fees: &[Fee]) -> Result<i64, RuleError> {
        fees.iter()
            .find(|fee| fee.event == self)
            .map_or(Ok(0), |fee| fee.due(0, 0))
    }
}
