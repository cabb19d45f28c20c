//! Persisted loan state and its transitions: payments, billing, accrual and classification.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use super::agreement::LoanAgreement;
use crate::end_of_day::ProcessingError;
use crate::money::{Currency, Money};
use crate::rules::calendar::{BusinessDays, tomorrow};
use crate::rules::loan::allocation::{Allocation, AmountDue, DebtComponent, total_minor};
use crate::rules::loan::classification::{RiskClass, RiskTables};
use crate::rules::loan::floating::reprice;
use crate::rules::loan::overdue::{Arrears, days_overdue};
use crate::rules::loan::prepayment::PrepaymentTerms;
use crate::rules::loan::schedule::Instalment;
use crate::rules::{Accrual, Interest, Opening, PostedRates, RuleError};

/// An instalment and its payment status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InstalmentState {
    /// The scheduled instalment, identified by its number.
    pub instalment: Instalment,
    /// The day on which the instalment must be paid: its contractual due date, moved to a business day if the loan's
    /// terms say so.
    pub payable: Date,
    /// The part of the instalment's principal that has been paid so far, in minor units.
    pub principal_paid_minor: i64,
    /// The part of the instalment's interest that has been paid so far, in minor units.
    pub interest_paid_minor: i64,
    /// Penalty interest that has accrued during the grace period. It is charged only if the instalment is still unpaid
    /// when the grace period ends.
    pub in_grace: Interest,
}

/// Cumulative general ledger amounts of a loan, excluding principal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PostedTotals {
    /// The total interest income booked for the loan so far, in minor units.
    pub interest_minor: i64,
    /// The total penalty interest income booked for the loan so far, in minor units.
    pub penalty_minor: i64,
    /// The allowance for losses that is currently booked for the loan, in minor units.
    pub provision_minor: i64,
}

/// What the bank stores about a loan from one day to the next: its instalments and their payments, penalty interest,
/// risk class and booked totals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoanState {
    /// The first day for which end-of-day processing has not yet processed the loan.
    pub until: Date,
    /// Instalments, oldest first.
    pub dues: Vec<InstalmentState>,
    /// The penalty interest accrued so far, unrounded, including what is paid or waived. Penalty interest that is still
    /// deferred by a grace period is excluded.
    pub penalty: Interest,
    /// The total penalty interest that the borrower has paid, in minor units.
    pub penalty_paid_minor: i64,
    /// Penalty interest that the bank has waived.
    #[serde(default)]
    pub penalty_waived_minor: i64,
    /// The interest income, penalty interest income and loss allowance that are already booked in the general ledger
    /// for this loan.
    pub booked: PostedTotals,
    /// The loan's risk class, from normal to loss, as determined by the days overdue.
    pub class: RiskClass,
    /// The drawn balance of revolving credit; `None` for a term loan. Monthly bills are stored in `dues`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credit: Option<RevolvingBalance>,
    /// Set once the loan is written off. The schedule and the penalty interest then keep the values of that day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_off: Option<WriteOff>,
}

/// The off-balance-sheet record of a written-off loan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WriteOff {
    /// Day of the write-off.
    pub on: Date,
    /// The amounts that the borrower has paid since the write-off.
    pub recovered: Debt,
}

/// An amount of debt by component, in minor units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Debt {
    /// The part of the debt that is principal, in minor units.
    pub principal_minor: i64,
    /// Contractual interest.
    pub interest_minor: i64,
    /// Penalty interest.
    pub penalty_minor: i64,
}

impl Debt {
    /// Adds up the amounts due into principal, interest and penalty interest. Fees count as penalty interest.
    pub fn of(amounts: &[AmountDue]) -> Self {
        let mut debt = Self::default();
        debt.add(amounts);
        debt
    }

    pub(super) fn add(&mut self, amounts: &[AmountDue]) {
        for amount in amounts {
            let sum = match amount.kind {
                DebtComponent::Penalty | DebtComponent::Fee => &mut self.penalty_minor,
                DebtComponent::OverdueInterest | DebtComponent::Interest => {
                    &mut self.interest_minor
                }
                DebtComponent::OverduePrincipal | DebtComponent::Principal => {
                    &mut self.principal_minor
                }
            };
            *sum = sum.saturating_add(amount.minor);
        }
    }

