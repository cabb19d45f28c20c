//! Exact decimal rates and factors, and effective-dated values.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::rules::RuleError;

/// Decimal places of a percentage: 0.0001 % is a hundredth of a basis point.
const PERCENT_DECIMALS: usize = 4;
/// Rates are limited to ±1000 % so that balance × rate × days fits in 128 bits ([`crate::rules::interest`]).
const RATE_ABS_MAX: i64 = 10 * Rate::ONE;
/// The smallest step of a parsed rate, 0.0001 %, in the internal units of 10⁻¹⁰.
const RATE_STEP: i64 = 10_000;
/// The number of decimal places that a `Factor`, a multiplier for interest rates such as 1.5, can have.
const FACTOR_DECIMALS: usize = 4;
/// The integer that represents a `Factor` of exactly 1. A factor is stored in ten-thousandths.
const FACTOR_ONE: i64 = 10_000;

/// An exact rate, annual by default, serialized with a percent sign (`0.72%`).
///
/// Stored in units of 10⁻¹⁰. A parsed rate uses six decimals, which leaves four for one exact multiplication
/// by a [`Factor`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate(i64);

impl Rate {
    /// The number of internal units in a rate of 100 %.
    pub(crate) const ONE: i64 = 10_000_000_000;
    /// A rate of 0 %.
    pub const ZERO: Self = Self(0);

    /// Returns the rate in units of 10⁻¹⁰, so that 1 % is 100,000,000.
    pub(crate) fn units(self) -> i64 {
        self.0
    }

    fn from_units(units: i64) -> Result<Self, RuleError> {
        if units.abs() > RATE_ABS_MAX {
            Err(RuleError::OutOfRange)
        } else {
            Ok(Self(units))
        }
    }

    /// True if the rate is negative.
    pub fn is_negative(self) -> bool {
        self.0 < 0
    }

    /// Creates a constant rate from an integer percentage, 0 to 100.
    pub(crate) const fn percent(whole: i64) -> Self {
        assert!(0 <= whole && whole <= 100, "percentage must be 0 to 100");
        Self(whole * (Self::ONE / 100))
    }

    /// Adds a spread. Fails outside ±1000 %.
    pub fn plus(self, other: Self) -> Result<Self, RuleError> {
        Self::from_units(self.0 + other.0)
    }

    /// Multiplies by a factor. Fails if the result is inexact or out of range.
    pub fn times(self, factor: Factor) -> Result<Self, RuleError> {
        if self.0 % RATE_STEP != 0 {
            return Err(RuleError::Inexact);
        }
        let units = (self.0 / RATE_STEP)
            .checked_mul(factor.0)
            .ok_or(RuleError::OutOfRange)?;
        Self::from_units(units)
    }
}

impl FromStr for Rate {
    type Err = RuleError;
    fn from_str(text: &str) -> Result<Self, RuleError> {
        let malformed = || RuleError::MalformedRate(text.chars().take(32).collect());
        let percent = text.strip_suffix('%').ok_or_else(malformed)?;
        let ten_thousandths = parse_decimal(percent, PERCENT_DECIMALS).ok_or_else(malformed)?;
        let units = ten_thousandths
            .checked_mul(RATE_STEP)
            .ok_or_else(malformed)?;

        if units < -Self::ONE {
            Err(malformed())
        } else {
            Self::from_units(units).map_err(|_| malformed())
        }
    }
}

impl TryFrom<String> for Rate {
    type Error = RuleError;
    fn try_from(text: String) -> Result<Self, RuleError> {
        text.parse()
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> String {
        rate.to_string()
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}%", format_decimal(self.0, 8)))
    }
}

/// A rate multiplier, such as `1.5` for penalty interest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Factor(i64);

impl Factor {
    /// Creates a multiplier for interest rates from a number of ten-thousandths, so that 15,000 gives the factor 1.5.
    pub(crate) const fn ten_thousandths(units: i64) -> Self {
        Self(units)
    }
}

impl FromStr for Factor {
    type Err = RuleError;
    fn from_str(text: &str) -> Result<Self, RuleError> {
        let units = parse_decimal(text, FACTOR_DECIMALS)
            .filter(|units| (0..=10 * FACTOR_ONE).contains(units));
        units
            .map(Self)
            .ok_or_else(|| RuleError::MalformedFactor(text.chars().take(32).collect()))
    }
}

