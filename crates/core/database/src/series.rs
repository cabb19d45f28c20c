//! A series of backups with its WAL archive, and the points in time to which it can be restored.

use std::fmt;
use std::ops::Range;

use dujiang_api::backup::BackupSchedule;
use dujiang_types::validation::join;
use dujiang_types::{Lsn, Position};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The condition that is `False` while a backup or a WAL segment of a unit's current database is known to be damaged or missing.
pub const BACKUPS_INTACT: &str = "BackupsIntact";

/// Why no base backup leads to a recovery target.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RecoveryTargetError {
    #[error("{reported}")]
    Repository { reported: String },
    #[error("no backup can be restored to {target}; see `dujiang db backups`")]
    Unreachable { target: RecoveryTarget },
    #[error("no backup can be restored to {target}; {damage}; see `dujiang db backups`")]
    Damaged {
        target: RecoveryTarget,
        damage: String,
    },
}

/// The type of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BackupType {
    /// The backup contains all files of the database.
    #[default]
    Full,
    /// The backup contains only the files that have changed since the last full backup.
    Differential,
}

/// One backup of a database in a repository, whose WAL is archived so that the backup can be restored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupSet {
    /// pgBackRest's label, such as `20261226-061614F`.
    pub label: String,
    /// The backup's type: full or differential.
    #[serde(rename = "type")]
    pub kind: BackupType,
    /// When the backup started, rounded down to a second.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// When the backup finished, rounded up to a second.
    #[schema(value_type = String, format = DateTime)]
    pub finished_at: Timestamp,
    /// The size of the database when the backup was taken, in bytes.
    pub bytes: u64,
    /// The bytes that the backup adds to the repository.
    pub stored_bytes: u64,
    /// Whether the backup contains database pages with invalid checksums, which indicates corruption in the database
    /// that was backed up.
    pub has_checksum_errors: bool,
    /// Whether a verification of the repository has found a file of this backup damaged or missing.
    #[serde(default)]
    pub has_damaged_files: bool,
    /// When a test restore of this backup last succeeded.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub verified_at: Option<Timestamp>,
    /// The number of gaps in the WAL archive after this backup. Point-in-time recovery cannot cross a gap.
    pub later_gaps: usize,
    /// The latest time that recovery from this backup reaches before the next gap, if that time is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub reaches_until: Option<Timestamp>,
}

impl BackupSet {
    /// Whether the backup has neither damaged pages nor damaged files, so that a restore may choose it.
    pub fn is_intact(&self) -> bool {
        !self.has_checksum_errors && !self.has_damaged_files
    }
}

/// Consecutive WAL segments that are damaged or missing in the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WalGap {
    /// The file name of the first segment in the gap.
    pub first_segment: String,
    /// The file name of the last segment in the gap.
    pub last_segment: String,
}

impl fmt::Display for WalGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = &self.first_segment;
        let last = &self.last_segment;
        if first == last {
            write!(f, "the WAL segment {first} is damaged or missing")
        } else {
            write!(
                f,
                "the WAL segments {first} to {last} are damaged or missing"
            )
        }
    }
}

/// The backups and WAL of one database history. Creating a unit or activating a copy starts a new series.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Series {
    /// The name of its pgBackRest stanza.
    pub name: String,
    /// PostgreSQL's major version.
    pub major_version: String,
    /// The restorable backups, oldest first.
    pub backups: Vec<BackupSet>,
    /// The WAL position at which the last archived WAL segment of this series ends.
    pub archived: Option<Position>,
    /// The known gaps in the WAL archive since the oldest backup, oldest first.
    #[serde(default)]
    pub gaps: Vec<WalGap>,
    /// Why the series cannot be read.
    pub error: Option<String>,
}

/// A period within which a database can be restored to any point in time, from its backups and its archived WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecoveryWindow {
    /// The earliest time in this window to which the database can be restored.
    #[schema(value_type = String, format = DateTime)]
    pub from: Timestamp,
    /// The latest time in this window to which the database can be restored.
    #[schema(value_type = String, format = DateTime)]
    pub until: Timestamp,
}

impl fmt::Display for RecoveryWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} to {:.0}", self.from, self.until)
    }
}

/// The point up to which a database is restored: the end of the WAL archive, a time, or the end of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RecoveryTarget {
    /// The restore replays all archived WAL, up to the latest archived commit.
    #[default]
    Latest,
    /// The restore stops after the last commit at or before this time.
    #[schema(value_type = String)]
    Time(Timestamp),
    /// The restore stops at the end of the backup with this label.
    Backup(String),
}

impl fmt::Display for RecoveryTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("the latest commit"),
            Self::Time(time) => time.fmt(f),
            Self::Backup(label) => write!(f, "backup {label}"),
        }
    }
}

