//! Interest terms: rate sources, tiers, rate fixing, day count and settlement.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::money::Money;
use crate::rules::{DatedValue, DayCount, PostedRates, Rate, RuleError, Settlement, Timeline};

/// A fixed rate or a reference to a posted rate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RateSource {
    /// A fixed rate: `{"fixed": "0.35%"}`.
    Fixed(Rate),
    /// A posted rate and a spread: `{"posted": {"name": "lpr_1y", "spread": "0.5%"}}`.
    Posted {
        /// Name of the posted rate.
        name: String,
        /// The margin that is added to the published rate to give the account's rate. It may be negative.
        #[serde(default = "no_spread")]
        spread: Rate,
    },
}

fn no_spread() -> Rate {
    Rate::ZERO
}

impl RateSource {
    /// Returns the rate effective on a date. A negative spread lowers a posted rate to zero at most. The result is
    /// negative only before [`PostedRates::floor_from`].
    pub fn on(&self, day: Date, posted: &PostedRates) -> Result<Rate, RuleError> {
        let (base, rate) = match self {
            Self::Fixed(rate) => (*rate, *rate),
            Self::Posted { name, spread } => {
                let base = posted.at(name, day)?;
                (base, base.plus(*spread)?)
            }
        };

        Ok(if base.is_negative() && !posted.is_floored(day) {
            rate
        } else {
            rate.max(Rate::ZERO)
        })
    }

    /// Returns the rate of the day `from`, and each rate that is published for a later day before `to`, with its first
    /// day. Days before the first publication have no rate.
    pub fn rates_between(&self, from: Date, to: Date, posted: &PostedRates) -> Vec<(Date, Rate)> {
        let history = self.posted_name().and_then(|name| posted.named(name));
        let changes = history
            .into_iter()
            .flat_map(|history| history.changes(from, to));

        std::iter::once(from)
            .chain(changes)
            .filter_map(|day| Some((day, self.on(day, posted).ok()?)))
            .collect()
    }

    /// True if the rate with its spread, before any floor, is below zero on the day `from` or on a later day.
    fn goes_below_zero(&self, from: Date, posted: &PostedRates) -> bool {
        match self {
            Self::Fixed(rate) => rate.is_negative(),
            Self::Posted { name, spread } => posted.named(name).is_some_and(|history| {
                let later = history.iter().filter(|change| change.from > from);
                later
                    .map(|change| &change.value)
                    .chain(history.at(from))
                    .any(|base| base.plus(*spread).is_ok_and(Rate::is_negative))
            }),
        }
    }

    fn posted_name(&self) -> Option<&str> {
        match self {
            Self::Fixed(_) => None,
            Self::Posted { name, .. } => Some(name),
        }
    }
}

/// An interest rate that applies from a certain balance upward.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BalanceTier {
    /// Lower bound in minor units; 0 for the first tier.
    pub from_minor: i64,
    /// The annual interest rate of this balance tier, fixed or published.
    pub rate: RateSource,
}

/// An interest rate that applies to deposits with at least a certain term.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TermTier {
    /// Minimum term in months.
    pub from_months: u16,
    /// The annual interest rate for deposits in this term tier, fixed or published.
    pub rate: RateSource,
}

/// How a product's interest rate is selected: one rate, or tiers by balance or by term. Tiers are in ascending order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RateRule {
    /// The whole balance earns one rate, whatever its size or term.
    Single(RateSource),
    /// The whole balance earns the rate of the highest tier reached.
    WholeBalance(Vec<BalanceTier>),
    /// Each band of the balance earns its own tier's rate.
    Marginal(Vec<BalanceTier>),
    /// The rate of the longest tier that does not exceed the account's term.
    ByTerm(Vec<TermTier>),
}

/// Selects the day whose published rate applies to a day's balance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fixing {
    /// Each day's own rate, as for corporate demand deposits.
    EachDay,
    /// The settlement (or closure) day's rate for the whole period, as for personal demand deposits.
    SettlementDay,
    /// The opening day's rate for the whole term, as for fixed-term deposits.
    OpeningDay,
}

