//! The metering controller: stores a transition whenever a resource's usage changes, and advances the billing clock.

use std::convert::Infallible;
use std::time::Duration;

use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::mirror::Mirror;
use dujiang_apiserver::{App, codec};
use dujiang_iaas::Inventory;
use dujiang_iaas::billing::metering::{BillingClock, Metering, ScanTime, Transition};
use dujiang_store::Txn;
use jiff::Timestamp;
use tokio::time::{MissedTickBehavior, interval};

use crate::usage::{self, CLOCK_KEY};

const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// How often the clock is stored when nothing changes.
const CHECKPOINT_S: i64 = 60;
/// Transitions per transaction; each has up to two writes.
const BATCH: usize = 60;

pub(crate) async fn run(app: App) -> ApiResult<Infallible> {
    let (mut mirror, documents) = Mirror::open(&app, Inventory::KINDS).await?;
    let mut inventory = Inventory::of(&documents);
    let mut stored = usage::stored_time(&app).await?;
    let mut metering = Metering::resume(usage::intervals(&app, None).await?);
    let clock = BillingClock::start(Timestamp::now(), stored);
    let started_ms = app.now_ms();
    let mut previous = stored;
    let mut has_changed = true;
    let mut ticks = interval(SCAN_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            // Pending changes go first, so that the clock never passes one.
            biased;
            updates = mirror.next() => {
                for update in updates? {
                    inventory.update(update.plural, &update.name, update.document.as_ref());
                }
                has_changed = true;
                continue;
            }
            _ = ticks.tick() => {}
        }

        // A platform that has never had a tenant stores nothing.
        if stored == 0 && inventory.tenants.is_empty() {
            continue;
        }

        let time = ScanTime {
            previous,
            now: clock.now(app.now_ms() - started_ms),
            wall: Timestamp::now(),
        };
        let transitions = if std::mem::take(&mut has_changed) {
            metering.scan(&inventory, time)
        } else {
            Vec::new()
        };
        if !transitions.is_empty() || time.now - stored >= CHECKPOINT_S {
            store(&app, &transitions, time.now).await?;
            stored = time.now;
        }

        previous = time.now;
    }
}

/// Each transaction also stores the clock, so that no later change can be dated before one of these.
async fn store(app: &App, transitions: &[Transition], now: i64) -> ApiResult<()> {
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

        app.commit(txn).await?;
        start += BATCH;
        if start >= transitions.len() {
            return Ok(());
        }
    }
}
