//! Prunes the SDK's deduplication tables.

use std::time::Duration;

use crate::context::UnitContext;
use crate::failure::Failure;
use crate::transaction::{Transaction, TransactionBody};

/// The delay before the first pruning, so that the requests held during a cutover are served first.
const PRUNE_DELAY: Duration = Duration::from_secs(5);
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// The pause between two pages of deletions, which leaves most of the database's time to requests.
const PRUNE_PAUSE: Duration = Duration::from_millis(100);

/// The statements that prune the idempotency table and the inbox. Each statement deletes up to 5,000 rows older than 30
/// days, and returns a row if it deleted any.
///
/// An inbox record is deleted only if its message ID is a UUID of version 7, which contains a time. Without that time,
/// the receiver could not recognize a redelivery as expired.
const PRUNE: [&str; 2] = [
    "WITH pruned AS (DELETE FROM dujiang_idempotency WHERE key = ANY(ARRAY(
        SELECT key FROM dujiang_idempotency WHERE created_at < now() - interval '30 days' LIMIT 5000)) RETURNING 1)
    SELECT FROM pruned LIMIT 1",
    "WITH pruned AS (DELETE FROM dujiang_inbox WHERE key = ANY(ARRAY(
        SELECT key FROM dujiang_inbox WHERE created_at < now() - interval '30 days' AND substr(key, 15, 1) = '7' LIMIT 5000)) RETURNING 1)
    SELECT FROM pruned LIMIT 1",
];

/// A transaction body that runs one SQL statement without parameters, and returns its rows.
pub(crate) struct Statement(pub(crate) &'static str);

impl TransactionBody for Statement {
    type Output = Vec<tokio_postgres::Row>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        tx.query(self.0, &[]).await
    }
}

/// Prunes the unit's deduplication tables every ten minutes, until the future is dropped. After a failure, the next
/// round does the remaining work.
pub(crate) async fn run(context: &UnitContext) -> ! {
    tokio::time::sleep(PRUNE_DELAY).await;
    loop {
        for sql in PRUNE {
            while context
                .write(&Statement(sql))
                .await
                .is_ok_and(|rows| !rows.is_empty())
            {
                tokio::time::sleep(PRUNE_PAUSE).await;
            }
        }
        tokio::time::sleep(PRUNE_INTERVAL).await;
    }
}
