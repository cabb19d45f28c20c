//! What clients send, checked.

use dujiang_routing::{AccountNumber, slot_of};
use dujiang_sdk::{Code, Failure, Problem, Unit, UnitContext};
use dujiang_types::{Currency, Money, MoneyError, Slot};
use jiff::civil::Date;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Largest amount of one posting, in minor units: ten trillion yuan, far above any payment, and so far below the
/// range of a 64-bit count that no sum of a day overflows.
pub const AMOUNT_MINOR_MAX: i64 = 1_000_000_000_000_000;
/// Largest balance a client can bring about, and the lowest limit; room is left for money that comes back.
pub const BALANCE_MINOR_MAX: i64 = 1_000_000_000_000_000_000;
/// Longest text of a posting, in characters.
const TEXT_LEN_MAX: usize = 140;
/// Longest name of a customer, in characters.
const NAME_LEN_MAX: usize = 200;
/// Longest customer number.
const CUSTOMER_LEN_MAX: usize = 32;

/// The body of a request that has nothing to say.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Nothing {}

/// An amount as it is sent. Read leniently, so that what is wrong with it can be said by its own code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Amount {
    /// Count of minor units, 1 to 10^15.
    #[schema(value_type = i64, minimum = 1, example = 1050)]
    pub(crate) minor: serde_json::Number,
    /// ISO 4217 code.
    #[schema(example = "CNY")]
    pub(crate) currency: String,
}

impl Amount {
    /// The amount as money, above zero and within bounds.
    pub(crate) fn check(&self) -> Result<Money, Problem> {
        let currency = currency(&self.currency)?;
        let minor = self.minor.as_i64().filter(|minor| (1..=AMOUNT_MINOR_MAX).contains(minor));
        let detail = "an amount is a whole number of minor units from 1 to 10^15";
        minor
            .map(|minor| Money::new(minor, currency))
            .ok_or_else(|| Problem::new(Code::AmountInvalid, detail))
    }
}

pub(crate) fn currency(code: &str) -> Result<Currency, Problem> {
    code.parse().map_err(|error: MoneyError| Problem::new(Code::CurrencyUnknown, error.to_string()))
}

/// How far below zero a balance may go, as a number that is not above zero.
pub(crate) fn limit(minor: i64) -> Result<i64, Problem> {
    if (-BALANCE_MINOR_MAX..=0).contains(&minor) {
        return Ok(minor);
    }
    Err(Problem::new(Code::AmountInvalid, "limit_minor is from -10^18 to 0"))
}

pub(crate) fn account(text: &str) -> Result<AccountNumber, Problem> {
    text.parse().map_err(|error: dujiang_routing::AccountNumberError| {
        Problem::new(Code::AccountNumberInvalid, error.to_string())
    })
}

/// The unit that a request was routed to, without access to its data.
pub(crate) struct Routing(UnitContext);

impl Routing {
    pub(crate) fn new(context: UnitContext) -> Self {
        Self(context)
    }

    pub(crate) fn unit(&self) -> &Unit {
        self.0.unit()
    }

    /// See [`UnitContext::require`].
    pub(crate) fn require(&self, slot: Slot) -> Result<(), Failure> {
        self.0.require(slot)
    }
}

/// An account of the path: well formed, and one of the unit the request was routed to.
pub(crate) fn own_account(routing: &Routing, text: &str) -> Result<AccountNumber, Failure> {
    let number = account(text).map_err(Failure::Refused)?;
    routing.require(number.slot())?;
    Ok(number)
}

/// A customer of the path: well formed, and one of the unit the request was routed to.
pub(crate) fn own_customer(routing: &Routing, text: &str) -> Result<Slot, Failure> {
    customer_number(text).map_err(Failure::Refused)?;
    let slot = slot_of(text.as_bytes());
    routing.require(slot)?;
    Ok(slot)
}

