//! The terms agreed for one loan or credit line.

use std::borrow::Cow;

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::end_of_day::ProcessingError;
use crate::rules::calendar::BusinessDayConvention;
use crate::rules::loan::allocation::AllocationOrder;
use crate::rules::loan::floating::FloatingRate;
use crate::rules::loan::overdue::PenaltyTerms;
use crate::rules::loan::schedule::LoanTerms;
use crate::rules::product::fee::FeeAmount;
use crate::rules::{InterestTerms, PostedRates, Rate, RateRule, RuleError, Timeline};

/// Contract terms of a loan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoanAgreement {
    /// The terms from which the loan's repayment schedule is computed, with the interest rate that applied at the
    /// start.
    pub terms: LoanTerms,
    /// Floating-rate terms, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating: Option<FloatingRate>,
    /// Business day convention for due dates; `None` means unadjusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub business_days: Option<BusinessDayConvention>,
    /// Penalty interest terms.
    pub penalty: PenaltyTerms,
    /// The order in which a payment is applied to the parts of the debt, such as penalty interest, interest and
    /// principal.
    pub order: AllocationOrder,
    /// Revolving credit terms, which replace the schedule and rate in `terms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credit: Option<CreditTerms>,
    /// Set if the loan was imported from a legacy system. The instalments of such a loan are imported too, and are not
    /// computed from `terms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover: Option<Takeover>,
}

/// The import date of a loan from a legacy system, and the amounts that were imported with the loan, in minor units.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Takeover {
    /// The first day of the loan that this bank processes, instead of the legacy system.
    pub on: Date,
    /// The penalty interest that had accrued in the legacy system and was unpaid at the import, in minor units.
    pub penalty_minor: i64,
    /// The allowance for losses on the loan that was imported from the legacy system, in minor units.
    pub allowance_minor: i64,
}

/// Contract terms of revolving credit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreditTerms {
    /// Interest on the drawn balance, billed on settlement days.
    pub interest: InterestTerms,
    /// The formula for the amount that each monthly bill requires the borrower to repay. It is applied to the drawn
    /// balance that is not yet billed.
    pub minimum_payment: FeeAmount,
}

impl LoanAgreement {
    /// Returns a term loan's rate history as of the end of `as_of`.
    pub(crate) fn rates(
        &self,
        as_of: Date,
        posted: &PostedRates,
    ) -> Result<Timeline<Rate>, RuleError> {
        match &self.floating {
            Some(floating) => floating.rates(self.terms.rate, as_of, posted),
            None => Ok(Timeline::always(self.terms.rate)),
        }
    }

    /// The yearly rate at the end of a day.
    pub fn rate(&self, day: Date, posted: &PostedRates) -> Result<Rate, ProcessingError> {
        if let Some(CreditTerms { interest, .. }) = &self.credit {
            let RateRule::Single(source) = &interest.rate else {
                return Err(ProcessingError::ProductMismatch);
            };
            return Ok(source.on(day, posted)?);
        }
        Ok(self
            .rates(day, posted)?
            .at(day)
            .copied()
            .unwrap_or(self.terms.rate))
    }

    /// Returns the loan agreement with its initial rate replaced by the rate effective on `day`. The penalty rate is
    /// computed from that rate.
    pub(super) fn on(
        &self,
        day: Date,
        posted: &PostedRates,
    ) -> Result<Cow<'_, Self>, ProcessingError> {
        let rate = self.rate(day, posted)?;
        if rate == self.terms.rate {
            return Ok(Cow::Borrowed(self));
        }

        Ok(Cow::Owned(Self {
            terms: LoanTerms { rate, ..self.terms },
            ..self.clone()
        }))
    }
}