/// Counts the gaps in the WAL archive that lie after a backup, which point-in-time recovery from that backup cannot
/// cross. `wal` is the range that the backup itself needs; `None` means that a gap overlaps this range, so the backup
/// cannot be restored.
pub fn later_gaps(wal: &Range<Lsn>, gaps: &[Range<Lsn>]) -> Option<usize> {
    let overlaps = |gap: &Range<Lsn>| gap.start < wal.end && wal.start < gap.end;
    (!gaps.iter().any(overlaps)).then(|| gaps.iter().filter(|gap| gap.start >= wal.end).count())
}

/// Formats the periods to which a database can be restored, for an error message: `restorable: FROM to UNTIL`, or `no
/// time is restorable yet`.
pub fn describe_windows(windows: &[RecoveryWindow]) -> String {
    if windows.is_empty() {
        "no time is restorable yet".to_owned()
    } else {
        format!("restorable: {}", join(windows))
    }
}

impl Series {
    /// Describes each known gap in the archive, and each backup with damaged files. Empty if no damage is known.
    pub fn damage(&self) -> Vec<String> {
        let gaps = self.gaps.iter().map(WalGap::to_string);
        let backups = self
            .backups
            .iter()
            .filter(|backup| backup.has_damaged_files)
            .map(|backup| format!("backup {} has damaged or missing files", backup.label));

        gaps.chain(backups).collect()
    }

    /// The restorable periods, oldest first. `archived_until` is the time of the last archived commit, which only the
    /// primary knows. Without it, and before a gap of unknown time, WAL is certain to exist only up to the last backup.
    pub fn windows(&self, archived_until: Option<Timestamp>) -> Vec<RecoveryWindow> {
        let window = |run: &[BackupSet]| {
            let first = run.iter().find(|backup| backup.is_intact())?;
            let last = run.last()?;
            let until = match archived_until {
                Some(archived) if last.later_gaps == 0 => archived.max(last.started_at),
                _ => last
                    .reaches_until
                    .map_or(last.started_at, |time| time.max(last.started_at)),
            };
            (first.finished_at <= until).then_some(RecoveryWindow {
                from: first.finished_at,
                until,
            })
        };
        self.backups
            .chunk_by(|left, right| left.later_gaps == right.later_gaps)
            .filter_map(window)
            .collect()
    }

    /// The backup from which recovery reaches `target` soonest, assuming that the archive extends that far. A damaged
    /// backup is used only if the target names it.
    ///
    /// # Errors
    /// Explains why no backup qualifies.
    pub fn base_backup(&self, target: &RecoveryTarget) -> Result<&BackupSet, RecoveryTargetError> {
        if let Some(error) = &self.error {
            return Err(RecoveryTargetError::Repository {
                reported: error.clone(),
            });
        }

        let mut intact = self
            .backups
            .iter()
            .rev()
            .filter(|backup| backup.is_intact());
        let backup = match target {
            RecoveryTarget::Latest => intact.next().filter(|backup| backup.later_gaps == 0),
            RecoveryTarget::Backup(label) => {
                self.backups.iter().find(|backup| backup.label == *label)
            }
            RecoveryTarget::Time(time) => {
                let windows = self.windows(Some(Timestamp::MAX));
                let is_covered = windows
                    .iter()
                    .any(|window| (window.from..=window.until).contains(time));
                intact.find(|backup| is_covered && backup.finished_at <= *time)
            }
        };

        backup.ok_or_else(|| {
            let target = target.clone();
            let damage = self.damage().join("; ");
            if damage.is_empty() {
                RecoveryTargetError::Unreachable { target }
            } else {
                RecoveryTargetError::Damaged { target, damage }
            }
        })
    }

