//! Starts the action that the state machine requests, and handles its result and retries.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::unit::{Phase, Unit};
use dujiang_postgres::backup::Repository;
use dujiang_postgres::{PostgresError, UnprovenPromotion, Upstream, WalCompatibility};
use dujiang_service::clock::boottime_ms;
use dujiang_types::{DcId, Epoch};
use dujiang_unit::agent::{self, Action, Process};
use jiff::Timestamp;
use tokio::time::Instant;

use super::state::{
    FailedAction, Joined, RETRY_MAX, ReplicaDriver, RunningAction, TRANSITION_WINDOW, cancel,
};
use super::{clone_order, member_names};
use crate::replica::actions::{self, ActionOutcome, RejoinSupport};

/// The delay before a replica's failed action is retried for the first time. The delay doubles with each further
/// failure of the same action.
const RETRY_MIN: Duration = Duration::from_millis(50);
/// The longest retry delay after a transient error during a move or a failover, when each delay prolongs the outage.
const RETRY_TRANSITION_MAX: Duration = Duration::from_millis(100);
/// The longest retry delay of a clone while a new unit's home creates its database. Each attempt causes two reports, and
/// frequent attempts of many standbys would take the CPU from the homes.
const RETRY_CREATION_MAX: Duration = Duration::from_millis(800);
/// The longest retry delay after a failed initialization, clone, rewind or rebuild. The delay is long, because each
/// attempt loads a disk or the primary.
const RETRY_COPY_MAX: Duration = Duration::from_secs(30);

impl ReplicaDriver {
    /// The next action for the replica, if any, with the reason. The agent's state machine decides, except that a driver
    /// that must end only stops PostgreSQL, and that a seal is not repeated for a move that the replica has declined.
    pub(super) fn next_step(&self) -> agent::Step {
        if let Some((stop, reason)) = self.exit() {
            let action = (!matches!(self.local.process, Process::Stopped { .. })).then_some(stop);
            return agent::Step {
                action,
                reason: reason.to_owned(),
            };
        }

        let unit = self.unit();
        let step = agent::next(&self.view(unit.as_deref()));

        // Another attempt could stop the primary just as the controller returns the unit to it.
        let operation = unit
            .as_ref()
            .and_then(|unit| unit.status.operation.as_ref());
        if step.action == Some(Action::Seal)
            && operation.is_some_and(|operation| self.handle.has_declined(operation))
        {
            return agent::Step {
                action: None,
                reason: "an open transaction prevents the move".to_owned(),
            };
        }

        step
    }

    /// Starts the replica's next action, such as a promotion or a clone. Starts nothing while an action runs, until
    /// PostgreSQL has been observed after the last action, or until a failed action's retry is due.
    pub(super) async fn decide(&mut self) {
        if let Some(running) = &self.running {
            self.reason = format!("{} is in progress", actions::name(&running.action));
            return;
        }

        if self.stale {
            return;
        }

        let persisted = self.persist_epoch();
        let step = self.next_step();
        self.reason.clone_from(&step.reason);
        if !persisted && step.action != Some(Action::StopNow) {
            "persisting the epoch".clone_into(&mut self.reason);
            return;
        }

        let failed = self
            .failed
            .take()
            .filter(|failed| step.action.as_ref() == Some(&failed.action));
        self.failed = failed;

        let Some(action) = step.action else { return };
        if matches!(action, Action::Clone { .. })
            && self.unit().is_some_and(|unit| {
                clone_order::must_wait(&unit, self.handle.name_in(Some(&unit)), Timestamp::now())
            })
        {
            "another standby clones the restored data first".clone_into(&mut self.reason);
            return;
        }

        match &self.failed {
            Some(failed) if Instant::now() < failed.retry_at => {
                self.reason = format!("{}: {}", step.reason, failed.reason);
            }
            _ => self.start_action(action, &step.reason).await,
        }
    }

