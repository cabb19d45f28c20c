//! The one loop that runs all controllers: it delivers events, starts due reconciliations and collects their results.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dujiang_api::status::controller::Reconciliation;
use dujiang_types::{Code, Revision};
use tokio::sync::oneshot;
use tokio::task::{self, AbortHandle, JoinError, JoinSet};

use super::definition::{Action, DynController, Settings};
use super::queue::Queue;
use super::statistics::Statistics;
use crate::Cluster;
use crate::cache::Change;
use crate::cluster::events::Event;
use crate::error::{ApiError, ApiResult};

/// How many times a reconciliation is repeated at once after a revision conflict, before it counts as failed. Such
/// conflicts are routine.
const CONFLICT_RETRIES: usize = 3;

type Factory = Box<dyn Fn() -> Arc<dyn DynController> + Send>;
type Finished = Result<(task::Id, ApiResult<Action>), JoinError>;

/// The controllers of one server. Dropping it cancels their reconciliations.
pub struct Runtime {
    cluster: Arc<Cluster>,
    statistics: Statistics,
    registered: Vec<(Settings, Factory)>,
    instances: Vec<Instance>,
    term: Option<Revision>,
    tasks: JoinSet<ApiResult<Action>>,
    idle_waiters: Vec<oneshot::Sender<()>>,
}

/// A running controller, with its settings, its work queue and its reconciliations in progress.
struct Instance {
    settings: Settings,
    controller: Arc<dyn DynController>,
    queue: Queue,
    running: HashMap<task::Id, Attempt>,
}

struct Attempt {
    key: String,
    started: Instant,
    task: AbortHandle,
}

impl Runtime {
    /// A runtime without controllers, which records its results in `statistics`.
    pub fn new(cluster: Arc<Cluster>, statistics: Statistics) -> Self {
        Self {
            cluster,
            statistics,
            registered: Vec::new(),
            instances: Vec::new(),
            term: None,
            tasks: JoinSet::new(),
            idle_waiters: Vec::new(),
        }
    }

    /// Adds a controller. `create` is called at the start of each term. Panics if the name is taken.
    pub fn register(&mut self, settings: Settings, create: Factory) {
        let name = settings.name;
        let is_taken = self.registered.iter().any(|(other, _)| other.name == name);
        assert!(!is_taken, "controller {name} is registered twice");

        self.registered.push((settings, create));
    }

    /// Runs the controllers until the future is dropped.
    pub async fn run(mut self) -> ! {
        let cluster = Arc::clone(&self.cluster);
        let mut subscription = cluster.cache.subscribe();
        let mut changes = Vec::new();
        self.start_controllers(|settings| !settings.needs_leadership);

        loop {
            while let Some(finished) = self.tasks.try_join_next_with_id() {
                self.finish(finished);
            }
            self.follow_term();

            // The mailbox is read first, so that a waiter in it is released only after the changes that preceded it.
            let reports = self.read_mailbox();
            changes.extend(subscription.pending());
            self.deliver(std::mem::take(&mut changes), reports);
            self.start_due();

            if self.tasks.is_empty() {
                for waiter in self.idle_waiters.drain(..) {
                    let _ = waiter.send(());
                }
            }

            let queues = self
                .instances
                .iter()
                .filter(|instance| !instance.settings.is_suspended(&cluster))
                .map(|instance| &instance.queue);
            let next_due = queues.filter_map(Queue::next_due).min();
            tokio::select! {
                next = subscription.next() => changes = next,
                Some(finished) = self.tasks.join_next_with_id() => self.finish(finished),
                () = cluster.events.arrived() => {}
                () = cluster.leader.term_may_have_changed() => {}
                () = cluster.clock.sleep_until(next_due) => {}
            }

            // Reports arrive from another thread, and could otherwise keep this loop from ever yielding.
            task::consume_budget().await;
        }
    }

    /// Reacts to a change of this server's leadership: cancels the leader-only controllers of the term that has ended
    /// and clears their gauges, then starts new ones if this server now leads.
    fn follow_term(&mut self) {
        let term = self.cluster.leader.term();
        if std::mem::replace(&mut self.term, term) == term {
            return;
        }

        for instance in self
            .instances
            .extract_if(.., |instance| instance.settings.needs_leadership)
        {
            for attempt in instance.running.values() {
                attempt.task.abort();
            }
            self.statistics.reset(instance.settings.name);
        }
        self.cluster.metrics.clear_gauges();

        if term.is_some() {
            self.start_controllers(|settings| settings.needs_leadership);
        }
    }

    fn start_controllers(&mut self, is_selected: fn(&Settings) -> bool) {
        let now = self.cluster.clock.instant();
        for (settings, create) in &self.registered {
            if is_selected(settings) {
                let mut instance = Instance {
                    settings: *settings,
                    controller: create(),
                    queue: Queue::new(now, settings.concurrency, settings.backoff_max),
                    running: HashMap::new(),
                };
                instance.watch(&self.cluster, &Event::Resync);
                self.instances.push(instance);
            }
        }
    }

