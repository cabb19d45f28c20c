//! A visibility barrier for readers that scan by entry number.
//!
//! Numbers are allocated before commit, so a lower one can appear after a higher one. The barrier waits for
//! all transactions in flight.

use std::time::Duration;

use dujiang_sdk::{Failure, Transaction, TransactionBody, UnitContext};
use tokio::time::Instant;

/// Most transactions finish within a few milliseconds.
const POLL: Duration = Duration::from_millis(10);
/// An end-of-day slice can exceed this timeout.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// `booking_day()` assigns a transaction ID before entry numbers are allocated, so every earlier allocator
/// has a lower ID.
const CURRENT_XID: &str = "SELECT pg_current_xact_id()::text::bigint AS xid";
/// True once all transactions with a lower ID have finished.
const ENDED: &str = "SELECT pg_snapshot_xmin(pg_current_snapshot())::text::bigint > $1 AS ended";

/// Runs `work` after all transactions now in flight have finished, or returns `None` on timeout. It sees the
/// final set of entries among the numbers allocated before the call.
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
    /// `None` while an earlier transaction is in flight.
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