    /// Starts writing the unit's epoch and loss history to the replica's state file, and returns true once both are on
    /// disk.
    ///
    /// Until then, the only action allowed is a stop. The replica thus never acts under a lower epoch later, and a
    /// restored control store can relearn both values from the agents.
    pub(super) fn persist_epoch(&mut self) -> bool {
        let Some(unit) = self.unit() else {
            return true;
        };

        let epoch = unit.status.epoch;
        let new_history = unit.status.loss_history().filter(|history| {
            let persisted = self.replica.state().loss_history;
            persisted.is_none_or(|persisted| persisted.epoch < history.epoch)
        });
        if epoch <= self.local.epoch_seen && new_history.is_none() {
            return true;
        }

        if self.persisting.is_none() && Instant::now() >= self.persist_at {
            let replica = self.replica.clone();
            self.persisting = Some(tokio::spawn(async move {
                replica.persist_epoch(epoch, new_history).await
            }));
        }
        false
    }

    pub(super) fn on_epoch_persisted(&mut self, result: Joined<()>) {
        let before = self.local.epoch_seen;
        self.local.epoch_seen = self.replica.state().epoch_seen;
        if self.local.epoch_seen > before {
            // These flags, and a comparison that still runs, referred to the previous upstream.
            if let Some(comparison) = self.checking_upstream.take() {
                comparison.abort();
            }
            self.local.diverged = false;
            self.local.wal_removed = false;
        }

        if let Ok(Err(error)) = result {
            tracing::error!(unit = %self.handle.unit, error = error.chain(), "cannot persist the epoch");
            self.persist_at = Instant::now() + RETRY_MAX;
        }
    }

    pub(super) async fn start_action(&mut self, action: Action, reason: &str) {
        // Read the unit before the first await, so that this is the record from which the action was decided.
        let unit = self.unit();
        let Some(upstream) = self.upstream_of(&action) else {
            self.reason = format!("{reason}: the upstream has no host");
            return;
        };

        if self.failed.is_none() {
            tracing::info!(unit = %self.handle.unit, action = actions::name(&action), reason, "action started");
        }

        if actions::is_repair(&action) {
            // A clone that replaces a failed rewind is caused by that failure.
            let failed_rewind = self.error.as_deref().filter(|error| {
                matches!(action, Action::Clone { .. }) && error.starts_with("rewind failed")
            });
            self.replica.begin_repair(failed_rewind.unwrap_or(reason));
        }

        self.local.busy = actions::busy(&action);
        if let Action::SetSync { set } = &action
            && self.confirmed.as_ref() != Some(set)
        {
            self.confirmed = None;
        }

        // An observation kills leftover processes, so it must not overlap with a start.
        cancel(&mut self.observing).await;
        cancel(&mut self.checking_upstream).await;
        if !actions::may_observe(&action) {
            cancel(&mut self.enforcing).await;
        }

        let until_ms = self.handle.lease().map_or(0, |lease| lease.until_ms);
        let mut renamed = action.clone();
        if let (Action::SetSync { set } | Action::Promote { set, .. }, Some(unit)) =
            (&mut renamed, &unit)
        {
            *set = member_names::to_hosts(set, &unit.status);
        }

        let is_incoming = self
            .context
            .resources
            .borrow()
            .is_incoming(&self.handle.unit, &self.handle.dc);
        let unproven = unit
            .as_deref()
            .and_then(|unit| self.unproven_promotion(unit));
        let rejoin = unit
            .as_deref()
            .map_or_default(|unit| self.rejoin_support(unit));
        let planned_move = unit
            .filter(|unit| {
                let is_planned = match unit.status.phase {
                    Phase::Sealing { .. } => true,
                    Phase::Promoting { .. } => is_incoming,
                    _ => false,
                };
                is_planned && self.exit().is_none()
            })
            .and_then(|unit| unit.status.operation.clone());
        let task = tokio::spawn(actions::execute(
            self.replica.clone(),
            renamed,
            upstream,
            until_ms,
            planned_move,
            unproven,
            rejoin,
        ));
        self.running = Some(RunningAction { action, task });
    }