    /// The sum of the components, saturating on overflow.
    pub fn total_minor(&self) -> i64 {
        self.principal_minor
            .saturating_add(self.interest_minor)
            .saturating_add(self.penalty_minor)
    }
}

/// The amount that a borrower has drawn on a revolving credit line, with the interest that has accrued since the last
/// monthly bill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevolvingBalance {
    /// The principal that is drawn and not yet repaid, in minor units, whether or not a monthly bill already includes
    /// it.
    pub minor: i64,
    /// Interest accrued since the last bill.
    pub accrual: Accrual,
}

/// The amounts that a borrower pays for repaying a loan's principal early, including the prepayment fee.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PrepaymentAmounts {
    /// The principal that the borrower repays early, in minor units.
    pub principal_minor: i64,
    /// Interest on the prepaid principal since the last due date.
    pub interest_minor: i64,
    /// The fee for repaying the principal early, in minor units.
    pub fee_minor: i64,
}

impl InstalmentState {
    fn of(instalment: Instalment) -> Self {
        Self {
            instalment,
            payable: instalment.due,
            principal_paid_minor: 0,
            interest_paid_minor: 0,
            in_grace: Interest::ZERO,
        }
    }

    fn principal_open(&self) -> i64 {
        self.instalment.principal_minor - self.principal_paid_minor
    }

    fn interest_open(&self) -> i64 {
        self.instalment.interest_minor - self.interest_paid_minor
    }

    pub(super) fn is_open(&self) -> bool {
        self.principal_open() > 0 || self.interest_open() > 0
    }

    /// True if the instalment is payable, or the instalment's period has ended, by `day`.
    fn is_past(&self, day: Date) -> bool {
        self.instalment.due <= day || self.payable <= day
    }

    fn arrears(&self) -> Arrears {
        Arrears {
            due: self.payable,
            principal_minor: self.principal_open(),
            interest_minor: self.interest_open(),
        }
    }

    /// Returns how much of the instalment's interest has accrued by the end of `day`, in minor units and rounded half
    /// up. The interest is spread evenly over the days of the instalment's period.
    pub fn earned(&self, day: Date) -> Result<i64, RuleError> {
        let Instalment {
            from,
            due,
            interest_minor,
            ..
        } = self.instalment;
        let days = |to: Date| i128::from((to - from).get_days());
        let elapsed = days(tomorrow(day)?);
        let all = days(due);
        if elapsed >= all {
            return Ok(interest_minor);
        }

        let twice = i128::from(interest_minor) * elapsed.max(0) * 2 + all;
        i64::try_from(twice.div_euclid(all * 2)).map_err(|_| RuleError::OutOfRange)
    }
}

impl LoanState {
    /// Creates the state of a term loan disbursed on `on`.
    pub fn term_loan(on: Date, schedule: &[Instalment]) -> Self {
        Self {
            until: on,
            dues: schedule.iter().copied().map(InstalmentState::of).collect(),
            penalty: Interest::ZERO,
            penalty_paid_minor: 0,
            penalty_waived_minor: 0,
            booked: PostedTotals::default(),
            class: RiskClass::Normal,
            credit: None,
            write_off: None,
        }
    }

    /// Creates the state of a credit line opened on `on`.
    pub fn credit_line(on: Date, currency: Currency) -> Self {
        let drawn = RevolvingBalance {
            minor: 0,
            accrual: Accrual::start(on, currency),
        };
        Self {
            credit: Some(drawn),
            ..Self::term_loan(on, &[])
        }
    }

    /// Returns the outstanding principal. For a written-off loan, this is the principal that was written off.
    pub fn outstanding_minor(&self) -> Result<i64, RuleError> {
        match &self.credit {
            Some(drawn) => Ok(drawn.minor),
            None => self.instalments_open(),
        }
    }

    /// True if any debt remains, including unbilled interest and written-off debt.
    pub fn has_debt(&self) -> Result<bool, RuleError> {
        if self.write_off.is_some() {
            return Ok(!self.amounts_due(self.until)?.is_empty());
        }

        let unbilled = self
            .credit
            .as_ref()
            .map_or(Ok(0), |drawn| drawn.accrual.parts().exact.rounded())?;
        Ok(unbilled > 0
            || self.outstanding_minor()? > 0
            || !self.amounts_due_by(self.until, Date::MAX)?.is_empty())
    }

