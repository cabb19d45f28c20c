//! Recomputes a term loan's arrears and penalty interest from its repayments by value date.
//!
//! The schedule is kept, because it depends only on rates and prepayments.

use jiff::civil::Date;

use super::agreement::LoanAgreement;
use super::state::LoanState;
use crate::end_of_day::ProcessingError;
use crate::rules::loan::allocation::AmountDue;
use crate::rules::{Interest, PostedRates};

/// A posted repayment, in minor units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repayment {
    /// Value date.
    pub value_on: Date,
    /// Penalty interest.
    pub penalty_minor: i64,
    /// Interest.
    pub interest_minor: i64,
    /// Principal.
    pub principal_minor: i64,
}

/// The result of a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayedLoan {
    /// The state on the open day. Its posted totals are unchanged, so the next end of day posts the difference.
    pub state: LoanState,
    /// What was collected, by day.
    pub collections: Vec<(Date, Vec<AmountDue>)>,
}

impl ReplayedLoan {
    /// Whether the borrower owes less penalty interest than in `actual`, and has repaid at least as much.
    pub fn improves_on(&self, actual: &LoanState) -> bool {
        let penalty = |state: &LoanState| {
            state.penalty.atoms()
                + state
                    .dues
                    .iter()
                    .map(|due| due.in_grace.atoms())
                    .sum::<i128>()
        };
        let repaid = |state: &LoanState| {
            state
                .dues
                .iter()
                .map(|due| due.principal_paid_minor + due.interest_paid_minor)
                .sum::<i64>()
        };

        penalty(&self.state) < penalty(actual) && repaid(&self.state) >= repaid(actual)
    }
}

impl LoanState {
    /// Replays every day with only the given repayments, and collects amounts due up to `available(day)`, which is the total
    /// that can have been collected by then.
    ///
    /// Fails for revolving credit, whose bills depend on its repayments, and if a repayment exceeds the schedule.
    pub fn replay(
        &self,
        agreement: &LoanAgreement,
        repayments: &[Repayment],
        available: impl Fn(Date) -> i64,
        posted: &PostedRates,
    ) -> Result<ReplayedLoan, ProcessingError> {
        if self.credit.is_some() {
            return Err(ProcessingError::ProductMismatch);
        }

        // The penalty interest of the days before a takeover is given.
        let takeover = agreement.takeover;
        let first_due = self
            .dues
            .iter()
            .map(|due| due.payable)
            .fold(self.until, Date::min);
        let first = takeover.map_or(first_due, |takeover| takeover.on);
        let mut state = Self {
            until: first,
            penalty: Interest::from_minor(takeover.map_or(0, |takeover| takeover.penalty_minor)),
            penalty_paid_minor: 0,
            ..self.clone()
        };

        for due in &mut state.dues {
            due.principal_paid_minor = 0;
            due.interest_paid_minor = 0;
            due.in_grace = Interest::ZERO;
        }

        let mut collections = Vec::new();
        let mut collected = 0_i64;
        loop {
            let day = state.until;
            state.begin_day(agreement, day)?;
            for repayment in repayments
                .iter()
                .filter(|repayment| repayment.value_on.max(first) == day)
            {
                state.apply_oldest_first(repayment)?;
            }

            let funds = available(day).saturating_sub(collected);
            if funds > 0 {
                let allocation = state.pay(agreement, day, funds)?;
                collected += funds - allocation.unallocated_minor;
                collections
                    .extend(Some((day, allocation.paid)).filter(|(_, paid)| !paid.is_empty()));
            }

            if day == self.until {
                return Ok(ReplayedLoan { state, collections });
            }

            state.end_day(agreement.on(day, posted)?.as_ref(), day)?;
        }
    }

    fn apply_oldest_first(&mut self, repayment: &Repayment) -> Result<(), ProcessingError> {
        let mut principal = repayment.principal_minor;
        let mut interest = repayment.interest_minor;
        for due in &mut self.dues {
            for (left, paid, scheduled) in [
                (
                    &mut principal,
                    &mut due.principal_paid_minor,
                    due.instalment.principal_minor,
                ),
                (
                    &mut interest,
                    &mut due.interest_paid_minor,
                    due.instalment.interest_minor,
                ),
            ] {
                let taken = (*left).min(scheduled - *paid);
                *left -= taken;
                *paid += taken;
            }
        }

        self.penalty_paid_minor += repayment.penalty_minor;
        if principal == 0 && interest == 0 {
            Ok(())
        } else {
            Err(ProcessingError::OutOfRange)
        }
    }
}
