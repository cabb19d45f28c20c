//! Finds the time at which a gap in the WAL archive begins, so that earlier times stay restorable.
//!
//! Recovery to a time ends when it reads a later commit (PostgreSQL manual, "Recovery Target"). For example, with a backup
//! at 02:00 and the last commit before the gap at 09:00, every time before 09:00 is restorable.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use dujiang_service::files;
use dujiang_service::process::Priority;
use dujiang_types::Lsn;
use jiff::{SignedDuration, Timestamp};

use super::info::{Stanza, UNTIL};
use super::pgbackrest::{Repository, display};
use crate::error::{PostgresError, file_error};
use crate::programs::installation::Invocation;
use crate::programs::tool_progress::ToolProgress;
use crate::wal::SEGMENT_BYTES;

/// How many segments before a gap are searched for a commit. A bulk load can fill many segments without committing.
const SEGMENTS_MAX: usize = 16;
const DECODE_TIMEOUT: Duration = Duration::from_secs(120);

/// The time of the latest commit in the output of `pg_waldump`, which must be in UTC.
fn latest_commit(records: &str) -> Option<Timestamp> {
    let time = |record: &str| {
        let (_, description) = record.split_once(", desc: COMMIT ")?;
        let (time, _) = description.split_once(" UTC")?;
        format!("{time}Z").parse::<Timestamp>().ok()
    };
    records.lines().filter_map(time).max()
}

impl Repository {
    /// Annotates each gap of the stanza `name` with the latest time that recovery reaches before the gap. Returns whether
    /// an annotation was added. A failure is only logged, because it must stop neither archiving nor a verification.
    pub(super) async fn date_gaps(&self, name: &str) -> bool {
        let mut has_changed = false;
        let Ok(stanza) = self.stanza(name).await else {
            return false;
        };

        for (label, gap) in stanza.gaps() {
            if stanza.time_before(gap.start).is_some() {
                continue;
            }
            match Box::pin(self.date_gap(&stanza, label, gap.start)).await {
                Ok(is_dated) => has_changed |= is_dated,
                Err(error) => {
                    tracing::warn!(
                        stanza = name,
                        error = error.chain(),
                        "cannot find the time of a gap in the archive"
                    );
                }
            }
        }

        has_changed
    }

    async fn date_gap(
        &self,
        stanza: &Stanza,
        label: &str,
        start: Lsn,
    ) -> Result<bool, PostgresError> {
        let timeline = stanza.archived().map_or(1, |end| end.timeline);
        let history = self.history(stanza, timeline).await?;
        let first = stanza.needed_segments().unwrap_or_default().start;

        for number in (first..start.0 / SEGMENT_BYTES).rev().take(SEGMENTS_MAX) {
            let segment = history.segment_name(number);
            // `pg_waldump` takes the segment's position from the file's name.
            let dir = self.work_dir().join(format!("gap-{}", stanza.name));
            self.replica.settings.installation.create_dir(&dir)?;
            let records = self
                .read_commits(&stanza.name, &segment, &dir.join(&segment))
                .await;
            files::remove_dir(&dir).map_err(file_error("remove", &dir))?;

            if let Some(time) = latest_commit(&records?) {
                let until = time - SignedDuration::from_micros(1);
                let pair = format!("{UNTIL}{}={until}", start.0);
                self.annotate(&stanza.name, label, &pair).await?;
                return Ok(true);
            }
        }

        Ok(false)
    }

    /// Fetches a segment into `file`, and returns its transaction records as `pg_waldump` prints them.
    async fn read_commits(
        &self,
        stanza: &str,
        segment: &str,
        file: &Path,
    ) -> Result<String, PostgresError> {
        let file = display(file);
        self.run(Some(stanza), &["archive-get", segment, &file])
            .await?;

        let marker = self.replica.tool_marker();
        let decoding = Invocation {
            program: "pg_waldump",
            args: vec!["--rmgr=Transaction".to_owned(), file],
            env: BTreeMap::from([("TZ", "UTC".to_owned())]),
            input: String::new(),
            timeout: DECODE_TIMEOUT,
            marker: &marker,
            priority: Priority::Bulk,
        };

        // The exit status is ignored, because the last record may continue in the next segment.
        let installation = &self.replica.settings.installation;
        let output = installation
            .output(decoding, &ToolProgress::default())
            .await?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_commit_dates_a_gap() {
        let records = "\
tx: 745, lsn: 0/01A2B3C8, desc: COMMIT 2026-01-01 10:00:00.000001 UTC
tx: 748, lsn: 0/01A2B4C8, desc: COMMIT 2026-01-01 10:00:01.500000 UTC; subxacts: 749
tx: 752, lsn: 0/01A2B5C8, desc: ABORT 2026-01-01 10:00:02.000000 UTC";
        assert_eq!(
            latest_commit(records),
            Some("2026-01-01T10:00:01.5Z".parse().unwrap())
        );
        assert_eq!(latest_commit(""), None);
    }
}