    fn instalments_open(&self) -> Result<i64, RuleError> {
        let mut opens = self.dues.iter().map(InstalmentState::principal_open);
        opens
            .try_fold(0_i64, i64::checked_add)
            .ok_or(RuleError::OutOfRange)
    }

    /// Returns how many days the oldest unpaid instalment is past due on `day`; 0 if nothing is overdue.
    pub fn days_overdue(&self, day: Date) -> u32 {
        let open = self.dues.iter().filter(|due| due.is_open());
        open.map(|due| days_overdue(due.payable, day))
            .max()
            .unwrap_or(0)
    }

    /// Fails if the loan is written off, or if `day` is not the first day that end-of-day processing has yet to process
    /// for the loan.
    pub(super) fn require_open_day(&self, day: Date) -> Result<(), ProcessingError> {
        if self.write_off.is_some() {
            return Err(ProcessingError::WrittenOff);
        }
        if self.until != day {
            return Err(ProcessingError::UnprocessedDays { until: self.until });
        }

        Ok(())
    }

    /// Prepares the loan for `day`: charges the deferred penalty interest of unpaid instalments whose grace period has
    /// expired. Fails if the loan is written off, or `day` is not its first unprocessed day.
    pub(super) fn begin_day(
        &mut self,
        agreement: &LoanAgreement,
        day: Date,
    ) -> Result<(), ProcessingError> {
        self.require_open_day(day)?;
        for due in &mut self.dues {
            if due.is_open() && agreement.penalty.applies(due.payable, day) {
                self.penalty = self.penalty.plus(due.in_grace)?;
                due.in_grace = Interest::ZERO;
            }
        }

        Ok(())
    }

    /// Reschedules future instalments if the floating rate changes on `day`.
    pub(super) fn reprice(
        &mut self,
        agreement: &LoanAgreement,
        day: Date,
        posted: &PostedRates,
    ) -> Result<(), ProcessingError> {
        if agreement.floating.is_none() {
            return Ok(());
        }

        let rates = agreement.rates(day, posted)?;
        let before = rates.at(day.yesterday().map_err(|_| ProcessingError::OutOfRange)?);
        if before.is_none() || before == rates.at(day) {
            return Ok(());
        }

        let (first, unpaid) = self.not_due(day);
        let rows = reprice(&agreement.terms, &rates, &unpaid, day)?;
        self.dues.truncate(first);
        self.dues.extend(rows.into_iter().map(InstalmentState::of));
        Ok(())
    }

    /// Moves the payable dates of future unpaid instalments to business days under the agreed convention, but never
    /// into a day that is already processed. Does nothing if the agreement has no convention.
    pub fn adjust_due_dates(
        &mut self,
        agreement: &LoanAgreement,
        holidays: &BusinessDays,
    ) -> Result<(), RuleError> {
        let Some(convention) = agreement.business_days else {
            return Ok(());
        };

        for due in self
            .dues
            .iter_mut()
            .filter(|due| due.payable >= self.until && due.is_open())
        {
            due.payable = holidays
                .adjust(due.instalment.due, convention)?
                .max(self.until);
        }

        Ok(())
    }

    /// Returns the index of the first future instalment, and all future instalments.
    fn not_due(&self, day: Date) -> (usize, Vec<Instalment>) {
        let first = self.dues.partition_point(|due| due.is_past(day));
        (
            first,
            self.dues
                .iter()
                .skip(first)
                .map(|due| due.instalment)
                .collect(),
        )
    }

    /// Applies a payment of `minor` to the amounts due on `day`, records it in the loan's state, and returns how it was
    /// divided and what is left over. Earlier days must be processed. A payment on a written-off loan counts as a
    /// recovery.
    pub fn pay(
        &mut self,
        agreement: &LoanAgreement,
        day: Date,
        minor: i64,
    ) -> Result<Allocation, ProcessingError> {
        if self.write_off.is_some() {
            return Ok(self.recover(minor)?);
        }

        self.begin_day(agreement, day)?;
        let allocation = agreement.order.allocate(minor, &self.amounts_due(day)?)?;
        self.apply_payments(&allocation.paid)?;
        Ok(allocation)
    }

