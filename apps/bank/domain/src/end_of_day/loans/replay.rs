//! Recomputes a term loan's arrears and penalty interest from its repayments by value date.
//!
//! The schedule is kept, because it depends only on rates and prepayments. A prepayment is a row of the schedule that is due on
//! the day of the prepayment. Payments go to the oldest rows first, so that row is in arrears if an earlier repayment is reversed.

use jiff::civil::Date;

use super::agreement::LoanAgreement;
use super::state::LoanState;
use crate::end_of_day::ProcessingError;
use crate::rules::loan::allocation::{AmountDue, share_oldest_first};
use crate::rules::{Interest, PostedRates};

/// A posted repayment, in minor units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repayment {
    /// The day on which the repayment takes effect for the loan's arrears and penalty interest.
    pub value_on: Date,
    /// The part of the repayment that paid penalty interest, in minor units.
    pub penalty_minor: i64,
    /// The part of the repayment that paid contractual interest, in minor units.
    pub interest_minor: i64,
    /// The part of the repayment that paid principal, in minor units.
    pub principal_minor: i64,
}

/// A loan as recomputed from its repayments by value date, for example after a backdated credit to its repayment
/// account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayedLoan {
    /// The recomputed state on the open day. The posted totals are left unchanged, so the next end of day posts the
    /// difference.
    pub state: LoanState,
    /// The amounts that the recomputation has collected from the repayment account, grouped by the day of collection.
    pub collections: Vec<(Date, Vec<AmountDue>)>,
}

impl ReplayedLoan {
    /// True if the replay is better for the borrower than `actual`: less penalty interest has accrued, and at least as
    /// much principal and interest is repaid.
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

/// A term loan with its posted repayments.
#[derive(Debug, Clone, Copy)]
pub struct LoanHistory<'a> {
    /// Contract terms.
    pub agreement: &'a LoanAgreement,
    /// The loan's current state, as of the open business day, before any recomputation.
    pub state: &'a LoanState,
    /// Repayments and prepayments that are not reversed.
    pub repayments: &'a [Repayment],
}

