//! Fixed-point amounts, which are decimal strings in JSON.

use std::fmt;
use std::iter::Sum;
use std::ops::{Add, AddAssign, Sub};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Digits before the decimal point, few enough that no sum overflows.
const INTEGER_DIGITS_MAX: usize = 15;

/// The error for a text that cannot be parsed exactly as a fixed-point number, such as a price or an amount of money.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DecimalError {
    #[error("{text:?} is not a decimal with at most {scale} decimal places, such as \"12.50\"")]
    Malformed { text: String, scale: usize },
}

fn parse(text: &str, scale: usize) -> Result<i128, DecimalError> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (integer, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let is_valid = |part: &str, max| {
        (1..=max).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    let malformed = || DecimalError::Malformed {
        text: text.to_owned(),
        scale,
    };
    if !is_valid(integer, INTEGER_DIGITS_MAX) || !is_valid(fraction, scale) {
        return Err(malformed());
    }

    let sign = &text[..text.len() - digits.len()];
    format!("{sign}{integer}{fraction:0<scale$}")
        .parse()
        .map_err(|_| malformed())
}

/// Formats a fixed-point number, given as an integer of `units` with `scale` decimal places. Trailing zeros are
/// dropped, but at least two decimal places remain.
fn format(units: i128, scale: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let digits = format!("{:01$}", units.unsigned_abs(), scale + 1);
    let (integer, fraction) = digits.split_at(digits.len() - scale);
    let sign = if units < 0 { "-" } else { "" };
    f.pad(&format!(
        "{sign}{integer}.{:0<2}",
        fraction.trim_end_matches('0')
    ))
}

macro_rules! fixed_point {
    ($(#[$doc:meta])* $name:ident, $scale:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
        #[serde(try_from = "String", into = "String")]
        #[schema(value_type = String, example = "12.50")]
        pub struct $name(pub i128);

        impl FromStr for $name {
            type Err = DecimalError;
            fn from_str(text: &str) -> Result<Self, DecimalError> {
                parse(text, $scale).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                format(self.0, $scale, f)
            }
        }

        impl TryFrom<String> for $name {
            type Error = DecimalError;
            fn try_from(text: String) -> Result<Self, DecimalError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.to_string()
            }
        }

        impl Add for $name {
            type Output = Self;
            fn add(self, other: Self) -> Self {
                Self(self.0 + other.0)
            }
        }

        impl Sub for $name {
            type Output = Self;
            fn sub(self, other: Self) -> Self {
                Self(self.0 - other.0)
            }
        }

        impl AddAssign for $name {
            fn add_assign(&mut self, other: Self) {
                self.0 += other.0;
            }
        }

        impl Sum for $name {
            fn sum<I: Iterator<Item = Self>>(items: I) -> Self {
                items.fold(Self(0), Add::add)
            }
        }
    };
}

fixed_point!(
    /// An amount of money: an integer of minor units, of which 100 make a unit of the currency.
    Money,
    2
);
fixed_point!(
    /// A price, a quantity or an unrounded cost, with twelve decimal places.
    Decimal,
    12
);

impl Decimal {
    /// The number 1 in this fixed-point type, which is stored as 10^12.
    pub const ONE: Self = Self(1_000_000_000_000);
    const MINOR_UNIT: i128 = Self::ONE.0 / 100;

    /// Rounds to an amount of money in the currency's minor units. A half is rounded away from zero.
    pub fn round(self) -> Money {
        Money((self.0 + self.0.signum() * Self::MINOR_UNIT / 2) / Self::MINOR_UNIT)
    }

    /// Converts the decimal to an approximate floating-point number, for use in metrics only.
    #[expect(clippy::cast_precision_loss, reason = "metrics are floating point")]
    pub fn to_f64(self) -> f64 {
        self.0 as f64 / Self::ONE.0 as f64
    }
}

impl From<Money> for Decimal {
    fn from(money: Money) -> Self {
        Self(money.0 * Self::MINOR_UNIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_formats_and_rounds() {
        for (text, formatted, rounded) in [
            ("1", "1.00", "1.00"),
            ("0.005", "0.005", "0.01"),
            ("-0.0049", "-0.0049", "0.00"),
            ("-2.125", "-2.125", "-2.13"),
        ] {
            let decimal: Decimal = text.parse().unwrap();
            assert_eq!(
                (decimal.to_string(), decimal.round().to_string()),
                (formatted.into(), rounded.into())
            );
        }
        for invalid in [
            "",
            "-",
            ".5",
            "1.",
            "1e3",
            "+1",
            "--1",
            "1.001",
            "1.-1",
            "一",
            "1000000000000000",
        ] {
            assert!(invalid.parse::<Money>().is_err(), "{invalid}");
        }
    }
}
