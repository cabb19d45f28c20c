//! State that a replica's driver shares with the reporter and the HTTP server: observations, leases and
//! promises.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use dujiang_api::postgres::health::ReplicaHealth;
use dujiang_api::protocol::report::{DataState, ReplicaReport, ReplicaState};
use dujiang_api::protocol::{PromiseReply, PromiseRequest};
use dujiang_api::unit::Unit;
use dujiang_api::unit::rpo::ReplicaStats;
use dujiang_postgres::{Replica, Settings, State};
use dujiang_service::clock::boottime_ms;
use dujiang_service::lock;
use dujiang_types::{DcId, Epoch, HostId, OperationId, Revision, UnitId};
use dujiang_unit::agent::{self, AgentView, LocalState, Process};
use dujiang_unit::lease::{HeldLease, Promises};
use dujiang_unit::restart::RestartState;
use jiff::{SignedDuration, Timestamp};
use tokio::sync::Notify;

use super::maintenance::Maintenance;
use crate::assignment::ResourceCache;

/// How long a replica's report keeps listing an override of a protected PostgreSQL setting after the override was
/// detected. The alert `ConfigurationDrift` fires for the same time.
const DRIFT_REPORTED: SignedDuration = SignedDuration::from_hours(1);

/// The state of one replica that its driver shares with the agent's reporter and HTTP server: the latest observation, the
/// lease, and the promises given to peers.
#[derive(Debug)]
pub(crate) struct ReplicaHandle {
    pub(crate) dc: DcId,
    pub(crate) host: HostId,
    pub(crate) unit: UnitId,
    settings: Settings,
    /// The highest epoch in the replica's state file at startup, if the file was readable. The value lets the agent
    /// give promises before the replica is open, which can take longer than a peer's remaining lease.
    persisted_epoch: Option<Epoch>,
    observation: Mutex<Observation>,
    promises: Mutex<Promises>,
    restart: Mutex<RestartState>,
    /// The last move for which the agent declined to seal the primary, because a transaction was still open.
    declined_move: Mutex<Option<OperationId>>,
    /// The replica's current lease. On a primary, this is only a lease that the guard has accepted.
    lease: Mutex<Option<HeldLease>>,
    /// Wakes the driver of a standby that has received the lease for its promotion.
    pub(crate) granted: Notify,
    /// Set when a recovery drill kills the replica. The replica's driver then ends, instead of restarting PostgreSQL.
    pub(crate) is_abandoned: AtomicBool,
    /// Weak references to the replica and its maintenance, set once the replica is open. The replica's driver owns both.
    replica: OnceLock<(Weak<Replica>, Weak<Maintenance>)>,
}

/// The latest observation of a replica, which its driver publishes for the reporter.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    /// Whether the replica's driver has tried at least once to observe the replica.
    pub(crate) observed: bool,
    /// The observed state of the replica's data and process; `None` until the replica is open.
    pub(crate) local: Option<LocalState>,
    /// A short text that says what the replica's driver is doing or waiting for.
    pub(crate) reason: String,
    /// The last failure with its root cause.
    pub(crate) error: Option<String>,
    /// The time (`CLOCK_BOOTTIME`, in milliseconds) after which a primary is reported as unhealthy, unless another
    /// write probe succeeds first.
    pub(crate) healthy_until_ms: u64,
    pub(crate) stats: ReplicaStats,
}

impl ReplicaHandle {
    pub(crate) fn new(settings: Settings) -> Self {
        let promises = Mutex::new(Promises::after_start(boottime_ms()));
        let observed = Mutex::new(Observation {
            reason: "the agent has just started".to_owned(),
            ..Observation::default()
        });
        let dc = settings.dc.clone();
        let unit = settings.unit.clone();
        let persisted_epoch = State::load(&settings.dir).map(|state| state.epoch_seen);
        let persisted_epoch = persisted_epoch
            .inspect_err(
                |error| tracing::warn!(%unit, error = error.chain(), "cannot read the replica's epoch; promises are delayed"),
            )
            .ok();

        let replica = OnceLock::new();
        Self {
            dc,
            host: HostId::from(&settings.member),
            unit,
            settings,
            persisted_epoch,
            observation: observed,
            promises,
            restart: Mutex::default(),
            declined_move: Mutex::default(),
            lease: Mutex::default(),
            granted: Notify::new(),
            is_abandoned: AtomicBool::new(false),
            replica,
        }
    }

