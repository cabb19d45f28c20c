//! Conversions between database columns and domain types.

use dujiang_bank_domain::{AccountNumber, Currency};
use dujiang_sdk::Failure;
use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_postgres::Row;

use super::errors::internal_error;

/// Defines an enum whose variants have the same name in SQL and JSON.
macro_rules! text_enum {
    ($(#[$doc:meta])* $vis:vis $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize, utoipa::ToSchema)]
        #[serde(rename_all = "snake_case")]
        $vis enum $name { $($(#[$variant_doc])* $variant,)* }

        impl $name {
            /// Returns the name by which this variant is stored in the database and written in JSON.
            $vis fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            pub(crate) fn parse(word: &str) -> Result<Self, dujiang_sdk::Failure> {
                match word {
                    $($text => Ok(Self::$variant),)*
                    _ => Err(dujiang_sdk::Failure::internal(format!("unknown {} {word:?}", stringify!($name)))),
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}
pub(crate) use text_enum;

pub(crate) fn currency_of(row: &Row) -> Result<Currency, Failure> {
    row.try_get::<_, &str>("currency")?
        .parse()
        .map_err(|_| Failure::internal("a row has an unknown currency"))
}

/// Parses a stored account number.
pub(crate) fn parse_account_number(text: &str) -> Result<AccountNumber, Failure> {
    text.parse()
        .map_err(|_| Failure::internal("a row has a malformed account number"))
}

/// Parses the column `account` of each row.
pub(crate) fn account_numbers(rows: &[Row]) -> Result<Vec<AccountNumber>, Failure> {
    rows.iter()
        .map(|row| parse_account_number(row.try_get("account")?))
        .collect()
}

pub(crate) fn created_at(row: &Row) -> Result<Timestamp, Failure> {
    Timestamp::from_microsecond(row.try_get("created_us")?).map_err(|error| internal_error(&error))
}

/// Returns the name under which an enum variant is stored in the database, which is its serialized form. Fails if that
/// form is not a string.
pub(crate) fn enum_to_text(value: &impl Serialize) -> Result<String, Failure> {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => Ok(name),
        _ => Err(Failure::internal(
            "an enum variant did not serialize to a string",
        )),
    }
}

/// Parses the stored name of an enum variant.
pub(crate) fn enum_from_text<T: DeserializeOwned>(name: &str) -> Result<T, Failure> {
    let unknown = |_| Failure::internal(format!("unknown stored enum value {name:?}"));
    serde_json::from_value(serde_json::Value::String(name.to_owned())).map_err(unknown)
}
