//! Reference tables: loan classification with provision rates, and the holiday calendar.
//!
//! A version of a table applies in every unit until a later version supersedes it. A new version takes effect after the
//! open day, so a table never changes within a day.

use dujiang_bank_domain::rules::calendar::BusinessDays;
use dujiang_bank_domain::rules::loan::classification::RiskTables;
use dujiang_bank_domain::rules::{DatedValue, Timeline};
use dujiang_sdk::{Code, Failure, Transaction};
use jiff::civil::Date;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio_postgres::Row;

use super::expected::day_of_receipt;
use super::lock::LOCK_CATALOG;
use crate::common::business_day::open_day;

/// Selects the versions of all reference tables, each with the day from which it applies in this unit. A version that
/// is superseded before the unit could apply it is left out.
const TABLES: &str = "
    SELECT name, since, document FROM (
        SELECT name, since, document, min(since) OVER (PARTITION BY name ORDER BY first_day
            ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING) AS superseded_on
        FROM (SELECT *, greatest(first_day, received_on + 1) AS since FROM announced_tables) AS known
    ) AS announced
    WHERE superseded_on IS NULL OR since < superseded_on ORDER BY name, since";
const HISTORY: &str =
    "SELECT first_day, document FROM announced_tables WHERE name = $1 ORDER BY first_day";
/// Inserts versions of the reference table `$1`, and skips the versions that already exist.
const ADD: &str = "
    INSERT INTO announced_tables (name, first_day, document, received_on)
    SELECT $1, first_day, document, $4::date FROM unnest($2::date[], $3::jsonb[]) AS announced (first_day, document)
    ON CONFLICT DO NOTHING";

/// The versions of the bank's reference tables by effective date: the loan classification with provision rates, and the
/// holiday calendar.
pub(crate) struct Tables {
    risk: Timeline<RiskTables>,
    holidays: Timeline<BusinessDays>,
}

impl Tables {
    pub(crate) async fn read(tx: &Transaction) -> Result<Self, Failure> {
        let rows = tx.query(TABLES, &[]).await?;
        Ok(Self {
            risk: dated(&rows, "loan-risk")?,
            holidays: dated(&rows, "holidays")?,
        })
    }

    /// Loan classification and provision rates effective on a day.
    pub(crate) fn risk(&self, day: Date) -> Result<&RiskTables, Failure> {
        self.risk
            .at(day)
            .ok_or_else(|| Failure::internal("the loan-risk table is missing"))
    }

    /// The holiday calendar effective on a day.
    pub(crate) fn holidays(&self, day: Date) -> Result<&BusinessDays, Failure> {
        self.holidays
            .at(day)
            .ok_or_else(|| Failure::internal("the holidays table is missing"))
    }
}

fn dated<T: DeserializeOwned>(rows: &[Row], name: &str) -> Result<Timeline<T>, Failure> {
    let malformed = || Failure::internal(format!("the announced table {name} is malformed"));
    let mut values = Vec::new();
    for row in rows {
        if row.try_get::<_, &str>("name")? == name {
            let value =
                serde_json::from_value(row.try_get("document")?).map_err(|_| malformed())?;
            values.push(DatedValue {
                from: row.try_get("since")?,
                value,
            });
        }
    }

    Timeline::new(values).map_err(|_| malformed())
}

/// Validates the content of the reference table `name` before it is stored. Fails if the content is invalid, or if
/// `name` is neither `loan-risk` nor `holidays`.
pub(crate) fn check(name: &str, table: &Value) -> Result<(), Failure> {
    let invalid =
        |error: &dyn std::error::Error| Failure::rejected(Code::RequestInvalid, error.to_string());
    let checked = match name {
        "loan-risk" => RiskTables::deserialize(table)
            .map_err(|error| invalid(&error))?
            .check(),
        "holidays" => {
            check_holiday_dates(table)?;
            BusinessDays::deserialize(table)
                .map_err(|error| invalid(&error))?
                .check()
        }
        _ => return Err(unknown()),
    };

    checked.map_err(|error| invalid(&error))
}

