//! Withholding tax on interest.
//!
//! Interest is taxed at the rate of the days on which it was earned, whenever it is paid (State Council decree 502 of
//! 2007). For example, a period has earned 30 yuan at a tax rate of 20 %, and then 10 yuan at 5 %. Its tax is 6.50 yuan.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::rules::{Interest, PostedRates, Rate, RateSource, RuleError};

/// The tax rates under which a current account has earned the interest of its open period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Withholding {
    /// The tax rate of the last accrued day.
    pub(crate) rate: Rate,
    /// The period's earlier tax rates, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) earlier: Vec<EarlierRate>,
}

/// A tax rate that has ended, with the state of the accrual at that time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EarlierRate {
    pub(crate) rate: Rate,
    pub(crate) exact: Interest,
    pub(crate) minor_days: Vec<i128>,
}

impl Withholding {
    /// The state of a period that has had only this tax rate.
    pub fn at(rate: Rate) -> Self {
        Self {
            rate,
            earlier: Vec::new(),
        }
    }

    /// True if no day of the period was taxed.
    pub fn is_untaxed(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for Withholding {
    fn default() -> Self {
        Self::at(Rate::ZERO)
    }
}

/// Returns the tax on `interest_minor`, rounded once. `earlier` has each tax rate that has ended, with all interest that
/// was earned until then. The rest is taxed at `last`. Negative interest is not taxed.
pub(crate) fn withheld(
    interest_minor: i64,
    earlier: &[(Rate, Interest)],
    last: Rate,
) -> Result<i64, RuleError> {
    let total = interest_minor.max(0);
    let mut taxed = 0;
    let mut tax = Interest::ZERO;
    for (rate, earned) in earlier.iter().chain([&(last, Interest::from_minor(total))]) {
        let earned = earned.rounded()?.clamp(taxed, total);
        // A percentage is equivalent to one year of interest.
        tax = tax.plus(Interest::earned(
            i128::from(earned - taxed) * 360,
            *rate,
            360,
        )?)?;
        taxed = earned;
    }

    tax.rounded()
}

/// Returns the tax on the interest of a time deposit from `from` until `to` (exclusive). `earned_before` returns the part
/// of that interest that was earned before a day.
pub(crate) fn withheld_for_term(
    interest_minor: i64,
    (from, to): (Date, Date),
    (source, posted): (&RateSource, &PostedRates),
    earned_before: impl Fn(Date) -> Result<Interest, RuleError>,
) -> Result<i64, RuleError> {
    let rates = source.rates_between(from, to, posted);
    let mut earlier = Vec::new();
    for ((_, rate), (ended, _)) in rates.iter().zip(rates.iter().skip(1)) {
        earlier.push((*rate, earned_before(*ended)?));
    }

    let last = match rates.last() {
        Some((_, rate)) => *rate,
        None => source.on(to, posted)?,
    };
    withheld(interest_minor, &earlier, last)
}
