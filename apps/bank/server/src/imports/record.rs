//! Parses the fields of imported records, and derives account numbers from them.

use std::str::FromStr;

use dujiang_bank_domain::rules::Rate;
use dujiang_bank_domain::{AccountNumber, Currency, Money, SERIAL_LIMIT};
use dujiang_types::import::{BatchResult, Fields};
use dujiang_types::slot_of;
use jiff::civil::Date;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

use super::error::RecordError;
use crate::common::input::{self, AMOUNT_MINOR_MAX};
use crate::common::rows::enum_from_text;

/// The earliest year that an imported date may have. Legacy systems use earlier years as a placeholder for a missing
/// date.
const YEAR_MIN: i16 = 1801;

/// A parsed value, or the reason for rejecting the record. A reason names the field and never quotes the field's value.
pub(crate) type Parsed<T> = Result<T, RecordError>;

/// One record of an import batch: its text fields by name, with methods that parse and validate them.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a>(pub(crate) &'a Fields);

impl<'a> Record<'a> {
    pub(super) fn allow(self, names: &[&[&str]]) -> Parsed<()> {
        let unknown = self
            .0
            .keys()
            .find(|name| !names.iter().any(|names| names.contains(&name.as_str())));
        unknown.map_or(Ok(()), |name| {
            Err(RecordError::UnknownField {
                name: name.clone(),
                expected: names.concat().join(", "),
            })
        })
    }

    pub(super) fn text(self, name: &str) -> Parsed<&'a str> {
        let value = self
            .0
            .get(name)
            .filter(|value| !value.is_empty())
            .ok_or_else(|| RecordError::MissingField {
                name: name.to_owned(),
            })?;
        input::line(name, value, 200).map_err(|problem| RecordError::InvalidText {
            detail: problem.detail,
        })
    }

    pub(super) fn text_or(self, name: &str, default: &'a str) -> Parsed<&'a str> {
        if self.0.contains_key(name) {
            self.text(name)
        } else {
            Ok(default)
        }
    }

    pub(super) fn parse<T: FromStr>(self, name: &str, expected: &str) -> Parsed<T> {
        self.text(name)?
            .parse()
            .map_err(|_| RecordError::InvalidValue {
                name: name.to_owned(),
                expected: expected.to_owned(),
            })
    }

    /// Parses the field `name` as the name of an enum variant. `expected` lists the valid names for the error message.
    pub(super) fn variant<T: DeserializeOwned>(self, name: &str, expected: &str) -> Parsed<T> {
        enum_from_text(self.text(name)?).map_err(|_| RecordError::InvalidValue {
            name: name.to_owned(),
            expected: expected.to_owned(),
        })
    }

    pub(super) fn date(self, name: &str) -> Parsed<Date> {
        let date: Date = self.parse(name, "a date")?;
        if date.year() < YEAR_MIN {
            return Err(RecordError::OutOfRange {
                name: name.to_owned(),
            });
        }
        Ok(date)
    }

    /// Parses the field `name` as a date. Returns `None` if the field is omitted or empty.
    pub(super) fn optional_date(self, name: &str) -> Parsed<Option<Date>> {
        let is_given = self.0.get(name).is_some_and(|value| !value.is_empty());
        is_given.then(|| self.date(name)).transpose()
    }

    pub(super) fn past_date(self, name: &str, today: Date) -> Parsed<Date> {
        let date = self.date(name)?;
        if date > today {
            return Err(RecordError::FutureDate {
                name: name.to_owned(),
            });
        }
        Ok(date)
    }

    pub(super) fn rate(self) -> Parsed<Rate> {
        let rate = format!("{}%", without_trailing_zeros(self.text("rate")?))
            .parse::<Rate>()
            .ok();
        rate.filter(|rate| !rate.is_negative())
            .ok_or(RecordError::InvalidRate)
    }

    pub(super) fn currency(self) -> Parsed<Currency> {
        self.parse("currency", "a supported ISO 4217 code")
    }

    /// Parses the field `name` as a decimal amount in the record's currency, and returns minor units. An omitted field
    /// is zero.
    pub(super) fn minor(self, name: &str) -> Parsed<i64> {
        let money = Money::parse(
            without_trailing_zeros(self.text_or(name, "0")?),
            self.currency()?,
        )
        .ok();
        let minor = money
            .map(|money| money.minor)
            .filter(|minor| (-AMOUNT_MINOR_MAX..=AMOUNT_MINOR_MAX).contains(minor));
        minor.ok_or_else(|| RecordError::InvalidAmount {
            name: name.to_owned(),
        })
    }

    pub(super) fn customer(self) -> Parsed<&'a str> {
        let customer = self.text("customer")?;
        input::customer_number(customer)
            .map(|()| customer)
            .map_err(|problem| RecordError::InvalidIdentifier {
                name: "customer".to_owned(),
                detail: problem.detail,
            })
    }

    pub(super) fn number(self, name: &str) -> Parsed<&'a str> {
        input::legacy_number(self.text(name)?).map_err(|problem| RecordError::InvalidIdentifier {
            name: name.to_owned(),
            detail: problem.detail,
        })
    }

    /// Derives the bank's account number for the customer's legacy account in the field `name`.
    ///
    /// The number is a hash, so every unit can derive it without a lookup. The hash includes the import's name: a
    /// second import of the same account needs a new number, because a closed account is never reopened.
    pub(super) fn account(self, import: &str, name: &str) -> Parsed<AccountNumber> {
        let customer = self.customer()?;
        let hash = u128::from_be_bytes(digest(&[import, customer, self.number(name)?]));
        let serial =
            SERIAL_LIMIT / 2 + u64::try_from(hash >> 64).unwrap_or_default() % (SERIAL_LIMIT / 2);
        AccountNumber::new(slot_of(customer.as_bytes()), serial).ok_or_else(|| {
            RecordError::OutOfRange {
                name: name.to_owned(),
            }
        })
    }
}

