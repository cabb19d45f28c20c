//! Keeps the application out of a primary that was promoted without proof, until that primary is reconciled.
//!
//! The promotion is recorded in the database itself, so the application stays out after a restart or a failover too.

use dujiang_types::Epoch;

use crate::error::PostgresError;
use crate::feed::lineage as feeds;
use crate::replica::Replica;

/// A query for the promotions without proof that are not reconciled yet. It returns the highest such epoch and the time
/// of the earliest loss in Unix microseconds, or no row.
pub(crate) const PENDING: &str = "
    SELECT max(epoch) AS epoch, (extract(epoch FROM min(complete_until)) * 1e6)::bigint AS complete_until
    FROM dujiang.promotions WHERE is_pending HAVING count(*) > 0";

/// A unit's last promotion of a replica that was not proven to have every acknowledged commit, so that data may have
/// been lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnprovenPromotion {
    /// The epoch of the promotion without proof.
    pub epoch: Epoch,
    /// Whether the application may not log in until the promoted database has been reconciled with the application's
    /// other databases.
    pub needs_reconciliation: bool,
}

impl Replica {
    /// SQL that records a promotion without proof in the database, unless it is already recorded. The SQL must run
    /// before the new primary's first write probe, because the previous probe's time dates the loss.
    pub(crate) fn record_promotion_sql(&self, promotion: UnprovenPromotion) -> String {
        format!(
            "INSERT INTO dujiang.promotions SELECT {}, coalesce(min(written_at), 'epoch'), {} FROM dujiang.probe ON CONFLICT DO NOTHING; {} {}",
            promotion.epoch,
            promotion.needs_reconciliation,
            feeds::after_unproven_promotion_sql(promotion.epoch),
            self.login_sql()
        )
    }

    /// Whether the database refuses the application until a promotion is reconciled.
    pub async fn awaits_reconciliation(&self) -> Result<bool, PostgresError> {
        let session = self.session().await?;
        session.exists("read the pending promotions", PENDING).await
    }
}
