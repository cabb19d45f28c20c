//! Prices usage intervals: charges, cost reports, estimates and invoices.
//!
//! The cost of a period is the difference of a cumulative function at its ends. Costs are therefore exactly additive: any
//! split of a period, or of a quantity among tenants, sums to the whole. Only invoice lines are rounded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use dujiang_api::Object;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::metering::{Interval, UNALLOCATED};
use super::month::{Month, day_of, next_midnight};
use crate::allocation::Allocation;
use crate::inventory::Table;
use crate::kinds::{AdjustmentSpec, InvoiceLine, InvoiceSpec, Meter, PriceListSpec};
use crate::money::{Decimal, Money};

const HOUR_S: i128 = 3600;
/// The average number of hours in a month, by which an hourly cost is turned into a monthly estimate.
const MONTH_HOURS: i128 = 730;

/// The part of a usage interval that is billed at one price: one meter, such as CPU, during the time in which one price
/// list applies.
#[derive(Debug, Clone)]
pub struct Charge<'a> {
    /// The usage interval of which this charge is a part.
    pub interval: &'a Interval,
    /// The kind of usage that is billed, such as CPU, memory or storage.
    pub meter: Meter,
    /// The price list that sets the charge's price.
    pub price_list: &'a Object<PriceListSpec>,
    /// The period for which this charge bills, as a range of Unix seconds.
    pub period: Range<i64>,
    units: i128,
}

impl Charge<'_> {
    /// The price of one priced unit of the charge's meter for one hour; zero if the price list has none.
    pub fn price(&self) -> Decimal {
        self.price_list
            .spec
            .prices
            .get(&self.meter)
            .copied()
            .unwrap_or_default()
    }

    /// The usage in priced units, such as GiB-hours.
    pub fn quantity(&self) -> Decimal {
        self.at_rate(Decimal::ONE, &self.period)
    }

    /// The cost of this charge, which is its quantity times its price, without rounding to minor units.
    pub fn cost(&self) -> Decimal {
        self.at_rate(self.price(), &self.period)
    }

    fn at_rate(&self, hourly: Decimal, period: &Range<i64>) -> Decimal {
        let cumulative =
            |second: i64| hourly.0 * i128::from(second) / (HOUR_S * self.meter.divisor());
        Decimal(self.units * (cumulative(period.end) - cumulative(period.start)))
    }
}

/// The price lists in the order in which they take effect. Usage before the first is free.
#[derive(Debug, Clone)]
pub struct Tariff(Vec<Arc<Object<PriceListSpec>>>);

impl Tariff {
    /// Builds the tariff from the stored price lists, by sorting them by the time at which each takes effect.
    pub fn new(lists: &Table<PriceListSpec>) -> Self {
        let mut lists: Vec<_> = lists.values().cloned().collect();
        lists.sort_by_key(|list| list.spec.effective_from);
        Self(lists)
    }

    /// The currency code that all price lists share; empty if there is no price list.
    pub fn currency(&self) -> &str {
        self.0.first().map_or("", |list| &list.spec.currency)
    }

