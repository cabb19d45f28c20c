//! Removes partially received WAL segments that hide WAL of an older timeline.
//!
//! After a timeline switch, a standby receives the switch segment again under the new timeline's name.
//! PostgreSQL always reads the newest name, even while that file holds less WAL than the old one. A promotion
//! then panics ("invalid magic number"), and a restart reports less WAL than was flushed, which would corrupt
//! an election (pgsql-hackers, December 2025: "Startup PANIC on standby promotion due to zero-filled WAL
//! segment").
//!
//! Such a file contains nothing unique. It is removed before every start, and a detached standby that has one
//! is restarted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_service::files;
use dujiang_types::Lsn;

use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::wal;

/// The time limit of a `pg_waldump` run on one WAL segment, which takes milliseconds unless the disk stalls.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Describes the WAL segment in which a PostgreSQL timeline begins, and the earlier timelines that also have WAL in
/// that segment. Used to find a partially received file in a replica's `pg_wal` that would hide a more complete file
/// of an earlier timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TimelineStart {
    pub(crate) timeline: u32,
    /// The file name of the WAL segment in which the timeline begins, without the eight digits of the timeline prefix.
    segment_name: String,
    segment_start: Lsn,
    /// The earlier timelines that also have WAL in this segment, oldest first, each with its switchpoint: the WAL
    /// position at which that timeline ended.
    ancestors: Vec<(u32, Lsn)>,
}

impl Replica {
    /// Deletes each partially received first segment of a timeline that would hide a more complete file of an older
    /// timeline. Such a file would make PostgreSQL report too little WAL, or panic at a promotion. PostgreSQL must be
    /// stopped.
    pub(crate) async fn remove_partial_segments(&self) -> Result<(), PostgresError> {
        let pg_wal = self.pg_wal();
        for path in self.partial_segments().await? {
            tracing::warn!(unit = %self.settings.unit, path = %path.display(), "removing a partial WAL segment");
            files::remove_file(&path).map_err(file_error("remove", &path))?;
        }
        files::sync_dir(&pg_wal).map_err(file_error("write", &pg_wal))
    }

    /// Lists the WAL files that begin a timeline but hold less of the shared WAL than the same segment of an ancestor
    /// timeline.
    pub(crate) async fn partial_segments(&self) -> Result<Vec<PathBuf>, PostgresError> {
        let pg_wal = self.pg_wal();
        let dir = pg_wal.clone();
        let compare =
            move |_: &_| timeline_starts(&dir).map_err(file_error("list the timelines in", &dir));
        let mut partial = Vec::new();

        // Files shadowed by a newer timeline are never read. Skipping them keeps starts fast after repeated
        // failovers.
        let mut hidden = BTreeSet::new();
        for start in self.run_blocking(compare).await? {
            let TimelineStart {
                timeline,
                segment_name,
                ancestors,
                ..
            } = &start;
            let copy = pg_wal.join(format!("{timeline:08X}{segment_name}"));

            // A timeline without a segment hides nothing.
            if hidden.contains(&(segment_name.clone(), *timeline)) || !copy.exists() {
                continue;
            }

            if self.is_partial(&start).await? {
                partial.push(copy);
            } else {
                hidden.extend(
                    ancestors
                        .iter()
                        .map(|(ancestor, _)| (segment_name.clone(), *ancestor)),
                );
            }
        }

        Ok(partial)
    }

    /// Whether the first WAL segment file of a timeline holds less WAL than an ancestor timeline's file of the same
    /// segment. PostgreSQL reads only the newer file, so that file hides WAL and must be removed before a start.
    async fn is_partial(&self, start: &TimelineStart) -> Result<bool, PostgresError> {
        let pg_wal = self.pg_wal();
        let owned = start.clone();
        let compare = move |_: &_| {
            owned
                .differing(&pg_wal)
                .map_err(file_error("compare WAL in", &pg_wal))
        };
        let differing = self.run_blocking(compare).await?;
        let Some((_, until)) = differing.last() else {
            return Ok(false);
        };

        let reached = self
            .readable_until(start.timeline, start.segment_start, *until)
            .await?;
        for (older, switchpoint) in differing {
            if reached < switchpoint
                && reached
                    < self
                        .readable_until(older, start.segment_start, switchpoint)
                        .await?
            {
                return Ok(true);
            }
        }

        Ok(false)
    }

    /// How far `pg_waldump` can read the local WAL of `timeline`, starting at `from`. Returns `until` if the WAL is
    /// readable that far, otherwise the start of the last readable record, or `from` if there is none.
    async fn readable_until(
        &self,
        timeline: u32,
        from: Lsn,
        until: Lsn,
    ) -> Result<Lsn, PostgresError> {
        let pg_wal = self.pg_wal().display().to_string();
        let timeline = timeline.to_string();
        let start = from.to_string();
        let end = until.to_string();
        let args = [
            "-q", "-p", &pg_wal, "-t", &timeline, "-s", &start, "-e", &end,
        ];

        match self
            .run_tool("pg_waldump", &args, String::new(), CHECK_TIMEOUT)
            .await
        {
            Ok(_) => Ok(until),
            Err(PostgresError::Tool { excerpt, .. }) => Ok(last_record(&excerpt).unwrap_or(from)),
            Err(error) => Err(error),
        }
    }
}

