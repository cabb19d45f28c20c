//! The output of `pgbackrest info --output=json`, and its conversion to a [`Series`].

use std::collections::BTreeMap;
use std::ops::Range;

use dujiang_database::series::{BackupSet, BackupType, Series, WalGap, later_gaps};
use dujiang_types::{Lsn, Position};
use jiff::Timestamp;
use serde::Deserialize;

use crate::error::PostgresError;
use crate::wal::{self, History};

/// The key of the pgBackRest annotation that records when a backup passed a test restore.
pub(super) const VERIFIED: &str = "verified";
/// The annotation of a backup which shows that the stanzas under earlier keys need no more WAL, because they already
/// have a commit from after this backup's end.
pub(super) const SUPERSEDES: &str = "supersedes";
/// Prefix of the annotation `gap-START=END`, which records WAL that is missing from the archive, in bytes.
pub(super) const GAP: &str = "gap-";
/// Prefix of the annotation `until-START=TIME`, the latest time that recovery reaches before the gap at the byte `START`.
pub(super) const UNTIL: &str = "until-";
/// The annotation of a backup in which a verification has found a damaged or missing file.
pub(super) const DAMAGED: &str = "damaged";

const STATUS_NO_STANZA: u32 = 1;
const STATUS_ERROR: u32 = 99;

#[derive(Debug, Deserialize)]
pub(super) struct Stanza {
    pub(super) name: String,
    archive: Vec<ArchiveInfo>,
    backup: Vec<BackupInfo>,
    db: Vec<DatabaseInfo>,
    repo: Vec<RepositoryInfo>,
}

#[derive(Debug, Deserialize)]
struct ArchiveInfo {
    id: String,
    min: Option<String>,
    max: Option<String>,
}

#[derive(Debug, Deserialize)]
struct DatabaseInfo {
    version: String,
}

#[derive(Debug, Deserialize)]
struct RepositoryInfo {
    status: Status,
}

#[derive(Debug, Deserialize)]
struct Status {
    code: u32,
    message: String,
}

#[derive(Debug, Deserialize)]
struct BackupInfo {
    label: String,
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    annotation: BTreeMap<String, String>,
    archive: Bounds<String>,
    lsn: Bounds<Lsn>,
    timestamp: Bounds<i64>,
    #[serde(default)]
    error: bool,
    info: Sizes,
}

#[derive(Debug, Deserialize)]
struct Bounds<T> {
    start: T,
    stop: T,
}

#[derive(Debug, Deserialize)]
struct Sizes {
    size: u64,
    repository: StoredSize,
}

#[derive(Debug, Deserialize)]
struct StoredSize {
    delta: u64,
}

impl Stanza {
    /// Fails if pgBackRest reports the stanza as missing or unreadable. This check is needed because `pgbackrest info`
    /// itself succeeds in both cases.
    pub(super) fn check(&self) -> Result<(), PostgresError> {
        let error = match self.repo.first().map(|repo| &repo.status) {
            Some(Status {
                code: STATUS_NO_STANZA,
                ..
            }) => {
                format!("the repository has no series {}", self.name)
            }
            // The message quotes the undecrypted file.
            Some(Status {
                code: STATUS_ERROR,
                message,
            }) if message.starts_with("[FormatError]") || message.starts_with("[CryptoError]") => {
                format!(
                    "cannot decrypt the series {}: it is damaged, or was written with another platform secret",
                    self.name
                )
            }
            Some(Status {
                code: STATUS_ERROR,
                message,
            }) => message.lines().take(2).collect::<Vec<_>>().join(" "),
            _ => return Ok(()),
        };
        Err(PostgresError::State(error))
    }

    /// The path of the stanza's WAL directory, relative to the repository.
    pub(super) fn archive_path(&self) -> String {
        format!(
            "archive/{}/{}",
            self.name,
            self.archive.last().map_or("", |archive| &archive.id)
        )
    }

    /// The timeline and WAL position at which the stanza's last archived segment ends. `None` if no WAL is archived.
    pub(super) fn archived(&self) -> Option<Position> {
        let start = wal::segment_start(self.archive.last()?.max.as_ref()?)?;
        Some(Position {
            flushed: Lsn(start.flushed.0 + wal::SEGMENT_BYTES),
            ..start
        })
    }

    /// The WAL position up to which a restore of the backup `label` must replay to be consistent. `None` if the stanza
    /// has no such backup.
    pub(super) fn backup_end(&self, label: &str) -> Option<Lsn> {
        let backup = self.backup.iter().find(|backup| backup.label == label)?;
        Some(backup.lsn.stop)
    }

    /// Whether a backup of this stanza has the annotation [`SUPERSEDES`], which means that the stanzas under earlier
    /// encryption keys need no more WAL.
    pub(super) fn supersedes_earlier(&self) -> bool {
        self.backup
            .iter()
            .any(|backup| backup.annotation.contains_key(SUPERSEDES))
    }

    /// The label of the newest backup, whether or not it is restorable.
    pub(super) fn newest_label(&self) -> Option<&str> {
        Some(&self.backup.last()?.label)
    }

    /// The labels of all backups, oldest first.
    pub(super) fn labels(&self) -> impl Iterator<Item = &str> {
        self.backup.iter().map(|backup| backup.label.as_str())
    }

    /// Whether the backup with this label has the annotation [`DAMAGED`].
    pub(super) fn is_marked_damaged(&self, label: &str) -> bool {
        self.backup
            .iter()
            .any(|backup| backup.label == label && backup.annotation.contains_key(DAMAGED))
    }