/// Removes the trailing zeros that a wide COBOL picture adds to a decimal's fraction: `1.750000` becomes `1.75`, and
/// `100.00` becomes `100`.
fn without_trailing_zeros(decimal: &str) -> &str {
    if !decimal.contains('.') || !decimal.ends_with('0') {
        return decimal;
    }

    let trimmed = decimal.trim_end_matches('0');
    trimmed
        .strip_suffix('.')
        .filter(|whole| !whole.contains('.'))
        .unwrap_or(trimmed)
}

/// Returns the first 16 bytes of the SHA-256 of `parts`, joined by line breaks. The parts must not contain line breaks.
pub(super) fn digest(parts: &[&str]) -> [u8; 16] {
    let digest = Sha256::digest(parts.join("\n"));
    std::array::from_fn(|index| digest[index])
}

/// Applies `parse` to each record, and returns the accepted values with their indexes in the batch. Each rejected
/// record is added to `result` with its reason.
pub(super) fn accepted<R, T>(
    records: impl IntoIterator<Item = (usize, R)>,
    result: &mut BatchResult,
    mut parse: impl FnMut(R) -> Parsed<T>,
) -> Vec<(usize, T)> {
    let each = |(index, record)| {
        parse(record)
            .map(|value| (index, value))
            .map_err(|error| result.rejected.insert(index, error.to_string()))
            .ok()
    };
    records.into_iter().filter_map(each).collect()
}

/// Collects one field of each accepted record into an array, as a parameter for SQL's `unnest`.
pub(super) fn column<'r, T, C>(rows: &'r [(usize, T)], field: impl Fn(&'r T) -> C) -> Vec<C> {
    rows.iter().map(|(_, row)| field(row)).collect()
}

/// Formats minor units as a decimal without a currency code, such as `12.50`.
pub(super) fn decimal(minor: i64, currency: Currency) -> String {
    let mut text = Money::new(minor, currency).to_string();
    text.truncate(text.len() - currency.code().len() - 1);
    text
}

/// Formats a rate as a percentage without the percent sign, such as `1.75`.
pub(super) fn percent(rate: Rate) -> String {
    rate.to_string().trim_end_matches('%').to_owned()
}

pub(super) fn fields<const N: usize>(pairs: [(&str, String); N]) -> Fields {
    pairs
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// The records of one request of an import from a legacy system, all of one type and routed to this unit.
pub(crate) struct Records<'a> {
    pub(crate) import: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) dry_run: bool,
    pub(crate) all: &'a [Fields],
}

impl<'a> Records<'a> {
    pub(super) fn indexed(&self) -> impl Iterator<Item = (usize, Record<'a>)> + use<'a> {
        self.all.iter().map(Record).enumerate()
    }

    /// Extracts a lookup key from each record. An invalid record gets an empty key, which matches no stored row.
    pub(super) fn keys<T: ToString>(&self, key: impl Fn(Record<'a>) -> Parsed<T>) -> Vec<String> {
        self.all
            .iter()
            .map(|record| key(Record(record)).map_or_default(|key| key.to_string()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_trailing_zeros_of_a_wide_picture() {
        for (text, rate, minor) in [
            ("1.750000", Some("1.75"), Some(175)),
            ("100.000", Some("100"), Some(10_000)),
            ("100", Some("100"), Some(10_000)),
            ("0.000000", Some("0"), Some(0)),
            ("1.755000", Some("1.755"), None),
            ("1.750010", None, None),
            ("1.5.0", None, None),
        ] {
            let record = fields([
                ("rate", text.to_owned()),
                ("balance", text.to_owned()),
                ("currency", "CNY".to_owned()),
            ]);
            let record = Record(&record);
            assert_eq!(record.rate().ok().map(percent).as_deref(), rate, "{text}");
            assert_eq!(record.minor("balance").ok(), minor, "{text}");
        }
    }
}
