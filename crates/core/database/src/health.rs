//! The health reports of databases: their topics, their columns, and the calculation of a growth rate.
//!
//! A report describes its own columns, so the CLI and the console each show all topics with one table.

use std::collections::BTreeMap;

use dujiang_types::UnitId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The most rows of one report.
pub const ROWS_MAX: usize = 100;
/// The fewest measurements from which a growth rate is calculated.
const GROWTH_POINTS_MIN: usize = 5;

/// The subject of a health report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HealthTopic {
    /// The statements that have taken the most time.
    #[default]
    Statements,
    /// What the active sessions have waited for, over time.
    Waits,
    /// The sessions that wait for a lock, and the sessions that block them.
    Blocking,
    /// The size of each database over time, with a forecast.
    Growth,
    /// The tables and indexes that are larger than their rows need.
    Bloat,
    /// The indexes that are unused or invalid.
    Indexes,
}

/// What the values of a column mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HealthFormat {
    /// A name, an identifier or a statement.
    Text,
    /// A number without a unit.
    Number,
    /// A duration in seconds.
    Seconds,
    /// A size in bytes, which is negative for a decrease.
    Bytes,
    /// Numbers at equal intervals, oldest first. A null stands for an interval without measurements.
    Trend,
}

/// One column of a health report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HealthColumn {
    /// The key of the column's value in each row, such as `total_time`.
    pub name: String,
    /// What the column's values mean.
    pub format: HealthFormat,
}

/// One value in a health report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum HealthValue {
    /// A value with the format `text`.
    Text(String),
    /// A value with the format `number`, `seconds` or `bytes`.
    Number(f64),
    /// A value with the format `trend`.
    Trend(Vec<Option<f64>>),
}

/// The values of one row, by the column's name.
pub type HealthValues = BTreeMap<String, HealthValue>;

/// One row of a health report, such as one statement of one database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HealthRow {
    /// The unit whose database the row describes.
    pub unit: UnitId,
    /// The values by the column's name. A value that is unknown or does not apply is absent.
    pub values: BTreeMap<String, HealthValue>,
}

/// A report on one topic for any number of databases.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HealthReport {
    /// The columns, in the order in which to show them.
    pub columns: Vec<HealthColumn>,
    /// The rows, most important first.
    pub rows: Vec<HealthRow>,
    /// Whether less important rows were left out.
    pub is_truncated: bool,
    /// The selected units that could not be examined, each with the cause.
    pub missing: BTreeMap<UnitId, String>,
    /// Why the metrics behind the report may be incomplete.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// What a primary examines for a health report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthProbe {
    /// Any topic except waits and growth, which come from the metrics.
    pub topic: HealthTopic,
    /// Counts only the statements that finish during the next so many seconds. Zero counts all recorded statements.
    pub sample_s: u32,
    /// Whether to include the statements that the platform itself sends.
    pub with_platform: bool,
}

/// The plan that PostgreSQL chooses for a statement when the statement's parameters are unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StatementPlan {
    /// The statement, with `$1`, `$2` and so on in place of its values.
    pub statement: String,
    /// The lines that `EXPLAIN` has printed.
    pub plan: Vec<String>,
}