    /// Repays revolving credit on the open day: billed amounts first, then unbilled principal.
    pub fn repay(
        &mut self,
        agreement: &LoanAgreement,
        day: Date,
        minor: i64,
    ) -> Result<Allocation, ProcessingError> {
        self.begin_day(agreement, day)?;
        let mut allocation = agreement
            .order
            .allocate(minor, &self.amounts_due_by(day, Date::MAX)?)?;
        self.apply_payments(&allocation.paid)?;
        if let Some(drawn) = &mut self.credit {
            let more = allocation.unallocated_minor.min(drawn.minor);
            if more > 0 {
                drawn.minor -= more;
                allocation.unallocated_minor -= more;
                allocation.paid.push(AmountDue {
                    instalment: None,
                    due: day,
                    kind: DebtComponent::Principal,
                    minor: more,
                });
            }
        }

        Ok(allocation)
    }

    /// Adds a drawing of `minor` to the balance of a revolving credit on the open business day. Fails while any amount
    /// is due. The credit limit is not checked here.
    pub fn draw(&mut self, day: Date, minor: i64) -> Result<(), ProcessingError> {
        self.require_open_day(day)?;
        let owed_minor = total_minor(&self.amounts_due(day)?);
        if owed_minor > 0 {
            return Err(ProcessingError::PaymentDue { owed_minor });
        }

        let drawn = self
            .credit
            .as_mut()
            .ok_or(ProcessingError::ProductMismatch)?;
        drawn.minor = drawn
            .minor
            .checked_add(minor)
            .ok_or(ProcessingError::OutOfRange)?;

        Ok(())
    }

    /// Accrues one day on the non-overdue revolving balance. On a settlement day, bills the interest and the
    /// minimum payment, due on the next settlement day.
    pub(super) fn bill(
        &mut self,
        agreement: &LoanAgreement,
        day: Date,
        posted: &PostedRates,
    ) -> Result<(), ProcessingError> {
        let Some(terms) = &agreement.credit else {
            return Ok(());
        };

        let overdue = self
            .dues
            .iter()
            .filter(|due| due.instalment.due <= day)
            .map(InstalmentState::principal_open);
        let overdue = overdue.fold(0, i64::saturating_add);
        let billed = self.instalments_open()?;
        let drawn = self
            .credit
            .as_mut()
            .ok_or(ProcessingError::ProductMismatch)?;

        let resolved = terms.interest.resolve_rates(
            posted,
            Opening {
                on: day,
                months: None,
                carried_minor: 0,
            },
            day,
            day,
        )?;

        let currency = drawn.accrual.currency();
        let next = tomorrow(day)?;
        drawn
            .accrual
            .advance(next, Money::new(drawn.minor - overdue, currency), &resolved)?;

        let settlement = terms.interest.settlement;
        if settlement.next(day)? != Some(day) {
            return Ok(());
        }

        let due = settlement.next(next)?.ok_or(ProcessingError::OutOfRange)?;
        let settled = drawn.accrual.settle(day, &resolved)?;
        let opening_minor = drawn.minor - billed;
        let principal_minor = terms
            .minimum_payment
            .compute(opening_minor)?
            .min(opening_minor)
            .max(0);

        // Billed interest is floored at zero.
        let interest_minor = settled.interest.minor.max(0);
        if principal_minor + interest_minor > 0 {
            let number = self.dues.last().map_or(0, |due| due.instalment.number) + 1;
            let days = (due - next).get_days();
            let from = next;
            self.dues.push(InstalmentState::of(Instalment {
                number,
                from,
                due,
                days,
                opening_minor,
                principal_minor,
                interest_minor,
            }));
        }

        Ok(())
    }

