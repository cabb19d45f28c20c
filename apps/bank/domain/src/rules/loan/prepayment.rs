//! Loan prepayment: interest, fee and rescheduling.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use super::schedule::{Instalment, LoanTerms, Method, PaymentRule, Period, reschedule};
use crate::rules::calendar::add_months;
use crate::rules::interest::percentage_of;
use crate::rules::withdrawal::check_available;
use crate::rules::{Rate, RuleError, Timeline};

/// Effect of a prepayment on the remaining schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PrepaymentEffect {
    /// Keeps the instalment and shortens the term.
    ShorterTerm,
    /// Keeps the term and reduces the instalment.
    SmallerInstalments,
}

/// The conditions under which a borrower may repay a loan's principal early, such as the fee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrepaymentTerms {
    /// Fee as a percentage of the prepaid principal.
    pub fee: Rate,
    /// Months after disbursement from which the fee is waived; `None` if it always applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_after_months: Option<u16>,
    /// The smallest principal that may be repaid early, in minor units. It does not apply to repaying the whole loan.
    pub min_minor: i64,
    /// Whether a partial prepayment shortens the loan's term or reduces its instalments.
    pub effect: PrepaymentEffect,
}

/// The computed interest, fee and new schedule of an early loan repayment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrepaymentQuote {
    /// Interest on the prepaid principal since the start of the period.
    pub interest_minor: i64,
    /// The fee for the early repayment, in minor units; 0 once the fee no longer applies.
    pub fee_minor: i64,
    /// New schedule for the remaining principal, starting with the current period.
    pub remaining: Vec<Instalment>,
}

impl PrepaymentTerms {
    /// Computes the interest, the fee and the new schedule for an early repayment of the principal `minor` on `on`.
    /// `unpaid` lists the future instalments, starting with the current period; arrears must be cleared first. `rates`
    /// is the loan's rate history, and `drawn` its disbursement date.
    pub fn repay(
        &self,
        terms: &LoanTerms,
        rates: &Timeline<Rate>,
        drawn: Date,
        unpaid: &[Instalment],
        on: Date,
        minor: i64,
    ) -> Result<PrepaymentQuote, RuleError> {
        let Some(current) = unpaid.first() else {
            return Err(RuleError::InsufficientPrincipal {
                requested_minor: minor,
                available_minor: 0,
            });
        };

        check_available(minor, current.opening_minor)?;
        if on < current.from || on >= current.due {
            return Err(RuleError::InvalidDateRange {
                from: current.from,
                to: on,
            });
        }

        if minor < self.min_minor && minor < current.opening_minor {
            return Err(RuleError::BelowMinimum {
                minor,
                min_minor: self.min_minor,
            });
        }

        Ok(PrepaymentQuote {
            interest_minor: terms.interest_until(minor, &Period::of(current), on, rates)?,
            fee_minor: self.fee(drawn, on, minor)?,
            remaining: self.remaining(&terms.on(on, rates)?, rates, unpaid, minor)?,
        })
    }

    fn fee(&self, drawn: Date, on: Date, minor: i64) -> Result<i64, RuleError> {
        if let Some(months) = self.free_after_months
            && on >= add_months(drawn, i32::from(months))?
        {
            return Ok(0);
        }
        percentage_of(minor, self.fee)
    }

    fn remaining(
        &self,
        terms: &LoanTerms,
        rates: &Timeline<Rate>,
        unpaid: &[Instalment],
        minor: i64,
    ) -> Result<Vec<Instalment>, RuleError> {
        let Some(current) = unpaid
            .first()
            .filter(|current| current.opening_minor > minor)
        else {
            return Ok(Vec::new());
        };

        let left = current.opening_minor - minor;
        let periods: Vec<Period> = unpaid.iter().map(Period::of).collect();
        let pay = match (self.effect, terms.method) {
            (PrepaymentEffect::SmallerInstalments, _) | (_, Method::Bullet) => {
                terms.payment_rule(left, &periods)?
            }
            // Recompute at a single rate: the instalment of a repricing period includes blended interest.
            (PrepaymentEffect::ShorterTerm, Method::EqualInstalments) => {
                let interest = terms.interest(current.opening_minor, current.days)?;
                PaymentRule::Amount(current.principal_minor.saturating_add(interest))
            }
            (PrepaymentEffect::ShorterTerm, Method::EqualPrincipal) => {
                PaymentRule::Principal(current.principal_minor)
            }
        };

        reschedule(terms, rates, left, pay, &periods)
    }
}