    /// Publishes the opened replica for metrics, drift reports and jobs.
    pub(crate) fn set_replica(&self, replica: &Arc<Replica>, maintenance: &Arc<Maintenance>) {
        // Each driver calls this once.
        let _ = self
            .replica
            .set((Arc::downgrade(replica), Arc::downgrade(maintenance)));
    }

    /// The agent's handle for the PostgreSQL replica; `None` until the replica's driver has opened the replica, and once
    /// the replica has been dropped.
    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        self.replica.get()?.0.upgrade()
    }

    /// The object that runs database commands, such as backups, on this replica; `None` unless the replica is open.
    pub(crate) fn maintenance(&self) -> Option<Arc<Maintenance>> {
        self.replica.get()?.1.upgrade()
    }

    /// Locks and returns the state that says whether the replica's host is starting up or shutting down. During such a
    /// restart, elections wait for the unit's home.
    pub(crate) fn restart(&self) -> MutexGuard<'_, RestartState> {
        lock(&self.restart)
    }

    /// Records that the primary will not be sealed for a move, which the controller then aborts.
    pub(crate) fn decline(&self, operation: OperationId) {
        *lock(&self.declined_move) = Some(operation);
    }

    pub(crate) fn has_declined(&self, operation: &OperationId) -> bool {
        lock(&self.declined_move).as_ref() == Some(operation)
    }

    /// Replaces the replica's latest observation, from which the agent builds its reports and answers requests for
    /// promises.
    pub(crate) fn publish(&self, observed: Observation) {
        *lock(&self.observation) = observed;
    }

    pub(crate) fn stats(&self) -> ReplicaStats {
        lock(&self.observation).stats
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The last observed state of PostgreSQL.
    pub(crate) fn process(&self) -> Option<Process> {
        lock(&self.observation)
            .local
            .as_ref()
            .map(|local| local.process.clone())
    }

    /// True once the replica's driver has tried to observe the replica at least once, whether or not that attempt
    /// succeeded.
    pub(crate) fn is_observed(&self) -> bool {
        lock(&self.observation).observed
    }

    /// The promises not to promote this replica that the agent has given to its peers so far.
    pub(crate) fn promises(&self) -> Promises {
        *lock(&self.promises)
    }

    /// Forgets all promises. A new handle otherwise assumes that an earlier agent gave a promise just before it
    /// stopped, which delays a promotion.
    pub(crate) fn clear_promises(&self) {
        *lock(&self.promises) = Promises::NONE;
    }

    /// Builds the replica's report for the control plane, and returns it with the epoch for which the agent should
    /// request a lease. The epoch is `None` unless the replica is a healthy primary, or is about to be promoted.
    pub(crate) fn report(&self, resources: &ResourceCache) -> (ReplicaReport, Option<Epoch>) {
        let (mut report, renewal) = self.with_view(resources, |view, reason| match view {
            Some(view) => (agent::report(&view, reason), agent::renewal(&view)),
            // Without an observation, "stopped" would be a guess.
            None => (unknown(reason), None),
        });
        report.error.clone_from(&lock(&self.observation).error);
        report.declined_move.clone_from(&lock(&self.declined_move));

        if let Some(replica) = self.replica() {
            report.drift = replica.drift();
            report
                .drift
                .retain(|drift| Timestamp::now().duration_since(drift.at) < DRIFT_REPORTED);
            report.unverified = replica.unverified();
            report.loss_history = replica.state().loss_history;
            report.unlogged_tables = replica.unlogged_tables();

            match &report.state {
                ReplicaState::Preparing { task } if task != "init" => {
                    report.health.repair = Some(replica.repair());
                }
                ReplicaState::Primary { .. } => {
                    // A size check stores its result before it clears this flag, so the flag is read first.
                    report.health.inherited_write_restriction = replica.has_inherited_restriction();

                    let space = replica.space();
                    report.health.size_limit_reached = space.is_limit_reached();
                    report.health.write_restriction = space.restriction();
                }
                _ => {}
            }
        }

        (report, renewal)
    }

    /// The primary's epoch, and the data centers whose agents must all promise not to promote before the lease can be
    /// extended without the control plane. `None` if promises cannot extend this replica's lease.
    pub(crate) fn promise_peers(&self, resources: &ResourceCache) -> Option<(Epoch, Vec<DcId>)> {
        self.with_view(resources, |view, _| {
            let view = view?;
            let epoch = view.unit?.status.epoch;
            agent::required_promisers(&view).map(|dcs| (epoch, dcs.into_iter().collect()))
        })
    }

    /// The replica's latest lease, its time-limited permission to run as the primary. The lease may already have
    /// expired.
    pub(crate) fn lease(&self) -> Option<HeldLease> {
        *lock(&self.lease)
    }

    /// Applies a granted lease directly, without waiting for the replica's driver.
    ///
    /// A primary's lease counts only once the guard has accepted it. A standby's lease reaches the guard only at
    /// promotion, so that its expiry cannot stop a standby.
    pub(crate) async fn grant(&self, held: HeldLease) {
        let is_primary =
            lock(&self.observation)
                .local
                .as_ref()
                .is_some_and(|local| match local.process {
                    Process::Primary { epoch, .. } => epoch == held.epoch,
                    _ => local.busy == Some(agent::PROMOTE) && local.epoch_seen == held.epoch,
                });
        if !is_primary {
            self.record_lease(held);
            return self.granted.notify_one();
        }

        let Some(replica) = self.replica() else {
            return;
        };
        match replica.lease(held.until_ms).await {
            Ok(()) => self.record_lease(held),
            Err(error) => {
                tracing::warn!(unit = %self.unit, error = error.chain(), "the guard did not accept the lease");
            }
        }
    }

    /// Merges `held` into the lease that the handle remembers, without passing the lease to the guard.
    pub(crate) fn record_lease(&self, held: HeldLease) {
        let mut lease = lock(&self.lease);
        *lease = Some(lease.map_or(held, |lease| lease.merge(held)));
    }

    /// Answers a peer agent that asks for a promise not to promote this replica for some time. The peer uses such
    /// promises to extend its primary's lease.
    pub(crate) fn promise(
        &self,
        resources: &ResourceCache,
        request: &PromiseRequest,
    ) -> PromiseReply {
        let observed = lock(&self.observation)
            .local
            .as_ref()
            .map(|local| local.epoch_seen)
            .or(self.persisted_epoch);

        // A unit from the cache file may be stale, so it is used only if the replica's last epoch is known.
        let min_epoch = observed.or(resources.is_current(&self.unit).then_some(Epoch(0)));
        let unit = min_epoch.and_then(|min_epoch| {
            resources
                .unit_on(&self.unit, &self.host)
                .filter(|unit| unit.status.epoch >= min_epoch)
        });

        lock(&self.promises).request(unit.map(AsRef::as_ref), request, boottime_ms())
    }

    /// The replica's name in the unit's record, which differs from the host's data center for a stand-in.
    pub(crate) fn name_in<'a>(&'a self, unit: Option<&'a Unit>) -> &'a DcId {
        let name = unit.and_then(|unit| unit.status.replica_on(&self.host));
        name.unwrap_or(&self.dc)
    }

    fn with_view<R>(
        &self,
        resources: &ResourceCache,
        read: impl FnOnce(Option<AgentView>, &str) -> R,
    ) -> R {
        let now_ms = boottime_ms();
        let promises = *lock(&self.promises);
        let observed = lock(&self.observation);
        let Some(mut local) = observed.local.clone() else {
            return read(None, &observed.reason);
        };

        local.health.restarting = self.restart().is_restarting(now_ms);
        if let Process::Primary { healthy, .. } = &mut local.process {
            *healthy = now_ms < observed.healthy_until_ms;
        }

        let unit = resources.unit_on(&self.unit, &self.host).map(AsRef::as_ref);
        let view = AgentView {
            dc: self.name_in(unit),
            unit,
            local: &local,
            lease: self.lease(),
            promises,
            now_ms,
        };

        read(Some(view), &observed.reason)
    }
}

fn unknown(reason: &str) -> ReplicaReport {
    ReplicaReport {
        revision: Revision(0),
        epoch_seen: Epoch(0),
        data: DataState::Absent,
        health: ReplicaHealth::default(),
        state: ReplicaState::Starting,
        position: None,
        replayed: None,
        promised_ms: 0,
        note: reason.to_owned(),
        error: None,
        drift: Vec::new(),
        unverified: None,
        loss_history: None,
        declined_move: None,
        unlogged_tables: Vec::new(),
    }
}
