//! Runs the unit's change feeds while the replica is its primary.

use std::future::pending;
use std::time::Duration;

use dujiang_api::unit::change_feed::{FeedBinding, FeedReport};
use dujiang_postgres::{FeedKeeper, PostgresError};
use dujiang_service::lock;
use dujiang_service::retry::LastError;
use dujiang_types::Epoch;
use tokio::time::{Instant, sleep};

use super::state::Maintenance;
use crate::assignment::ResourceCache;

/// How often committed changes are made readable.
const ADVANCE_INTERVAL: Duration = Duration::from_millis(250);
/// How often feeds are started and removed. An attempt may delay a table's writers by up to 200 ms.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What the assignment says about the feeds of a serving primary.
#[derive(Clone, PartialEq)]
struct WantedFeeds {
    epoch: Epoch,
    size_mib: Option<u32>,
    may_change_schema: bool,
    feeds: Vec<FeedBinding>,
}

impl Maintenance {
    /// Returns `None` unless the replica is an open primary. A database that another replaces must not change its feeds.
    fn wanted_feeds(&self, resources: &ResourceCache) -> Option<WantedFeeds> {
        let unit = self.serving_unit(resources)?;
        let status = &unit.status;
        if unit.spec.slots.is_empty() || status.is_fenced() || status.closed.is_some() {
            return None;
        }

        let feeds = resources
            .change_feeds
            .values()
            .filter(|feed| feed.unit == *self.name());
        Some(WantedFeeds {
            epoch: status.epoch,
            size_mib: self.size_mib(resources),
            may_change_schema: status.link().is_none() && status.import().is_none(),
            feeds: feeds.map(|feed| feed.as_ref().clone()).collect(),
        })
    }

    /// Returns when the agent's assignment cache closes.
    pub(super) async fn keep_feeds_while_primary(&self) {
        let mut resources = self.resources.clone();
        loop {
            let wanted = self.wanted_feeds(&resources.borrow_and_update());
            if wanted.is_none() {
                *lock(&self.feeds) = None;
            }

            let changed = async {
                let changed = resources.wait_for(|cache| self.wanted_feeds(cache) != wanted);
                changed.await.is_ok()
            };
            tokio::select! {
                is_open = changed => if !is_open {
                    return;
                },
                never = Box::pin(self.keep_feeds(wanted.as_ref())) => match never {},
            }
        }
    }

    async fn keep_feeds(&self, wanted: Option<&WantedFeeds>) -> ! {
        let Some(wanted) = wanted else {
            pending::<!>().await;
        };

        // The requests that gateways have held for a promotion go first.
        sleep(ADVANCE_INTERVAL).await;

        let mut last_error = LastError::default();
        while let Err(error) = self.run_keeper(wanted).await {
            let error = error.chain();
            if last_error.is_new(&error) {
                tracing::warn!(unit = %self.name(), error, "cannot maintain the change feeds");
            }

            let unknown = FeedReport {
                reason: Some(error.clone()),
                ..FeedReport::default()
            };
            let roles = wanted.feeds.iter().map(|feed| feed.role.clone());
            let reports = roles.map(|role| (role, unknown.clone())).collect();
            *lock(&self.feeds) = Some((Instant::now(), reports));

            sleep(RETRY_DELAY).await;
        }

        pending().await
    }

    /// Returns once the database has no feed.
    async fn run_keeper(&self, wanted: &WantedFeeds) -> Result<(), PostgresError> {
        let feeds = wanted.feeds.clone();
        let keeper = FeedKeeper::open(&self.replica, wanted.epoch, wanted.size_mib, feeds);
        let Some(mut keeper) = keeper.await? else {
            return Ok(());
        };

        loop {
            // A feed whose record is unreadable is missing from the assignment, but must not be removed.
            let is_complete = !self.resources.borrow().platform.is_incomplete;
            if is_complete && !keeper.reconcile(wanted.may_change_schema).await? {
                return Ok(());
            }

            let reconciled_at = Instant::now();
            while reconciled_at.elapsed() < RECONCILE_INTERVAL {
                keeper.advance().await?;
                let reports = keeper.reports().await?;
                *lock(&self.feeds) = Some((Instant::now(), reports));
                sleep(ADVANCE_INTERVAL).await;
            }
        }
    }
}
