//! The unit controller: feeds the reports of agents and gateways to the failover state machine, and commits the
//! transitions that the state machine decides.
//!
//! The controller never waits for the workflow engine. A transition and the events of the affected operations are
//! written in one store transaction. A failover can therefore end a running move and start its own operation in a
//! single write.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::{CurrentStep, Operation, OperationSpec, OperationStatus};
use dujiang_api::settings::SettingsSpec;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cluster::cell::UnitCell;
use dujiang_control_core::cluster::leader;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, Settings};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_store::{Txn, TxnOutcome, resources};
use dujiang_types::{Revision, UnitId};
use dujiang_unit::Timing;
use dujiang_unit::controller::{Change, ControllerState, Decision, Effect, View, decide};

/// How often a unit is checked while a timeout is running; small compared with every timeout of the state machine.
const TICK: Duration = Duration::from_millis(100);
/// The delay before a unit is checked again after a commit. The controller must requeue the unit by itself, because a
/// commit that conflicts, or that changes only an operation, causes no event for the unit.
const AFTER_COMMIT: Duration = Duration::from_millis(5);
/// The name of the workflow step during which the failover state machine, not the workflow engine, advances an
/// operation.
pub(crate) const CUTOVER_STEP: &str = "cutover";

/// The unit controller's settings: all units are reconciled concurrently, even while the cache is stale.
///
/// A stale cache is safe, because a decision that is based on an old unit record fails the revision check at commit.
pub(crate) const SETTINGS: Settings = Settings::new("units")
    .tolerating_unreadable()
    .concurrency(usize::MAX)
    .tolerating_stale_cache()
    .backoff_max(TICK);

/// The controller that runs the failover state machine for each unit.
///
/// The controller owns a handle to the cluster, because each commit runs in a spawned task that outlives a cancelled
/// reconciliation.
pub(crate) struct Units(pub(crate) Arc<Cluster>);

impl Controller for Units {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        queue.add_all(event.changed::<UnitSpec>());
        if event.affects(&[DataCenterSpec::PLURAL, SettingsSpec::PLURAL]) {
            queue.add_all(cluster.unguarded_snapshot().units.keys());
        }

        match event {
            Event::AgentReport(host) => {
                if let Some(seen) = cluster.observed().agents.get(host) {
                    queue.add_all(seen.report.units.keys());
                }
            }
            Event::GatewayReport(host) => {
                if let Some(seen) = cluster.observed().gateways.get(host) {
                    queue.add_all(seen.report.in_flight.keys());
                }
            }
            Event::Changed(change) if change.new.is_some() => {}
            Event::Changed(_) | Event::Resync => {
                if event.affects(&[UnitSpec::PLURAL, HostSpec::PLURAL, DataCenterSpec::PLURAL]) {
                    let cache = cluster.unguarded_snapshot();
                    cluster.retain_units(&cache);
                    cluster.observed().retain(&cache);
                }
            }
        }
    }

    /// Decides at most one transition of the unit named `key`, and commits that transition. After a failed commit, the
    /// next call decides again from the current state.
    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        let id = UnitId::new(key).ok();
        let Some(id) = id.filter(|id| cluster.unguarded_snapshot().units.contains_key(id)) else {
            return Ok(Action::Done);
        };

        // The term is read first, so that a cell from an earlier term is never used for a write in this one.
        let Some(term) = cluster.leader.term() else {
            return Ok(Action::RequeueAfter(TICK));
        };
        let cell = cluster.unit(&id);
        let lock = cell.lock().await;

        let cache = cluster.unguarded_snapshot();
        let Some(unit) = cache.units.get(&id) else {
            return Ok(Action::Done);
        };
        if cell.is_newer_than(unit.metadata.revision) {
            // The cache does not have this server's last write yet. The unit is queued again when that write arrives.
            return Ok(Action::RequeueAfter(TICK));
        }

        // Observe inside the cell's lock, so that the time and the reports are not older than the last lease grant.
        let decision = cell.decide(|state| {
            decide_isolated(&ObservedState::of(cluster, unit).view(unit, None), state)
        });
        let change = match decision {
            Decision::Change(change) => change,
            Decision::Keep { reason } => {
                if cell.set_waiting(&reason) {
                    tracing::info!(unit = %id, phase = %unit.status.phase, epoch = %unit.status.epoch, reason, "waiting");
                }
                return Ok(Action::RequeueAfter(next_check(cluster, &cell, unit)));
            }
        };

        // The cell must learn the outcome even if this call is cancelled, or it could grant a lease that the write revokes.
        let cluster = Arc::clone(&self.0);
        let unit = unit.clone();
        let committed = tokio::spawn(async move {
            let _lock = lock;
            commit(&cluster, term, &cell, unit, &change).await
        });
        committed.await.map_err(ApiError::internal)??;

        Ok(Action::RequeueAfter(AFTER_COMMIT))
    }
}