impl HealthTopic {
    /// The name and format of each column. A primary's query returns its columns in this order.
    pub fn columns(self) -> &'static [(&'static str, HealthFormat)] {
        use HealthFormat::{Bytes, Number, Seconds, Text, Trend};

        match self {
            Self::Statements => &[
                ("query_id", Text),
                ("total_time", Seconds),
                ("calls", Number),
                ("mean_time", Seconds),
                ("rows", Number),
                ("statement", Text),
            ],
            Self::Waits => &[
                ("wait_event", Text),
                ("mean_sessions", Number),
                ("peak", Number),
                ("trend", Trend),
            ],
            Self::Blocking => &[
                ("pid", Text),
                ("blocked_by", Text),
                ("state", Text),
                ("transaction", Seconds),
                ("waiting", Seconds),
                ("lock", Text),
                ("user", Text),
                ("application", Text),
                ("statement", Text),
            ],
            Self::Growth => &[
                ("size", Bytes),
                ("per_day", Bytes),
                ("in_30_days", Bytes),
                ("limit", Bytes),
                ("full_in", Seconds),
                ("trend", Trend),
            ],
            Self::Bloat => &[
                ("table", Text),
                ("index", Text),
                ("size", Bytes),
                ("bloat", Bytes),
                ("dead_rows", Number),
            ],
            Self::Indexes => &[
                ("table", Text),
                ("index", Text),
                ("state", Text),
                ("size", Bytes),
                ("observed_for", Seconds),
            ],
        }
    }

    /// The importance of a row. Rows of equal importance keep their order.
    fn rank(self, row: &HealthRow) -> f64 {
        let column = match self {
            Self::Statements => "total_time",
            Self::Waits => "mean_sessions",
            Self::Growth => "per_day",
            Self::Bloat => "bloat",
            Self::Indexes => "size",
            // One long queue must not displace the first blocker of another database.
            Self::Blocking => return f64::from(!row.values.contains_key("blocked_by")),
        };

        match row.values.get(column) {
            Some(HealthValue::Number(number)) => *number,
            _ => 0.0,
        }
    }
}

impl HealthReport {
    /// Builds a report with the `limit` most important of `rows`.
    pub fn new(
        topic: HealthTopic,
        mut rows: Vec<HealthRow>,
        missing: BTreeMap<UnitId, String>,
        limit: usize,
    ) -> Self {
        let is_truncated = rows.len() > limit;
        rows.sort_by(|left, right| topic.rank(right).total_cmp(&topic.rank(left)));
        rows.truncate(limit);
        if topic == HealthTopic::Blocking {
            rows.sort_by(|left, right| left.unit.cmp(&right.unit));
        }

        let columns = topic.columns().iter().map(|(name, format)| HealthColumn {
            name: (*name).to_owned(),
            format: *format,
        });
        Self {
            columns: columns.collect(),
            rows,
            is_truncated,
            missing,
            warnings: Vec::new(),
        }
    }
}

/// The arithmetic mean; `None` without values.
pub fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    (count > 0.0).then(|| sum / count)
}

/// The growth of a trend per interval, by simple linear regression as in Prometheus' `deriv`. `None` if the trend has
/// fewer than five measurements.
pub fn slope(trend: &[Option<f64>]) -> Option<f64> {
    let points: Vec<(f64, f64)> = (0..)
        .zip(trend)
        .filter_map(|(index, value)| Some((f64::from(index), (*value)?)))
        .collect();
    if points.len() < GROWTH_POINTS_MIN {
        return None;
    }

    let mean_time = mean(points.iter().map(|(time, _)| *time))?;
    let mean_value = mean(points.iter().map(|(_, value)| *value))?;
    let covariance = mean(
        points
            .iter()
            .map(|(time, value)| (time - mean_time) * (value - mean_value)),
    )?;
    let variance = mean(points.iter().map(|(time, _)| (time - mean_time).powi(2)))?;
    Some(covariance / variance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slope_skips_gaps_and_needs_five_measurements() {
        let trend = [
            Some(10.0),
            None,
            Some(14.0),
            Some(16.0),
            Some(18.0),
            None,
            Some(22.0),
        ];

        assert_eq!(slope(&trend), Some(2.0));
        assert_eq!(slope(&trend[1..]), None);
    }

    #[test]
    fn truncation_keeps_the_first_blocker_of_every_database() {
        let row = |(unit, column): (&str, &str)| HealthRow {
            unit: unit.parse().unwrap(),
            values: [(column.to_owned(), HealthValue::Text("7".to_owned()))].into(),
        };
        let rows = [
            ("a", "pid"),
            ("a", "blocked_by"),
            ("a", "blocked_by"),
            ("b", "pid"),
        ]
        .map(row);

        let report = HealthReport::new(HealthTopic::Blocking, rows.into(), BTreeMap::new(), 3);
        assert_eq!(
            report.rows,
            [("a", "pid"), ("a", "blocked_by"), ("b", "pid")].map(row)
        );
        assert!(report.is_truncated);
    }
}