    fn rejoin_support(&self, unit: &Unit) -> RejoinSupport {
        let resources = self.context.resources.borrow();
        let repository = resources.repositories.get(unit.spec.repository());
        let placements = unit.status.placement.values();

        RejoinSupport {
            peers: placements
                .filter(|placement| placement.host != self.handle.host)
                .map(|placement| member_names::member_name(&placement.host))
                .collect(),
            archive: repository
                .map(|repository| Repository::new(self.replica.clone(), repository.spec.clone())),
        }
    }

    /// The last promotion without proof in the history of the unit's current database, and whether the application must
    /// reconcile the data after it. `None` if there was no such promotion.
    fn unproven_promotion(&self, unit: &Unit) -> Option<UnprovenPromotion> {
        let status = &unit.status;
        let epoch = status
            .unproven_epoch
            .filter(|epoch| !status.supersedes(*epoch))?;

        let resources = self.context.resources.borrow();
        let application = resources.applications.get(&unit.spec.application);
        let may_have_hooks = application.is_none_or(|application| {
            let hooks = application.spec.hooks.as_ref();
            hooks.is_some_and(|hooks| hooks.reconcile.is_some())
        });

        Some(UnprovenPromotion {
            epoch,
            needs_reconciliation: may_have_hooks && !unit.spec.slots.is_empty(),
        })
    }