/// Names the first malformed date in the table `holidays`. The parser's own error has neither the value nor its place.
fn check_holiday_dates(table: &Value) -> Result<(), Failure> {
    for list in ["closed", "open"] {
        for (index, day) in table[list].as_array().into_iter().flatten().enumerate() {
            if Date::deserialize(day).is_err() {
                let detail = format!(
                    "table.{list}[{index}]: {day} is not a date; write a day that exists in the form YYYY-MM-DD"
                );
                return Err(Failure::rejected(Code::RequestInvalid, detail));
            }
        }
    }

    Ok(())
}

fn unknown() -> Failure {
    Failure::rejected(Code::NotFound, "unknown table; use loan-risk or holidays")
}

/// Reads all versions of a reference table, such as `holidays`, with their effective dates, oldest first. Fails if no
/// table has that name.
pub(crate) async fn history(tx: &Transaction, name: &str) -> Result<Vec<(Date, Value)>, Failure> {
    let mut history = Vec::new();
    for row in tx.query(HISTORY, &[&name]).await? {
        history.push((row.try_get("first_day")?, row.try_get("document")?));
    }

    if history.is_empty() {
        Err(unknown())
    } else {
        Ok(history)
    }
}

/// Adds a version of a reference table. The version must take effect after the open day and after all earlier versions.
pub(crate) async fn add(
    tx: &Transaction,
    name: &str,
    from: Date,
    table: &Value,
) -> Result<(), Failure> {
    check(name, table)?;
    tx.query(LOCK_CATALOG, &[]).await?;

    let open = open_day(tx).await?;
    let last = history(tx, name).await?.last().map(|(last, _)| *last);
    let begins = last.map_or(open, |last| last.max(open));
    if from <= begins {
        let detail = format!("the new table must take effect after {begins}");
        return Err(Failure::rejected(Code::Rejected, detail));
    }

    write(tx, name, &[(from, table.clone())], open).await
}

/// Stores the versions of a reference table that another unit has sent and this unit lacks, under the catalog lock.
/// Repeating the call is harmless.
pub(crate) async fn apply_replicated(
    tx: &Transaction,
    name: &str,
    history: &[(Date, Value)],
) -> Result<(), Failure> {
    tx.query(LOCK_CATALOG, &[]).await?;
    write(tx, name, history, day_of_receipt(tx).await?).await
}

async fn write(
    tx: &Transaction,
    name: &str,
    tables: &[(Date, Value)],
    received_on: Date,
) -> Result<(), Failure> {
    let (days, documents): (Vec<Date>, Vec<Value>) = tables.iter().cloned().unzip();
    tx.query(ADD, &[&name, &days, &documents, &received_on])
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Extracts the JSON literals of a migration.
    fn documents(schema: &str) -> Vec<Value> {
        let texts = schema
            .split('\'')
            .filter(|text| text.starts_with('{') && text.contains(':'));
        texts
            .map(|text| serde_json::from_str(text).unwrap())
            .collect()
    }

    #[test]
    fn validates_tables() {
        let mut documents = documents(include_str!("../../migrations/004_catalog.sql"));
        let holidays = documents.pop().unwrap();
        let risk = documents.pop().unwrap();
        assert!(check("loan-risk", &risk).is_ok() && check("holidays", &holidays).is_ok());

        let mut falls = risk.clone();
        falls["provisions"]["doubtful"] = json!("20%");

        let mut unknown = risk.clone();
        unknown["classes"]["lost_after"] = json!(1);
        for (name, table) in [
            ("loan-risk", &falls),
            ("loan-risk", &unknown),
            ("loan-risk", &holidays),
            (
                "holidays",
                &json!({"closed": ["2026-10-01"], "open": ["2026-10-01"]}),
            ),
            ("holidays", &json!({"closed": ["1 October"]})),
            ("festivals", &holidays),
        ] {
            assert!(check(name, table).is_err(), "{name} {table}");
        }
    }
}
