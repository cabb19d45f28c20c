//! Five-category loan classification and loss provisioning.
//!
//! Measures for the Risk Classification of Financial Assets of Commercial Banks (CBIRC and PBC, order 1 of
//! 2023): an overdue asset is at least special mention; substandard after 90 days, doubtful after 270, loss
//! after 360. Guidance on Provisions for Loan Losses (PBC, Yinfa (2002) 98): a general provision of 1 % and
//! specific provisions of 2, 25, 50 and 100 %; the substandard and doubtful rates may vary by 20 %.

use serde::{Deserialize, Serialize};

use crate::rules::interest::percentage_of;
use crate::rules::{Rate, RuleError};

/// The number of days for which an account may be overdrawn without counting as overdue. After that, all days of the
/// overdraft count. Overdrafts have no due date, so the bank uses the seven-day exemption for operational or technical
/// delays in CBIRC and PBC order 1 of 2023.
pub const OVERDRAFT_GRACE_DAYS: u32 = 7;

/// The regulatory risk class of a loan: normal, special mention, substandard, doubtful or loss. The class determines
/// the loan's loss allowance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RiskClass {
    /// Normal: the best of the five risk categories, for a loan that has not passed the first threshold of days
    /// overdue.
    Normal,
    /// Special mention: the second of the five categories, for a loan that is overdue but not yet non-performing.
    SpecialMention,
    /// The third of the five risk classes, and the least severe class in which a loan counts as non-performing.
    Substandard,
    /// Doubtful: the non-performing category between substandard and loss.
    Doubtful,
    /// Loss: the worst category. Only such a loan can be written off.
    Loss,
}

/// Days-overdue thresholds of the risk classes. Manual classification may only be stricter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClassTable {
    /// Special mention if overdue for more days than this.
    pub special_mention_after: u32,
    /// Substandard if overdue for more days than this.
    pub substandard_after: u32,
    /// Doubtful if overdue for more days than this.
    pub doubtful_after: u32,
    /// Loss if overdue for more days than this.
    pub loss_after: u32,
}

impl ClassTable {
    /// Classifies a loan by the days overdue of its oldest unpaid amount.
    pub fn class(&self, days_overdue: u32) -> RiskClass {
        match days_overdue {
            days if days > self.loss_after => RiskClass::Loss,
            days if days > self.doubtful_after => RiskClass::Doubtful,
            days if days > self.substandard_after => RiskClass::Substandard,
            days if days > self.special_mention_after => RiskClass::SpecialMention,
            _ => RiskClass::Normal,
        }
    }

    /// Returns the risk class of an account that has been overdrawn for `days_below_zero` consecutive days. Up to
    /// `OVERDRAFT_GRACE_DAYS` days do not count as overdue.
    pub fn overdraft(&self, days_below_zero: u32) -> RiskClass {
        self.class(if days_below_zero > OVERDRAFT_GRACE_DAYS {
            days_below_zero
        } else {
            0
        })
    }

    fn limits(&self) -> [u32; 4] {
        [
            self.special_mention_after,
            self.substandard_after,
            self.doubtful_after,
            self.loss_after,
        ]
    }
}

/// Provision rates per risk class, applied to the outstanding amount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProvisionTable {
    /// The percentage of the outstanding amount that is set aside for losses on a loan in the normal class.
    pub normal: Rate,
    /// The percentage of the outstanding amount that is set aside for losses on a loan in the special-mention class.
    pub special_mention: Rate,
    /// The percentage of the outstanding amount that is set aside for losses on a loan in the substandard class.
    pub substandard: Rate,
    /// The percentage of the outstanding amount that is set aside for losses on a loan in the doubtful class.
    pub doubtful: Rate,
    /// The percentage of the outstanding amount that is set aside for losses on a loan in the loss class.
    pub loss: Rate,
}

impl ProvisionTable {
    /// Returns the allowance for losses that a debt of `outstanding_minor` requires in this risk class, in minor units.
    pub fn provision(&self, class: RiskClass, outstanding_minor: i64) -> Result<i64, RuleError> {
        let rate = match class {
            RiskClass::Normal => self.normal,
            RiskClass::SpecialMention => self.special_mention,
            RiskClass::Substandard => self.substandard,
            RiskClass::Doubtful => self.doubtful,
            RiskClass::Loss => self.loss,
        };
        percentage_of(outstanding_minor, rate)
    }

    fn rates(&self) -> [Rate; 5] {
        [
            self.normal,
            self.special_mention,
            self.substandard,
            self.doubtful,
            self.loss,
        ]
    }
}

/// The bank-wide parameters that determine a loan's risk class from its days overdue, and the loss allowance for each
/// class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RiskTables {
    /// The thresholds of days overdue that assign a loan to a risk class.
    pub classes: ClassTable,
    /// The percentage of the outstanding amount that is set aside for losses in each risk class.
    pub provisions: ProvisionTable,
    /// The days overdue after which a loan is non-accrual, so that its unpaid interest no longer counts as income: 90
    /// per Ministry of Finance notice Caijin (2002) 5.
    pub suspended_after_days: u32,
}

impl RiskTables {
    /// Checks that thresholds increase and that provision rates are non-decreasing within 0 to 100 %.
    pub fn check(&self) -> Result<(), RuleError> {
        let rates = self.provisions.rates();
        let in_range = Rate::ZERO <= rates[0] && rates[4] <= Rate::percent(100);
        let increasing = self
            .classes
            .limits()
            .is_sorted_by(|left, right| left < right)
            && rates.is_sorted();
        if in_range && increasing {
            Ok(())
        } else {
            Err(RuleError::ClassesOutOfOrder)
        }
    }
}
