//! State machine of a unit's business day.
//!
//! Closing a day takes many transactions, must survive crashes, and must not stop customers from posting. So the
//! cut-off first opens the next day, and the previous day then closes in steps:
//!
//! ```text
//! open -> cut-off -> loans -> deposits -> receivables -> dormancy -> trial balance -> closed
//! ```
//!
//! At most one day is closing at a time. Each transition is persisted by compare-and-set in the same transaction as its
//! effects.
//!
//! For example, unit-1 cuts off 20 June at 23:00. A transfer of 100 yuan at 23:01 is booked on 21 June, while the
//! workers still accrue the interest of 20 June. If a worker crashes at 23:02, its range continues after the stored
//! cursor. 20 June is closed once all four steps are complete and the trial balance balances.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::account_number::AccountNumber;
use crate::general_ledger::TrialBalance;
use crate::general_ledger::trial_balance::Imbalance;

/// Maximum number of account ranges processed in parallel per step.
pub const RANGES_MAX: usize = 256;

/// End-of-day steps, in execution order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Loan collection, accrual and classification. Runs first because it debits deposits.
    Loans,
    /// The end-of-day step that accrues and settles interest on deposits.
    Deposits,
    /// Charges scheduled fees, and collects what customers owe the bank. Follows the interest step, because taking back
    /// overpaid interest can create such a debt.
    Receivables,
    /// Marks inactive accounts dormant, and suspends customers whose identity documents have expired. Runs last because
    /// it prevents further debits.
    Dormancy,
}

impl Step {
    /// All steps in order. The trial balance check follows them.
    pub const ALL: [Self; 4] = [
        Self::Loans,
        Self::Deposits,
        Self::Receivables,
        Self::Dormancy,
    ];
}

/// A range of account numbers that one end-of-day step processes in order, with the progress made so far. Different
/// ranges are processed in parallel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Range {
    /// The account number after which the range begins; `None` if the range begins with the first account.
    pub after: Option<AccountNumber>,
    /// The highest account number in the range; `None` if the range extends to the last account.
    pub through: Option<AccountNumber>,
    /// The last processed account, after which the work continues; `None` if no account has been processed yet.
    pub cursor: Option<AccountNumber>,
    /// Whether the end-of-day step has processed all accounts of this range.
    pub done: bool,
}

/// Identifies the next slice of an end-of-day step: a batch of accounts in `(after, through]` that is processed in one
/// transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SliceId {
    /// The day being closed.
    pub day: Date,
    /// The end-of-day step for which the batch of accounts is processed.
    pub step: Step,
    /// The index of the step's account range to which this batch belongs.
    pub range: usize,
    /// The account number after which the batch begins; `None` if the batch begins with the unit's first account.
    pub after: Option<AccountNumber>,
    /// The highest account number that the batch may include; `None` if there is no upper bound.
    pub through: Option<AccountNumber>,
}

/// How far one batch (slice) of end-of-day processing got in its range of accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SliceExtent {
    /// The batch processed the accounts up to and including this one. The range may have more accounts.
    Account(AccountNumber),
    /// The batch reached the end of its range, so the range has no accounts left for this step.
    End,
}

/// How far a unit has got in closing its previous business day: no day is closing, a [`Step`] is due or running, or
/// only the trial balance remains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// No end-of-day processing is in progress: the unit has no earlier business day left to close.
    Open,
    /// The given end-of-day step is the next to run, but has not started.
    Due(Step),
    /// The given end-of-day step has started, and some of its account ranges are not complete.
    Running(Step),
    /// All steps are complete; the trial balance check is pending.
    TrialBalance,
}

/// The state of a unit's business day: the open booking date, and the progress of the previous day's end-of-day
/// processing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UnitDay {
    /// The current booking date.
    open: Date,
    /// Progress of the previous day's close, until it completes.
    closing: Option<Closing>,
}

/// An end-of-day run in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Closing {
    /// Current or next step; `None` once all are complete.
    step: Option<Step>,
    /// The ranges of account numbers into which the current step is divided, with their progress. The list is empty
    /// until the step starts.
    ranges: Vec<Range>,
}

/// The reason why a unit's business day or its end-of-day processing cannot advance as requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DayError {
    /// The cut-off is refused because end-of-day processing of the previous day, the given date, has not finished.
    #[error("{0} is still closing; retry the cut-off after it completes")]
    StillClosing(Date),
    /// The cut-off is refused because the open business day is later than the calendar date.
    #[error("cannot cut off future business day {open}: today is {today}")]
    Ahead {
        /// The open business day that was to be cut off.
        open: Date,
        /// Current calendar date.
        today: Date,
    },
    /// The cut-off is refused because the given date is the last date that can be represented.
    #[error("there is no day after {0}")]
    EndOfCalendar(Date),
    /// The requested change of the business day is not allowed in the given phase of end-of-day processing, which is
    /// the unit's current phase.
    #[error("transition is not allowed in phase {0:?}")]
    WrongPhase(Phase),
    /// The account numbers that divide an end-of-day step into ranges are not strictly increasing, or form more than
    /// `RANGES_MAX` ranges.
    #[error("range boundaries must be strictly increasing and form at most {RANGES_MAX} ranges")]
    InvalidRanges,
    /// The batch of accounts (slice) is not the next one of its range: another worker has already applied it, or it
    /// belongs to another day or step.
    #[error("stale slice: it was already applied or belongs to another day")]
    Stale,
    /// The cursor did not advance or left its range.
    #[error("the cursor is outside the slice's range")]
    CursorOutOfRange,
    /// The trial balance is unbalanced, so the day cannot close.
    #[error("the trial balance has {} imbalances by branch and currency", .0.len())]
    Unbalanced(Vec<Imbalance>),
}