/// A number as customers and officers have one.
pub(crate) fn customer_number(text: &str) -> Result<(), Problem> {
    let fits = (1..=CUSTOMER_LEN_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if fits {
        return Ok(());
    }
    let detail = format!("a number of a person has 1 to {CUSTOMER_LEN_MAX} of A-Z, a-z, 0-9 and '-'");
    Err(Problem::new(Code::RequestInvalid, detail))
}

pub(crate) fn posting(text: &str) -> Result<uuid::Uuid, Failure> {
    // Only the usual form: one posting has one path.
    let parsed = uuid::Uuid::try_parse(text).ok().filter(|id| id.to_string() == text);
    parsed.ok_or_else(|| Failure::refused(Code::PostingNotFound, "a posting's id is a UUID in lower case"))
}

/// A day as 2026-11-23.
pub(crate) fn day(text: &str) -> Result<Date, Problem> {
    let day = text.parse::<Date>().ok().filter(|day| day.to_string() == text);
    day.ok_or_else(|| Problem::new(Code::RequestInvalid, "a day is written as 2026-11-23"))
}

/// A day of somebody's life, or of a document's: what is earlier is a typing error, and no database's date.
pub(crate) fn living_day(day: Date) -> Result<Date, Problem> {
    if day.year() >= 1800 {
        Ok(day)
    } else {
        Err(Problem::new(Code::RequestInvalid, format!("{day} is long ago")))
    }
}

pub(crate) fn name(text: &str) -> Result<&str, Problem> {
    if text.trim().is_empty() {
        return Err(Problem::new(Code::RequestInvalid, "a name is not empty"));
    }
    line("name", text, NAME_LEN_MAX)
}

/// A product's code: up to 65 of a-z, 0-9, '-' and '.'.
pub(crate) fn product(code: &str) -> Result<&str, Problem> {
    if code.len() <= 65 && !code.is_empty() && code.bytes().all(|byte| name_byte(byte) || byte == b'.') {
        return Ok(code);
    }
    Err(Problem::new(Code::RequestInvalid, "a product's code has 1 to 65 of a-z, 0-9, '-' and '.'"))
}

/// A cohort of customers, or none.
pub(crate) fn cohort(name: &str) -> Result<&str, Problem> {
    if name.len() <= 32 && name.bytes().all(name_byte) {
        return Ok(name);
    }
    Err(Problem::new(Code::RequestInvalid, "a cohort has at most 32 of a-z, 0-9 and '-'"))
}

fn name_byte(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-'
}

pub(crate) fn text(text: &str) -> Result<&str, Problem> {
    line("text", text, TEXT_LEN_MAX)
}

/// The word that tables and documents have for one of an enumeration of the rules' crates.
pub(crate) fn word_of(value: &impl Serialize) -> Result<String, Failure> {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => Ok(word),
        _ => Err(Failure::internal("one of an enumeration is a word")),
    }
}

/// What a stored word stands for.
pub(crate) fn of_word<T: DeserializeOwned>(word: &str) -> Result<T, Failure> {
    let unknown = |_| Failure::internal(format!("a row has the unknown word {word:?}"));
    serde_json::from_value(serde_json::Value::String(word.to_owned())).map_err(unknown)
}

/// One line of text. PostgreSQL cannot store NUL, nobody can read the other control characters, and statements in XML cannot
/// have the last two.
pub(crate) fn line<'a>(field: &str, text: &'a str, len_max: usize) -> Result<&'a str, Problem> {
    let unreadable = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
    if text.chars().count() <= len_max && !text.chars().any(unreadable) {
        return Ok(text);
    }
    let detail = format!("{field}: at most {len_max} characters, no control characters");
    Err(Problem::new(Code::RequestInvalid, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(json: &str) -> Result<i64, Code> {
        let amount: Amount = serde_json::from_str(json).unwrap();
        amount.check().map(|money| money.minor).map_err(|problem| problem.code)
    }

    #[test]
    fn amounts_are_whole_positive_and_bounded() {
        assert_eq!(check(r#"{"minor": 1, "currency": "CNY"}"#), Ok(1));
        assert_eq!(check(r#"{"minor": 1000000000000000, "currency": "JPY"}"#), Ok(AMOUNT_MINOR_MAX));
        let bad =
            ["0", "-1", "1.5", "1e3", "1000000000000001", "9223372036854775808", "99999999999999999999"];
        for minor in bad {
            let json = format!(r#"{{"minor": {minor}, "currency": "CNY"}}"#);
            assert_eq!(check(&json), Err(Code::AmountInvalid), "{minor}");
        }
        for code in ["", "cny", "XXX", "CNYY"] {
            let json = format!(r#"{{"minor": 1, "currency": "{code}"}}"#);
            assert_eq!(check(&json), Err(Code::CurrencyUnknown), "{code}");
        }
    }

    #[test]
    fn texts_are_one_line() {
        assert!(text("rent, 三月").is_ok());
        assert!(text(&"省".repeat(TEXT_LEN_MAX)).is_ok());
        assert!(text(&"a".repeat(TEXT_LEN_MAX + 1)).is_err());
        for bad in ["a\0b", "a\nb", "\u{7f}", "\u{ffff}"] {
            assert!(text(bad).is_err(), "{bad:?}");
        }
        assert!(name(" ").is_err());
    }
}
