//! Loan calculations: amortization, payment allocation, penalty interest, prepayment and risk classification.
//!
//! Revolving credit has no schedule; it accrues daily like a deposit, using [`crate::rules::InterestTerms`] and
//! [`crate::rules::Accrual`].

pub mod allocation;
pub mod annuity;
pub mod classification;
pub mod floating;
pub mod overdue;
pub mod prepayment;
pub mod schedule;