    /// Splits a usage interval into charges, one for each meter and each price list that applies within `window`. The
    /// window is in Unix seconds, and must end no later than the billing clock, because an open interval is charged up
    /// to the window's end.
    pub fn charges<'a>(
        &'a self,
        interval: &'a Interval,
        window: &Range<i64>,
    ) -> impl Iterator<Item = Charge<'a>> + use<'a> {
        let start = interval.start.max(window.start);
        let end = interval.end.unwrap_or(i64::MAX).min(window.end);
        self.0.iter().enumerate().flat_map(move |(index, list)| {
            let until = self
                .0
                .get(index + 1)
                .map_or(i64::MAX, |next| next.spec.effective_from.as_second());
            let period = start.max(list.spec.effective_from.as_second())..end.min(until);
            let charges = interval
                .quantities
                .iter()
                .map(move |(&meter, &units)| Charge {
                    interval,
                    meter,
                    price_list: list,
                    period: period.clone(),
                    units: units.into(),
                });

            charges.filter(|charge| !charge.period.is_empty())
        })
    }

    /// Prices the usage intervals within `window`, in Unix seconds, and sums the unrounded costs in total and by
    /// tenant, scope, meter and day.
    pub fn report(&self, intervals: &[Interval], window: &Range<i64>) -> CostReport {
        let time = |second| Timestamp::from_second(second).unwrap_or_default();
        let from = time(window.start);
        let to = time(window.end);
        let currency = self.currency().to_owned();
        let mut report = CostReport {
            from,
            to,
            currency,
            lines: self.lines(intervals, window),
            ..CostReport::default()
        };

        let mut days: BTreeMap<i64, BTreeMap<Meter, Decimal>> = BTreeMap::new();
        for charge in intervals
            .iter()
            .flat_map(|interval| self.charges(interval, window))
        {
            let Interval { payer, scope, .. } = charge.interval;
            let cost = charge.cost();
            report.total += cost;
            if payer == UNALLOCATED {
                report.unallocated += cost;
            } else {
                *report.tenants.entry(payer.clone()).or_default() += cost;
            }

            *report.scopes.entry(scope.clone()).or_default() += cost;
            *report.meters.entry(charge.meter).or_default() += cost;

            let mut start = charge.period.start;
            let price = charge.price();
            while start < charge.period.end {
                let midnight = next_midnight(start);
                let cost = charge.at_rate(price, &(start..midnight.min(charge.period.end)));
                *days
                    .entry(midnight)
                    .or_default()
                    .entry(charge.meter)
                    .or_default() += cost;
                start = midnight;
            }
        }

        report.days = days
            .into_iter()
            .map(|(midnight, costs)| (day_of(midnight - 1).to_string(), costs))
            .collect();
        report
    }

    /// Estimates the hourly and monthly cost of the resources in `allocation`, at the prices in effect at `now`. `None`
    /// if no price list has taken effect.
    pub fn estimate(&self, allocation: Allocation, now: Timestamp) -> Option<Estimate> {
        let list = self
            .0
            .iter()
            .rfind(|list| list.spec.effective_from <= now)?;
        let quantities = Meter::of_allocation(allocation);

        let cost = |(meter, units): (Meter, u64)| {
            Some(Decimal(
                list.spec.prices.get(&meter)?.0 * i128::from(units) / meter.divisor(),
            ))
        };
        let hourly: Decimal = quantities.into_iter().filter_map(cost).sum();
        let currency = list.spec.currency.clone();
        let price_list = list.name().to_owned();

        Some(Estimate {
            currency,
            price_list,
            hourly,
            monthly: Decimal(hourly.0 * MONTH_HOURS).round(),
        })
    }

    /// The invoice lines for the usage within `window`: one for each scope, meter and price.
    fn lines(&self, intervals: &[Interval], window: &Range<i64>) -> Vec<InvoiceLine> {
        let mut sums = BTreeMap::new();
        for charge in intervals
            .iter()
            .flat_map(|interval| self.charges(interval, window))
        {
            let key = (
                charge.interval.scope.as_str(),
                charge.meter,
                charge.price_list.name(),
                charge.price(),
            );

            // Whole unit-seconds keep the sum exact, so that the amount can be recomputed.
            *sums.entry(key).or_insert(0) +=
                charge.units * i128::from(charge.period.end - charge.period.start);
        }

        let line = |((scope, meter, price_list, price), unit_seconds): (
            (&str, Meter, &str, Decimal),
            i128,
        )| {
            let times = |rate: Decimal| Decimal(rate.0 * unit_seconds / (HOUR_S * meter.divisor()));
            let scope = scope.to_owned();
            let price_list = price_list.to_owned();
            InvoiceLine {
                scope,
                meter,
                price_list,
                quantity: times(Decimal::ONE),
                price,
                amount: times(price).round(),
            }
        };

        sums.into_iter().map(line).collect()
    }

    /// The invoice for one tenant's intervals in a month that has ended; `None` if there is nothing to bill.
    pub fn invoice(
        &self,
        intervals: &[Interval],
        month: Month,
        adjustments: BTreeMap<String, AdjustmentSpec>,
    ) -> Option<InvoiceSpec> {
        let lines = self.lines(intervals, &month.seconds());
        let total = lines
            .iter()
            .map(|line| line.amount)
            .chain(adjustments.values().map(|adjustment| adjustment.amount))
            .sum();
        let month = month.to_string();
        let currency = self.currency().to_owned();

        (!lines.is_empty() || !adjustments.is_empty()).then_some(InvoiceSpec {
            month,
            currency,
            lines,
            adjustments,
            total,
        })
    }
}

/// The unrounded usage costs of a period. Each breakdown sums to the total.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CostReport {
    /// The start of the period.
    #[schema(value_type = String, format = DateTime)]
    pub from: Timestamp,
    /// The end of the period, exclusive.
    #[schema(value_type = String, format = DateTime)]
    pub to: Timestamp,
    /// The currency code of all costs in the report; empty if there is no price list.
    pub currency: String,
    /// The total cost of all reported usage in the period, without rounding.
    pub total: Decimal,
    /// The costs by tenant.
    pub tenants: BTreeMap<String, Decimal>,
    /// The cost of the parts of shared applications for which no tenant pays. This amount and `tenants` sum to the
    /// total.
    pub unallocated: Decimal,
    /// The costs by environment, or by `applications/ID` for a share of an application.
    pub scopes: BTreeMap<String, Decimal>,
    /// The costs by kind of usage, such as CPU, memory or storage.
    pub meters: BTreeMap<Meter, Decimal>,
    /// The quantity, price and rounded amount of each scope and meter, as an invoice for the period would state them.
    #[serde(default)]
    pub lines: Vec<InvoiceLine>,
    /// The costs by day in UTC+8, and within each day by meter.
    pub days: BTreeMap<String, BTreeMap<Meter, Decimal>>,
}

/// The expected hourly and monthly cost of a cloud resource, according to a price list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Estimate {
    /// The currency code of the estimated costs.
    pub currency: String,
    /// The name of the price list from which the estimate is computed.
    pub price_list: String,
    /// The cost of one hour.
    pub hourly: Decimal,
    /// The estimated cost of an average month of 730 hours, rounded to minor units.
    pub monthly: Money,
}
