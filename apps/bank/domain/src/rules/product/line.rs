//! Product lines: version history, launches, and the terms that apply to an account.
//!
//! Versions and launches are append-only and launches are future-dated, so past terms never change.

use std::collections::BTreeSet;

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use super::fee::Fee;
use super::limit::Limits;
use super::{Product, ProductError, ProductKind, VersionSelector};
use crate::rules::terms::Fixing;
use crate::rules::{DatedValue, InterestTerms, RateRule, RuleError, Timeline};

/// One product over time: all its versions, and the launches that say from when, and for whom, each version is on
/// offer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProductLine {
    code: String,
    /// The number of each product version, ascending. If this list is empty, the versions are numbered from 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    numbers: Vec<u32>,
    versions: Vec<Product>,
    launches: Vec<Launch>,
}

/// The release of a product version to certain credit unions and customer groups, from a date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Launch {
    /// Version number, from 1. `None` withdraws the product from sale; existing accounts continue.
    pub version: Option<u32>,
    /// The first day on which the version is on sale, or the product is withdrawn, for the audience.
    pub from: Date,
    /// The member credit unions and customer groups to which the launch applies.
    #[serde(default)]
    pub audience: Audience,
}

/// The member credit unions and the customer groups (cohorts) to which the launch of a product version applies. A field
/// that is `None` matches all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Audience {
    /// The member credit unions to which the launch applies; `None` means all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<BTreeSet<String>>,
    /// The customer groups to which the launch applies; `None` means all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cohorts: Option<BTreeSet<String>>,
}

/// The account attributes that determine its product terms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Agreement {
    /// The member credit union that keeps the account. A product version can be launched for certain members only.
    pub member: String,
    /// The customer group to which the account's holder belongs. A product version can be launched for certain groups
    /// only.
    pub cohort: String,
    /// The day the account was opened.
    pub opened: Date,
    /// Product version at account opening.
    pub version: u32,
}

/// The product terms, such as fees and limits, that apply to one account on one day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms<'line> {
    /// The terms that depend on the product's type, such as interest or penalty terms.
    pub kind: &'line ProductKind,
    /// The fees that apply to the account on the day.
    pub fees: &'line [Fee],
    /// Balance and transaction limits.
    pub limits: &'line Limits,
}

/// Errors from adding, launching or resolving a product version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// The product failed validation.
    #[error("the product has {} validation errors", .0.len())]
    Invalid(Vec<ProductError>),
    /// The new version changes the product's type, currency or compounding, which existing accounts could not follow.
    #[error(
        "a version cannot change the product type, currency or compounding; create a new product"
    )]
    Incompatible,
    /// There is no such version.
    #[error("version {0} was not found")]
    NoVersion(u32),
    /// The launch date is not in the future.
    #[error("launch date {from} must be after today ({today})")]
    Past {
        /// Requested launch date.
        from: Date,
        /// The current day, which the launch date must follow.
        today: Date,
    },
    /// Tiers would change within a period priced at the settlement day's rate.
    #[error(
        "with settlement-day fixing, tiers and day count can only change the day after a settlement, not on {0}"
    )]
    WithinPeriod(Date),
    /// No version of the product is on offer to the account's member credit union and customer cohort on the given day.
    #[error("no version is in force for that member and cohort on {0}")]
    NotOnOffer(Date),
    /// The version, which release 0.1 stored, has a negative fixed rate.
    #[error("version {0} has a negative rate; add and launch a version whose rates are 0% or more")]
    NegativeRate(u32),
    /// A calculation on the product's dates or version numbers failed, for example because a value is out of range.
    #[error("a rule could not be applied")]
    Rule(#[from] RuleError),
}

impl Audience {
    fn covers(&self, member: &str, cohort: &str) -> bool {
        let within =
            |names: Option<&BTreeSet<String>>, name| names.is_none_or(|names| names.contains(name));
        within(self.members.as_ref(), member) && within(self.cohorts.as_ref(), cohort)
    }
}

