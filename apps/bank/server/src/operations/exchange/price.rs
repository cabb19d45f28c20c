//! Exact exchange rate arithmetic.

use std::fmt;
use std::str::FromStr;

use dujiang_bank_domain::{Currency, Money};
use serde::{Deserialize, Serialize};

/// The number of decimal places of a price: enough for currencies that are worth a fraction of a fen.
const DECIMALS: usize = 8;
const SCALE: u64 = 100_000_000;
/// The exclusive upper bound of an exchange rate, in CNY per unit of the foreign currency.
const PRICE_MAX: u64 = 1_000_000;

/// An exact decimal price of one currency unit in CNY, such as `7.1234`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Price(u64);

/// The error for an exchange rate that is malformed or out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a price is in yuan, above 0 and below {PRICE_MAX}, with at most {DECIMALS} decimals, as 7.1234"
)]
pub(crate) struct PriceError;

impl Price {
    const YUAN: Self = Self(SCALE);
}

impl FromStr for Price {
    type Err = PriceError;
    fn from_str(text: &str) -> Result<Self, PriceError> {
        let (whole, decimals) = text.split_once('.').unwrap_or((text, "0"));
        let digits =
            |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !digits(whole) || !digits(decimals) || whole.len() > 6 || decimals.len() > DECIMALS {
            return Err(PriceError);
        }

        let parts = format!("{whole}{decimals:0<DECIMALS$}")
            .parse()
            .map_err(|_| PriceError)?;
        if parts == 0 {
            Err(PriceError)
        } else {
            Ok(Self(parts))
        }
    }
}

impl fmt::Display for Price {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decimals = format!("{:0>DECIMALS$}", self.0 % SCALE);
        match decimals.trim_end_matches('0') {
            "" => write!(f, "{}", self.0 / SCALE),
            decimals => write!(f, "{}.{decimals}", self.0 / SCALE),
        }
    }
}

impl TryFrom<String> for Price {
    type Error = PriceError;
    fn try_from(text: String) -> Result<Self, PriceError> {
        text.parse()
    }
}

impl From<Price> for String {
    fn from(price: Price) -> Self {
        price.to_string()
    }
}

/// Converts the amount `given` to the currency `to`, as `given * bought_at / sold_at`, rounded down to a minor unit.
/// The prices are in CNY per currency unit, and `None` stands for CNY itself. Returns `None` if the result is out of
/// range.
pub(crate) fn convert(
    given: Money,
    bought_at: Option<Price>,
    to: Currency,
    sold_at: Option<Price>,
) -> Option<Money> {
    let units = |currency: Currency| 10_u128.pow(currency.decimals().into());
    let Price(bought) = bought_at.unwrap_or(Price::YUAN);
    let Price(sold) = sold_at.unwrap_or(Price::YUAN);
    let worth = u128::try_from(given.minor)
        .ok()?
        .checked_mul(u128::from(bought) * units(to))?;
    let minor = worth / (u128::from(sold) * units(given.currency));

    Some(Money::new(i64::try_from(minor).ok()?, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn price(text: &str) -> Option<Price> {
        text.parse().ok()
    }

    #[test]
    fn parses_and_formats_exactly() {
        for (text, expected) in [
            ("7.1234", "7.1234"),
            ("7", "7"),
            ("0.00028010", "0.0002801"),
            ("999999.99999999", "999999.99999999"),
        ] {
            assert_eq!(price(text).unwrap().to_string(), expected);
        }

        for bad in [
            "",
            "0",
            "0.0",
            "-1",
            "+1",
            "7.",
            ".5",
            "7,1",
            "1e3",
            "1000000",
            "0.000000001",
            "٣",
        ] {
            assert_eq!(price(bad), None, "{bad}");
        }

        assert!(price("7.1") < price("7.12"));
    }

    #[test]
    fn rounds_down() {
        // Amount, source currency, buying rate, target currency, selling rate, proceeds.
        let cases = [
            (10_000, "USD", Some("7.1"), "CNY", None, Some(71_000)),
            (71_000, "CNY", None, "USD", Some("7.13"), Some(9_957)), // 99.5792
            (10_000, "USD", Some("7.1"), "EUR", Some("8.3"), Some(8_554)), // 85.5421
            (1_000, "JPY", Some("0.0461"), "CNY", None, Some(4_610)), // 1,000 yen have no decimals
            (4_999, "CNY", None, "JPY", Some("0.05"), Some(999)),    // 999.8
            (1_000, "KWD", Some("23"), "CNY", None, Some(2_300)),    // a dinar has three
            (7, "CNY", None, "USD", Some("7.13"), Some(0)),
            (
                1_000_000_000_000_000,
                "USD",
                Some("999999.99999999"),
                "KWD",
                Some("0.00000001"),
                None,
            ),
            (
                i64::MAX,
                "JPY",
                Some("999999.99999999"),
                "KWD",
                Some("999999.99999999"),
                None,
            ),
            (-1, "USD", Some("7.1"), "CNY", None, None),
        ];

        for (minor, from, bought, to, sold, received) in cases {
            let given = Money::new(minor, from.parse().unwrap());
            let bought = bought.and_then(price);
            let sold = sold.and_then(price);
            let got = convert(given, bought, to.parse().unwrap(), sold);
            assert_eq!(got.map(|got| got.minor), received, "{given} to {to}");
        }
    }

    #[test]
    fn round_trip_never_gains() {
        let usd = "USD".parse().unwrap();
        let buying = price("7.1");
        let selling = price("7.1");
        for minor in 1..5_000 {
            let there = convert(Money::new(minor, Currency::CNY), None, usd, selling).unwrap();
            let back = convert(there, buying, Currency::CNY, None).unwrap();
            assert!(back.minor <= minor, "{minor} {back}");
        }
    }
}
