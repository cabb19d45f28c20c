//! Validation of simple types: lengths, patterns, check digits, dates and decimals.

use crate::messages::date_time::{IsoDateTime, parse_date};
use crate::messages::error::{MessageErrorCode, quote};
use crate::messages::xml::is_allowed;
use crate::money::{Currency, Money};

/// Simple types of the schemas, and the rules this bank adds to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value {
    /// Text that is not blank, and has at most the given number of characters.
    Text(usize),
    /// A code of an external code set, with a maximum length.
    External(usize),
    /// A value that must be one of the listed codes.
    Code(&'static [&'static str]),
    /// A boolean value, written as `true`, `false`, `1` or `0`.
    Flag,
    /// A count, such as a number of transfers, written with 1 to 15 digits (`Max15NumericText`).
    Count,
    /// `DecimalNumber`: at most 18 digits, of which at most 17 decimals.
    Decimal,
    /// A calendar date in the form `YYYY-MM-DD`, without a time zone (`ISODate`).
    Date,
    /// A date and time with an optional UTC offset (`ISODateTime`), such as `2026-11-23T09:30:00+08:00`.
    DateTime,
    /// A two-letter ISO 3166 country code.
    Country,
    /// A supported currency.
    Currency,
    /// An international bank account number (ISO 13616) with valid check digits (ISO 7064 MOD 97-10).
    Iban,
    /// A business identifier code (ISO 9362).
    Bic,
    /// A legal entity identifier (ISO 17442) with valid check digits (ISO 7064 MOD 97-10).
    Lei,
    /// A unique end-to-end transaction reference (UETR), which must be a lowercase UUID v4.
    Uetr,
}

/// Error code and detail for an invalid value.
pub(crate) type ValueError = (MessageErrorCode, String);

impl Value {
    /// Validates `text` against this type.
    pub(crate) fn check(self, text: &str) -> Result<(), ValueError> {
        if text.trim().is_empty() {
            return Err((MessageErrorCode::ValueEmpty, "the value is empty".into()));
        }

        if text.contains(|character| !is_allowed(character)) {
            return Err((
                MessageErrorCode::ValuePattern,
                "a character that XML does not allow".into(),
            ));
        }

        match self {
            Self::Text(max) | Self::External(max) => check_length(text, max),
            Self::Code(list) if list.contains(&text) => Ok(()),
            Self::Code(list) => Err((
                MessageErrorCode::ValueCode,
                format!("{} is not one of {}", quote(text), list.join(", ")),
            )),
            Self::Flag => pattern(
                matches!(text, "true" | "false" | "1" | "0"),
                text,
                "true or false",
            ),
            Self::Count => {
                let ok = text.len() <= 15 && text.bytes().all(|byte| byte.is_ascii_digit());
                pattern(ok, text, "1 to 15 digits")
            }
            Self::Decimal => ExactDecimal::parse(text)
                .map(|_| ())
                .ok_or_else(|| not_a_number(text)),
            Self::Date => parse_date(text).map(|_| ()).map_err(|_| not_a_date(text)),
            Self::DateTime => text
                .parse::<IsoDateTime>()
                .map(|_| ())
                .map_err(|_| not_a_date(text)),
            Self::Country => {
                let ok = text.len() == 2 && text.bytes().all(|byte| byte.is_ascii_uppercase());
                pattern(ok, text, "two letters of ISO 3166")
            }
            Self::Currency => currency(text).map(|_| ()),
            Self::Iban => iban(text),
            Self::Bic => bic(text),
            Self::Lei => lei(text),
            Self::Uetr => pattern(is_uuid4(text), text, "a lowercase UUID v4"),
        }
    }
}

fn check_length(text: &str, max: usize) -> Result<(), ValueError> {
    let length = text.chars().count();
    if length <= max {
        return Ok(());
    }

    Err((
        MessageErrorCode::ValueTooLong,
        format!("{length} characters exceed the limit of {max}"),
    ))
}

fn pattern(ok: bool, text: &str, expected: &str) -> Result<(), ValueError> {
    if ok {
        Ok(())
    } else {
        Err((
            MessageErrorCode::ValuePattern,
            format!("{} is not {expected}", quote(text)),
        ))
    }
}

fn not_a_number(text: &str) -> ValueError {
    (
        MessageErrorCode::ValueNumber,
        format!("{} is not a number of at most 18 digits", quote(text)),
    )
}

fn not_a_date(text: &str) -> ValueError {
    (
        MessageErrorCode::ValueDate,
        format!("{} is not a valid date or time", quote(text)),
    )
}