/// Whether the exact balance earns interest, or only its whole currency units, such as whole yuan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BalanceBasis {
    /// The exact balance earns interest, down to the minor unit.
    #[default]
    MinorUnits,
    /// The balance truncated to major units, as for savings in China.
    MajorUnits,
}

/// Says whether the fraction of a minor unit that is left after rounding settled interest is carried into the next
/// period or discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remainder {
    /// Carried forward, so cumulative settled interest equals the rounded cumulative accrual.
    #[default]
    Carried,
    /// The fraction of a minor unit that rounding leaves is discarded, so each period's interest is rounded
    /// independently.
    Dropped,
}

/// Interest terms of a product with daily accrual.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InterestTerms {
    /// How the interest rate is selected: one rate, or tiers by balance or by term.
    pub rate: RateRule,
    /// Selects the day whose published rate applies to a day's balance: that day, the settlement day or the opening
    /// day.
    pub fixing: Fixing,
    /// The convention by which interest days and the length of the year are counted, such as Actual/360.
    pub day_count: DayCount,
    /// The days on which accrued interest is settled, such as quarterly on the 20th.
    pub settlement: Settlement,
    /// Whether settled interest is capitalized the next day rather than paid to another account.
    pub compounds: bool,
    /// Whether the exact balance earns interest, or only its whole currency units.
    #[serde(default)]
    pub balance_basis: BalanceBasis,
    /// Whether the fraction of a minor unit that remains after an interest settlement is carried into the next period
    /// or dropped.
    #[serde(default)]
    pub remainder: Remainder,
    /// Withholding tax rate. Interest is taxed at the rate of the day on which it is earned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tax: Option<RateSource>,
    /// The annual interest rate on a negative balance, which is looked up for each day; `None` if an overdraft bears no
    /// interest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overdraft: Option<RateSource>,
}

/// The day on which an account was opened, and its term in months. A product's interest rate can depend on both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// Opening date.
    pub on: Date,
    /// Term in months, if any.
    pub months: Option<u16>,
    /// Interest that had accrued in a legacy system, in minor units. It is paid with the first settlement.
    pub carried_minor: i64,
}

/// The actual interest, overdraft and tax rates of a product's terms for each day of a date range. They are looked up
/// once, and can be reused across accounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedRates<'terms> {
    pub(crate) terms: &'terms InterestTerms,
    /// Tier rates by date, followed by the overdraft rate if there is one.
    rates: Timeline<Vec<Rate>>,
    tax: Timeline<Rate>,
    /// The last day for which rates were looked up. Asking for a later day fails.
    through: Date,
}

impl InterestTerms {
    /// Returns the interest rate of each tier, followed by the overdraft rate if there is one. Fails if the rate depends
    /// on the term, and no tier applies to a term of `months`.
    pub(crate) fn sources(&self, months: Option<u16>) -> Result<Vec<&RateSource>, RuleError> {
        let mut sources = self.rate.sources(months)?;
        sources.extend(&self.overdraft);
        Ok(sources)
    }

    /// True if an interest rate or the overdraft rate, with its spread, is below zero on any day from the account's
    /// `opening` on. Version 0.1 applied such a rate without a floor. Fails if no tier applies to the account's term.
    pub fn goes_below_zero(
        &self,
        opening: Opening,
        posted: &PostedRates,
    ) -> Result<bool, RuleError> {
        let sources = self.sources(opening.months)?;
        Ok(sources
            .iter()
            .any(|source| source.goes_below_zero(opening.on, posted)))
    }

    /// Looks up the actual interest, overdraft and tax rates of these terms for the days `from` through `to`. The
    /// result depends on the account's `opening` only if the rate is fixed on the opening day or depends on the term.
    /// Fails if a needed rate was not published.
    pub fn resolve_rates(
        &self,
        posted: &PostedRates,
        opening: Opening,
        from: Date,
        to: Date,
    ) -> Result<ResolvedRates<'_>, RuleError> {
        let sources = self.sources(opening.months)?;