    /// The numbers of the segments that restores need: from the start of the oldest backup to the end of the archive.
    /// `None` if the stanza has no backup or no WAL.
    pub(super) fn needed_segments(&self) -> Option<Range<u64>> {
        let start = self.backup.iter().map(|backup| backup.lsn.start).min()?;
        let end = self.archived()?.flushed;
        Some(start.0 / wal::SEGMENT_BYTES..end.0 / wal::SEGMENT_BYTES)
    }

    /// Each range of WAL that is recorded as missing from the archive, with the label of the backup whose annotation
    /// holds the record.
    pub(super) fn gaps(&self) -> Vec<(&str, Range<Lsn>)> {
        let parse = |(key, end): (&String, &String)| {
            Some(Lsn(key.strip_prefix(GAP)?.parse().ok()?)..Lsn(end.parse().ok()?))
        };

        let mut gaps = Vec::new();
        for backup in &self.backup {
            let recorded = backup.annotation.iter().filter_map(parse);
            gaps.extend(recorded.map(|gap| (backup.label.as_str(), gap)));
        }
        gaps
    }

    /// The latest time that recovery reaches before the gap that begins at `start`, if an annotation records that time.
    pub(super) fn time_before(&self, start: Lsn) -> Option<Timestamp> {
        let key = format!("{UNTIL}{}", start.0);
        self.backup
            .iter()
            .find_map(|backup| backup.annotation.get(&key)?.parse().ok())
    }

    /// Converts the stanza to a series with only the restorable backups: backups that lie on `history`, and whose own
    /// WAL is archived. `history` must be the timeline history at the archive's end.
    pub(super) fn to_series(&self, history: &History) -> Series {
        // The annotation of a gap can outlive all backups that the gap affects.
        let oldest = self.backup.iter().map(|backup| backup.lsn.start).min();
        let mut gaps: Vec<Range<Lsn>> = self.gaps().into_iter().map(|(_, gap)| gap).collect();
        gaps.retain(|gap| Some(gap.end) > oldest);
        gaps.sort_by_key(|gap| (gap.start, gap.end));
        gaps.dedup();

        let convert = |info: &BackupInfo| {
            let first = wal::segment_start(self.archive.last()?.min.as_ref()?)?;
            let timeline = wal::segment_start(&info.archive.stop)?.timeline;
            let own = History {
                timeline,
                ancestors: Vec::new(),
            };
            let is_restorable = first.flushed <= info.lsn.start
                && info.lsn.stop <= self.archived()?.flushed
                && history
                    .fork(
                        Position {
                            timeline,
                            flushed: info.lsn.stop,
                        },
                        &own,
                    )
                    .is_none();

            is_restorable.then_some(BackupSet {
                label: info.label.clone(),
                kind: if info.kind == "full" {
                    BackupType::Full
                } else {
                    BackupType::Differential
                },
                started_at: Timestamp::from_second(info.timestamp.start).ok()?,
                finished_at: Timestamp::from_second(info.timestamp.stop.checked_add(1)?).ok()?,
                bytes: info.info.size,
                stored_bytes: info.info.repository.delta,
                has_checksum_errors: info.error,
                has_damaged_files: info.annotation.contains_key(DAMAGED),
                verified_at: info
                    .annotation
                    .get(VERIFIED)
                    .and_then(|time| time.parse().ok()),
                later_gaps: later_gaps(&(info.lsn.start..info.lsn.stop), &gaps)?,
                reaches_until: gaps
                    .iter()
                    .find(|gap| gap.start >= info.lsn.stop)
                    .and_then(|gap| self.time_before(gap.start)),
            })
        };

        Series {
            name: self.name.clone(),
            major_version: self.db.last().map_or_default(|db| db.version.clone()),
            backups: self.backup.iter().filter_map(convert).collect(),
            archived: self.archived(),
            gaps: gaps.iter().map(|gap| name_gap(gap, history)).collect(),
            error: None,
        }
    }
}

/// Names the segments that hold a range of WAL on `history`.
pub(super) fn name_gap(gap: &Range<Lsn>, history: &History) -> WalGap {
    let name = |byte: u64| history.segment_name(byte / wal::SEGMENT_BYTES);
    WalGap {
        first_segment: name(gap.start.0),
        last_segment: name(gap.end.0.saturating_sub(1)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn omits_backups_that_cannot_be_restored() {
        let name = |timeline: u32, segment: u64| wal::file_name(timeline, segment);
        let backup = |label: &str, timeline, segment: u64| {
            let at = |offset| Lsn(segment * wal::SEGMENT_BYTES + offset);
            json!({"label": label, "type": "full", "archive": {"start": name(timeline, segment), "stop": name(timeline, segment)},
                "lsn": {"start": at(40), "stop": at(256)}, "timestamp": {"start": 1, "stop": 2},
                "info": {"size": 9, "repository": {"delta": 3}}})
        };
        let backups = [
            backup("before the archive", 2, 4),
            backup("on the parent timeline", 2, 6),
            backup("past the switchpoint", 2, 9),
            backup("on an abandoned timeline", 3, 9),
            backup("current", 4, 12),
            backup("not archived yet", 4, 13),
        ];

        let stanza = json!({"name": "s", "archive": [{"id": "15-1", "min": name(2, 5), "max": name(4, 12)}], "backup": backups,
            "db": [{"version": "15"}], "repo": []});
        let history = History {
            timeline: 4,
            ancestors: vec![(1, Lsn(1)), (2, Lsn(8 * wal::SEGMENT_BYTES))],
        };
        let series = serde_json::from_value::<Stanza>(stanza)
            .unwrap()
            .to_series(&history);

        let labels: Vec<_> = series
            .backups
            .iter()
            .map(|backup| backup.label.as_str())
            .collect();
        assert_eq!(labels, ["on the parent timeline", "current"]);
    }
}
