//! Background job that maintains intraday general ledger aggregates, so trial balances only need to sum
//! recent entries.
//!
//! The open day and the closing day share the entry sequence. Each chunk of numbers is aggregated for both,
//! and `business_day.aggregated_through` is the watermark.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use dujiang_sdk::{Failure, PollInterval, Transaction, TransactionBody, UnitContext};

use crate::common::visibility_barrier::after_barrier;
use crate::ledger::turnover::{Days, sum_entries, unaggregated_range, write_turnovers};

/// The number of entry numbers that one transaction adds to the running general ledger totals: about 5 ms of work.
const CHUNK_SIZE: i64 = 10_000;
/// The shortest pause between two checks for entries to add to the general ledger totals while there is nothing to do.
const POLL_MIN: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_secs(10);
/// How long the job sleeps after a chunk, as a multiple of the time that the chunk took. The job thus uses a tenth of a
/// CPU, which keeps up with the busiest unit. The job does not sleep while nothing is being booked, as after an import.
const THROTTLE_FACTOR: u32 = 9;

/// Extends the end `$1` of a chunk over the unused entry numbers that follow. A restore can leave billions of unused
/// numbers.
const EXTEND: &str = "SELECT coalesce(entry_after($1::bigint) - 1, $1::bigint)";
const ADVANCE_WATERMARK: &str = "UPDATE business_day SET aggregated_through = $2 WHERE aggregated_through = $1 RETURNING aggregated_through";
const ADD: &str = "
    INSERT INTO gl_aggregates (day, gl, currency, debits_minor, credits_minor)
    SELECT $1::date, * FROM unnest($2::text[], $3::text[], $4::bigint[], $5::bigint[])
    ON CONFLICT (day, gl, currency) DO UPDATE SET
        debits_minor = gl_aggregates.debits_minor + excluded.debits_minor,
        credits_minor = gl_aggregates.credits_minor + excluded.credits_minor";

/// Maintains the general ledger aggregates of one unit until the future is dropped. The job is separate from end-of-day
/// processing, which can stall.
pub(crate) async fn run(unit: UnitContext) {
    let mut poll = PollInterval::new(POLL_MIN, POLL_MAX);
    let mut previous_newest = None;
    loop {
        let started = Instant::now();
        match aggregate_entries(&unit, CHUNK_SIZE).await {
            Ok(true) => {
                poll.after(true);

                let pause = started.elapsed() * THROTTLE_FACTOR;
                let newest = unit.read(&NewestEntry).await.ok();
                if newest.is_none() || newest != previous_newest {
                    tokio::time::sleep(pause).await;
                }
                previous_newest = newest;
                continue;
            }
            Ok(false) => {}
            Err(failure @ (Failure::Internal { .. } | Failure::Rejected(_))) => {
                let error = &failure as &dyn std::error::Error;
                tracing::error!(unit = %unit.unit().name(), error, "general ledger aggregation failed");
            }
            Err(failure) => {
                tracing::debug!(unit = %unit.unit().name(), %failure, "general ledger aggregation will retry");
            }
        }

        tokio::time::sleep(poll.after(false)).await;
    }
}

/// Adds the next `size` entry numbers to the general ledger aggregates. Returns false if fewer numbers are in use, or
/// if a running transaction may still commit one of them.
pub async fn aggregate_entries(unit: &UnitContext, size: i64) -> Result<bool, Failure> {
    match unit.read(&NextChunk(size)).await? {
        Some(part) => Ok(after_barrier(unit, &AggregateChunk(part)).await?.is_some()),
        None => Ok(false),
    }
}

/// Reads the highest committed entry number.
struct NewestEntry;

impl TransactionBody for NewestEntry {
    type Output = i64;
    async fn run(&self, tx: &Transaction) -> Result<i64, Failure> {
        Ok(*unaggregated_range(tx).await?.end())
    }
}

/// Finds the next chunk of entry numbers to aggregate, provided that an entry with the chunk's last number or a later
/// number is committed.
///
/// An allocated number is not enough: after a crash, PostgreSQL issues a sequence value again if no commit followed its
/// allocation.
struct NextChunk(i64);

impl TransactionBody for NextChunk {
    type Output = Option<RangeInclusive<i64>>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let (first, last) = unaggregated_range(tx).await?.into_inner();
        let end = first.saturating_add(self.0 - 1);
        if end > last {
            return Ok(None);
        }

        let end: i64 = tx.query_one(EXTEND, &[&end]).await?.try_get(0)?;
        Ok(Some(first..=end))
    }
}

/// A transaction that adds a range of entry numbers to the running general ledger totals of the unclosed days, and
/// records that the range is covered. All entries of the range must already be visible.
struct AggregateChunk(RangeInclusive<i64>);

impl TransactionBody for AggregateChunk {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let mut parts = Vec::new();
        for day in Days::read(tx).await?.unclosed() {
            parts.push((day, sum_entries(tx, day, self.0.clone()).await?));
        }

        // Write last, because event readers and end-of-day workers wait for writers.
        let before = self.0.start() - 1;
        let last = self.0.end();
        if tx
            .query_opt(ADVANCE_WATERMARK, &[&before, last])
            .await?
            .is_none()
        {
            // Another instance aggregated this chunk just before that instance lost the unit.
            return Ok(());
        }

        // Aggregates of a day closed meanwhile are never read; the next closing deletes them.
        for (day, part) in &parts {
            write_turnovers(tx, ADD, *day, part).await?;
        }

        Ok(())
    }
}
