//! Ends the current WAL segment, either at once or without delaying commits.
//!
//! Only a complete segment can be archived. `pg_switch_wal` completes a segment by filling it with zeros, and every
//! later commit waits until the synchronous standbys have received those zeros. On a link that carries 70 kB/s, no
//! commit would succeed for a minute.
//!
//! Routine archiving therefore fills the segment in chunks, and each chunk waits for the standbys' acknowledgment of the previous
//! chunk. A commit then waits for one chunk at most. Chunks grow while they are acknowledged quickly. For example, a
//! fast link receives chunks of 16, 64, 256 and 1,024 KiB, and then the zeros of `pg_switch_wal`.

use std::time::Duration;

use dujiang_service::retry::Retry;
use dujiang_types::Position;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::time::Instant;

use crate::error::PostgresError;
use crate::replication::primary::CHECKPOINT_TIMEOUT;
use crate::rows::UnixMicros;
use crate::sql::{Session, WRITE_PROBE};
use crate::wal::{self, SEGMENT_BYTES};

/// The size of the first chunk, which is also the smallest size.
const CHUNK_BYTES_MIN: u64 = 16 << 10;
/// A chunk is at most this many times larger than the previous chunk.
const GROWTH_MAX: u64 = 4;
/// The time in which the standbys should acknowledge a chunk, unless their latency is higher.
const CHUNK_DURATION: Duration = Duration::from_millis(250);
/// How long to wait for standbys that acknowledge nothing. After this time, commits are blocked anyway, and the archive
/// must not wait any longer.
const ACKNOWLEDGMENT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Replication counts as slow if the chunks of one segment take this long. The slowest chunk is left out, because a
/// single stall says nothing about the link.
const SLOW_DURATION_MIN: Duration = Duration::from_secs(5);

/// Selects the end of the primary's durable WAL, and the position up to which enough standbys have acknowledged the
/// WAL. The second column is null if too few synchronous standbys are connected.
const POSITIONS: &str = r"
    SELECT pg_current_wal_flush_lsn() - '0/0' AS flushed, (
        SELECT flush_lsn FROM pg_stat_replication WHERE sync_state = 'quorum' ORDER BY flush_lsn DESC
        OFFSET substring(current_setting('synchronous_standby_names') FROM '^ANY (\d+)')::int - 1 LIMIT 1) - '0/0' AS acknowledged";

/// How quickly the synchronous standbys received the rest of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replication {
    /// Nothing suggests that the standbys are slow.
    Normal,
    /// A whole segment at once would delay commits by several seconds or more.
    Slow,
}

/// Commits a probe write. Returns a time just before that commit: PostgreSQL can recover to a time only if the WAL has
/// a later commit.
pub(super) async fn write_probe(session: &Session) -> Result<Timestamp, PostgresError> {
    let clock = "SELECT (extract(epoch FROM now()) * 1e6)::bigint";
    let UnixMicros(now) = session.row("read the clock", clock).await?;
    session.rows("write the probe", WRITE_PROBE).await?;
    Ok(now)
}

/// Completes the current WAL segment at once. Commits then wait until the standbys have received the whole segment.
pub(super) async fn switch_segment(session: &Session) -> Result<(), PostgresError> {
    let switch = "SELECT pg_switch_wal()";
    session
        .rows_within(CHECKPOINT_TIMEOUT, "switch the WAL segment", switch)
        .await
        .map(drop)
}

/// Completes the WAL segment that contains the end of the durable WAL, at the pace of the synchronous standbys.
///
/// # Errors
/// If a statement fails or times out. Absent or silent standbys are not an error.
pub(super) async fn fill_segment(session: &Session) -> Result<Replication, PostgresError> {
    let mut positions = Positions::read(session).await?;
    let end = positions.flushed.next_multiple_of(SEGMENT_BYTES);
    let mut pacer = Pacer::new();

    while positions.flushed < end {
        if positions.acknowledged.is_none() || pacer.chunk_bytes >= SEGMENT_BYTES {
            switch_segment(session).await?;
            break;
        }

        // The probe write marks the transaction as bookkeeping. Otherwise a loss manifest would list the transaction if
        // the primary failed now.
        let bytes = pacer.chunk_bytes.min(end - positions.flushed);
        let fill = format!(
            "SELECT pg_logical_emit_message(true, 'dujiang', repeat(' ', {bytes})); {WRITE_PROBE}"
        );
        session
            .rows_within(CHECKPOINT_TIMEOUT, "fill the WAL segment", &fill)
            .await?;

        let sent_at = Instant::now();
        positions = await_acknowledgment(session, end).await?;
        pacer.record(sent_at.elapsed());
    }

    Ok(pacer.replication())
}