impl ProductLine {
    /// Creates a product line that has no versions yet.
    pub fn new(code: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            numbers: Vec::new(),
            versions: Vec::new(),
            launches: Vec::new(),
        }
    }

    /// The product's code.
    pub fn code(&self) -> &str {
        &self.code
    }

    /// Validates a new version of the product, adds it, and returns its number. The version has no effect until it is
    /// launched. Fails if it is invalid, or changes the product's type, currency or compounding.
    pub fn add(&mut self, product: Product) -> Result<u32, LineError> {
        let errors = product.validate();
        if !errors.is_empty() {
            return Err(LineError::Invalid(errors));
        }

        if let Some(last) = self.versions.last() {
            let same_kind =
                std::mem::discriminant(&last.kind) == std::mem::discriminant(&product.kind);

            // Accounts opened with compounding have no payout account.
            let compounds =
                |product: &Product| product.kind.interest().map(|terms| terms.compounds);
            if !same_kind
                || last.currency != product.currency
                || compounds(last) != compounds(&product)
            {
                return Err(LineError::Incompatible);
            }
        }

        let last = match self.numbers.last() {
            Some(last) => *last,
            None => u32::try_from(self.versions.len()).map_err(|_| RuleError::OutOfRange)?,
        };
        let number = last.checked_add(1).ok_or(RuleError::OutOfRange)?;
        if !self.numbers.is_empty() {
            self.numbers.push(number);
        }

        self.versions.push(product);
        Ok(number)
    }

    /// All versions, oldest first.
    pub fn versions(&self) -> &[Product] {
        &self.versions
    }

    /// Returns the product version with this number. Fails if there is no such version.
    pub fn version(&self, number: u32) -> Result<&Product, LineError> {
        let index = if self.numbers.is_empty() {
            usize::try_from(number)
                .ok()
                .and_then(|number| number.checked_sub(1))
        } else {
            self.numbers.binary_search(&number).ok()
        };
        index
            .and_then(|index| self.versions.get(index))
            .ok_or(LineError::NoVersion(number))
    }

    /// Schedules the date from which a product version is on sale, or the product is withdrawn, for an audience. The
    /// date must be after `today`; only the product's first launch may take effect on the same day.
    pub fn launch(&mut self, launch: Launch, today: Date) -> Result<(), LineError> {
        let begins = if self.launches.is_empty() {
            launch.from >= today
        } else {
            launch.from > today
        };
        if !begins {
            return Err(LineError::Past {
                from: launch.from,
                today,
            });
        }

        if let Some(number) = launch.version {
            let new = self.version(number)?;
            for before in self.launches.iter().filter_map(|before| before.version) {
                check_period(self.version(before)?, new, launch.from)?;
            }
        }

        self.launches.push(launch);
        Ok(())
    }

    /// Returns the number and definition of the version under which a customer of `member` and `cohort` can open an
    /// account on `day`. Fails if no version is on sale, or if that version has a negative fixed rate.
    pub fn on_offer(
        &self,
        member: &str,
        cohort: &str,
        day: Date,
    ) -> Result<(u32, &Product), LineError> {
        let launch = self.in_force(member, cohort, day, |_| true);
        let number = launch
            .and_then(|launch| launch.version)
            .ok_or(LineError::NotOnOffer(day))?;
        Ok((number, self.sellable(number)?))
    }

    /// Returns a version that may get new launches and new accounts. Fails if the version has a negative fixed rate.
    pub fn sellable(&self, number: u32) -> Result<&Product, LineError> {
        let product = self.version(number)?;
        if product.kind.has_negative_rate() {
            return Err(LineError::NegativeRate(number));
        }

        Ok(product)
    }

    /// Returns the latest product launch that has begun by `day`, covers this credit union and customer group, and
    /// satisfies `predicate`; `None` if there is none. On equal dates the last one added wins.
    fn in_force(
        &self,
        member: &str,
        cohort: &str,
        day: Date,
        predicate: impl Fn(&Launch) -> bool,
    ) -> Option<&Launch> {
        let begun = self
            .launches
            .iter()
            .filter(|launch| launch.from <= day && predicate(launch));
        begun
            .filter(|launch| launch.audience.covers(member, cohort))
            .max_by_key(|launch| launch.from)
    }

    /// Returns the product terms, fees and limits that apply to an account on `day`. Each comes from the version under
    /// which the account was opened or from the current version, as the opening version's policy says.
    pub fn terms(&self, agreement: &Agreement, day: Date) -> Result<Terms<'_>, LineError> {
        let opening = self.version(agreement.version)?;
        let sold = self.in_force(&agreement.member, &agreement.cohort, day, |launch| {
            launch.version.is_some()
        });

        // Fall back to the opening version if no launch covers the customer's member and cohort.
        let today = match sold.and_then(|launch| launch.version) {
            Some(number) => self.version(number)?,
            None => opening,
        };
        let of = |version| match version {
            VersionSelector::Opening => opening,
            VersionSelector::Day => today,
        };

        Ok(Terms {
            kind: &of(opening.version_policy.kind).kind,
            fees: &of(opening.version_policy.fees).fees,
            limits: &of(opening.version_policy.limits).limits,
        })
    }

    /// Returns the account's interest terms by effective date up to `until`, for [`crate::rules::replay::replay`].
    /// `None` if the product has no daily accrual.
    pub fn interest(
        &self,
        agreement: &Agreement,
        until: Date,
    ) -> Result<Option<Timeline<&InterestTerms>>, LineError> {
        let starts = self.launches.iter().map(|launch| launch.from);
        let mut days: Vec<Date> = starts
            .filter(|day| *day > agreement.opened && *day <= until)
            .collect();
        days.push(agreement.opened);
        days.sort_unstable();
        days.dedup();

        let mut by_day: Vec<DatedValue<&InterestTerms>> = Vec::new();
        for from in days {
            let Some(value) = self.terms(agreement, from)?.kind.interest() else {
                return Ok(None);
            };
            if by_day.last().is_none_or(|last| last.value != value) {
                by_day.push(DatedValue { from, value });
            }
        }

        Ok(Some(Timeline::new(by_day)?))
    }
}

