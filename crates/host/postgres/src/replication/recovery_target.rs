//! Pins `recovery_target_timeline` when a newer timeline has a history file but no local WAL.
//!
//! A standby fetches a timeline's history before its WAL. If the primary dies in between, promoting the
//! standby would name that timeline as its parent without having its first segment. Lagging standbys would
//! then wait for that segment forever, or receive invalid data.
//!
//! Such a standby is restarted with its own timeline as the target. Following a new upstream takes another
//! restart, because the setting cannot be reloaded.

use std::path::PathBuf;

use dujiang_service::files;
use dujiang_types::Lsn;

use super::partial_segments::{CHECK_TIMEOUT, TimelineStart, timeline_starts};
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::server::lifecycle::RESTART_TIMEOUT;
use crate::wal;

/// The text by which an error of `pg_waldump` is recognized to mean that the WAL has no valid record after the
/// requested position.
const NO_RECORD: &str = "could not find a valid record after";

impl Replica {
    /// The timeline to which the standby must be pinned with `recovery_target_timeline`, because a newer timeline has a
    /// history file but no local WAL. The result is the timeline on which the local WAL ends; `None` if no pin is
    /// needed or possible. Works while PostgreSQL is stopped.
    pub(crate) async fn recovery_target(&self) -> Result<Option<u32>, PostgresError> {
        let pg_wal = self.pg_wal();
        let dir = pg_wal.clone();
        let list =
            move |_: &_| timeline_starts(&dir).map_err(file_error("list the timelines in", &dir));
        let starts = self.run_blocking(list).await?;
        let Some(newest) = starts.first() else {
            return Ok(None);
        };
        if self.sealed_timeline() == Some(newest.timeline) || self.has_wal_of(newest).await? {
            return Ok(None);
        }

        // WAL of the control file's timeline may already be recycled.
        let reached = self.control_data().await?.timeline();
        if reached >= newest.timeline {
            return Ok(None);
        }

        for older in starts
            .iter()
            .skip(1)
            .take_while(|older| older.timeline > reached)
        {
            if self.has_wal_of(older).await? {
                return Ok(Some(older.timeline));
            }
        }

        // A target needs a history file, except for timeline 1.
        let has_history = reached == 1 || starts.iter().any(|start| start.timeline == reached);
        Ok(has_history.then_some(reached))
    }

    /// True if the running server may have selected a timeline that has no local WAL.
    pub(crate) async fn needs_recovery_target(&self) -> Result<bool, PostgresError> {
        Ok(self.state().target_timeline.is_none() && self.recovery_target().await?.is_some())
    }

    /// Restarts the standby with `recovery_target_timeline = latest`, so that it can follow a new upstream, and removes
    /// the history files in `abandoned`. Does nothing unless the standby is pinned to a timeline or has such files. The
    /// upstream supplies any WAL missing from the newest segment.
    pub(crate) async fn clear_recovery_target(
        &self,
        abandoned: &[PathBuf],
    ) -> Result<(), PostgresError> {
        let target = self.state().target_timeline;
        if target.is_none() && abandoned.is_empty() {
            return Ok(());
        }

        tracing::info!(unit = %self.settings.unit, target, ?abandoned, "restarting the standby to switch timelines");
        self.stop_gracefully(RESTART_TIMEOUT).await?;
        for history in abandoned {
            files::remove_file(history).map_err(file_error("remove", history))?;
        }

        // Placeholders below the removed histories are now obsolete.
        let pg_wal = self.pg_wal();
        wal::remove_trailing_placeholders(&pg_wal).map_err(file_error("clean", &pg_wal))?;
        self.update_state(|state| state.target_timeline = None)
            .await?;
        self.files.write(&self.settings, &self.state())?;
        self.start_configured().await
    }

    /// Whether the local WAL may contain the first record of a timeline. Returns false only if that record is certainly
    /// absent, because a wrong recovery target would hide WAL.
    async fn has_wal_of(&self, start: &TimelineStart) -> Result<bool, PostgresError> {
        let pg_wal = self.pg_wal();
        let timeline = start.timeline;
        let at = start.switchpoint();
        if !pg_wal
            .join(format!("{timeline:08X}{}", wal::segment(at)))
            .exists()
        {
            return Ok(false);
        }

        self.has_record(timeline, at).await
    }

    /// Whether a complete WAL record may start at `at` on `timeline`. Returns false only if `pg_waldump` shows for
    /// certain that there is none.
    pub(crate) async fn has_record(&self, timeline: u32, at: Lsn) -> Result<bool, PostgresError> {
        let pg_wal = self.pg_wal().display().to_string();
        let timeline = timeline.to_string();
        let at = at.to_string();
        let args = ["-q", "-p", &pg_wal, "-t", &timeline, "-s", &at, "-n", "1"];
        match self
            .run_tool("pg_waldump", &args, String::new(), CHECK_TIMEOUT)
            .await
        {
            Err(PostgresError::Tool { excerpt, .. }) => Ok(!excerpt.contains(NO_RECORD)),
            read => read.map(|_| true),
        }
    }
}

impl wal::History {
    /// The files from which an upstream with this history starts streaming to a standby at `end` on
    /// `timeline`. A switch segment is read under the next timeline's name.
    pub(crate) fn first_segments(&self, timeline: u32, end: Lsn) -> Vec<String> {
        let segment_name = wal::segment(Lsn(end.0.saturating_sub(1)));
        let mut at = timeline;
        let mut files = Vec::new();
        for (index, (ancestor, switchpoint)) in self.ancestors.iter().enumerate() {
            if *ancestor == at && wal::segment(*switchpoint) == segment_name {
                at = self
                    .ancestors
                    .get(index + 1)
                    .map_or(self.timeline, |(next, _)| *next);
                files.push(format!("{at:08X}{segment_name}"));
            }
        }

        if files.is_empty() {
            files.push(format!("{timeline:08X}{segment_name}"));
        }

        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switch_segment_uses_next_timeline() {
        const MB: u64 = wal::SEGMENT_BYTES;
        let ancestors = vec![
            (1, Lsn(MB + 10)),
            (2, Lsn(3 * MB + 20)),
            (4, Lsn(3 * MB + 30)),
        ];
        let history = wal::History {
            timeline: 5,
            ancestors,
        };

        let sent = |timeline, end| history.first_segments(timeline, Lsn(end));
        assert_eq!(sent(1, 5), ["000000010000000000000000"]);
        assert_eq!(sent(1, MB + 5), ["000000020000000000000001"]);
        assert_eq!(sent(2, 2 * MB + 5), ["000000020000000000000002"]);
        assert_eq!(
            sent(2, 3 * MB + 5),
            ["000000040000000000000003", "000000050000000000000003"]
        );
        assert_eq!(sent(4, 3 * MB + 25), ["000000050000000000000003"]);
        assert_eq!(sent(5, 3 * MB + 40), ["000000050000000000000003"]);
        assert_eq!(
            sent(5, 4 * MB),
            ["000000050000000000000003"],
            "the end is exclusive"
        );
    }
}
