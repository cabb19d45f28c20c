//! The metering controller: stores a transition whenever a resource's usage changes, and advances the billing clock.

use std::sync::Mutex;
use std::time::Duration;

use dujiang_control_core::cache::Subscription;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::{Cluster, codec};
use dujiang_iaas::Inventory;
use dujiang_iaas::billing::metering::{BillingClock, Metering, ScanTime, Transition};
use dujiang_service::lock;
use dujiang_store::Txn;

use crate::clock::{agreed_time, awaits_hosts};
use crate::usage::{self, CLOCK_KEY};

/// The resolution of billing time, in milliseconds. After a resource changes, the scan for usage waits this long, so
/// that one scan handles all changes within that time.
const RESOLUTION_MS: u64 = 1_000;
/// How often the billing clock is written to the store while no usage changes, in seconds. Usage is final only up to
/// the stored time, so this lets a month be invoiced.
const CHECKPOINT_S: i64 = 60;
/// How many usage transitions one store transaction holds. Each transition needs up to two writes.
const BATCH: usize = 60;

/// The controller that records changes of resource usage for billing. All resources share the billing clock, so they
/// are reconciled together.
#[derive(Default)]
pub(crate) struct UsageRecorder {
    /// The in-memory state between scans. Each scan takes the scanner and puts it back only on success, so after a
    /// failure the next scan reloads from the store.
    scanner: Mutex<Option<Scanner>>,
    /// When the oldest resource change that is not yet scanned for usage arrived, in milliseconds on the server's
    /// monotonic clock. `None` if no change is waiting.
    changed_ms: Mutex<Option<u64>>,
}

impl Controller for UsageRecorder {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
        } else if event.affects(Inventory::KINDS) {
            lock(&self.changed_ms).get_or_insert(cluster.now_ms());
            queue.add_after(SINGLETON, Duration::from_millis(RESOLUTION_MS));
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let changed_ms = lock(&self.changed_ms).take();
        let scanner = lock(&self.scanner).take();
        let mut scanner = match scanner {
            Some(scanner) => scanner.unchanged_until(changed_ms.unwrap_or(cluster.now_ms())),
            None => match Scanner::load(cluster).await? {
                Some(scanner) => scanner,
                None => return Ok(Action::RequeueAfter(Duration::from_millis(RESOLUTION_MS))),
            },
        };

        let action = scanner.scan(cluster).await?;
        *lock(&self.scanner) = Some(scanner);
        Ok(action)
    }
}

/// Detects changes of billable usage, such as a machine that was started or resized, by comparing the open usage
/// intervals with the current resources.
struct Scanner {
    changes: Subscription,
    inventory: Inventory,
    metering: Metering,
    clock: BillingClock,
    started_ms: u64,
    /// The value of the billing clock that was last written to the store, in Unix seconds. It is 0 if nothing has been
    /// stored yet.
    stored: i64,
    /// The billing time, in Unix seconds, up to which no resource is known to have changed since the last scan. A
    /// removed resource is billed until this time.
    previous: i64,
}

impl Scanner {
    /// Resumes from the store. Returns `None` while the time that has passed since cannot be confirmed yet.
    async fn load(cluster: &Cluster) -> ApiResult<Option<Self>> {
        let stored = usage::stored_time(cluster).await?;
        let has_gap = stored > 0 && cluster.now().as_second() > stored + CHECKPOINT_S;
        if has_gap && awaits_hosts(cluster) {
            return Ok(None);
        }

        let metering = Metering::resume(usage::intervals(cluster, None).await?);

        Ok(Some(Self {
            changes: cluster.cache.replay(),
            inventory: Inventory::default(),
            metering,
            clock: BillingClock::start(agreed_time(cluster), stored),
            started_ms: cluster.now_ms(),
            stored,
            previous: stored,
        }))
    }

    /// Records that no resource changed until shortly before `changed_ms`, by advancing `previous`. A removal carries
    /// no timestamp and is dated at `previous`, so without this step a removal would be dated too early.
    fn unchanged_until(mut self, changed_ms: u64) -> Self {
        let elapsed_ms = changed_ms.saturating_sub(self.started_ms + RESOLUTION_MS);
        self.previous = self.previous.max(self.clock.now(elapsed_ms));
        self
    }

    async fn scan(&mut self, cluster: &Cluster) -> ApiResult<Action> {
        // Read the time before the changes, so that the billing clock never advances past an unscanned change.
        let time = ScanTime {
            previous: self.previous,
            now: self.clock.now(cluster.now_ms() - self.started_ms),
            wall: cluster.now(),
        };
        for change in self.changes.pending() {
            if Inventory::KINDS.contains(&change.plural()) {
                self.inventory
                    .update(change.plural(), change.id(), change.document());
            }
        }

        // A platform that has never had a tenant stores nothing.
        if self.stored == 0 && self.inventory.tenants.is_empty() {
            return Ok(Action::Done);
        }

        let transitions = self.metering.scan(&self.inventory, time);
        if !transitions.is_empty() || time.now - self.stored >= CHECKPOINT_S {
            store(cluster, &transitions, time.now).await?;
            self.stored = time.now;
        }
        self.previous = time.now;

        let checkpoint_in_s = (self.stored + CHECKPOINT_S - time.now).unsigned_abs();
        Ok(Action::RequeueAfter(Duration::from_secs(checkpoint_in_s)))
    }
}

/// Writes usage transitions to the store in batches. Each transaction also stores the billing clock, so that no later
/// change can be dated before these transitions.
async fn store(cluster: &Cluster, transitions: &[Transition], now: i64) -> ApiResult<()> {
    let mut start = 0;
    loop {
        let mut txn = Txn::new().put(CLOCK_KEY, codec::encode(&now)?);
        for (key, interval) in transitions
            .iter()
            .skip(start)
            .take(BATCH)
            .flat_map(Transition::writes)
        {
            txn = match interval {
                Some(interval) => txn.put(key, codec::encode(interval)?),
                None => txn.delete(key),
            };
        }

        cluster.commit(txn).await?;
        start += BATCH;
        if start >= transitions.len() {
            return Ok(());
        }
    }
}