/// The time until the controller checks a unit again if no event arrives. Polling is needed because a failed host
/// causes no event: its reports just stop.
///
/// The interval stays below `fresh_ms`. The state machine treats a longer gap as a pause of the controller, and
/// restarts its timeouts.
fn next_check(cluster: &Cluster, cell: &UnitCell, unit: &Unit) -> Duration {
    let timing = Timing::of(unit.status.timing);
    let (state, now_ms) = (cell.controller_state(), cluster.now_ms());
    if let Some(left_ms) = state.read_leases_left_ms(&timing, now_ms) {
        return TICK.min(Duration::from_millis(left_ms + 1));
    }

    let lease_age_ms = now_ms.saturating_sub(state.last_grant_ms);
    let is_quiet = match unit.status.phase {
        Phase::Initializing => true,
        // `Timing` guarantees that a lease younger than `fresh_ms` outlasts the next check.
        Phase::Serving => lease_age_ms < timing.fresh_ms && unit.status.handover().is_none(),
        _ => false,
    };

    if is_quiet {
        Duration::from_millis(timing.renew_ms)
    } else {
        TICK
    }
}

/// Runs the state machine for one unit, and catches a panic so that other units are not affected. After a panic, the
/// unit's in-memory state is reset and its record stays unchanged.
fn decide_isolated(view: &View, state: &mut ControllerState) -> Decision {
    catch_unwind(AssertUnwindSafe(|| decide(view, state))).unwrap_or_else(|_| {
        *state = ControllerState::new(view.now_ms);
        Decision::Keep {
            reason: "the controller panicked on this unit; see the log".to_owned(),
        }
    })
}

async fn commit(
    cluster: &Cluster,
    term: Revision,
    cell: &UnitCell,
    unit: Unit,
    change: &Change,
) -> ApiResult<()> {
    let new = Unit {
        status: change.status.clone(),
        ..unit.clone()
    };
    let modified = new.status != unit.status;
    match write(cluster, term, &new, modified, &change.operations).await {
        Ok(TxnOutcome::Committed(revision)) => {
            cell.finish_write(Some(if modified {
                new.with_revision(revision)
            } else {
                new
            }));
            cluster.metrics.changes.inc();
            cell.set_waiting(&change.status.reason);
            log(&unit, change, revision);
        }
        Ok(TxnOutcome::Conflict { key, .. }) => {
            cell.finish_write(None);
            cluster.metrics.conflicts.inc();
            tracing::debug!(unit = unit.id(), key, "revision conflict; retrying");
        }
        Err(error) => {
            cell.finish_write(None);
            return Err(ApiError::of_write(&error));
        }
    }

    Ok(())
}

/// Writes the unit and its operations atomically, provided that the unit's revision and the leader's term still hold.
async fn write(
    cluster: &Cluster,
    term: Revision,
    unit: &Unit,
    modified: bool,
    effects: &[Effect],
) -> dujiang_store::Result<TxnOutcome> {
    let (check, put) = resources::change(unit)?;
    let mut txn = Txn {
        checks: vec![check],
        writes: modified.then_some(put).into_iter().collect(),
    };
    txn.checks.extend(leader::term_check(term));

    for effect in effects {
        let stored = cluster
            .resources
            .get::<OperationSpec>(effect.id.as_str())
            .await?;
        let Some(mut operation) = stored.or_else(|| new_operation(unit, effect)) else {
            tracing::warn!(operation = %effect.id, "the unit's active operation does not exist");
            continue;
        };

        effect.apply(&mut operation);
        txn.save(&operation)?;
    }

    cluster.store().transact(txn).await
}

fn new_operation(unit: &Unit, effect: &Effect) -> Option<Operation> {
    let spec = effect.create.clone()?.by("controller");
    let now = effect.event.at;
    let step = Some(CurrentStep {
        name: CUTOVER_STEP.to_owned(),
        since: now,
        irreversible: true,
    });
    let mut operation = Operation::new(
        effect.id.as_str(),
        spec,
        OperationStatus {
            step,
            ..OperationStatus::default()
        },
    );

    operation.metadata.uid = uuid::Uuid::new_v4().to_string();
    operation.metadata.created_at = Some(now);
    operation.metadata.scope = unit.scope().clone();
    Some(operation)
}

fn log(unit: &Unit, change: &Change, revision: Revision) {
    let old = &unit.status;
    let new = &change.status;
    let reason = change
        .operations
        .last()
        .map_or(&new.reason, |effect| &effect.event.reason);
    let operations: Vec<&str> = change
        .operations
        .iter()
        .map(|effect| effect.id.as_str())
        .collect();
    tracing::info!(
        unit = unit.id(), from = %old.phase, to = %new.phase, epoch = %new.epoch, home = %new.home,
        operations = operations.join(","), %revision, reason, "changed"
    );

    let consecutive = new
        .last_failover
        .as_ref()
        .map_or(0, |last| last.consecutive);
    if old.last_failover != new.last_failover && consecutive > 1 {
        tracing::error!(unit = unit.id(), consecutive, home = %new.home, "the unit is flapping");
    }
}