    /// The type of backup that the schedule requires at `now`; `None` if the existing backups are recent enough. A full
    /// backup is also due if the newest full backup has damaged files, or a WAL gap follows it.
    pub fn due(&self, schedule: &BackupSchedule, now: Timestamp) -> Option<BackupType> {
        let is_recent = |backup: &BackupSet, hours: u16| {
            now.duration_since(backup.started_at) < SignedDuration::from_hours(hours.into())
        };

        // pgBackRest bases a differential backup on the newest full backup, even if that backup is damaged.
        let newest_full = self
            .backups
            .iter()
            .rfind(|backup| backup.kind == BackupType::Full);
        if newest_full.is_some_and(|backup| backup.has_damaged_files) {
            return Some(BackupType::Full);
        }

        let is_usable = |backup: &&BackupSet| backup.later_gaps == 0 && !backup.has_damaged_files;
        let usable = || self.backups.iter().filter(is_usable);
        if !usable()
            .any(|backup| backup.kind == BackupType::Full && is_recent(backup, schedule.full_hours))
        {
            return Some(BackupType::Full);
        }

        (!usable().any(|backup| is_recent(backup, schedule.differential_hours)))
            .then_some(BackupType::Differential)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hour: i64) -> Timestamp {
        Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hour)
    }

    /// Full backups that take an hour, each given by its start and its number of later gaps.
    fn series(backups: &[(i64, usize)]) -> Series {
        let backup = |&(hour, later_gaps): &(i64, usize)| BackupSet {
            label: hour.to_string(),
            kind: BackupType::Full,
            started_at: at(hour),
            finished_at: at(hour + 1),
            bytes: 0,
            stored_bytes: 0,
            has_checksum_errors: false,
            has_damaged_files: false,
            verified_at: None,
            later_gaps,
            reaches_until: None,
        };
        Series {
            backups: backups.iter().map(backup).collect(),
            ..Series::default()
        }
    }

    #[test]
    fn gap_splits_the_window() {
        let series = series(&[(0, 2), (10, 1), (20, 1), (30, 0), (40, 0)]);
        let window = |from, until| RecoveryWindow {
            from: at(from),
            until: at(until),
        };
        assert_eq!(
            series.windows(Some(at(50))),
            [window(11, 20), window(31, 50)]
        );
        assert_eq!(series.windows(None), [window(11, 20), window(31, 40)]);

        let base = |hour| {
            series
                .base_backup(&RecoveryTarget::Time(at(hour)))
                .ok()
                .map(|backup| backup.label.as_str())
        };
        let expected = [
            None,
            Some("10"),
            Some("10"),
            None,
            Some("30"),
            Some("30"),
            Some("40"),
        ];

        assert_eq!([5, 11, 20, 25, 31, 40, 41].map(base), expected);
        assert!(
            series
                .base_backup(&RecoveryTarget::Backup("0".to_owned()))
                .is_ok()
        );
    }

    #[test]
    fn times_before_a_gap_stay_restorable() {
        let mut series = series(&[(2, 1), (30, 0)]);
        series.backups[0].reaches_until = Some(at(9));

        let base = |hour| {
            let backup = series.base_backup(&RecoveryTarget::Time(at(hour)));
            backup.ok().map(|backup| backup.label.as_str())
        };
        assert_eq!([8, 9, 10].map(base), [Some("2"), Some("2"), None]);
    }

    #[test]
    fn latest_is_unreachable_across_a_gap() {
        assert!(
            series(&[(0, 1)])
                .base_backup(&RecoveryTarget::Latest)
                .is_err()
        );

        let gaps = [Lsn(10)..Lsn(20), Lsn(40)..Lsn(50)];
        let count = |(start, end)| later_gaps(&(Lsn(start)..Lsn(end)), &gaps);
        let expected = [Some(2), None, None, Some(1), Some(0)];
        assert_eq!(
            [(0, 10), (5, 11), (19, 25), (20, 30), (50, 60)].map(count),
            expected
        );
    }

    #[test]
    fn skips_damaged_backup() {
        let mut series = series(&[(0, 0), (10, 0)]);
        series.backups[1].has_checksum_errors = true;
        assert_eq!(
            series.base_backup(&RecoveryTarget::Latest).unwrap().label,
            "0"
        );

        series.backups.remove(0);
        assert_eq!(series.windows(Some(at(20))), []);
    }

    #[test]
    fn damaged_files_shorten_the_window_and_call_for_a_full_backup() {
        let mut series = series(&[(0, 0), (10, 0), (20, 0)]);
        series.backups[0].has_damaged_files = true;
        series.backups[2].has_damaged_files = true;

        let window = RecoveryWindow {
            from: at(11),
            until: at(22),
        };
        assert_eq!(series.windows(Some(at(22))), [window]);
        let base = series.base_backup(&RecoveryTarget::Latest).unwrap();
        assert_eq!(base.label, "10");
        assert_eq!(
            series.due(&BackupSchedule::default(), at(22)),
            Some(BackupType::Full)
        );

        let refusal = series.base_backup(&RecoveryTarget::Time(at(5)));
        let refusal = refusal.unwrap_err().to_string();
        assert!(refusal.contains("backup 0 has damaged"), "{refusal}");
    }

    #[test]
    fn schedules_backups() {
        let due = |backups, hour| series(backups).due(&BackupSchedule::default(), at(hour));
        assert_eq!(due(&[], 0), Some(BackupType::Full));
        assert_eq!(due(&[(0, 0)], 23), None);
        assert_eq!(due(&[(0, 0)], 24), Some(BackupType::Differential));
        assert_eq!(due(&[(0, 0)], 168), Some(BackupType::Full));
        assert_eq!(due(&[(0, 1)], 2), Some(BackupType::Full), "after a gap");
    }
}
