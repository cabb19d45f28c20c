//! Recomputes a deposit's interest from its full movement history.
//!
//! Used for backdated entries: the adjustment is the recomputed interest less the interest already settled.

use std::collections::BTreeMap;

use jiff::civil::Date;

use crate::money::{Currency, Money};
use crate::rules::calendar::tomorrow;
use crate::rules::terms::ResolvedRates;
use crate::rules::{
    Accrual, DatedValue, InterestTerms, Opening, PostedRates, RuleError, SettledInterest, Timeline,
};

/// The maximum number of interest settlements that the recomputation of one account may produce. It is enough for 200
/// years of monthly settlements.
const SETTLEMENTS_MAX: usize = 2400;

/// A movement of an account other than settled interest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Movement {
    /// Value date. A deposit earns interest on this day; a withdrawal does not.
    pub value_date: Date,
    /// Amount in minor units, positive for credits.
    pub minor: i64,
}

/// The interest settlements, the accrued interest and the balance that result from recomputing an account from its
/// movements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayResult {
    /// The interest settlements that the recomputation has produced before its end date.
    pub settled: Vec<SettledInterest>,
    /// Accrual since the last settlement.
    pub accrual: Accrual,
    /// The account's balance at the end of the recomputation, including the settled interest that was added to the
    /// account.
    pub balance: Money,
}

/// Recomputes a deposit's interest settlements, unsettled accrual and balance from its opening up to `until`
/// (exclusive), for example after a backdated entry. `movements` are the account's credits and debits other than
/// settled interest, in any order.
///
/// A negative interest rate counts as zero in the whole of every period that is paid on or after
/// [`PostedRates::floor_from`], and in the unsettled period once `until` has reached that day.
pub fn replay(
    movements: &[Movement],
    opening: Opening,
    currency: Currency,
    until: Date,
    terms: &Timeline<&InterestTerms>,
    posted: &PostedRates,
) -> Result<ReplayResult, RuleError> {
    let resolved = rates_by_day(terms, opening, until, posted)?;
    let mut due: BTreeMap<Date, Vec<i64>> = BTreeMap::new();
    for movement in movements {
        // Clamp value dates to the opening date.
        due.entry(movement.value_date.max(opening.on))
            .or_default()
            .push(movement.minor);
    }

    let mut accrual = Accrual::open(opening, currency);
    let mut balance = Money::zero(currency);
    let mut settled: Vec<SettledInterest> = Vec::new();
    while accrual.until() < until {
        let day = accrual.until();
        for minor in due.remove(&day).unwrap_or_default() {
            balance = balance.checked_add(Money::new(minor, currency))?;
        }

        let mut quotes_now = rates_at(&resolved, day)?;
        let floored;
        if quotes_now.has_negative_interest()
            && posted.is_floored(period_end(&resolved, day, until)?)
        {
            floored = quotes_now.without_negative_interest()?;
            quotes_now = &floored;
        }

        let settlement = quotes_now.terms().settlement.next(day)?;
        let next = [
            due.keys().next().copied(),
            settlement.map(tomorrow).transpose()?,
            resolved.changes(day, until).next(),
        ];

        let next = next.into_iter().flatten().fold(until, Date::min);
        accrual.advance(next, balance, quotes_now)?;
        if let Some(day) = settlement.filter(|day| tomorrow(*day) == Ok(next)) {
            let paid = accrual.settle(day, quotes_now)?;
            if quotes_now.terms().compounds {
                balance = balance.checked_add(paid.net)?;
            }

            settled.push(paid);
            if settled.len() > SETTLEMENTS_MAX {
                return Err(RuleError::TooManyPeriods(SETTLEMENTS_MAX));
            }
        }
    }

    Ok(ReplayResult {
        settled,
        accrual,
        balance,
    })
}

/// Returns the terms and rates that apply on `day`.
fn rates_at<'rates, 'terms>(
    resolved: &'rates Timeline<ResolvedRates<'terms>>,
    day: Date,
) -> Result<&'rates ResolvedRates<'terms>, RuleError> {
    resolved.at(day).ok_or_else(|| RuleError::NoValue {
        name: "terms".into(),
        on: day,
    })
}

/// Returns the exclusive end of the interest period that contains `day`, or `until` if that is earlier. New terms within
/// the period can move its settlement day.
fn period_end(
    resolved: &Timeline<ResolvedRates<'_>>,
    day: Date,
    until: Date,
) -> Result<Date, RuleError> {
    let mut from = day;
    for to in resolved.changes(day, until).chain([until]) {
        let settlement = rates_at(resolved, from)?.terms().settlement.next(from)?;
        if let Some(settlement) = settlement.filter(|settlement| *settlement < to) {
            return tomorrow(settlement);
        }

        from = to;
    }

    Ok(until)
}

/// Looks up the published rates for each version of an account's interest terms, over the days between the opening and
/// `until` on which that version applies.
fn rates_by_day<'terms>(
    terms: &Timeline<&'terms InterestTerms>,
    opening: Opening,
    until: Date,
    posted: &PostedRates,
) -> Result<Timeline<ResolvedRates<'terms>>, RuleError> {
    let first = terms.at(opening.on).ok_or_else(|| RuleError::NoValue {
        name: "terms".into(),
        on: opening.on,
    })?;
    let mut starts = vec![(opening.on, *first)];
    let later = terms
        .iter()
        .filter(|since| since.from > opening.on && since.from < until);
    starts.extend(later.map(|since| (since.from, since.value)));

    let mut resolved = Vec::with_capacity(starts.len());
    for (index, (from, terms)) in starts.iter().enumerate() {
        let to = starts.get(index + 1).map_or(until, |next| next.0);
        resolved.push(DatedValue {
            from: *from,
            value: terms.resolve_rates(posted, opening, *from, to.max(*from))?,
        });
    }

    Timeline::new(resolved)
}