pub(crate) fn currency(text: &str) -> Result<Currency, ValueError> {
    text.parse().map_err(|_| {
        (
            MessageErrorCode::CurrencyUnknown,
            format!("currency {}", quote(text)),
        )
    })
}

/// Validates an IBAN. Errors never include the account number.
fn iban(text: &str) -> Result<(), ValueError> {
    let bytes = text.as_bytes();
    let well_formed = (5..=34).contains(&bytes.len())
        && bytes[..2].iter().all(u8::is_ascii_uppercase)
        && bytes[2..4].iter().all(u8::is_ascii_digit)
        && bytes[4..].iter().all(u8::is_ascii_alphanumeric);
    if !well_formed {
        return Err((MessageErrorCode::ValuePattern, "malformed IBAN".into()));
    }

    let (head, body) = text.split_at(4);
    if has_check_digits(&head[2..]) && mod_97(body.bytes().chain(head.bytes())) == 1 {
        Ok(())
    } else {
        Err((
            MessageErrorCode::AccountCheckDigits,
            "invalid IBAN check digits".into(),
        ))
    }
}

fn bic(text: &str) -> Result<(), ValueError> {
    let bytes = text.as_bytes();
    let upper = |byte: &u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
    let well_formed = matches!(bytes.len(), 8 | 11)
        && bytes.iter().all(upper)
        && bytes[4..6].iter().all(u8::is_ascii_uppercase);
    if well_formed {
        Ok(())
    } else {
        Err((
            MessageErrorCode::AgentIdentifier,
            format!("{} is not a BIC", quote(text)),
        ))
    }
}

fn lei(text: &str) -> Result<(), ValueError> {
    let bytes = text.as_bytes();
    let upper = |byte: &u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
    let well_formed = bytes.len() == 20
        && bytes[..18].iter().all(upper)
        && bytes[18..].iter().all(u8::is_ascii_digit);
    if well_formed && has_check_digits(&text[18..]) && mod_97(text.bytes()) == 1 {
        Ok(())
    } else {
        Err((
            MessageErrorCode::AgentIdentifier,
            format!("{} is not an LEI", quote(text)),
        ))
    }
}

/// True if the check digits are between 02 and 98. The values 00, 01 and 99 can pass the MOD 97 test, but are not
/// allowed.
fn has_check_digits(digits: &str) -> bool {
    digits
        .parse::<u8>()
        .is_ok_and(|digits| (2..=98).contains(&digits))
}

/// Computes the ISO 7064 MOD 97-10 remainder of an alphanumeric identifier, with A = 10 to Z = 35. The check digits of
/// an IBAN or an LEI are correct if the result is 1.
fn mod_97(bytes: impl Iterator<Item = u8>) -> u32 {
    bytes.fold(0, |rest, byte| {
        let value = char::from(byte)
            .to_digit(36)
            .expect("the form was checked before");
        (rest * if value < 10 { 10 } else { 100 } + value) % 97
    })
}

fn is_uuid4(text: &str) -> bool {
    let hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    text.len() == 36
        && text.bytes().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => byte == b'-',
            14 => byte == b'4',
            19 => matches!(byte, b'8' | b'9' | b'a' | b'b'),
            _ => hex(byte),
        })
}

/// Parses an amount. Excess decimals are rejected, never rounded.
pub(crate) fn amount(text: &str, code: &str) -> Result<Money, ValueError> {
    let currency = currency(code)?;
    let number = ExactDecimal::parse(text).ok_or_else(|| not_a_number(text))?;
    if number.coefficient < 0 {
        return Err((
            MessageErrorCode::ValueNumber,
            "amount must not be negative".into(),
        ));
    }

    let written = number.scale;
    if written > u32::from(currency.decimals()) {
        let detail = format!(
            "{} has {written} decimals, {currency} has {}",
            quote(text),
            currency.decimals()
        );
        return Err((MessageErrorCode::AmountDecimals, detail));
    }

    let minor = number
        .at_scale(u32::from(currency.decimals()))
        .and_then(|minor| i64::try_from(minor).ok());
    let minor = minor.ok_or_else(|| {
        (
            MessageErrorCode::AmountRange,
            format!("{} {currency}", quote(text)),
        )
    })?;

    Ok(Money::new(minor, currency))
}

/// Formats an amount without its currency.
pub(crate) fn amount_text(money: Money) -> String {
    let text = money.to_string();
    text.split(' ').next().unwrap_or_default().to_owned()
}

