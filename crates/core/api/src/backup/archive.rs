//! The archive of the control plane's records, and the backups of its store: their schedule and status.

use std::str::FromStr;

use dujiang_types::ids::Revision;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::resource::Condition;

/// The name of the `BackupRepository` that holds the control plane's records and store backups. If it does not exist,
/// the default repository is used.
pub const ARCHIVE_REPOSITORY: &str = "archive";

/// How often the control plane writes its records and store backups to a backup repository, and how long the repository
/// keeps them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ArchiveSchedule {
    /// Seconds between two runs that copy new records to the archive. This interval bounds the records that are lost
    /// with the control store.
    pub interval_s: u16,
    /// Days for which audit entries, evidence, operations, usage and invoices are kept. With S3 Object Lock, a lower
    /// value does not free objects that are already locked.
    pub retention_days: u16,
    /// Hours between backups of the control store.
    pub store_backup_hours: u16,
    /// Days for which backups of the control store are kept. The newest backup is never deleted.
    pub store_backup_days: u16,
}

impl Default for ArchiveSchedule {
    fn default() -> Self {
        Self {
            interval_s: 900,
            retention_days: 3_660,
            store_backup_hours: 1,
            store_backup_days: 14,
        }
    }
}

impl ArchiveSchedule {
    #[allow(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The state of the control plane's archive and of its latest store backup, as `GET /v1/store/archive` returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ArchiveStatus {
    /// The name of the `BackupRepository` that holds the control plane's archive.
    pub repository: Option<String>,
    /// The time before which all of the control plane's records have been copied to the archive.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub archived_at: Option<Timestamp>,
    /// The newest backup that passed its test restore.
    pub backup: Option<StoreBackupInfo>,
    /// The health of the archive, as last observed: the conditions `Archiving`, `Complete`, `Durable`, `Locked` and
    /// `BackedUp`.
    pub conditions: Vec<Condition>,
}

/// A backup of the control store in the repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoreBackupInfo {
    /// The backup's file path or `s3://` URL.
    pub location: String,
    /// When the backup was taken.
    #[schema(value_type = String, format = DateTime)]
    pub taken_at: Timestamp,
    /// The control store's revision when the backup was taken.
    pub revision: Revision,
    /// The number of control store records in the backup.
    pub entries: usize,
}

/// The error for a text that is not a [`Period`]: neither a month such as `2026-11`, nor a day such as `2026-11-05`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is neither a month such as 2026-11 nor a day such as 2026-11-05")]
pub struct PeriodError(String);

/// A month (`2026-11`) or a day (`2026-11-05`) in UTC.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct Period(String);

impl Period {
    const MONTH_LENGTH: usize = "YYYY-MM".len();

    /// Returns the period of one UTC day that contains the time `at`.
    pub fn day_of(at: Timestamp) -> Self {
        Self(at.strftime("%Y-%m-%d").to_string())
    }

    /// The month that contains this period.
    #[must_use]
    pub fn month(&self) -> Self {
        Self(self.0.chars().take(Self::MONTH_LENGTH).collect())
    }

    /// The period as text. A month's text, such as `2026-11`, is a prefix of the text of each day in that month.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the time `at` lies within this period.
    pub fn contains(&self, at: Timestamp) -> bool {
        Self::day_of(at).0.starts_with(&self.0)
    }

    /// Whether this period begins no later than `at`.
    pub fn begins_by(&self, at: Timestamp) -> bool {
        *self <= Self::day_of(at)
    }
}

impl FromStr for Period {
    type Err = PeriodError;

    fn from_str(text: &str) -> Result<Self, PeriodError> {
        let first_day = if text.len() == Self::MONTH_LENGTH {
            format!("{text}-01")
        } else {
            text.to_owned()
        };

        match first_day.parse::<Date>() {
            Ok(date) if date.year() > 0 && date.to_string() == first_day => {
                Ok(Self(text.to_owned()))
            }
            _ => Err(PeriodError(text.to_owned())),
        }
    }
}

impl TryFrom<String> for Period {
    type Error = PeriodError;

    fn try_from(text: String) -> Result<Self, PeriodError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_is_a_month_or_a_day() {
        let at: Timestamp = "2026-11-05T23:59:59Z".parse().unwrap();
        for (text, contains, has_begun) in [
            ("2026-10", false, true),
            ("2026-11", true, true),
            ("2026-11-05", true, true),
            ("2026-11-06", false, false),
            ("2026-12", false, false),
        ] {
            let period: Period = text.parse().unwrap();
            assert_eq!(
                (period.contains(at), period.begins_by(at)),
                (contains, has_begun),
                "{text}"
            );
        }

        for text in [
            "",
            "2026",
            "2026-13",
            "20261105",
            "2026-11-05T10",
            "../2026",
        ] {
            assert!(text.parse::<Period>().is_err(), "{text}");
        }
    }
}
