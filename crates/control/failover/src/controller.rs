//! The unit controller: feeds reports to the failover state machine and commits its transitions.
//!
//! It never waits for the workflow engine. A transition commits atomically with its operations' events, which is how a
//! failover pre-empts a move.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::config::SettingsSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::{CurrentStep, Operation, OperationSpec, OperationStatus};
use dujiang_api::platform::DataCenterSpec;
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
/// A commit that conflicts, or that changes only an operation, causes no event for the unit.
const AFTER_COMMIT: Duration = Duration::from_millis(5);
/// The workflow step during which the state machine owns an operation.
pub(crate) const CUTOVER_STEP: &str = "cutover";

/// No unit waits for another unit or for the cache: a decision on a stale record fails its revision check.
pub(crate) const SETTINGS: Settings = Settings::new("units")
    .tolerating_unreadable()
    .concurrency(usize::MAX)
    .tolerating_stale_cache()
    .backoff_max(TICK);

/// Holds the cluster for commits, which outlive a cancelled reconciliation.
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

    /// Decides one transition and commits it. A failed commit is decided again.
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
            // The cache lacks this server's last write; its arrival queues the unit.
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

/// The time until a unit is checked without an event, since a failure shows only as the absence of reports.
///
/// It stays below `fresh_ms`: the state machine takes a longer gap for a pause of the controller, and restarts its timeouts.
fn next_check(cluster: &Cluster, cell: &UnitCell, unit: &Unit) -> Duration {
    let timing = Timing::of(unit.status.timing);
    let lease_age_ms = cluster
        .now_ms()
        .saturating_sub(cell.controller_state().last_grant_ms);
    let is_quiet = match unit.status.phase {
        Phase::Initializing => true,
        // `Timing` guarantees that such a lease outlasts the next check.
        Phase::Serving => lease_age_ms < timing.fresh_ms && unit.status.handover().is_none(),
        _ => false,
    };

    if is_quiet {
        Duration::from_millis(timing.renew_ms)
    } else {
        TICK
    }
}

/// Confines a panic in the state machine to one unit.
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

        effect.apply(&mut operation.status);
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
