//! Runs the checks of a cutover while a subscription streams, so that the subscription is reported as healthy only if a
//! cutover would accept the copy.
//!
//! PostgreSQL replicates neither large objects, nor the DDL of triggers, nor `ALTER ROLE ... SET`, and reports no error
//! for them.

use dujiang_database::replication::{ReplicationReport, ReplicationState};
use tokio::time::Instant;

use super::LogicalReplication;
use super::inventory::{Privileges, comparison_token, schema_differences};
use super::postponed::has_postponed;
use super::publisher::check_published;
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::Session;

/// The pause after a schema comparison, as a multiple of the comparison's duration. The pause limits the load, because
/// temporary tables can change the catalogs all the time.
const PAUSE_FACTOR: u32 = 10;

#[derive(Debug)]
struct Comparison {
    token: String,
    is_equal: bool,
    repeat_after: Instant,
}

/// Watches a logical replication for differences that PostgreSQL does not report, such as schema changes, so that a
/// copy which a cutover would reject is not shown as healthy. The schemas are compared again only after a catalog has
/// changed on either side.
#[derive(Debug, Default)]
pub struct DivergenceMonitor {
    last: Option<Comparison>,
}

impl DivergenceMonitor {
    /// Checks a streaming subscription: returns `Streaming` if everything is published and the schemas are equal, and
    /// otherwise `Diverged`. The subscriber's session must not be a superuser's.
    pub(crate) async fn state(
        &mut self,
        publisher: &Session,
        subscriber: &Session,
        privileges: Privileges,
    ) -> Result<ReplicationState, PostgresError> {
        match check_published(publisher).await {
            Err(PostgresError::Diverged(_)) => return Ok(ReplicationState::Diverged),
            result => result?,
        }

        let started = Instant::now();
        if self
            .last
            .as_ref()
            .is_none_or(|last| started >= last.repeat_after)
        {
            let token = comparison_token(publisher, subscriber, privileges).await?;
            let is_equal = match &self.last {
                Some(last) if last.token == token => last.is_equal,
                _ => Box::pin(schema_differences(
                    publisher, subscriber, privileges, &token,
                ))
                .await?
                .is_empty(),
            };

            let repeat_after = Instant::now() + started.elapsed() * PAUSE_FACTOR;
            self.last = Some(Comparison {
                token,
                is_equal,
                repeat_after,
            });
        }

        Ok(if self.last.as_ref().is_some_and(|last| last.is_equal) {
            ReplicationState::Streaming
        } else {
            ReplicationState::Diverged
        })
    }

    /// Like [`LogicalReplication::report`], but reports a subscription as streaming only if a cutover would accept its
    /// copy.
    pub async fn report(&mut self, replica: &Replica) -> Result<ReplicationReport, PostgresError> {
        let mut report = LogicalReplication::new(replica).report().await?;
        if report.subscription == Some(ReplicationState::Streaming) {
            let state = Box::pin(self.examine(replica)).await;
            report.subscription = Some(state.unwrap_or(ReplicationState::Unknown));
        } else {
            self.last = None;
        }

        Ok(report)
    }

    async fn examine(&mut self, replica: &Replica) -> Result<ReplicationState, PostgresError> {
        let replication = LogicalReplication::new(replica);
        let publisher = replication
            .connect_publisher(&replication.publisher()?)
            .await?;
        let subscriber = replica.maintenance_session().await?;
        if has_postponed(&subscriber).await? {
            return Ok(ReplicationState::Copying);
        }

        self.state(&publisher, &subscriber, Privileges::Compared)
            .await
    }
}