impl TryFrom<String> for Factor {
    type Error = RuleError;
    fn try_from(text: String) -> Result<Self, RuleError> {
        text.parse()
    }
}

impl From<Factor> for String {
    fn from(factor: Factor) -> String {
        format_decimal(factor.0, FACTOR_DECIMALS)
    }
}

/// Parses a decimal into an integer scaled by 10^`decimals`.
fn parse_decimal(text: &str, decimals: usize) -> Option<i64> {
    let (negative, digits) = text
        .strip_prefix('-')
        .map_or((false, text), |rest| (true, rest));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let all_digits =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !all_digits(whole) || !all_digits(fraction) || fraction.len() > decimals {
        return None;
    }

    let units: i64 = format!("{whole}{fraction:0<decimals$}").parse().ok()?;
    Some(if negative { -units } else { units })
}

/// Formats an integer scaled by 10^`decimals`, without trailing zeros.
fn format_decimal(units: i64, decimals: usize) -> String {
    let digits = format!("{:0>width$}", units.unsigned_abs(), width = decimals + 1);
    let (whole, fraction) = digits.split_at(digits.len() - decimals);
    let fraction = fraction.trim_end_matches('0');
    let sign = if units < 0 { "-" } else { "" };
    let dot = if fraction.is_empty() { "" } else { "." };
    format!("{sign}{whole}{dot}{fraction}")
}

/// A value with its effective date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatedValue<T> {
    /// The first day on which the value applies.
    pub from: Date,
    /// The value, effective until the next entry.
    pub value: T,
}

/// The history of a value that changes over time, such as an interest rate. Each entry applies from its date until the
/// next entry, and entries are only appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    try_from = "Vec<DatedValue<T>>",
    bound(deserialize = "T: Deserialize<'de>")
)]
pub struct Timeline<T>(Vec<DatedValue<T>>);

impl<T> Timeline<T> {
    /// Creates a timeline. Dates must be strictly increasing.
    pub fn new(values: Vec<DatedValue<T>>) -> Result<Self, RuleError> {
        match values.windows(2).find(|pair| pair[0].from >= pair[1].from) {
            Some(pair) => Err(RuleError::DatesOutOfOrder(pair[1].from)),
            None => Ok(Self(values)),
        }
    }

    /// Creates a timeline that has the same value on all days.
    pub fn always(value: T) -> Self {
        Self(vec![DatedValue {
            from: Date::MIN,
            value,
        }])
    }

    /// Appends a value. Fails unless `from` is after the last effective date.
    pub fn push(&mut self, from: Date, value: T) -> Result<(), RuleError> {
        if self.0.last().is_some_and(|last| last.from >= from) {
            return Err(RuleError::DatesOutOfOrder(from));
        }
        self.0.push(DatedValue { from, value });
        Ok(())
    }

    /// Returns the value effective on `day`, if any.
    pub fn at(&self, day: Date) -> Option<&T> {
        let after = self.0.partition_point(|since| since.from <= day);
        after.checked_sub(1).map(|index| &self.0[index].value)
    }

    /// Returns the dates after `from` and before `to` on which a new value takes effect.
    pub fn changes(&self, from: Date, to: Date) -> impl Iterator<Item = Date> {
        let after = self.0.partition_point(|since| since.from <= from);
        self.0[after..]
            .iter()
            .map(|since| since.from)
            .take_while(move |day| *day < to)
    }

    /// Iterates over the entries in date order.
    pub fn iter(&self) -> impl Iterator<Item = &DatedValue<T>> {
        self.0.iter()
    }
}

impl<T> TryFrom<Vec<DatedValue<T>>> for Timeline<T> {
    type Error = RuleError;
    fn try_from(values: Vec<DatedValue<T>>) -> Result<Self, RuleError> {
        Self::new(values)
    }
}

/// Published rate histories by name: deposit rates, the loan prime rate, tax rates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PostedRates {
    histories: BTreeMap<String, Timeline<Rate>>,
    /// The day from which every negative rate, fixed or posted, counts as zero. Only version 0.1 accepted negative rates.
    /// They keep their effect on interest that was paid before this day, so that past interest does not change.
    #[serde(skip)]
    pub floor_from: Option<Date>,
}