/// Rejects the launch of a product version on `from` if it changes the rate tiers or the day count in the middle of an
/// interest period. This matters only if the rate is fixed on the settlement day and existing accounts follow new
/// versions.
fn check_period(before: &Product, after: &Product, from: Date) -> Result<(), LineError> {
    let (Some(old), Some(new)) = (before.kind.interest(), after.kind.interest()) else {
        return Ok(());
    };

    let deferred = [old, new]
        .iter()
        .any(|terms| terms.fixing == Fixing::SettlementDay);
    let follows = before.version_policy.kind == VersionSelector::Day;
    if !deferred || !follows || same_shape(old, new) {
        return Ok(());
    }

    let eve = from.yesterday().map_err(|_| RuleError::OutOfRange)?;
    for terms in [old, new] {
        if terms.settlement.next(eve)? != Some(eve) {
            return Err(LineError::WithinPeriod(from));
        }
    }

    Ok(())
}

/// True if two versions of interest terms differ in nothing that affects how daily balances are summed: tier
/// thresholds, rate fixing, day count, settlement dates and balance basis. The rates may differ.
fn same_shape(old: &InterestTerms, new: &InterestTerms) -> bool {
    let thresholds = |rule: &RateRule| match rule {
        RateRule::Single(_) | RateRule::ByTerm(_) => (0, Vec::new()),
        RateRule::WholeBalance(tiers) => (1, tiers.iter().map(|tier| tier.from_minor).collect()),
        RateRule::Marginal(tiers) => (
            2,
            tiers.iter().map(|tier| tier.from_minor).collect::<Vec<_>>(),
        ),
    };
    let rest = |terms: &InterestTerms| {
        (
            terms.fixing,
            terms.day_count,
            terms.settlement,
            terms.balance_basis,
        )
    };

    thresholds(&old.rate) == thresholds(&new.rate) && rest(old) == rest(new)
}