    /// Empties the controllers' mailbox: queues the keys that were triggered, and applies exclusions. Returns an event
    /// for each agent and gateway that has reported.
    fn read_mailbox(&mut self) -> Vec<Event> {
        let pending = self.cluster.events.take();
        self.idle_waiters.extend(pending.idle_waiters);

        let now = self.cluster.clock.instant();
        for instance in &mut self.instances {
            let name = instance.settings.name;
            instance.queue.set_time(now);
            for (_, key) in pending
                .excluded
                .iter()
                .filter(|(target, _)| *target == name)
            {
                instance.queue.exclude(key);
            }
            for (_, key) in pending
                .triggered
                .iter()
                .filter(|(target, _)| *target == name)
            {
                instance.queue.add(key);
            }
        }

        let agents = pending.agents.into_iter().map(Event::AgentReport);
        let gateways = pending.gateways.into_iter().map(Event::GatewayReport);
        agents.chain(gateways).collect()
    }

    fn deliver(&mut self, changes: Vec<Change>, reports: Vec<Event>) {
        for event in changes.into_iter().map(Event::Changed).chain(reports) {
            for instance in &mut self.instances {
                instance.watch(&self.cluster, &event);
            }
        }
    }

    fn start_due(&mut self) {
        let started = self.cluster.clock.instant();
        for instance in &mut self.instances {
            if instance.settings.is_suspended(&self.cluster) {
                continue;
            }

            let controller = &instance.controller;
            let partition_of = |key: &str| {
                catch_unwind(AssertUnwindSafe(|| {
                    controller.partition(&self.cluster, key)
                }))
                .unwrap_or_default()
            };

            for key in instance.queue.start_due(&partition_of) {
                let task = self.tasks.spawn(reconcile(
                    Arc::clone(&self.cluster),
                    Arc::clone(controller),
                    key.clone(),
                    instance.settings,
                ));
                instance
                    .running
                    .insert(task.id(), Attempt { key, started, task });
            }

            self.statistics.set_load(
                instance.settings.name,
                instance.queue.depth(),
                instance.running.len(),
            );
        }
    }

    fn finish(&mut self, finished: Finished) {
        let (id, result) =
            finished.unwrap_or_else(|panic| (panic.id(), Err(ApiError::internal(panic))));

        // A task of an earlier term belongs to no instance.
        let mut instances = self.instances.iter_mut();
        let Some((attempt, instance)) =
            instances.find_map(|instance| Some((instance.running.remove(&id)?, instance)))
        else {
            return;
        };

        let clock = &self.cluster.clock;
        instance.queue.set_time(clock.instant());
        match &result {
            Ok(Action::Done) => instance.queue.succeed(&attempt.key, None),
            Ok(Action::RequeueAfter(delay)) => instance.queue.succeed(&attempt.key, Some(*delay)),
            Err(_) => instance.queue.fail(&attempt.key),
        }

        let reconciliation = Reconciliation {
            key: attempt.key,
            at: clock.now(),
            error: result.err().map(|error| error.0.detail),
        };
        self.statistics.record(
            instance.settings.name,
            reconciliation,
            clock.since(attempt.started),
        );
    }
}

impl Instance {
    fn watch(&mut self, cluster: &Cluster, event: &Event) {
        let watch = || self.controller.watch(cluster, event, &mut self.queue);
        if catch_unwind(AssertUnwindSafe(watch)).is_err() {
            tracing::error!(
                controller = self.settings.name,
                "a controller panicked on an event"
            );
        }
    }
}

async fn reconcile(
    cluster: Arc<Cluster>,
    controller: Arc<dyn DynController>,
    key: String,
    settings: Settings,
) -> ApiResult<Action> {
    let mut conflicts = 0;
    loop {
        if settings.waits_for_cache {
            cluster.cache.current().await?;
        }
        if settings.is_suspended(&cluster) {
            return Ok(Action::RequeueAfter(Duration::ZERO));
        }

        match controller.reconcile(&cluster, &key).await {
            Err(error)
                if error.0.code == Code::RevisionConflict && conflicts < CONFLICT_RETRIES =>
            {
                conflicts += 1;
            }
            result => return result,
        }
    }
}

/// Waits until the controllers have reacted to all writes and reports so far, including their own, and only timers remain.
///
/// It is meant for tests, and never returns if controllers keep triggering each other. Fails if the store does.
pub async fn settle(cluster: &Cluster) -> ApiResult<()> {
    loop {
        let revision = cluster.store().revision().await?;
        cluster.cache.reach(revision).await?;
        cluster.events.idle().await;

        if cluster.store().revision().await? == revision {
            return Ok(());
        }
    }
}