impl PostedRates {
    /// Publishes a rate. Fails unless `from` is after the name's last effective date.
    pub fn publish(&mut self, name: &str, from: Date, rate: Rate) -> Result<(), RuleError> {
        self.histories
            .entry(name.to_owned())
            .or_insert(Timeline(Vec::new()))
            .push(from, rate)
    }

    /// True if negative rates count as zero on `day`.
    pub fn is_floored(&self, day: Date) -> bool {
        self.floor_from.is_some_and(|from| day >= from)
    }

    /// Returns the history of a named rate.
    pub fn named(&self, name: &str) -> Option<&Timeline<Rate>> {
        self.histories.get(name)
    }

    /// Returns the rate effective on a date.
    pub fn at(&self, name: &str, on: Date) -> Result<Rate, RuleError> {
        let rate = self.named(name).and_then(|rates| rates.at(on));
        rate.copied().ok_or_else(|| RuleError::NoValue {
            name: name.to_owned(),
            on,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::civil::date;

    #[test]
    fn rates_parse_and_format() {
        for (text, units) in [
            ("0.72%", 72_000_000),
            ("-0.5%", -50_000_000),
            ("18.25%", 1_825_000_000),
            ("0%", 0),
        ] {
            let rate: Rate = text.parse().unwrap();
            assert_eq!((rate.units(), rate.to_string().as_str()), (units, text));
        }

        assert_eq!("4.3500%".parse::<Rate>().unwrap().to_string(), "4.35%");
        for bad in [
            "0.72", "0.00001%", "1,5%", "%", "1001%", "-101%", "1e2%", "+1%", ".5%", "1.%", "--1%",
        ] {
            assert!(bad.parse::<Rate>().is_err(), "{bad}");
        }

        let json: Rate = serde_json::from_str("\"3.45%\"").unwrap();
        assert_eq!(serde_json::to_string(&json).unwrap(), "\"3.45%\"");
        assert!(serde_json::from_str::<Rate>("3.45").is_err());
    }

    #[test]
    fn rejects_inexact_multiplication() {
        let rate: Rate = "3.8525%".parse().unwrap();
        let penalty = rate.times("1.35".parse().unwrap()).unwrap();
        assert_eq!(penalty.to_string(), "5.200875%");
        assert_eq!(
            penalty.times("1.5".parse().unwrap()),
            Err(RuleError::Inexact)
        );
        assert!("10.0001".parse::<Factor>().is_err() && "-1".parse::<Factor>().is_err());
        assert!(
            "1000%"
                .parse::<Rate>()
                .unwrap()
                .plus("0.01%".parse().unwrap())
                .is_err()
        );
    }

    #[test]
    fn looks_up_effective_value() {
        let mut posted = PostedRates::default();
        posted
            .publish("current", date(2024, 1, 1), "0.20%".parse().unwrap())
            .unwrap();
        posted
            .publish("current", date(2024, 7, 25), "0.15%".parse().unwrap())
            .unwrap();

        let at = |day| posted.at("current", day).map(|rate| rate.to_string());
        assert_eq!(at(date(2024, 7, 24)).unwrap(), "0.2%");
        assert_eq!(at(date(2024, 7, 25)).unwrap(), "0.15%");
        assert!(at(date(2023, 12, 31)).is_err() && posted.at("other", date(2024, 7, 25)).is_err());

        let rates = posted.named("current").unwrap();
        let changes = |from, to| rates.changes(from, to).collect::<Vec<_>>();
        assert_eq!(
            changes(date(2024, 1, 1), date(2024, 7, 26)),
            [date(2024, 7, 25)]
        );
        assert_eq!(changes(date(2024, 1, 1), date(2024, 7, 25)), []);
        assert_eq!(changes(date(2024, 7, 25), date(2025, 1, 1)), []);
        assert!(
            posted
                .publish("current", date(2024, 7, 25), Rate::ZERO)
                .is_err()
        );

        let unordered =
            r#"[{"from":"2024-02-01","value":"1%"},{"from":"2024-01-01","value":"1%"}]"#;
        assert!(serde_json::from_str::<Timeline<Rate>>(unordered).is_err());
    }
}
