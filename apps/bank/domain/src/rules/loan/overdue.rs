//! Penalty interest on overdue loans (PBC Yinfa (2003) 251).
//!
//! Overdue principal bears the loan rate plus 30 to 50 % until paid. Overdue interest compounds at the same
//! rate.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::rules::day_count::calendar_days;
use crate::rules::{DayCount, Factor, Interest, Rate, RuleError};

/// The terms of the penalty interest that a borrower pays on a loan's overdue amounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PenaltyTerms {
    /// Multiplier of the loan rate: 1.3 to 1.5 for CNY.
    pub factor: Factor,
    /// Whether overdue interest bears penalty interest.
    pub compounds: bool,
    /// The convention by which the days of penalty interest are counted.
    pub day_count: DayCount,
    /// Grace period in days. Once it expires, penalty interest applies from the due date.
    #[serde(default)]
    pub grace_days: u16,
}

/// Overdue amounts of one instalment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Arrears {
    /// Due date.
    pub due: Date,
    /// Unpaid principal.
    pub principal_minor: i64,
    /// Unpaid interest, excluding penalty interest.
    pub interest_minor: i64,
}

/// The penalty interest on a loan's overdue amounts, before rounding, divided into the parts on overdue principal and
/// on overdue interest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Penalty {
    /// Penalty interest on overdue principal.
    pub on_principal: Interest,
    /// Compound interest on overdue interest.
    pub on_interest: Interest,
}

/// Returns the days past due; the day after the due date is 1.
pub fn days_overdue(due: Date, on: Date) -> u32 {
    u32::try_from(calendar_days(due, on)).unwrap_or(0)
}

impl PenaltyTerms {
    /// Returns the annual penalty rate on overdue amounts: the loan's rate multiplied by the penalty factor.
    pub fn rate(&self, loan: Rate) -> Result<Rate, RuleError> {
        loan.times(self.factor)
    }

    /// True if penalty interest is chargeable on `on` for an amount that was due on `due`, because the grace period has
    /// expired.
    pub fn applies(&self, due: Date, on: Date) -> bool {
        days_overdue(due, on) > u32::from(self.grace_days)
    }

    /// Computes penalty interest for `[from, to)`, which replaces regular interest on overdue principal.
    /// Fails if the range is inverted or starts before the due date.
    pub fn penalty(
        &self,
        arrears: &Arrears,
        loan: Rate,
        from: Date,
        to: Date,
    ) -> Result<Penalty, RuleError> {
        if from < arrears.due || to < from {
            return Err(RuleError::InvalidDateRange {
                from: arrears.due.max(from),
                to: to.min(from),
            });
        }

        let days = i128::from(self.day_count.days_within(arrears.due, from, to));
        let rate = self.rate(loan)?;
        let on =
            |minor: i64| Interest::earned(i128::from(minor) * days, rate, self.day_count.year());
        let on_interest = if self.compounds {
            on(arrears.interest_minor)?
        } else {
            Interest::ZERO
        };

        Ok(Penalty {
            on_principal: on(arrears.principal_minor)?,
            on_interest,
        })
    }
}
