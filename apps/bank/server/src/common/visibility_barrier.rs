//! A visibility barrier for readers that scan by entry number.
//!
//! A transaction allocates entry numbers before it commits, so a lower number can become visible after a higher number.
//! A reader that has moved past the higher number would miss that entry forever. A reader avoids this in three steps:
//!
//! 1. Note the highest entry number to read.
//! 2. Take a transaction ID, and wait until all transactions with a lower ID have finished.
//! 3. Read the entries up to the noted number.
//!
//! For example, transaction A has allocated entry 100 and is still running, while transaction B has committed entry
//! 101. The reader notes 101, waits for A, and then sees both entries.

use std::time::Duration;

use dujiang_sdk::{Failure, Transaction, TransactionBody, UnitContext};
use tokio::time::Instant;

/// The interval at which the barrier checks whether earlier transactions have finished. Most transactions finish within
/// a few milliseconds.
const POLL: Duration = Duration::from_millis(10);
/// How long the barrier waits for earlier transactions before it gives up. An end-of-day slice can take longer.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Assigns a transaction ID and selects it. Every transaction that has already allocated entry numbers has a lower ID,
/// because `booking_day()` assigns an ID before the numbers are allocated.
const CURRENT_XID: &str = "SELECT pg_current_xact_id()::text::bigint AS xid";
/// Selects true once all transactions with an ID up to `$1` have committed or rolled back, so that all their entries
/// are visible.
const ENDED: &str = "SELECT pg_snapshot_xmin(pg_current_snapshot())::text::bigint > $1 AS ended";

/// Runs `work` after all transactions that are now in flight have finished, or returns `None` on timeout. `work` sees
/// every entry that will ever exist with a number that was allocated before this call.
pub(crate) async fn after_barrier<W: TransactionBody>(
    unit: &UnitContext,
    work: &W,
) -> Result<Option<W::Output>, Failure> {
    let work = AfterBarrier {
        xid: unit.write(&CurrentXid).await?,
        work,
    };
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let output = unit.write(&work).await?;
        if output.is_some() || Instant::now() >= deadline {
            return Ok(output);
        }
        tokio::time::sleep(POLL).await;
    }
}

struct CurrentXid;

impl TransactionBody for CurrentXid {
    type Output = i64;
    async fn run(&self, tx: &Transaction) -> Result<i64, Failure> {
        Ok(tx.query_one(CURRENT_XID, &[]).await?.try_get("xid")?)
    }
}

struct AfterBarrier<'a, W> {
    xid: i64,
    work: &'a W,
}

impl<W: TransactionBody> TransactionBody for AfterBarrier<'_, W> {
    /// The result of the wrapped work, or `None` if the work has not run because an earlier transaction is still in
    /// progress.
    type Output = Option<W::Output>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let row = tx.query_one(ENDED, &[&self.xid]).await?;
        if row.try_get("ended")? {
            self.work.run(tx).await.map(Some)
        } else {
            Ok(None)
        }
    }
}
