//! Floating-rate loans: a benchmark rate plus a fixed spread, repriced annually.
//!
//! Sources: PBC announcements 15 (loan prime rate) and 16 (repricing) of 2019.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use super::schedule::{Instalment, LoanTerms, Period, reschedule};
use crate::rules::calendar::add_months;
use crate::rules::{PostedRates, Rate, RateSource, RuleError, Timeline};

/// The day of each year on which a floating loan rate is reset to the current benchmark rate plus the spread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Repricing {
    /// The floating rate is reset every year on 1 January.
    NewYear,
    /// The floating rate is reset on each anniversary of the loan's disbursement.
    Anniversary,
}

/// The terms of a loan whose interest rate follows a published benchmark rate, and is reset once a year.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FloatingRate {
    /// The published benchmark rate and the spread that together give the loan's new rate at each annual repricing.
    pub rate: RateSource,
    /// Whether the rate is reset each year on 1 January or on the anniversary of the disbursement.
    pub repricing: Repricing,
    /// The day on which the loan was paid out, from which the repricing dates are counted.
    pub drawn: Date,
}

impl FloatingRate {
    /// Returns the first day after `after` on which the loan's rate is reset: 1 January, or an anniversary of the
    /// disbursement.
    pub fn next(&self, after: Date) -> Result<Date, RuleError> {
        match self.repricing {
            Repricing::NewYear => {
                Date::new(after.year() + 1, 1, 1).map_err(|_| RuleError::OutOfRange)
            }
            Repricing::Anniversary => {
                let years = i32::from(after.year()) - i32::from(self.drawn.year());
                let this_year = add_months(self.drawn, years * 12)?;
                if this_year > after {
                    Ok(this_year)
                } else {
                    add_months(self.drawn, (years + 1) * 12)
                }
            }
        }
    }

    /// Returns the rate history as of the end of `as_of`, starting with `initial`. Repriced rates are floored
    /// at zero.
    pub fn rates(
        &self,
        initial: Rate,
        as_of: Date,
        posted: &PostedRates,
    ) -> Result<Timeline<Rate>, RuleError> {
        let mut rates = Timeline::new(Vec::new())?;
        rates.push(self.drawn, initial)?;

        let mut day = self.next(self.drawn)?;
        while day <= as_of {
            rates.push(day, self.rate.on(day, posted)?.max(Rate::ZERO))?;
            day = self.next(day)?;
        }

        Ok(rates)
    }
}

/// Re-amortizes the future instalments at the new rate over the same due dates.
///
/// The current period's interest uses each day's own rate and is added to the new principal portion, so the
/// instalment covers its interest however far the rate falls.
pub fn reprice(
    terms: &LoanTerms,
    rates: &Timeline<Rate>,
    unpaid: &[Instalment],
    on: Date,
) -> Result<Vec<Instalment>, RuleError> {
    let Some(current) = unpaid.first() else {
        return Ok(Vec::new());
    };
    let terms = terms.on(on, rates)?;
    let periods: Vec<Period> = unpaid.iter().map(Period::of).collect();
    let pay = terms.payment_rule(current.opening_minor, &periods)?;
    reschedule(&terms, rates, current.opening_minor, pay, &periods)
}