    /// The replica from which an action copies or streams: `Some(None)` if the action needs no upstream, and `None` if
    /// the upstream's host is unknown.
    #[expect(
        clippy::option_option,
        reason = "the only caller distinguishes the three cases"
    )]
    pub(super) fn upstream_of(&self, action: &Action) -> Option<Option<Upstream>> {
        let (Action::Clone { from }
        | Action::Rebuild { from, .. }
        | Action::Rewind { from }
        | Action::Follow { from }) = action
        else {
            return Some(None);
        };
        self.upstream(from).map(Some)
    }

    pub(super) fn upstream(&self, dc: &DcId) -> Option<Upstream> {
        let (_, address) = self
            .context
            .resources
            .borrow()
            .replica(&self.handle.unit, dc)?;
        Some(Upstream {
            dc: dc.clone(),
            address,
        })
    }

    /// Reacts to a new revision of the unit's record: schedules an immediate observation of PostgreSQL, and reschedules
    /// the periodic checks. Also cancels the running action if it has become obsolete and may be cancelled.
    pub(super) async fn on_resources_changed(&mut self) {
        let revision = self.unit().map(|unit| unit.metadata.revision);
        if revision == self.revision {
            return;
        }

        self.revision = revision;
        self.defer_checks();
        self.transition_until = Instant::now() + TRANSITION_WINDOW;
        self.observe_at = Instant::now();

        let Some(running) = self.running.take() else {
            return;
        };

        let busy = self.local.busy.take();
        if !actions::may_cancel(&running.action)
            || self.next_step().action.as_ref() == Some(&running.action)
        {
            self.local.busy = busy;
            self.running = Some(running);
            return;
        }

        self.running = Some(running);
        self.cancel_action().await;
    }

    pub(super) async fn cancel_action(&mut self) {
        let Some(running) = self.running.take() else {
            return;
        };
        tracing::info!(unit = %self.handle.unit, action = actions::name(&running.action), "action cancelled");
        cancel(&mut Some(running.task)).await;
        self.after_action();
    }

    /// Updates the driver after an action on the replica has ended or was cancelled: reloads the replica's persisted
    /// state, and schedules an immediate observation. No new action starts before that observation.
    pub(super) fn after_action(&mut self) {
        let state = self.replica.state();
        self.local.epoch_seen = state.epoch_seen;
        self.local.primary_epoch = state.primary_epoch;
        self.local.data = self.replica.data();
        self.local.busy = None;
        self.stale = true;
        self.observe_at = Instant::now();
        self.not_streaming_since = None;

        // A running observation may predate the end of the action.
        if let Some(observation) = self.observing.take() {
            observation.abort();
        }
    }

    pub(super) fn on_action_finished(&mut self, result: Joined<ActionOutcome>) {
        let Some(running) = self.running.take() else {
            return;
        };

        self.after_action();
        let name = actions::name(&running.action);
        let (reason, transient) = match result {
            Ok(Ok(outcome)) => {
                tracing::info!(unit = %self.handle.unit, action = name, ?outcome, "action finished");
                self.failed = None;
                self.error.take_if(|error| error.starts_with(name));
                self.transition_until = Instant::now() + TRANSITION_WINDOW;
                if let Action::Promote { epoch, .. } = running.action {
                    self.on_promoted(epoch);
                }

                match (running.action, outcome) {
                    (_, ActionOutcome::Followed(compatibility)) => {
                        self.set_compatibility(compatibility);
                    }
                    (_, ActionOutcome::Declined(operation)) => {
                        self.handle.decline(operation);
                        self.context.report_now.notify_one();
                    }
                    (Action::SetSync { set }, ActionOutcome::Done) => self.confirmed = Some(set),
                    (Action::Clone { .. } | Action::Rebuild { .. } | Action::Rewind { .. }, _) => {
                        self.set_compatibility(WalCompatibility::Compatible);
                    }
                    _ => {}
                }

                return;
            }
            Ok(Err(error)) => {
                // Another attempt at the rewind would stall in the same way, so the next remedy is a clone.
                if matches!(
                    (&running.action, &error),
                    (Action::Rewind { .. }, PostgresError::Stalled { .. })
                ) {
                    self.set_compatibility(WalCompatibility::NeedsClone);
                }
                (error.chain(), error.is_transient())
            }
            Err(error) => (error.to_string(), false),
        };

        let previous = self
            .failed
            .take()
            .filter(|failed| failed.action == running.action);
        let in_transition = transient && Instant::now() < self.transition_until;
        let is_new = |unit: &Unit| {
            unit.status.phase == Phase::Initializing && unit.status.activation.is_none()
        };
        let max = match running.action {
            Action::Clone { .. } if transient && self.unit().as_deref().is_some_and(is_new) => {
                RETRY_CREATION_MAX
            }
            _ if in_transition => RETRY_TRANSITION_MAX,
            Action::Init
            | Action::Clone { .. }
            | Action::Rebuild { .. }
            | Action::Rewind { .. }
                if !transient =>
            {
                RETRY_COPY_MAX
            }
            _ => RETRY_MAX,
        };

        // Right after a change of home, an upstream that is not ready yet is expected.
        if !(in_transition
            && matches!(running.action, Action::Follow { .. } | Action::Clone { .. }))
        {
            self.error = Some(format!("{name} failed: {reason}"));
        }

        if previous
            .as_ref()
            .is_none_or(|failed| failed.reason != reason)
        {
            tracing::warn!(unit = %self.handle.unit, action = name, reason, "action failed; retrying");
        }

        let delay = previous.map_or(RETRY_MIN, |failed| (failed.delay * 2).min(max));
        self.failed = Some(FailedAction {
            action: running.action,
            reason,
            delay,
            retry_at: Instant::now() + delay,
        });
    }

    fn on_promoted(&mut self, epoch: Epoch) {
        // The promotion wrote the fence, which counts as a successful write probe.
        self.healthy_until_ms = boottime_ms() + self.replica.timing().probe_ms_max;
        self.probed.0 = Instant::now();

        // On an overloaded host, the next observation may time out. The server must count as a primary all the same, or
        // its lease would not be renewed, and one election would follow another.
        self.local.process = Process::Primary {
            epoch,
            open: false,
            applied: None,
            confirmed: None,
            standbys: BTreeMap::new(),
            position: None,
            healthy: true,
        };
    }

    pub(super) fn set_compatibility(&mut self, compatibility: WalCompatibility) {
        self.local.diverged = compatibility == WalCompatibility::Diverged;
        self.local.wal_removed = compatibility == WalCompatibility::NeedsClone;
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;
    use std::sync::Arc;

    use dujiang_api::unit::{LossHistory, UnverifiedInterval};
    use dujiang_postgres::Replica;
    use dujiang_types::Epoch;
    use tokio::sync::watch;

    use super::*;
    use crate::assignment::ResourceCache;
    use crate::fixtures;
    use crate::replica::driver::state::ReplicaContext;
    use crate::replica::handle::ReplicaHandle;
    use crate::replica::maintenance::Maintenance;

    /// Starts a new driver with this record, and returns the driver once it may act.
    async fn started_task(dir: &Path, unit: &Unit) -> ReplicaDriver {
        let settings = fixtures::replica_settings(dir, unit);
        let mut cache = ResourceCache {
            synced: true,
            ..ResourceCache::default()
        };
        Arc::make_mut(&mut cache.assignment)
            .units
            .insert(settings.unit.clone(), Arc::new(unit.clone()));
        let context = ReplicaContext {
            resources: watch::channel(cache).1,
            report_now: Arc::default(),
            stopping: watch::channel(false).1,
            is_disk_full: watch::channel(false).1,
        };

        let handle = Arc::new(ReplicaHandle::new(settings.clone()));
        let replica = Arc::new(Box::pin(Replica::open(settings)).await.unwrap());
        let maintenance = Arc::new(Maintenance::new(replica.clone(), context.resources.clone()));
        handle.set_replica(&replica, &maintenance);

        let mut task = ReplicaDriver::new(replica, context, handle);
        if !task.persist_epoch() {
            let result = task.persisting.take().unwrap().await;
            task.on_epoch_persisted(result);
        }
        assert!(task.persist_epoch());
        task
    }

    async fn reported_after_restart(dir: &Path, unit: &Unit) -> Option<LossHistory> {
        let task = Box::pin(started_task(dir, unit)).await;
        let cache = task.context.resources.borrow().clone();
        task.handle.report(&cache).0.loss_history
    }

    #[tokio::test]
    async fn new_primary_renews_its_lease_although_an_observation_times_out() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        let unit = fixtures::unit("u", "app", "a", &["a", "b"], &[]);
        let epoch = unit.status.epoch;
        let set = unit.status.desired_set().unwrap().clone();

        let mut task = Box::pin(started_task(dir.path(), &unit)).await;
        task.running = Some(RunningAction {
            action: Action::Promote { epoch, set },
            task: tokio::spawn(std::future::pending()),
        });
        task.on_action_finished(Ok(Ok(ActionOutcome::Done)));
        task.on_observed(Ok(Ok(Process::Starting)));

        assert_eq!(agent::renewal(&task.view(Some(&unit))), Some(epoch));
    }

    #[tokio::test]
    async fn loss_history_survives_restarts_and_outdated_records() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        std::fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();

        let mut unit = fixtures::unit("u", "app", "a", &["a", "b"], &[]);
        unit.status.epoch = Epoch(5);
        assert_eq!(reported_after_restart(dir, &unit).await, None);

        // The promotion follows its election under the same epoch.
        unit.status.unproven_epoch = Some(Epoch(5));
        unit.status.unverified.push(UnverifiedInterval {
            dc: "b".parse().unwrap(),
            epoch: Epoch(4),
            since: None,
            until: Some(Timestamp::UNIX_EPOCH),
            acknowledged_by: None,
            reason: "forced".to_owned(),
        });
        let history = unit.status.loss_history();
        assert_eq!(reported_after_restart(dir, &unit).await, history);

        unit.status.unverified.clear();
        for outdated in [None, Some(Epoch(2))] {
            unit.status.epoch = unit.status.epoch.next();
            unit.status.unproven_epoch = outdated;
            assert_eq!(reported_after_restart(dir, &unit).await, history);
        }
    }
}