/// Waits until the standbys have acknowledged the WAL that is durable now, or until the primary has written up to
/// `segment_end`. Returns the latest positions, without an acknowledged position after a timeout.
async fn await_acknowledgment(
    session: &Session,
    segment_end: u64,
) -> Result<Positions, PostgresError> {
    let new_poll = || Retry::every(POLL_INTERVAL).within(ACKNOWLEDGMENT_TIMEOUT);
    let mut poll = new_poll();
    let mut positions = Positions::read(session).await?;
    let awaited = positions.flushed;

    while positions.acknowledged < Some(awaited) && positions.flushed < segment_end {
        if !poll.pause().await {
            positions.acknowledged = None;
            break;
        }

        let previous = positions.acknowledged;
        positions = Positions::read(session).await?;
        if positions.acknowledged > previous {
            poll = new_poll();
        }
    }

    Ok(positions)
}

/// The result of [`POSITIONS`], in bytes since the start of the WAL.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Positions {
    flushed: u64,
    acknowledged: Option<u64>,
}

impl Positions {
    async fn read(session: &Session) -> Result<Self, PostgresError> {
        session
            .prepared_row("read the WAL position", POSITIONS)
            .await
    }
}

/// The primary's system identifier, and the start of the segment that the primary is writing.
pub(super) async fn current_segment(session: &Session) -> Result<(i64, Position), PostgresError> {
    #[derive(Deserialize)]
    struct Current {
        system_identifier: i64,
        segment: String,
    }

    let sql = "SELECT system_identifier, pg_walfile_name(pg_current_wal_flush_lsn()) AS segment FROM pg_control_system()";
    let current: Current = session.row("read the WAL position", sql).await?;
    let start = wal::segment_start(&current.segment)
        .ok_or_else(|| PostgresError::State("the server returned no WAL position".to_owned()))?;
    Ok((current.system_identifier, start))
}

/// Chooses the size of each chunk from the times in which the earlier chunks were acknowledged.
#[derive(Debug)]
struct Pacer {
    /// The size of the next chunk.
    chunk_bytes: u64,
    /// The time of each chunk so far.
    durations: Vec<Duration>,
}

impl Pacer {
    fn new() -> Self {
        Self {
            chunk_bytes: CHUNK_BYTES_MIN,
            durations: Vec::new(),
        }
    }

    /// Records that the last chunk was acknowledged after `elapsed`, and sizes the next chunk.
    fn record(&mut self, elapsed: Duration) {
        self.durations.push(elapsed);

        // Smaller chunks do not help on a fast link with a high latency. The quickest chunk shows the latency.
        let latency = self.durations.iter().min().copied().unwrap_or_default();
        let allowed = CHUNK_DURATION.max(latency * 2);
        let bytes = u128::from(self.chunk_bytes) * allowed.as_micros() / elapsed.as_micros().max(1);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.chunk_bytes = bytes.clamp(CHUNK_BYTES_MIN, self.chunk_bytes * GROWTH_MAX);
    }

    fn replication(&self) -> Replication {
        let total: Duration = self.durations.iter().sum();
        let slowest = self.durations.iter().max().copied().unwrap_or_default();

        if total.saturating_sub(slowest) >= SLOW_DURATION_MIN {
            Replication::Slow
        } else {
            Replication::Normal
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills an empty segment over a link. Returns the pacer, and the longest time for which the link was occupied at
    /// once, which includes the zeros of a final switch.
    fn fill(latency: Duration, bytes_per_s: u64) -> (Pacer, Duration) {
        let transfer = |bytes: u64| latency + Duration::from_millis(bytes * 1_000 / bytes_per_s);
        let mut pacer = Pacer::new();
        let mut remaining = SEGMENT_BYTES;
        let mut longest = Duration::ZERO;

        while remaining > 0 {
            let bytes = pacer.chunk_bytes.min(remaining);
            remaining -= bytes;
            longest = longest.max(transfer(bytes));
            pacer.record(transfer(bytes));
        }

        (pacer, longest)
    }

    #[test]
    fn commits_wait_briefly_on_any_link() {
        // Latency in ms, bytes per second, most chunks, longest wait in ms, and the verdict.
        let links = [
            (1, 1_000_000_000, 5, 10, Replication::Normal),
            (30, 12_000_000, 6, 260, Replication::Normal),
            (300, 100_000_000, 10, 400, Replication::Normal),
            (30, 200_000, 110, 260, Replication::Slow),
            (200, 400_000, 50, 490, Replication::Slow),
            (200, 70_000, 110, 900, Replication::Slow),
        ];

        for (latency_ms, bytes_per_s, chunks_max, wait_ms_max, replication) in links {
            let (pacer, longest) = fill(Duration::from_millis(latency_ms), bytes_per_s);

            assert!(pacer.durations.len() <= chunks_max, "{pacer:?}");
            assert!(longest.as_millis() <= wait_ms_max, "{longest:?}");
            assert_eq!(pacer.replication(), replication, "{bytes_per_s}");
        }
    }

    #[test]
    fn single_stall_is_not_a_slow_link() {
        let mut pacer = Pacer::new();
        for milliseconds in [2, 9_000, 2, 3, 5, 10] {
            pacer.record(Duration::from_millis(milliseconds));
        }

        assert_eq!(pacer.replication(), Replication::Normal);
    }
}
