//! The cloud controller: runs at most one reconciliation per object, when its inputs change and periodically.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_apiserver::App;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::mirror::Mirror;
use dujiang_iaas::Inventory;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::reconcile::{self, Key, Outcome};

/// Concurrent reconciliations per pool, so that a hung engine delays no other.
const CONCURRENCY: usize = 8;
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
const WAITING_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The queue state of one object.
struct Entry {
    /// The pool whose engine it uses; empty for none.
    pool: String,
    /// A summary of what the reconciliation depends on.
    inputs: String,
    due: Instant,
    /// Whether the inputs have changed since the running reconciliation started.
    is_stale: bool,
    is_running: bool,
    failures: u32,
}

impl Entry {
    fn finish(&mut self, outcome: Outcome) {
        self.failures = if outcome == Outcome::Failed {
            self.failures + 1
        } else {
            0
        };

        let delay = match outcome {
            _ if self.is_stale => Duration::ZERO,
            Outcome::Settled => RESYNC_INTERVAL,
            Outcome::Waiting => WAITING_INTERVAL,
            Outcome::Failed => BACKOFF_MAX.min(WAITING_INTERVAL * (1 << self.failures.min(6))),
        };
        self.due = Instant::now() + delay;
        self.is_running = false;
    }
}

pub(crate) async fn run(app: App) -> ApiResult<Infallible> {
    let (mut mirror, documents) = Mirror::open(&app, Inventory::KINDS).await?;
    let mut inventory = Arc::new(Inventory::of(&documents));
    let mut queue = BTreeMap::<Key, Entry>::new();
    let mut tasks = JoinSet::new();
    let mut keys = HashMap::new();
    let mut has_changed = true;

    loop {
        if std::mem::take(&mut has_changed) {
            enqueue(&mut queue, &inventory);
            publish_metrics(&app, &inventory);
        }

        let now = Instant::now();
        let mut load = BTreeMap::<String, usize>::new();
        for entry in queue.values().filter(|entry| entry.is_running) {
            *load.entry(entry.pool.clone()).or_default() += 1;
        }

        let mut next = now + RESYNC_INTERVAL;
        for (key, entry) in queue.iter_mut().filter(|(_, entry)| !entry.is_running) {
            let load = load.entry(entry.pool.clone()).or_default();
            if entry.due > now {
                next = next.min(entry.due);
            } else if *load < CONCURRENCY {
                *load = *load + 1;
                entry.is_running = true;
                entry.is_stale = false;
                keys.insert(
                    tasks
                        .spawn(reconcile::run(app.clone(), inventory.clone(), key.clone()))
                        .id(),
                    key.clone(),
                );
            }
        }

        tokio::select! {
            updates = mirror.next() => {
                for update in updates? {
                    Arc::make_mut(&mut inventory).update(update.plural, &update.name, update.document.as_ref());
                }
                has_changed = true;
            }
            Some(result) = tasks.join_next_with_id() => {
                let (id, outcome) = result.unwrap_or_else(|error| (error.id(), Outcome::Failed));
                if let Some(entry) = keys.remove(&id).and_then(|key| queue.get_mut(&key)) {
                    entry.finish(outcome);
                }
            }
            () = sleep_until(next) => {}
        }
    }
}

/// Makes new and changed objects due, and forgets removed ones.
fn enqueue(queue: &mut BTreeMap<Key, Entry>, inventory: &Inventory) {
    let mut previous = std::mem::take(queue);
    let due = Instant::now();
    for (key, pool, inputs) in reconcile::objects(inventory) {
        let entry = match previous.remove(&key) {
            Some(entry) if entry.inputs == inputs => entry,
            old => {
                let is_running = old.is_some_and(|old| old.is_running);
                Entry {
                    pool,
                    inputs,
                    due,
                    is_stale: true,
                    is_running,
                    failures: 0,
                }
            }
        };
        queue.insert(key, entry);
    }

    queue.extend(previous.into_iter().filter(|(_, entry)| entry.is_running));
}

#[expect(clippy::cast_precision_loss, reason = "metrics are floating point")]
fn publish_metrics(app: &App, inventory: &Inventory) {
    let mut ready = Vec::new();
    let mut capacity = Vec::new();
    let mut allocated = Vec::new();
    for (name, pool) in &inventory.pools {
        let labels = vec![("name", name.clone()), ("zone", pool.spec.zone.clone())];
        let is_ready = pool
            .status
            .conditions
            .iter()
            .any(|condition| condition.status == ConditionStatus::True);
        ready.push((labels.clone(), f64::from(u8::from(is_ready))));

        for (samples, amount) in [
            (&mut capacity, pool.status.capacity),
            (&mut allocated, pool.status.allocated),
        ] {
            for (resource, value) in [
                ("cpu", amount.cpu),
                ("memory_mib", amount.memory_mib),
                ("storage_gib", amount.storage_gib),
            ] {
                samples.push((
                    [labels.clone(), vec![("resource", resource.to_owned())]].concat(),
                    value as f64,
                ));
            }
        }
    }

    app.metrics.set_gauge(
        "pool_ready",
        "1 if the pool's engine is reachable and usable",
        ready,
    );
    app.metrics.set_gauge(
        "pool_capacity",
        "Capacity of the pool, by resource",
        capacity,
    );
    app.metrics.set_gauge(
        "pool_allocated",
        "Requested part of the pool, by resource",
        allocated,
    );
}
