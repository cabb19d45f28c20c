//! Measures a unit's backlog of messages, and prunes the SDK's tables.

use std::convert::Infallible;
use std::time::Duration;

use dujiang_api::Epoch;

use crate::failure::Failure;
use crate::metrics::{Metrics, UnitLabels};
use crate::transaction::{self, Mode, Transaction, TransactionBody};
use crate::units::Unit;

const MEASURE_INTERVAL: Duration = Duration::from_secs(5);
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// Between two full pages; leaves most of the time to requests.
const PRUNE_PAUSE: Duration = Duration::from_millis(100);

const BACKLOG: &str = "
    SELECT count(*), coalesce(extract(epoch FROM now() - min(created_at)), 0)::bigint FROM dujiang_outbox WHERE state = 'pending'";
/// Each deletes up to 5,000 rows older than 30 days, and returns a row if it has. A message whose ID has no time
/// (UUID version 7) keeps its inbox record, because its receiver could not recognize it as expired.
const PRUNE: [&str; 3] = [
    "WITH pruned AS (DELETE FROM dujiang_idempotency WHERE key = ANY(ARRAY(
        SELECT key FROM dujiang_idempotency WHERE created_at < now() - interval '30 days' LIMIT 5000)) RETURNING 1)
    SELECT FROM pruned LIMIT 1",
    "WITH pruned AS (DELETE FROM dujiang_outbox WHERE message = ANY(ARRAY(
        SELECT message FROM dujiang_outbox WHERE created_at < now() - interval '30 days' AND state = 'done' LIMIT 5000)) RETURNING 1)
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

/// Withdraws a unit's gauges when its relay stops, so that they do not outlive a move.
struct Gauges<'a>(&'a Metrics, UnitLabels);

impl Drop for Gauges<'_> {
    fn drop(&mut self) {
        self.0.backlog.remove(&self.1);
        self.0.backlog_age.remove(&self.1);
    }
}

/// Runs until it is dropped. A failed round is left to the next one.
pub(crate) async fn run(unit: &Unit, epoch: Epoch, metrics: &Metrics) -> Infallible {
    let gauges = Gauges(
        metrics,
        UnitLabels {
            unit: unit.name().to_string(),
        },
    );
    let measure = async {
        loop {
            if let Ok([row]) =
                transaction::run(unit, epoch, Mode::Read, metrics, &Statement(BACKLOG))
                    .await
                    .as_deref()
            {
                metrics
                    .backlog
                    .get_or_create(&gauges.1)
                    .set(row.try_get(0).unwrap_or_default());
                metrics
                    .backlog_age
                    .get_or_create(&gauges.1)
                    .set(row.try_get(1).unwrap_or_default());
            }
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    };

    let prune = async {
        loop {
            for sql in PRUNE {
                while transaction::run(unit, epoch, Mode::Write, metrics, &Statement(sql))
                    .await
                    .is_ok_and(|rows| !rows.is_empty())
                {
                    tokio::time::sleep(PRUNE_PAUSE).await;
                }
            }
            tokio::time::sleep(PRUNE_INTERVAL).await;
        }
    };

    tokio::select! {
        never = measure => never,
        never = prune => never,
    }
}