    /// Prepays `minor` (`None` for all) on the open day, records it as a paid instalment and reschedules the
    /// rest. Fails if amounts are due or earlier days are unprocessed.
    pub fn prepay(
        &mut self,
        agreement: &LoanAgreement,
        (early, drawn): (&PrepaymentTerms, Date),
        on: Date,
        minor: Option<i64>,
        posted: &PostedRates,
    ) -> Result<PrepaymentAmounts, ProcessingError> {
        self.begin_day(agreement, on)?;
        let owed_minor = total_minor(&self.amounts_due(on)?);
        if owed_minor > 0 {
            return Err(ProcessingError::PaymentDue { owed_minor });
        }

        let moved = self
            .dues
            .iter()
            .map(|due| (due.instalment.due, due.payable));
        if let Some((due, payable)) = moved
            .clone()
            .find(|(due, payable)| (*due <= on) != (*payable <= on))
        {
            return Err(ProcessingError::DueDateAdjusted {
                until: due.max(payable),
            });
        }

        let (first, unpaid) = self.not_due(on);
        let all = unpaid.first().map_or(0, |current| current.opening_minor);
        let principal_minor = minor.unwrap_or(all);

        // The open day's rate is not final yet.
        let rates = agreement.rates(
            on.yesterday().map_err(|_| ProcessingError::OutOfRange)?,
            posted,
        )?;
        let result = early.repay(
            &agreement.terms,
            &rates,
            drawn,
            &unpaid,
            on,
            principal_minor,
        )?;

        self.dues.truncate(first);
        if let Some(current) = unpaid.first() {
            let repaid = Instalment {
                due: on,
                days: (on - current.from).get_days(),
                principal_minor,
                interest_minor: result.interest_minor,
                ..*current
            };
            self.dues.push(InstalmentState {
                principal_paid_minor: principal_minor,
                interest_paid_minor: result.interest_minor,
                ..InstalmentState::of(repaid)
            });
        }

        let later = result.remaining.iter().map(|row| Instalment {
            number: row.number + 1,
            ..*row
        });
        self.dues.extend(later.map(InstalmentState::of));
        Ok(PrepaymentAmounts {
            principal_minor,
            interest_minor: result.interest_minor,
            fee_minor: result.fee_minor,
        })
    }

    /// Returns the amounts due on `day`. Penalty interest is one item, dated like the oldest arrears. All debt of a
    /// written-off loan is due.
    pub fn amounts_due(&self, day: Date) -> Result<Vec<AmountDue>, RuleError> {
        match &self.write_off {
            Some(write_off) => self.unrecovered(write_off),
            None => self.amounts_due_by(day, day),
        }
    }

    /// Returns the part of `accrued` penalty interest that is neither paid nor waived.
    pub(super) fn unpaid_penalty_minor(&self, accrued: Interest) -> Result<i64, RuleError> {
        let unpaid = accrued.rounded()?.checked_sub(self.penalty_paid_minor);
        let unpaid = unpaid.and_then(|minor| minor.checked_sub(self.penalty_waived_minor));
        unpaid.ok_or(RuleError::OutOfRange)
    }

    /// Returns the unpaid interest and principal of the instalments that are payable through `until`, and the unpaid
    /// penalty interest. An instalment counts as overdue if it was payable before `day`.
    pub(super) fn amounts_due_by(
        &self,
        day: Date,
        until: Date,
    ) -> Result<Vec<AmountDue>, RuleError> {
        let mut owed = Vec::new();
        let fallen_due = self
            .dues
            .iter()
            .filter(|due| due.payable <= until && due.is_open());
        for open in fallen_due {
            let instalment = Some(open.instalment.number);
            let due = open.instalment.due;
            let (interest, principal) = if open.payable < day {
                (
                    DebtComponent::OverdueInterest,
                    DebtComponent::OverduePrincipal,
                )
            } else {
                (DebtComponent::Interest, DebtComponent::Principal)
            };
            owed.push(AmountDue {
                instalment,
                due,
                kind: interest,
                minor: open.interest_open(),
            });
            owed.push(AmountDue {
                instalment,
                due,
                kind: principal,
                minor: open.principal_open(),
            });
        }

        let minor = self.unpaid_penalty_minor(self.penalty)?;
        let due = owed.first().map_or(day, |owed| owed.due);
        owed.push(AmountDue {
            instalment: None,
            due,
            kind: DebtComponent::Penalty,
            minor,
        });
        owed.retain(|owed| owed.minor > 0);

        Ok(owed)
    }