        let rates = if self.fixing == Fixing::OpeningDay {
            let value = rates_on(&sources, opening.on, posted)?;
            let floored = floored(&value, posted);
            let opened = DatedValue {
                from: from.min(opening.on),
                value,
            };
            Timeline::new([opened].into_iter().chain(floored).collect())?
        } else {
            by_day(&sources, posted, from, to)?
        };

        let taxed: Vec<&RateSource> = self.tax.iter().collect();
        let tax = by_day(&taxed, posted, from, to)?;
        let tax = tax.iter().map(|since| DatedValue {
            from: since.from,
            value: since.value.first().copied().unwrap_or(Rate::ZERO),
        });
        Ok(ResolvedRates {
            terms: self,
            rates,
            tax: Timeline::new(tax.collect())?,
            through: to,
        })
    }
}

fn rates_on(
    sources: &[&RateSource],
    day: Date,
    posted: &PostedRates,
) -> Result<Vec<Rate>, RuleError> {
    sources
        .iter()
        .map(|source| source.on(day, posted))
        .collect()
}

/// Returns `rates` with the negative ones raised to zero, effective on [`PostedRates::floor_from`]; `None` if no rate
/// is negative or that day is not set.
fn floored(rates: &[Rate], posted: &PostedRates) -> Option<DatedValue<Vec<Rate>>> {
    let from = posted.floor_from?;
    rates
        .iter()
        .any(|rate| rate.is_negative())
        .then(|| DatedValue {
            from,
            value: rates.iter().map(|rate| (*rate).max(Rate::ZERO)).collect(),
        })
}

fn by_day(
    sources: &[&RateSource],
    posted: &PostedRates,
    from: Date,
    to: Date,
) -> Result<Timeline<Vec<Rate>>, RuleError> {
    let names = sources.iter().filter_map(|source| source.posted_name());
    let histories: Vec<_> = names.filter_map(|name| posted.named(name)).collect();
    let last = crate::rules::calendar::tomorrow(to)?;
    let mut days: Vec<Date> = histories
        .iter()
        .flat_map(|rates| rates.changes(from, last))
        .collect();
    days.push(from);
    if let Some(floor_from) = posted.floor_from
        && from < floor_from
        && floor_from <= to
        && let Ok(day_before) = floor_from.yesterday()
    {
        let change = floored(&rates_on(sources, day_before, posted)?, posted);
        days.extend(change.map(|change| change.from));
    }
    days.sort_unstable();
    days.dedup();

    let since = |day| {
        Ok(DatedValue {
            from: day,
            value: rates_on(sources, day, posted)?,
        })
    };
    Timeline::new(
        days.into_iter()
            .map(since)
            .collect::<Result<_, RuleError>>()?,
    )
}

impl RateRule {
    pub(crate) fn sources(&self, months: Option<u16>) -> Result<Vec<&RateSource>, RuleError> {
        Ok(match self {
            Self::Single(source) => vec![source],
            Self::WholeBalance(tiers) | Self::Marginal(tiers) => {
                tiers.iter().map(|tier| &tier.rate).collect()
            }
            Self::ByTerm(tiers) => {
                let months = months.unwrap_or(0);
                let tier = tiers.iter().rev().find(|tier| tier.from_months <= months);
                vec![&tier.ok_or(RuleError::NoTier(months))?.rate]
            }
        })
    }

    /// The number of interest rates that apply at the same time: one per balance tier, or 1 if the rate does not depend
    /// on the balance.
    pub(crate) fn rates_len(&self) -> usize {
        match self {
            Self::Single(_) | Self::ByTerm(_) => 1,
            Self::WholeBalance(tiers) | Self::Marginal(tiers) => tiers.len(),
        }
    }

    /// Calls `each` with the tier index and the portion of the non-negative balance in that tier.
    pub(crate) fn for_each_tier(
        &self,
        minor: i64,
        mut each: impl FnMut(usize, i64) -> Result<(), RuleError>,
    ) -> Result<(), RuleError> {
        match self {
            Self::Single(_) | Self::ByTerm(_) => each(0, minor),
            Self::WholeBalance(tiers) => {
                let above = tiers.partition_point(|tier| tier.from_minor <= minor);
                each(above.saturating_sub(1), minor)
            }
            Self::Marginal(tiers) => {
                for (index, tier) in tiers.iter().enumerate() {
                    let end = tiers
                        .get(index + 1)
                        .map_or(minor, |next| next.from_minor.min(minor));
                    if end > tier.from_minor {
                        each(index, end - tier.from_minor)?;
                    }
                }
                Ok(())
            }
        }
    }
}