impl UnitDay {
    /// Opens a unit's first business day.
    pub fn begin(open: Date) -> Self {
        Self {
            open,
            closing: None,
        }
    }

    /// Returns the open business day, which is the booking date of new postings.
    pub fn open(&self) -> Date {
        self.open
    }

    /// Returns the day whose end-of-day processing is in progress, and on which end-of-day postings are booked; `None`
    /// if no day is being closed.
    pub fn closing(&self) -> Option<Date> {
        self.closing
            .as_ref()
            .and_then(|_| self.open.yesterday().ok())
    }

    /// Returns how far end-of-day processing of the previous day has come, or `Phase::Open` if no day is being closed.
    pub fn phase(&self) -> Phase {
        match &self.closing {
            None => Phase::Open,
            Some(Closing { step: None, .. }) => Phase::TrialBalance,
            Some(Closing {
                step: Some(step),
                ranges,
            }) if ranges.is_empty() => Phase::Due(*step),
            Some(Closing {
                step: Some(step), ..
            }) => Phase::Running(*step),
        }
    }

    /// Opens the next business day, begins closing the current one, and returns the day that was cut off. Fails if the
    /// previous day is still closing, or if the open day is later than `today`, the calendar date.
    pub fn cut_off(&mut self, today: Date) -> Result<Date, DayError> {
        if let Some(day) = self.closing() {
            return Err(DayError::StillClosing(day));
        }

        if self.open > today {
            return Err(DayError::Ahead {
                open: self.open,
                today,
            });
        }

        let day = self.open;
        self.open = day.tomorrow().map_err(|_| DayError::EndOfCalendar(day))?;
        self.closing = Some(Closing {
            step: Step::ALL.first().copied(),
            ranges: Vec::new(),
        });
        Ok(day)
    }

    /// Starts the next end-of-day step, and splits the accounts at `boundaries` into ranges that can be processed in
    /// parallel. Fails if `step` is not due, or if the boundaries are too many or not strictly increasing.
    pub fn start(&mut self, step: Step, boundaries: &[AccountNumber]) -> Result<(), DayError> {
        let phase = self.phase();
        let closing = self.closing.as_mut().ok_or(DayError::WrongPhase(phase))?;
        if phase != Phase::Due(step) {
            return Err(DayError::WrongPhase(phase));
        }
        if boundaries.len() >= RANGES_MAX || !boundaries.is_sorted_by(|left, right| left < right) {
            return Err(DayError::InvalidRanges);
        }

        let afters = std::iter::once(None).chain(boundaries.iter().copied().map(Some));
        let throughs = boundaries.iter().copied().map(Some).chain([None]);
        let range = |(after, through)| Range {
            after,
            through,
            cursor: None,
            done: false,
        };
        closing.ranges = afters.zip(throughs).map(range).collect();

        Ok(())
    }

    /// Returns the account ranges of the running end-of-day step, with their progress; empty if no step is running.
    pub fn ranges(&self) -> &[Range] {
        self.closing.as_ref().map_or(&[], |closing| &closing.ranges)
    }

    /// Returns the bounds of the next batch of accounts to process in the range with this index; `None` if the range is
    /// complete or no end-of-day step is running.
    pub fn next_slice(&self, range: usize) -> Option<SliceId> {
        let day = self.closing()?;
        let closing = self.closing.as_ref()?;
        let step = closing.step?;
        let now = closing.ranges.get(range)?;
        let after = now.cursor.or(now.after);
        (!now.done).then_some(SliceId {
            day,
            step,
            range,
            after,
            through: now.through,
        })
    }

    /// Moves the cursor of the slice's range past the processed accounts, and ends the step when all ranges are
    /// complete. Persist the new state in the slice's transaction, and roll that transaction back on an error.
    pub fn advance(&mut self, slice: SliceId, extent: SliceExtent) -> Result<(), DayError> {
        if self.next_slice(slice.range) != Some(slice) {
            return Err(DayError::Stale);
        }

        let closing = self.closing.as_mut().ok_or(DayError::Stale)?;
        let range = closing.ranges.get_mut(slice.range).ok_or(DayError::Stale)?;
        match extent {
            SliceExtent::End => range.done = true,
            SliceExtent::Account(account) => {
                let beyond = slice.through.is_some_and(|through| account > through);
                if Some(account) <= slice.after || beyond {
                    return Err(DayError::CursorOutOfRange);
                }
                range.cursor = Some(account);
            }
        }

        if closing.ranges.iter().all(|range| range.done) {
            closing.step = Step::ALL
                .into_iter()
                .find(|step| Some(*step) > closing.step);
            closing.ranges.clear();
        }

        Ok(())
    }

    /// Completes the end-of-day run, and returns the day that is now closed. Fails if a step is unfinished or the trial
    /// balance is unbalanced.
    pub fn close(&mut self, trial: &TrialBalance) -> Result<Date, DayError> {
        let phase = self.phase();
        if phase != Phase::TrialBalance {
            return Err(DayError::WrongPhase(phase));
        }

        let day = self.closing().ok_or(DayError::WrongPhase(phase))?;
        let imbalances = trial.imbalances();
        if !imbalances.is_empty() {
            return Err(DayError::Unbalanced(imbalances));
        }

        self.closing = None;
        Ok(day)
    }
}
