//! Per-account interest accrual between two settlements.
//!
//! Advancing day by day or over any span with a constant balance gives exactly the same result.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::money::{Currency, Money};
use crate::rules::calendar::tomorrow;
use crate::rules::tax::{EarlierRate, Withholding, withheld};
use crate::rules::terms::{Fixing, Remainder, ResolvedRates};
use crate::rules::{Interest, Rate, RuleError};

/// Accrued, unsettled interest of one account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Accrual {
    currency: Currency,
    /// The first day of the current interest period, which runs until the next settlement.
    from: Date,
    /// The first day for which no interest has been accrued yet.
    until: Date,
    /// The unrounded interest for days whose rate is already known, plus the rounding remainder carried from the
    /// previous settlement period.
    exact: Interest,
    /// Interest that the customer owes for overdrawn days. It is never netted against `exact`.
    overdraft: Interest,
    /// The sum of the daily balances (minor units × days) per rate tier, for products whose rate is only fixed on the
    /// settlement day. Empty for other products.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    minor_days: Vec<i128>,
    /// The rounded interest that has already been booked in the general ledger for the current settlement period, in
    /// minor units.
    booked_minor: i64,
    #[serde(default, skip_serializing_if = "Withholding::is_untaxed")]
    withholding: Withholding,
}

/// Storage representation of an [`Accrual`]. Excludes the amount posted by [`Accrual::book`], and the
/// [`Accrual::withholding`], which only deposits have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccrualParts {
    /// The first day of the current interest period, which runs until the next settlement.
    pub from: Date,
    /// The first day for which no interest has been accrued yet.
    pub until: Date,
    /// Interest for days with a known rate, plus the carried remainder.
    pub exact: Interest,
    /// Interest owed for overdrawn days, plus its carried remainder.
    pub overdraft: Interest,
    /// Accumulated balance (minor units × days) per tier that awaits the settlement day's rate.
    pub minor_days: Vec<i128>,
}

/// The interest, tax and overdraft interest that are settled with a customer at the end of one interest period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettledInterest {
    /// First day of the period.
    pub from: Date,
    /// End of the period, exclusive.
    pub until: Date,
    /// The interest that the customer earned in the settled period, rounded and before tax.
    pub interest: Money,
    /// The tax that is withheld from the period's interest. Negative interest is not taxed.
    pub tax: Money,
    /// Overdraft interest of the period, positive if the customer owes it.
    pub overdraft: Money,
    /// The net amount for the customer: the interest minus the tax and the overdraft interest.
    pub net: Money,
    /// The part of the settled interest that has not yet been booked in the general ledger as an accrual through
    /// [`Accrual::book`].
    pub unbooked: Money,
}

impl Accrual {
    /// Starts an empty accrual; `on` is the first interest-bearing day.
    pub fn start(on: Date, currency: Currency) -> Self {
        Self {
            currency,
            from: on,
            until: on,
            exact: Interest::ZERO,
            overdraft: Interest::ZERO,
            minor_days: Vec::new(),
            booked_minor: 0,
            withholding: Withholding::default(),
        }
    }

    /// Starts an account's first interest period on its opening date, beginning with any interest that was carried over
    /// from a legacy system.
    pub fn open(opening: crate::rules::terms::Opening, currency: Currency) -> Self {
        Self {
            exact: Interest::from_minor(opening.carried_minor),
            ..Self::start(opening.on, currency)
        }
    }

    /// Creates an accrual from its stored representation.
    pub fn from_parts(parts: AccrualParts, currency: Currency) -> Self {
        let AccrualParts {
            from,
            until,
            exact,
            overdraft,
            minor_days,
        } = parts;
        Self {
            currency,
            from,
            until,
            exact,
            overdraft,
            minor_days,
            booked_minor: 0,
            withholding: Withholding::default(),
        }
    }

    /// Returns the accrual's fields for storage. The currency and the amount already posted by `book` are not included.
    pub fn parts(&self) -> AccrualParts {
        let Self {
            from,
            until,
            exact,
            overdraft,
            ..
        } = *self;
        AccrualParts {
            from,
            until,
            exact,
            overdraft,
            minor_days: self.minor_days.clone(),
        }
    }

    /// Returns the tax rates of the current interest period.
    pub fn withholding(&self) -> &Withholding {
        &self.withholding
    }

    /// Restores the stored tax rates of the current interest period.
    pub fn set_withholding(&mut self, withholding: Withholding) {
        self.withholding = withholding;
    }

