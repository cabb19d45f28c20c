//! Prunes the SDK's deduplication tables.

use std::convert::Infallible;
use std::time::Duration;

use crate::context::UnitContext;
use crate::failure::Failure;
use crate::transaction::{Transaction, TransactionBody};

/// Leaves the first moments after a cutover to the held requests.
const PRUNE_DELAY: Duration = Duration::from_secs(5);
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// Between two full pages; leaves most of the time to requests.
const PRUNE_PAUSE: Duration = Duration::from_millis(100);

/// Each deletes up to 5,000 rows older than 30 days, and returns a row if it has. A message whose ID has no time
/// (UUID version 7) keeps its inbox record, because its receiver could not recognize it as expired.
const PRUNE: [&str; 2] = [
    "WITH pruned AS (DELETE FROM dujiang_idempotency WHERE key = ANY(ARRAY(
        SELECT key FROM dujiang_idempotency WHERE created_at < now() - interval '30 days' LIMIT 5000)) RETURNING 1)
    SELECT FROM pruned LIMIT 1",
    "WITH pruned AS (DELETE FROM dujiang_inbox WHERE key = ANY(ARRAY(
        SELECT key FROM dujiang_inbox WHERE created_at < now() - interval '30 days' AND substr(key, 15, 1) = '7' LIMIT 5000)) RETURNING 1)
    SELECT FROM pruned LIMIT 1",
];

/// A statement without parameters.
pub(crate) struct Statement(pub(crate) &'static str);

impl TransactionBody for Statement {
    type Output = Vec<tokio_postgres::Row>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        tx.query(self.0, &[]).await
    }
}

/// Runs until it is dropped. A failed round is left to the next one.
pub(crate) async fn run(context: &UnitContext) -> Infallible {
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