impl BalanceBasis {
    /// True for the default basis, the exact balance. Stored documents omit the default, so that version 0.1 can read
    /// them.
    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub(crate) fn is_exact(&self) -> bool {
        *self == Self::MinorUnits
    }

    /// Returns the interest-bearing balance in minor units. Overdrafts are never truncated.
    pub(crate) fn of(self, balance: Money) -> i64 {
        let unit = match self {
            Self::MajorUnits if balance.minor > 0 => {
                10_i64.pow(u32::from(balance.currency.decimals()))
            }
            _ => 1,
        };
        balance.minor - balance.minor % unit
    }
}

impl<'terms> ResolvedRates<'terms> {
    /// Returns the product's interest terms, from which these rates were looked up for an account.
    pub fn terms(&self) -> &'terms InterestTerms {
        self.terms
    }

    /// Returns the interest rate of each balance tier and the overdraft rate on the day `on`. The overdraft rate is
    /// zero if the terms have none. Fails for a day whose rates were not looked up.
    pub(crate) fn rates(&self, on: Date) -> Result<(&[Rate], Rate), RuleError> {
        let rates = if on <= self.through {
            self.rates.at(on)
        } else {
            None
        };
        let rates = rates.ok_or_else(|| RuleError::NoValue {
            name: "rate".into(),
            on,
        })?;
        let (tiers, overdraft) = rates
            .split_at_checked(self.terms.rate.rates_len())
            .ok_or(RuleError::TiersChanged)?;

        Ok((tiers, overdraft.first().copied().unwrap_or(Rate::ZERO)))
    }

    /// True if the interest rate of any balance tier is negative on any day. The overdraft rate does not count.
    pub(crate) fn has_negative_interest(&self) -> bool {
        let tiers = self.terms.rate.rates_len();
        self.rates
            .iter()
            .flat_map(|rates| rates.value.iter().take(tiers))
            .any(|rate| rate.is_negative())
    }

    /// Returns these rates with every negative interest rate raised to zero. The overdraft rate and the tax stay.
    pub(crate) fn without_negative_interest(&self) -> Result<Self, RuleError> {
        let tiers = self.terms.rate.rates_len();
        let mut changes: Vec<_> = self.rates.iter().cloned().collect();
        for change in &mut changes {
            for rate in change.value.iter_mut().take(tiers) {
                *rate = (*rate).max(Rate::ZERO);
            }
        }

        Ok(Self {
            rates: Timeline::new(changes)?,
            ..self.clone()
        })
    }

    /// Checks that rates were looked up far enough to accrue interest up to `to` (exclusive).
    pub(crate) fn check(&self, to: Date) -> Result<(), RuleError> {
        if to > crate::rules::calendar::tomorrow(self.through)? {
            return Err(RuleError::NoValue {
                name: "rate".into(),
                on: to,
            });
        }
        Ok(())
    }

    /// The days after `from` and before `to` on which a rate changes.
    pub(crate) fn changes(&self, from: Date, to: Date) -> impl Iterator<Item = Date> {
        self.rates.changes(from, to)
    }

    /// The days after `from` and before `to` on which the tax rate changes.
    pub(crate) fn tax_changes(&self, from: Date, to: Date) -> impl Iterator<Item = Date> {
        self.tax.changes(from, to)
    }

    /// Returns the rate of the tax that is withheld from interest on the day `on`. Fails if the rates were not looked
    /// up for that day.
    pub(crate) fn tax(&self, on: Date) -> Result<Rate, RuleError> {
        let rate = if on <= self.through {
            self.tax.at(on)
        } else {
            None
        };
        rate.copied().ok_or_else(|| RuleError::NoValue {
            name: "tax".into(),
            on,
        })
    }
}