    /// Returns the currency in which the interest accrues.
    pub fn currency(&self) -> Currency {
        self.currency
    }

    /// Returns the first day of the current interest period, which runs until the next settlement.
    pub fn from(&self) -> Date {
        self.from
    }

    /// Returns the first day for which interest has not yet been accrued.
    pub fn until(&self) -> Date {
        self.until
    }

    /// Accrues interest for the days from the first unaccrued day up to `to` (exclusive), with `balance` as the closing
    /// balance of each day. An error leaves the accrual unchanged.
    pub fn advance(
        &mut self,
        to: Date,
        balance: Money,
        resolved: &ResolvedRates<'_>,
    ) -> Result<(), RuleError> {
        if to < self.until {
            return Err(RuleError::InvalidDateRange {
                from: self.until,
                to,
            });
        }

        resolved.check(to)?;
        // Work on a copy so that an error leaves `self` unchanged.
        let mut next = self.clone();
        let interest_base = resolved
            .terms
            .balance_basis
            .of(Money::zero(self.currency).checked_add(balance)?);

        for end in resolved.tax_changes(self.until, to).chain([to]) {
            if end > next.until {
                next.apply_tax_rate(resolved.tax(next.until)?);
            }

            match resolved.terms.fixing {
                Fixing::SettlementDay if interest_base >= 0 => {
                    next.accumulate_balance(end, interest_base, resolved)?;
                }
                _ => {
                    for change in resolved.changes(next.until, end) {
                        next.accrue_segment(change, interest_base, resolved)?;
                    }
                    next.accrue_segment(end, interest_base, resolved)?;
                }
            }
        }

        *self = next;
        Ok(())
    }

    /// Makes `rate` the tax rate of the days that are accrued next.
    fn apply_tax_rate(&mut self, rate: Rate) {
        if rate != self.withholding.rate && self.until > self.from {
            self.withholding.earlier.push(EarlierRate {
                rate: self.withholding.rate,
                exact: self.exact,
                minor_days: self.minor_days.clone(),
            });
        }
        self.withholding.rate = rate;
    }

    /// Accrues credit or overdraft interest up to `to` at the rate of the span's first day.
    fn accrue_segment(
        &mut self,
        to: Date,
        interest_base: i64,
        resolved: &ResolvedRates<'_>,
    ) -> Result<(), RuleError> {
        let terms = resolved.terms;
        let days = terms.day_count.days_within(self.from, self.until, to);
        if days != 0 {
            let (rates, overdraft) = resolved.rates(self.until)?;
            let add = |sum: &mut Interest, minor: i128, rate| -> Result<(), RuleError> {
                *sum = sum.plus(Interest::earned(
                    minor * i128::from(days),
                    rate,
                    terms.day_count.year(),
                )?)?;
                Ok(())
            };

            if interest_base < 0 {
                add(&mut self.overdraft, -i128::from(interest_base), overdraft)?;
            } else {
                terms.rate.for_each_tier(interest_base, |tier, minor| {
                    add(
                        &mut self.exact,
                        minor.into(),
                        *rates.get(tier).ok_or(RuleError::TiersChanged)?,
                    )
                })?;
            }
        }

        self.until = to;
        Ok(())
    }

    fn accumulate_balance(
        &mut self,
        to: Date,
        interest_base: i64,
        resolved: &ResolvedRates<'_>,
    ) -> Result<(), RuleError> {
        let terms = resolved.terms;
        let tiers = terms.rate.rates_len();
        if self.minor_days.is_empty() {
            self.minor_days.resize(tiers, 0);
        } else if self.minor_days.len() != tiers {
            return Err(RuleError::TiersChanged);
        }

        let days = i128::from(terms.day_count.days_within(self.from, self.until, to));
        let waiting = &mut self.minor_days;
        terms.rate.for_each_tier(interest_base, |tier, minor| {
            let sum = waiting.get_mut(tier).ok_or(RuleError::TiersChanged)?;
            *sum = sum
                .checked_add(i128::from(minor) * days)
                .ok_or(RuleError::OutOfRange)?;
            Ok(())
        })?;
        self.until = to;

        Ok(())
    }

    /// The exact overdraft interest that has accrued.
    pub fn overdraft(&self) -> Interest {
        self.overdraft
    }

