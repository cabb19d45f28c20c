//! Asks a unit's standbys which indexes they have scanned.
//!
//! Physical replication does not copy statistics, so the primary's counters miss the application's standby reads.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::configuration::state::Upstream;
use crate::error::PostgresError;
use crate::replica::Replica;

/// How long a standby may take to answer. The whole report must arrive within 18 seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A query for the seconds during which a server has counted scans. A server discards its statistics after a crash, and
/// whenever it starts as a standby. Only the server-wide statistics, such as the archiver's, record that time.
pub(super) const COUNTED_S: &str =
    "SELECT extract(epoch FROM now() - greatest(d.stats_reset, a.stats_reset))
    FROM pg_stat_database AS d, pg_stat_archiver AS a WHERE datname = current_database()";

/// What the standbys of a unit have scanned.
pub(super) struct StandbyScans {
    /// The OIDs of the indexes that any standby has scanned. All replicas of a unit have the same OIDs.
    pub(super) indexes: BTreeSet<u32>,
    /// The shortest time for which a standby has counted, in seconds.
    pub(super) observed_s: Option<f64>,
    /// Whether every standby has answered.
    pub(super) is_complete: bool,
}

impl Replica {
    pub(super) async fn standby_scans(&self, standbys: &[Upstream]) -> StandbyScans {
        let mut scans = StandbyScans {
            indexes: BTreeSet::new(),
            observed_s: None,
            is_complete: true,
        };

        let ask = |standby| timeout(ANSWER_TIMEOUT, Box::pin(self.scans_of(standby)));
        for answer in join_all(standbys.iter().map(ask)).await {
            let Ok(Ok((indexes, seconds))) = answer else {
                scans.is_complete = false;
                continue;
            };
            scans.indexes.extend(indexes);
            scans.observed_s = scans.observed_s.into_iter().chain(seconds).reduce(f64::min);
        }
        scans
    }

    async fn scans_of(&self, standby: &Upstream) -> Result<(Vec<u32>, Option<f64>), PostgresError> {
        let database = self.settings.application.as_str();
        let (session, _) = self.connect_replica(standby, database).await?;

        // Otherwise a name could lead to an object of the application.
        let operation = "read the statistics";
        session
            .rows(operation, "SET search_path = pg_catalog, pg_temp")
            .await?;
        let scanned = "SELECT indexrelid FROM pg_index WHERE pg_stat_get_numscans(indexrelid) > 0";
        let indexes = session.column(operation, scanned).await?;
        Ok((indexes, session.row(operation, COUNTED_S).await?))
    }
}
