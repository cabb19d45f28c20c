//! Keeps a unit working after files were deleted from its primary's `pg_wal`, a common reaction to a full disk.
//!
//! The primary keeps running, and its tables are intact. But it creates its current segment again, with zeros in place
//! of some records, and sends those zeros to the standbys. A standby then stops replaying, and never reconnects.
//!
//! A failover is no cure, because only the primary's memory has the commits in the missing records. Instead, each
//! standby detects the hole and clones the primary. A base backup begins with a checkpoint and a new segment, so it
//! needs none of the damaged WAL, and it verifies the checksums of the primary's pages. A standby keeps its own data
//! until the copy is complete.
//!
//! A base backup also needs the primary's history file. The agent therefore keeps a copy of that file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dujiang_service::files;
use dujiang_types::{Lsn, Position};
use dujiang_unit::damage::ends_record;
use serde::Deserialize;

use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::wal::{self, History, PAGE_BYTES, SEGMENT_BYTES};

/// The sizes of the headers of a segment's first page, and of any other page (`xlog_internal.h`).
const LONG_HEADER_BYTES: u64 = 40;
const SHORT_HEADER_BYTES: u64 = 24;
/// The file in the directory `conf` with the primary's timeline and its history file.
const SAVED_HISTORY: &str = "history.json";

/// An upper bound for the end of the record that follows position `at` in the segment `file`. A record begins with
/// its length (`xlogrecord.h`).
fn record_end_max(file: &Path, at: Lsn) -> io::Result<Lsn> {
    let header = if at.0.is_multiple_of(SEGMENT_BYTES) {
        LONG_HEADER_BYTES
    } else if at.0.is_multiple_of(PAGE_BYTES) {
        SHORT_HEADER_BYTES
    } else {
        0
    };

    let mut length = [0; 4];
    File::open(file)?.read_exact_at(&mut length, at.0 % SEGMENT_BYTES + header)?;
    let length = u64::from(u32::from_ne_bytes(length));
    let pages = length / (PAGE_BYTES - LONG_HEADER_BYTES) + 2;
    Ok(Lsn(at.0 + length + pages * LONG_HEADER_BYTES))
}

impl Replica {
    /// Whether this standby has received a complete record from the upstream with `history`, and cannot read the record.
    pub(crate) async fn has_received_hole(&self, history: &History) -> Result<bool, PostgresError> {
        #[derive(Deserialize)]
        struct Positions {
            received: Option<Lsn>,
            replayed: Option<Lsn>,
        }

        let sql =
            "SELECT pg_last_wal_receive_lsn() AS received, pg_last_wal_replay_lsn() AS replayed";
        let session = self.session().await?;
        let positions: Positions = session.row("read the WAL position", sql).await?;
        let Some((received, replayed)) = positions.received.zip(positions.replayed) else {
            return Ok(false);
        };

        // At a switchpoint, the received WAL can end with a torn record of the earlier timeline.
        let switchpoint = history.ancestors.last().map(|(_, at)| *at);
        if received <= replayed || Some(replayed) <= switchpoint {
            return Ok(false);
        }

        let timeline = history.timeline;
        let name = wal::file_name(timeline, replayed.0 / SEGMENT_BYTES);
        let file = self.pg_wal().join(name);
        let end = files::if_exists(record_end_max(&file, replayed));
        let Some(end) = end.map_err(file_error("read", &file))? else {
            return Ok(false);
        };

        // A connection that breaks within a record leaves an unreadable record too, but streaming completes it.
        let is_complete = end <= received
            || ends_record(Position {
                timeline,
                flushed: received,
            });
        Ok(is_complete && !self.has_record(timeline, replayed).await?)
    }

    /// Saves a copy of a primary's history file, or writes the file again from that copy if the file was deleted.
    pub(crate) async fn keep_history_file(&self) -> Result<(), PostgresError> {
        let Some(epoch) = self.state().primary_epoch else {
            return Ok(());
        };

        let timeline = u32::try_from(epoch.0 + 1).unwrap_or(u32::MAX);
        let original = self.pg_wal().join(wal::history_name(timeline));
        let copy = self.files.dir().join(SAVED_HISTORY);
        let installation = self.settings.installation.clone();
        self.run_blocking(move |_| {
            let saved: Option<(u32, String)> = files::read_json(&copy).unwrap_or_default();
            let saved = saved.filter(|(number, _)| *number == timeline);
            let text = files::if_exists(fs::read_to_string(&original));

            match (text.map_err(file_error("read", &original))?, saved) {
                (Some(text), saved) if saved.as_ref().is_none_or(|(_, old)| *old != text) => {
                    files::write_json(&copy, &(timeline, text)).map_err(file_error("write", &copy))
                }
                (None, Some((_, text))) => {
                    tracing::warn!(file = %original.display(), "writing a deleted history file again");
                    installation.write_private(&original, &text)
                }
                _ => Ok(()),
            }
        })
        .await
    }
}
