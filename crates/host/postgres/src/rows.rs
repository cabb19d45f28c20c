//! Reads the text rows of a query into Rust types.
//!
//! A struct takes the columns that have the names of its fields. Any other type takes the row's only column. Only an
//! `Option` accepts NULL, and even an `Option` needs its column.

use std::fmt::Display;
use std::marker::PhantomData;
use std::slice;
use std::str::FromStr;

use jiff::Timestamp;
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};

use crate::error::{PostgresError, RowError};

/// The longest name that PostgreSQL gives a column.
const NAME_CHARS_MAX: usize = 63;

/// The rows that the statements of one query have returned.
#[derive(Debug)]
pub(crate) struct Rows {
    operation: &'static str,
    rows: Vec<SimpleQueryRow>,
}

impl Rows {
    /// `operation` names the query in errors.
    pub(crate) fn new(operation: &'static str, messages: Vec<SimpleQueryMessage>) -> Self {
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        Self {
            operation,
            rows: rows.collect(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn all<T: DeserializeOwned>(&self) -> Result<Vec<T>, PostgresError> {
        self.map(read)
    }

    /// The first row, if there is one.
    pub(crate) fn first<T: DeserializeOwned>(&self) -> Result<Option<T>, PostgresError> {
        let first = self.rows.first();
        first.map(|row| self.convert(row, read)).transpose()
    }

    /// The first row of a query that must return one.
    pub(crate) fn one<T: DeserializeOwned>(&self) -> Result<T, PostgresError> {
        self.first()?.ok_or_else(|| self.error(RowError::NoRow))
    }

    /// Converts each row with `read`. For a query whose columns are known only at run time.
    pub(crate) fn map<T>(
        &self,
        read: impl Fn(Row<'_>) -> Result<T, RowError>,
    ) -> Result<Vec<T>, PostgresError> {
        let rows = self.rows.iter();
        rows.map(|row| self.convert(row, &read)).collect()
    }

    fn convert<T>(
        &self,
        row: &SimpleQueryRow,
        read: impl Fn(Row<'_>) -> Result<T, RowError>,
    ) -> Result<T, PostgresError> {
        cells(row)
            .and_then(|cells| read(Row(&cells)))
            .map_err(|source| self.error(source))
    }

    fn error(&self, source: RowError) -> PostgresError {
        PostgresError::Row {
            operation: self.operation,
            source,
        }
    }
}

/// A time that a query returns as microseconds since 1970.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "i64")]
pub(crate) struct UnixMicros(pub(crate) Timestamp);

impl TryFrom<i64> for UnixMicros {
    type Error = jiff::Error;

    fn try_from(micros: i64) -> Result<Self, jiff::Error> {
        Timestamp::from_microsecond(micros).map(Self)
    }
}

/// A column's name, and its value unless the value is NULL.
type Cell<'a> = (&'a str, Option<&'a str>);

fn cells(row: &SimpleQueryRow) -> Result<Vec<Cell<'_>>, RowError> {
    let mut cells = Vec::new();
    for (index, column) in row.columns().iter().enumerate() {
        let text = row
            .try_get(index)
            .map_err(|_| RowError::Invalid(shown(column.name())))?;
        cells.push((column.name(), text));
    }
    Ok(cells)
}

/// A column's name for an error. The source of an import can send any name, and errors reach terminals.
fn shown(name: &str) -> String {
    name.escape_debug().take(NAME_CHARS_MAX).collect()
}

/// The columns of one row, or one of them.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a>(&'a [Cell<'a>]);

impl<'a> Row<'a> {
    /// The value of the column `name`.
    pub(crate) fn get<T: DeserializeOwned>(self, name: &str) -> Result<T, RowError> {
        read(self.column(name)?)
    }

    /// Reads the row, and gives the column's name to an error that the type itself has raised.
    fn read_seed<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, RowError> {
        seed.deserialize(self)
            .map_err(|error| match (error, self.0) {
                (RowError::Invalid(_), [(name, _)]) => RowError::Invalid(shown(name)),
                (error, _) => error,
            })
    }

    fn column(self, name: &str) -> Result<Self, RowError> {
        let cell = self.0.iter().find(|(column, _)| *column == name);
        cell.map(|cell| Self(slice::from_ref(cell)))
            .ok_or_else(|| RowError::Missing(name.to_owned()))
    }

    fn only(self) -> Result<Cell<'a>, RowError> {
        match self.0 {
            [cell] => Ok(*cell),
            cells => Err(RowError::NotSingle(cells.len())),
        }
    }

    fn text(self) -> Result<&'a str, RowError> {
        let (name, text) = self.only()?;
        text.ok_or_else(|| RowError::Null(shown(name)))
    }

    fn parse<T: FromStr>(self) -> Result<T, RowError> {
        self.text()?.parse().map_err(|_| invalid())
    }
}

fn read<T: DeserializeOwned>(row: Row<'_>) -> Result<T, RowError> {
    row.read_seed(PhantomData::<T>)
}

/// An error to which [`Row::read_seed`] adds the column's name.
fn invalid() -> RowError {
    RowError::Invalid(String::new())
}

impl de::Error for RowError {
    /// Drops the message, which can quote the application's data.
    fn custom<T: Display>(_message: T) -> Self {
        invalid()
    }
}

macro_rules! deserialize_numbers {
    ($($method:ident => $visit:ident),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
            visitor.$visit(self.parse()?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Row<'_> {
    type Error = RowError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        visitor.visit_str(self.text()?)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        match self.text()? {
            "t" => visitor.visit_bool(true),
            "f" => visitor.visit_bool(false),
            _ => Err(invalid()),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        match self.only()? {
            (_, None) => visitor.visit_none(),
            (_, Some(_)) => visitor.visit_some(self),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, RowError> {
        visitor.visit_map(Fields {
            row: self,
            remaining: fields.iter(),
            current: "",
        })
    }

    deserialize_numbers! {
        deserialize_i32 => visit_i32, deserialize_i64 => visit_i64, deserialize_i128 => visit_i128,
        deserialize_u32 => visit_u32, deserialize_u64 => visit_u64, deserialize_f64 => visit_f64
    }

    forward_to_deserialize_any! {
        i8 i16 u8 u16 u128 f32 char str string bytes byte_buf unit unit_struct newtype_struct seq tuple tuple_struct map
        enum identifier ignored_any
    }
}

/// Goes through the fields of a struct, not through the columns, because serde would set a missing `Option` to `None`.
struct Fields<'a> {
    row: Row<'a>,
    remaining: slice::Iter<'static, &'static str>,
    current: &'static str,
}

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = RowError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, RowError> {
        let Some(&name) = self.remaining.next() else {
            return Ok(None);
        };
        self.current = name;
        seed.deserialize(StrDeserializer::<RowError>::new(name))
            .map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, RowError> {
        self.row.column(self.current)?.read_seed(seed)
    }
}

#[cfg(test)]
mod tests {
    use dujiang_types::Lsn;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Slot {
        active: bool,
        restart: Option<Lsn>,
    }

    fn slot(active: Option<&str>, restart: Option<&str>) -> Result<Slot, RowError> {
        read(Row(&[
            ("restart", restart),
            ("other", None),
            ("active", active),
        ]))
    }

    fn value<T: DeserializeOwned>(text: Option<&str>) -> Result<T, RowError> {
        read(Row(&[("value", text)]))
    }

    #[test]
    fn struct_takes_its_columns_by_name() {
        let expected = |active, restart| Ok(Slot { active, restart });
        assert_eq!(slot(Some("t"), Some("0/A")), expected(true, Some(Lsn(10))));
        assert_eq!(slot(Some("f"), None), expected(false, None));
    }

    #[test]
    fn missing_column_is_an_error_even_for_an_option() {
        let row = Row(&[("active", Some("t"))]);
        let missing = || RowError::Missing("restart".to_owned());
        assert_eq!(read::<Slot>(row), Err(missing()));
        assert_eq!(row.get::<Option<Lsn>>("restart"), Err(missing()));
    }

    #[test]
    fn unexpected_value_is_an_error_that_names_the_column() {
        assert_eq!(slot(None, None), Err(RowError::Null("active".to_owned())));

        let invalid = |name: &str| RowError::Invalid(name.to_owned());
        assert_eq!(slot(Some("1"), None), Err(invalid("active")));
        assert_eq!(slot(Some("t"), Some("")), Err(invalid("restart")));
        assert_eq!(value::<u64>(Some("-1")), Err(invalid("value")));
    }

    #[test]
    fn single_value_needs_a_single_column() {
        assert_eq!(value(Some("-7")), Ok(-7_i128));
        assert_eq!(value(Some("7")), Ok(Some(7_usize)));
        assert_eq!(value(Some("")), Ok(Some(String::new())));
        assert_eq!(value::<Option<bool>>(None), Ok(None));
        assert_eq!(
            value::<UnixMicros>(Some("5")).unwrap().0.as_microsecond(),
            5
        );

        let row = Row(&[("pid", Some("1")), ("ended", Some("t"))]);
        assert_eq!(read::<i32>(row), Err(RowError::NotSingle(2)));
    }
}