    /// Returns the unrounded interest that the customer has earned since the last settlement, excluding overdraft
    /// interest. Balances that await the settlement day's rate are priced at the rate of `on`.
    pub fn value(&self, on: Date, resolved: &ResolvedRates<'_>) -> Result<Interest, RuleError> {
        price(self.exact, &self.minor_days, on, resolved)
    }

    /// Returns the tax on the period's `interest_minor`, which is settled at the rates of `on`.
    fn tax(
        &self,
        interest_minor: i64,
        on: Date,
        resolved: &ResolvedRates<'_>,
    ) -> Result<i64, RuleError> {
        let mut earlier = Vec::new();
        for ended in &self.withholding.earlier {
            earlier.push((
                ended.rate,
                price(ended.exact, &ended.minor_days, on, resolved)?,
            ));
        }

        // A period without a day can still have interest from a legacy system.
        let last = if self.until == self.from {
            resolved.tax(on)?
        } else {
            self.withholding.rate
        };
        withheld(interest_minor, &earlier, last)
    }

    /// Returns the amount to post so that the posted total equals the rounded accrued interest, and records that amount
    /// as posted.
    pub fn book(&mut self, on: Date, resolved: &ResolvedRates<'_>) -> Result<Money, RuleError> {
        let rounded = self.value(on, resolved)?.rounded()?;
        let change = rounded
            .checked_sub(self.booked_minor)
            .ok_or(RuleError::OutOfRange)?;
        self.booked_minor = rounded;
        Ok(Money::new(change, self.currency))
    }

    /// Ends the interest period with `on` (inclusive), and returns its interest, tax and overdraft interest. The
    /// accrual is reset to a new period that starts the following day. Fails unless interest is accrued exactly through
    /// `on`.
    pub fn settle(
        &mut self,
        on: Date,
        resolved: &ResolvedRates<'_>,
    ) -> Result<SettledInterest, RuleError> {
        self.settle_until(tomorrow(on)?, on, resolved)
    }

    /// Ends the interest period because the account is closed on `on`, and returns its interest, tax and overdraft
    /// interest. That day earns no interest, but counts as the settlement day for rate fixing. Fails unless interest is
    /// accrued exactly through the day before.
    pub fn close(
        &mut self,
        on: Date,
        resolved: &ResolvedRates<'_>,
    ) -> Result<SettledInterest, RuleError> {
        self.settle_until(on, on, resolved)
    }

    fn settle_until(
        &mut self,
        until: Date,
        rate_date: Date,
        resolved: &ResolvedRates<'_>,
    ) -> Result<SettledInterest, RuleError> {
        if self.until != until {
            return Err(RuleError::NotAccruedTo {
                until: self.until,
                requested: until,
            });
        }

        let value = self.value(rate_date, resolved)?;
        let interest_minor = value.rounded()?;

        let tax_minor = self.tax(interest_minor, rate_date, resolved)?;
        let interest = Money::new(interest_minor, self.currency);
        let tax = Money::new(tax_minor, self.currency);
        let overdraft = Money::new(self.overdraft.rounded()?, self.currency);
        let settled = SettledInterest {
            from: self.from,
            until,
            interest,
            tax,
            overdraft,
            net: interest.checked_sub(tax)?.checked_sub(overdraft)?,
            unbooked: interest.checked_sub(Money::new(self.booked_minor, self.currency))?,
        };

        let carried = |exact: Interest, settled: Money| match resolved.terms.remainder {
            Remainder::Carried => exact.minus(Interest::from_minor(settled.minor)),
            Remainder::Dropped => Ok(Interest::ZERO),
        };
        let exact = carried(value, interest)?;
        let overdraft = carried(self.overdraft, overdraft)?;
        *self = Self {
            exact,
            overdraft,
            ..Self::start(until, self.currency)
        };

        Ok(settled)
    }
}

/// Adds to `exact` the interest on each tier's `minor_days` at the rates of `on`.
fn price(
    exact: Interest,
    minor_days: &[i128],
    on: Date,
    resolved: &ResolvedRates<'_>,
) -> Result<Interest, RuleError> {
    if minor_days.is_empty() {
        return Ok(exact);
    }

    let (rates, _) = resolved.rates(on)?;
    if rates.len() != minor_days.len() {
        return Err(RuleError::TiersChanged);
    }

    let year = resolved.terms.day_count.year();
    minor_days
        .iter()
        .zip(rates)
        .try_fold(exact, |sum, (minor_days, rate)| {
            sum.plus(Interest::earned(*minor_days, *rate, year)?)
        })
}