/// The last record that `pg_waldump` has read: `error in WAL record at 0/1001F98: invalid record length at ...`
fn last_record(output: &str) -> Option<Lsn> {
    output
        .split_once("error in WAL record at ")?
        .1
        .split(':')
        .next()?
        .trim()
        .parse()
        .ok()
}

impl TimelineStart {
    /// The WAL position at which this timeline branched off from its parent timeline.
    pub(crate) fn switchpoint(&self) -> Lsn {
        self.ancestors
            .last()
            .map_or(self.segment_start, |(_, switchpoint)| *switchpoint)
    }

    /// The earlier timelines whose file of this WAL segment differs from this timeline's file in the part that both
    /// should share, each with the position at which that part ends. A difference suggests that one file was only
    /// partially received.
    fn differing(&self, pg_wal: &Path) -> io::Result<Vec<(u32, Lsn)>> {
        let named = |timeline: u32| pg_wal.join(format!("{timeline:08X}{}", self.segment_name));
        let mut differing = Vec::new();
        for (ancestor, switchpoint) in &self.ancestors {
            if differ(
                &named(*ancestor),
                &named(self.timeline),
                switchpoint.0 - self.segment_start.0,
            )? {
                differing.push((*ancestor, *switchpoint));
            }
        }

        Ok(differing)
    }
}

/// The first segment and the switchpoints of each timeline that has a history file in `pg_wal`, newest timeline first.
pub(crate) fn timeline_starts(pg_wal: &Path) -> io::Result<Vec<TimelineStart>> {
    let mut timelines: Vec<u32> = fs::read_dir(pg_wal)?
        .flatten()
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            u32::from_str_radix(name.strip_suffix(".history")?, 16).ok()
        })
        .collect();
    timelines.sort_unstable_by(|left, right| right.cmp(left));

    let mut starts = Vec::new();
    for timeline in timelines {
        let mut ancestors = wal::read_history(pg_wal, timeline)?.ancestors;
        let Some((_, last_switchpoint)) = ancestors.last() else {
            continue;
        };

        let segment_name = wal::segment(*last_switchpoint);
        let at = Lsn(last_switchpoint.0 - last_switchpoint.0 % wal::SEGMENT_BYTES);
        ancestors.retain(|(_, switchpoint)| *switchpoint > at);
        starts.push(TimelineStart {
            timeline,
            segment_name,
            segment_start: at,
            ancestors,
        });
    }

    Ok(starts)
}

/// True if both files exist and differ within their first `bytes` bytes.
fn differ(one: &Path, other: &Path, bytes: u64) -> io::Result<bool> {
    let read = |path: &Path| -> io::Result<Option<Vec<u8>>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mut text = Vec::new();
        file.take(bytes).read_to_end(&mut text)?;
        Ok(Some(text))
    };
    Ok(matches!((read(one)?, read(other)?), (Some(one), Some(other)) if one != other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_last_record_from_error() {
        let output = "exit status: 1: pg_waldump: error: error in WAL record at 0/1001F98: invalid magic number 0000";
        assert_eq!(last_record(output), Some(Lsn(0x100_1F98)));
        assert_eq!(
            last_record("pg_waldump: error: could not find a valid record after 0/1000000"),
            None
        );
    }

    #[test]
    fn compares_only_up_to_switchpoint() {
        let dir = tempfile::tempdir().unwrap();
        let last_switchpoint = Lsn(16 * wal::SEGMENT_BYTES + 100);
        let segment_name = wal::segment(last_switchpoint);
        let write = |timeline: u32, bytes: &[u8]| {
            fs::write(
                dir.path().join(format!("{timeline:08X}{segment_name}")),
                bytes,
            )
            .unwrap();
        };
        let begins = |timeline: u32, ancestors: &str| {
            fs::write(
                dir.path().join(format!("{timeline:08X}.history")),
                ancestors,
            )
            .unwrap();
        };
        let later = Lsn(last_switchpoint.0 + 50);
        begins(2, &format!("1\t{last_switchpoint}\treason\n"));
        begins(3, "# No timeline\n");
        begins(
            4,
            &format!("1\t{last_switchpoint}\treason\n2\t{later}\treason\n"),
        );
        // A switch at a segment boundary shares no WAL with an ancestor.
        begins(5, &format!("1\t{}\treason\n", Lsn(17 * wal::SEGMENT_BYTES)));
        let found = timeline_starts(dir.path()).unwrap();
        let [five, four, two] = &found[..] else {
            panic!("{found:?}")
        };
        assert_eq!((five.timeline, &five.ancestors[..]), (5, &[][..]));
        assert_eq!(
            (four.timeline, &four.ancestors[..]),
            (4, &[(1, last_switchpoint), (2, later)][..])
        );
        assert_eq!(
            (two.timeline, &two.segment_name, two.segment_start),
            (2, &segment_name, Lsn(last_switchpoint.0 - 100))
        );

        let differing = |start: &TimelineStart| start.differing(dir.path()).unwrap();
        write(1, &[7; 200]);
        assert_eq!(differing(two), [], "only one file exists");
        let same_up_to = |count: usize| [vec![7; count], vec![0; 200 - count]].concat();
        write(2, &same_up_to(100));
        assert_eq!(differing(two), [], "equal up to the switchpoint");
        write(2, &same_up_to(99));
        assert_eq!(differing(two), [(1, last_switchpoint)]);
        write(2, &same_up_to(150));
        write(4, &same_up_to(120));
        assert_eq!(
            differing(four),
            [(2, later)],
            "each ancestor is compared up to its own switchpoint"
        );
    }
}