    /// Adds the parts of a payment to the paid amounts of their instalments and of the penalty interest. Paid principal
    /// also lowers the balance of revolving credit.
    fn apply_payments(&mut self, paid: &[AmountDue]) -> Result<(), ProcessingError> {
        for paid in paid {
            let due = self
                .dues
                .iter_mut()
                .find(|due| Some(due.instalment.number) == paid.instalment);
            let sum = match (paid.kind, due) {
                (DebtComponent::Penalty | DebtComponent::Fee, _) => &mut self.penalty_paid_minor,
                (DebtComponent::OverdueInterest | DebtComponent::Interest, Some(due)) => {
                    &mut due.interest_paid_minor
                }
                (DebtComponent::OverduePrincipal | DebtComponent::Principal, Some(due)) => {
                    &mut due.principal_paid_minor
                }
                (_, None) => return Err(ProcessingError::OutOfRange),
            };

            *sum = sum
                .checked_add(paid.minor)
                .ok_or(ProcessingError::OutOfRange)?;
            if let (DebtComponent::OverduePrincipal | DebtComponent::Principal, Some(drawn)) =
                (paid.kind, &mut self.credit)
            {
                drawn.minor -= paid.minor;
            }
        }
        Ok(())
    }

    /// Accrues one day of penalty interest and marks `day` as processed.
    pub(super) fn end_day(
        &mut self,
        agreement: &LoanAgreement,
        day: Date,
    ) -> Result<(), RuleError> {
        let to = tomorrow(day)?;
        for due in self.dues.iter_mut().filter(|due| due.payable <= day) {
            if !due.is_open() {
                due.in_grace = Interest::ZERO;
                continue;
            }

            let cost = agreement
                .penalty
                .penalty(&due.arrears(), agreement.terms.rate, day, to)?;
            let cost = cost.on_principal.plus(cost.on_interest)?;
            let chargeable = agreement.penalty.applies(due.payable, day);
            let sum = if chargeable {
                &mut self.penalty
            } else {
                &mut due.in_grace
            };
            *sum = sum.plus(cost)?;
        }

        self.until = to;
        Ok(())
    }

    /// Returns all contractual interest that the loan has accrued by the end of `day`, paid or not, in minor units.
    fn earned(
        &self,
        agreement: &LoanAgreement,
        day: Date,
        posted: &PostedRates,
    ) -> Result<i64, RuleError> {
        let sum = |sum: i64, minor: i64| sum.checked_add(minor).ok_or(RuleError::OutOfRange);
        let (Some(terms), Some(drawn)) = (&agreement.credit, &self.credit) else {
            return self
                .dues
                .iter()
                .try_fold(0, |all, due| sum(all, due.earned(day)?));
        };

        // Billed interest is fully accrued.
        let billed = self
            .dues
            .iter()
            .try_fold(0, |all, due| sum(all, due.instalment.interest_minor))?;
        let resolved = terms.interest.resolve_rates(
            posted,
            Opening {
                on: day,
                months: None,
                carried_minor: 0,
            },
            day,
            day,
        )?;

        sum(
            billed,
            drawn.accrual.value(day, &resolved)?.rounded()?.max(0),
        )
    }

    /// Sets the loan's risk class from its days overdue, and updates the interest income, penalty income and loss
    /// allowance that the general ledger should show. If the loan is overdue for longer than `risk` allows, only paid
    /// interest counts as income.
    pub(super) fn assess(
        &mut self,
        agreement: &LoanAgreement,
        day: Date,
        risk: &RiskTables,
        posted: &PostedRates,
    ) -> Result<(), RuleError> {
        let overdue = self.days_overdue(day);
        self.class = risk.classes.class(overdue);

        let mut paid = self.dues.iter().map(|due| due.interest_paid_minor);
        let interest_paid = paid
            .try_fold(0_i64, i64::checked_add)
            .ok_or(RuleError::OutOfRange)?;
        let mut interest = interest_paid;
        let mut penalty = self.penalty_paid_minor;
        if overdue <= risk.suspended_after_days {
            interest = interest.max(self.earned(agreement, day, posted)?);
            penalty = penalty.max(
                self.penalty
                    .rounded()?
                    .saturating_sub(self.penalty_waived_minor),
            );
        }

        let provision_minor = risk
            .provisions
            .provision(self.class, self.outstanding_minor()?)?;
        self.booked = PostedTotals {
            interest_minor: interest,
            penalty_minor: penalty,
            provision_minor,
        };

        Ok(())
    }
}
