//! Risk classification and provisioning of overdrafts.
//!
//! An overdraft is classified like a loan that fell due on the first overdrawn day.

use crate::rules::RuleError;
use crate::rules::loan::classification::{RiskClass, RiskTables};
use crate::rules::loan::overdue::days_overdue;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};

/// Persisted state of an overdrawn account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Overdraft {
    /// The first day of the current, unbroken period in which the account has been overdrawn.
    pub since: Date,
    /// The overdraft's risk class, determined by how many days the account has been overdrawn.
    pub class: RiskClass,
    /// The allowance for losses on the overdraft, in minor units: the overdrawn amount times the provision rate of its
    /// risk class.
    pub allowance_minor: i64,
}

impl Overdraft {
    /// Computes an overdraft's risk class and loss allowance at the end of `day`; `None` if the balance is not
    /// negative. `before` is the previous day's state, which tells when the overdraft began.
    pub(crate) fn assess(
        day: Date,
        balance_minor: i64,
        before: Option<&Self>,
        risk: &RiskTables,
    ) -> Result<Option<Self>, RuleError> {
        if balance_minor >= 0 {
            return Ok(None);
        }

        let since = before.map_or(day, |before| before.since);
        let class = risk.classes.overdraft(days_overdue(since, day));
        let owed_minor = balance_minor.checked_neg().ok_or(RuleError::OutOfRange)?;
        let allowance_minor = risk.provisions.provision(class, owed_minor)?;
        Ok(Some(Self {
            since,
            class,
            allowance_minor,
        }))
    }
}
