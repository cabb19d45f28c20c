//! The debt of a written-off loan, and its recovery.
//!
//! A write-off removes a loan from the balance sheet, but the borrower still owes the principal, and the interest and penalty interest
//! that had accrued before that day. Nothing accrues afterwards. A recovery pays principal first, so that no income is recognized
//! while a loss remains.

use super::state::{Debt, LoanState, WriteOff};
use crate::end_of_day::ProcessingError;
use crate::rules::RuleError;
use crate::rules::loan::allocation::{
    Allocation, AllocationOrder, AmountDue, DebtComponent, Sequence,
};

impl LoanState {
    /// Returns the interest of revolving credit that has accrued since the last bill, in minor units; 0 for a term loan.
    pub(super) fn unbilled_interest_minor(&self) -> Result<i64, RuleError> {
        match &self.credit {
            Some(drawn) => Ok(drawn.accrual.parts().exact.rounded()?.max(0)),
            None => Ok(0),
        }
    }

    /// Returns the principal, interest and penalty interest that the borrower owed at the write-off, without
    /// subtracting what was repaid afterwards.
    fn written_off_debt(&self, write_off: &WriteOff) -> Result<Debt, RuleError> {
        let last_accrued = write_off
            .on
            .yesterday()
            .map_err(|_| RuleError::OutOfRange)?;
        let mut interest_minor = self.unbilled_interest_minor()?;
        let mut penalty = self.penalty;
        for due in &self.dues {
            // A bill of revolving credit is for interest that has already accrued.
            let earned_minor = match self.credit {
                Some(_) => due.instalment.interest_minor,
                None => due.earned(last_accrued)?,
            };
            interest_minor = interest_minor.saturating_add(earned_minor - due.interest_paid_minor);

            if due.is_open() {
                penalty = penalty.plus(due.in_grace)?;
            }
        }

        Ok(Debt {
            principal_minor: self.outstanding_minor()?,
            interest_minor: interest_minor.max(0),
            penalty_minor: self.unpaid_penalty_minor(penalty)?.max(0),
        })
    }

    /// Returns the written-off debt that is not yet recovered, by component. Each amount has the due date of the oldest
    /// unpaid instalment.
    pub(super) fn unrecovered(&self, write_off: &WriteOff) -> Result<Vec<AmountDue>, RuleError> {
        let debt = self.written_off_debt(write_off)?;
        let recovered = write_off.recovered;
        let oldest = self.dues.iter().find(|due| due.is_open());
        let due = oldest.map_or(write_off.on, |due| due.instalment.due);

        let components = [
            (
                DebtComponent::OverduePrincipal,
                debt.principal_minor - recovered.principal_minor,
            ),
            (
                DebtComponent::OverdueInterest,
                debt.interest_minor - recovered.interest_minor,
            ),
            (
                DebtComponent::Penalty,
                debt.penalty_minor - recovered.penalty_minor,
            ),
        ];
        let unpaid = components.into_iter().filter(|(_, minor)| *minor > 0);
        Ok(unpaid
            .map(|(kind, minor)| AmountDue {
                instalment: None,
                due,
                kind,
                minor,
            })
            .collect())
    }

    /// Applies a payment of `minor` to a written-off loan, principal first, and adds it to the recovered amounts.
    /// Returns how the payment was divided.
    pub(super) fn recover(&mut self, minor: i64) -> Result<Allocation, RuleError> {
        let order = AllocationOrder {
            kinds: DebtComponent::ALL.into_iter().rev().collect(),
            sequence: Sequence::KindFirst,
        };
        let allocation = order.allocate(minor, &self.amounts_due(self.until)?)?;
        if let Some(write_off) = &mut self.write_off {
            write_off.recovered.add(&allocation.paid);
        }

        Ok(allocation)
    }

    /// Reverses a payment on written-off debt, so that the amount is owed again. Fails unless the loan is written off
    /// and at least that much has been recovered.
    pub fn reverse_recovery(&mut self, reversed: Debt) -> Result<(), ProcessingError> {
        let write_off = self
            .write_off
            .as_mut()
            .ok_or(ProcessingError::ProductMismatch)?;
        let less = |recovered_minor: i64, reversed_minor: i64| {
            let left = recovered_minor.checked_sub(reversed_minor);
            left.filter(|minor| *minor >= 0)
                .ok_or(ProcessingError::OutOfRange)
        };

        let recovered = write_off.recovered;
        write_off.recovered = Debt {
            principal_minor: less(recovered.principal_minor, reversed.principal_minor)?,
            interest_minor: less(recovered.interest_minor, reversed.interest_minor)?,
            penalty_minor: less(recovered.penalty_minor, reversed.penalty_minor)?,
        };
        Ok(())
    }
}