/// A normalized decimal, `coefficient` / 10^`scale`. Used for control sums, which mix currencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExactDecimal {
    coefficient: i128,
    scale: u32,
}

/// The maximum number of digits after the decimal point in an ISO 20022 `DecimalNumber`.
const SCALE_MAX: usize = 17;
/// The maximum number of digits in an ISO 20022 `DecimalNumber`, before and after the decimal point together.
const DIGITS_MAX: usize = 18;

impl ExactDecimal {
    /// Zero.
    pub(crate) const ZERO: Self = Self {
        coefficient: 0,
        scale: 0,
    };

    /// Parses an XML Schema decimal with at most 18 significant digits.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (negative, digits) = match text.as_bytes().first()? {
            b'-' => (true, &text[1..]),
            b'+' => (false, &text[1..]),
            _ => (false, text),
        };
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let all_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        if (whole.is_empty() && fraction.is_empty()) || !all_digits(whole) || !all_digits(fraction)
        {
            return None;
        }

        let whole = whole.trim_start_matches('0');
        let fraction = fraction.trim_end_matches('0');
        if whole.len() + fraction.len() > DIGITS_MAX || fraction.len() > SCALE_MAX {
            return None;
        }

        let magnitude = format!("0{whole}{fraction}").parse::<i128>().ok()?;
        let scale = u32::try_from(fraction.len()).ok()?;
        Some(Self {
            coefficient: if negative { -magnitude } else { magnitude },
            scale,
        })
    }

    /// Converts an amount of money to a decimal in major units, without its currency: 1,050 fen become 10.5.
    pub(crate) fn of(money: Money) -> Self {
        Self {
            coefficient: money.minor.into(),
            scale: money.currency.decimals().into(),
        }
        .normalize()
    }

    /// Adds two decimals; `None` beyond 38 digits.
    pub(crate) fn checked_add(self, other: Self) -> Option<Self> {
        let scale = self.scale.max(other.scale);
        let coefficient = self.at_scale(scale)?.checked_add(other.at_scale(scale)?)?;
        Some(Self { coefficient, scale }.normalize())
    }

    /// Absolute value.
    pub(crate) fn magnitude(self) -> Self {
        Self {
            coefficient: self.coefficient.abs(),
            ..self
        }
    }

    /// True if the value fits the ISO 20022 type `DecimalNumber`, which has at most 18 digits.
    pub(crate) fn is_decimal_number(self) -> bool {
        self.coefficient.unsigned_abs() < 10_u128.pow(18)
    }

    /// Returns the decimal multiplied by 10 to the power of `scale`, as an integer; `None` if the decimal has more
    /// fraction digits than `scale`, or on overflow.
    fn at_scale(self, scale: u32) -> Option<i128> {
        self.coefficient
            .checked_mul(10_i128.checked_pow(scale.checked_sub(self.scale)?)?)
    }

    fn normalize(mut self) -> Self {
        while self.scale > 0 && self.coefficient % 10 == 0 {
            self = Self {
                coefficient: self.coefficient / 10,
                scale: self.scale - 1,
            };
        }
        self
    }
}