/// Recomputes the collections of the loans that share one repayment account, after that account received a credit with
/// the earlier value date `since`.
///
/// `available(day, refunded)` must return the total that could have been collected by `day` if the repayments in
/// `refunded` were reversed first.
///
/// The result has one element per loan. For `Some`, the caller reverses the loan's repayments from `since` on, and
/// posts the new collections. `None` means that the loan stays unchanged, because the borrower would not gain.
pub fn recollect(
    loans: &[LoanHistory<'_>],
    since: Date,
    available: impl Fn(Date, &[Repayment]) -> i64,
    posted: &PostedRates,
) -> Result<Vec<Option<ReplayedLoan>>, ProcessingError> {
    let mut chosen: Vec<usize> = (0..loans.len()).collect();
    loop {
        let histories: Vec<LoanHistory<'_>> = chosen.iter().map(|index| loans[*index]).collect();
        let repayments = histories.iter().flat_map(|loan| loan.repayments).copied();
        let refunded: Vec<Repayment> = repayments
            .filter(|repayment| repayment.value_on >= since)
            .collect();
        let replayed = replay_together(&histories, since, |day| available(day, &refunded), posted)?;

        // A loan that does not improve keeps its repayments. That changes the funds left for the other loans, so they
        // must be replayed again.
        let unimproved = replayed
            .iter()
            .zip(&histories)
            .rposition(|(new, old)| !new.improves_on(old.state));
        if let Some(position) = unimproved {
            chosen.remove(position);
            continue;
        }

        let mut results = vec![None; loans.len()];
        for (index, loan) in chosen.into_iter().zip(replayed) {
            results[index] = Some(loan);
        }
        return Ok(results);
    }
}

/// Recomputes day by day the loans that share a repayment account, and returns one result per loan. Repayments before
/// `since` are kept. From that day on, the loans share `available(day)`, the total that could have been collected by
/// that day, oldest due date first.
fn replay_together(
    loans: &[LoanHistory<'_>],
    since: Date,
    available: impl Fn(Date) -> i64,
    posted: &PostedRates,
) -> Result<Vec<ReplayedLoan>, ProcessingError> {
    let mut replays = Vec::with_capacity(loans.len());
    for loan in loans {
        let state = loan.state.rewound(loan.agreement)?;
        replays.push(ReplayedLoan {
            state,
            collections: Vec::new(),
        });
    }

    let first_days: Vec<Date> = replays.iter().map(|replay| replay.state.until).collect();
    let mut collected_minor = 0_i64;
    let mut next_day = first_days.iter().copied().min();
    while let Some(day) = next_day {
        let mut owed = vec![Vec::new(); loans.len()];
        for (index, (replay, loan)) in replays.iter_mut().zip(loans).enumerate() {
            if replay.state.until != day {
                continue;
            }

            replay.state.begin_day(loan.agreement, day)?;
            for repayment in loan.repayments {
                if repayment.value_on < since && repayment.value_on.max(first_days[index]) == day {
                    replay.state.apply_oldest_first(repayment)?;
                }
            }
            owed[index] = replay.state.amounts_due(day)?;
        }

        let is_collecting = day >= since && owed.iter().any(|amounts| !amounts.is_empty());
        let funds_minor = if is_collecting {
            available(day).saturating_sub(collected_minor)
        } else {
            0
        };
        let shares = share_oldest_first(funds_minor, &owed);
        for ((replay, loan), share_minor) in replays.iter_mut().zip(loans).zip(shares) {
            if share_minor > 0 {
                let allocation = replay.state.pay(loan.agreement, day, share_minor)?;
                replay.collections.push((day, allocation.paid));
                collected_minor += share_minor;
            }

            if replay.state.until == day && day < loan.state.until {
                replay
                    .state
                    .end_day(loan.agreement.on(day, posted)?.as_ref(), day)?;
            }
        }

        let positions = replays.iter().map(|replay| replay.state.until);
        next_day = positions.filter(|until| *until > day).min();
    }

    // If the replay has removed penalty interest that was waived, reduce the waiver too. The excess would otherwise
    // cancel future penalty interest.
    for ReplayedLoan { state, .. } in &mut replays {
        let excess_minor = -state.unpaid_penalty_minor(state.penalty)?;
        state.penalty_waived_minor -= excess_minor.min(state.penalty_waived_minor).max(0);
    }

    Ok(replays)
}

impl LoanState {
    /// Returns the state on the open day if only the given repayments had been made.
    ///
    /// Fails for revolving credit, whose bills depend on its repayments, and if a repayment exceeds the schedule.
    pub fn replay(
        &self,
        agreement: &LoanAgreement,
        repayments: &[Repayment],
        posted: &PostedRates,
    ) -> Result<Self, ProcessingError> {
        let history = LoanHistory {
            agreement,
            state: self,
            repayments,
        };
        let replayed = replay_together(&[history], Date::MAX, |_| 0, posted)?.pop();
        replayed
            .map(|loan| loan.state)
            .ok_or(ProcessingError::OutOfRange)
    }

    /// Returns the loan's state with all payments removed, set back to the first day on which an amount can be due.
    /// Fails for revolving credit.
    fn rewound(&self, agreement: &LoanAgreement) -> Result<Self, ProcessingError> {
        if self.credit.is_some() {
            return Err(ProcessingError::ProductMismatch);
        }

        // Penalty interest from before the import comes from the legacy system and cannot be recomputed.
        let takeover = agreement.takeover;
        let first_due = self
            .dues
            .iter()
            .map(|due| due.payable)
            .fold(self.until, Date::min);
        let mut state = Self {
            until: takeover.map_or(first_due, |takeover| takeover.on),
            penalty: Interest::from_minor(takeover.map_or(0, |takeover| takeover.penalty_minor)),
            penalty_paid_minor: 0,
            ..self.clone()
        };

        for due in &mut state.dues {
            due.principal_paid_minor = 0;
            due.interest_paid_minor = 0;
            due.in_grace = Interest::ZERO;
        }

        Ok(state)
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
