//! Applies the roles and extensions that the application declares to the unit's primary, and keeps its tables logged.

use std::time::Duration;

use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_types::Epoch;
use tokio::time::sleep;

use super::state::Maintenance;
use crate::assignment::ResourceCache;

const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Maintenance {
    /// The database options to apply to the primary, or `None` if there are none or the schema must not change now. The
    /// epoch is included, because a failover or a restore may have undone the last change.
    fn wanted_options(&self, resources: &ResourceCache) -> Option<(Epoch, DatabaseOptions)> {
        let unit = self.serving_unit(resources)?;
        let application = resources.applications.get(&unit.spec.application)?;
        let options = &application.spec.database_options;

        // The schema must not change during logical replication.
        let may_change = unit.status.link().is_none()
            && unit.status.closed.is_none()
            && !unit.spec.slots.is_empty();
        let has_objects = !options.extensions.is_empty()
            || !options.roles.is_empty()
            || self.replica.settings().connector.has_platform_outbox();
        (may_change && has_objects).then(|| (unit.status.epoch, options.clone()))
    }

    /// Makes the unlogged tables logged that a primary's configuration check has found.
    pub(super) async fn keep_tables_logged(&self) {
        loop {
            sleep(RETRY_DELAY).await;
            if !self.replica.unlogged_tables().is_empty()
                && let Err(error) = Box::pin(self.replica.make_tables_logged()).await
            {
                tracing::error!(unit = %self.name(), error = error.chain(), "cannot make the unlogged tables logged");
            }
        }
    }

    /// Applies the application's declared roles and extensions while this replica is the serving primary, and again
    /// after each change of the options or the epoch. Returns when the agent's assignment cache closes.
    pub(super) async fn apply_options_while_primary(&self) {
        let mut resources = self.resources.clone();
        loop {
            let wanted = self.wanted_options(&resources.borrow_and_update());
            if let Some((_, options)) = &wanted
                && let Err(error) = Box::pin(self.replica.apply_options(options)).await
            {
                tracing::error!(unit = %self.name(), error = error.chain(), "cannot apply the application's database options");
                sleep(RETRY_DELAY).await;
                continue;
            }

            let changed = resources.wait_for(|cache| self.wanted_options(cache) != wanted);
            if changed.await.is_err() {
                return;
            }
        }
    }
}