impl std::fmt::Display for ExactDecimal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scale = self.scale as usize;
        let digits = format!(
            "{:0>width$}",
            self.coefficient.unsigned_abs(),
            width = scale + 1
        );
        let (whole, fraction) = digits.split_at(digits.len() - scale);
        let sign = if self.coefficient < 0 { "-" } else { "" };

        write!(
            f,
            "{sign}{whole}{}{fraction}",
            if scale == 0 { "" } else { "." }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn validates_values() {
        let good = [
            (Value::Text(4), "四川农信"),
            (Value::External(4), "SALA"),
            (Value::Code(&["TRF"]), "TRF"),
            (Value::Count, "000000000000001"),
            (Value::Decimal, "123456789012345678"),
            (Value::Decimal, "-0.12345678901234567"),
            (Value::Country, "CN"),
            (Value::Currency, "CNY"),
            // The IBAN registry's UK example, and an IBAN with the lowest valid check digits.
            (Value::Iban, "GB29NWBK60161331926819"),
            (Value::Iban, "GB02NWBK000019"),
            (Value::Bic, "PCBCCNBJSCX"),
            // The Global LEI Foundation's own LEI.
            (Value::Lei, "506700GE1G29325QX363"),
            (Value::Uetr, "00000000-0000-4000-8000-000000000001"),
        ];

        for (value, text) in good {
            assert_eq!(value.check(text), Ok(()), "{value:?} {text}");
        }

        let bad = [
            (Value::Text(4), "四川省农信", MessageErrorCode::ValueTooLong),
            (Value::Text(4), " \n", MessageErrorCode::ValueEmpty),
            (Value::Text(4), "a\u{1}", MessageErrorCode::ValuePattern),
            (Value::External(4), "SALARY", MessageErrorCode::ValueTooLong),
            (Value::Code(&["TRF"]), "CHK", MessageErrorCode::ValueCode),
            (
                Value::Count,
                "0000000000000001",
                MessageErrorCode::ValuePattern,
            ),
            (Value::Count, "-1", MessageErrorCode::ValuePattern),
            (
                Value::Decimal,
                "1234567890123456789",
                MessageErrorCode::ValueNumber,
            ),
            (Value::Decimal, "1e3", MessageErrorCode::ValueNumber),
            (Value::Decimal, ".", MessageErrorCode::ValueNumber),
            (Value::Country, "cn", MessageErrorCode::ValuePattern),
            (Value::Currency, "XXX", MessageErrorCode::CurrencyUnknown),
            (
                Value::Iban,
                "GB28NWBK60161331926819",
                MessageErrorCode::AccountCheckDigits,
            ),
            (Value::Iban, "GB29", MessageErrorCode::ValuePattern),
            // 99 is congruent to the correct check digits 02, but out of range.
            (
                Value::Iban,
                "GB99NWBK000019",
                MessageErrorCode::AccountCheckDigits,
            ),
            (
                Value::Iban,
                "ＧＢ29NWBK60161331926819",
                MessageErrorCode::ValuePattern,
            ),
            (Value::Bic, "PCBCCNB", MessageErrorCode::AgentIdentifier),
            (
                Value::Lei,
                "506700GE1G29325QX364",
                MessageErrorCode::AgentIdentifier,
            ),
            (
                Value::Uetr,
                "00000000-0000-1000-8000-000000000001",
                MessageErrorCode::ValuePattern,
            ),
        ];

        for (value, text, code) in bad {
            assert_eq!(value.check(text).unwrap_err().0, code, "{value:?} {text}");
        }
    }

    #[test]
    fn parses_amounts_exactly() {
        for (text, code, minor) in [
            ("10.5", "CNY", 1050),
            ("0.01000", "CNY", 1),
            ("7", "JPY", 7),
            ("1.005", "KWD", 1005),
        ] {
            assert_eq!(amount(text, code).unwrap().minor, minor, "{text} {code}");
        }
        for (text, code, violation) in [
            ("1.005", "CNY", MessageErrorCode::AmountDecimals),
            ("1.10", "JPY", MessageErrorCode::AmountDecimals),
            ("-1", "CNY", MessageErrorCode::ValueNumber),
            ("1,5", "CNY", MessageErrorCode::ValueNumber),
            ("NaN", "CNY", MessageErrorCode::ValueNumber),
            ("999999999999999999", "CNY", MessageErrorCode::AmountRange),
            ("1", "ABC", MessageErrorCode::CurrencyUnknown),
        ] {
            assert_eq!(
                amount(text, code).unwrap_err().0,
                violation,
                "{text} {code}"
            );
        }
    }

    proptest! {
        #[test]
        fn amounts_round_trip(minor in 0..=999_999_999_999_999_999_i64, code in prop::sample::select(vec!["CNY", "JPY", "KWD"])) {
            let money = Money::new(minor, code.parse().unwrap());
            prop_assert_eq!(amount(&amount_text(money), code).unwrap(), money);
        }

        #[test]
        fn decimals_add_exactly(a in -1_000_000_000_000_i64..1_000_000_000_000, b in -1_000_000_000_000_i64..1_000_000_000_000) {
            let text = |number: i64, scale: u32| {
                let power = 10_i64.pow(scale);
                format!("{}{}.{:0width$}", if number < 0 { "-" } else { "" }, number.abs() / power, number.abs() % power, width = scale as usize)
            };
            let parse = |input: &str| ExactDecimal::parse(input).unwrap();
            // Add operands with different scales.
            let sum = parse(&text(a, 2)).checked_add(parse(&text(b * 10, 3))).unwrap();
            prop_assert_eq!(sum, parse(&text(a + b, 2)));
            prop_assert_eq!(parse(&sum.to_string()), sum);
        }

        #[test]
        fn never_panics(text in "\\PC{0,40}|[0-9.+-]{0,40}") {
            for value in [Value::Iban, Value::Bic, Value::Lei, Value::Uetr, Value::Decimal, Value::Country] {
                let _ = value.check(&text);
            }
            let _ = amount(&text, "CNY");
        }
    }
}
