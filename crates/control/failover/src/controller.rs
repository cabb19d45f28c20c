//! The unit controller: feeds reports to the failover state machine and commits its transitions.
//!
//! It never waits for the workflow engine. A transition commits atomically with its operations' events, which is how a
//! failover pre-empts a move.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dujiang_api::operation::{CurrentStep, Operation, OperationSpec, OperationStatus};
use dujiang_api::unit::Unit;
use dujiang_api::{Revision, UnitId};
use dujiang_apiserver::cell::UnitCell;
use dujiang_apiserver::error::chain;
use dujiang_apiserver::leader;
use dujiang_apiserver::state::App;
use dujiang_apiserver::unit_state::ObservedState;
use dujiang_store::{Txn, TxnOutcome, resources};
use dujiang_unit::controller::{Change, ControllerState, Decision, Effect, View, decide};
use tokio::time::Instant;

/// Reconciliation interval; small compared with every timeout of the state machine.
const TICK: Duration = Duration::from_millis(100);
/// The pause after a pass over all units, relative to its duration. It leaves time for lease renewals in a large fleet.
const PAUSE_FACTOR: u32 = 9;
/// The workflow step during which the state machine owns an operation.
pub(crate) const CUTOVER_STEP: &str = "cutover";

/// Reconciles a unit on each report about it, and all units on every write and tick, until the server stops.
pub(crate) async fn run(app: App) {
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let mut next_pass = Instant::now();
    loop {
        let all = async {
            if Instant::now() < next_pass {
                tokio::time::sleep_until(next_pass).await;
            }
            tokio::select! {
                _ = tick.tick() => {}
                () = app.wake.notified() => {}
            }
        };

        let reported = tokio::select! {
            () = all => None,
            units = app.next_reported() => Some(units),
        };
        let Some(term) = app.leader.term() else {
            continue;
        };

        let cache = app.cache();
        let started = Instant::now();
        if let Some(units) = reported {
            for (id, unit) in units.iter().filter_map(|id| cache.units.get_key_value(id)) {
                reconcile(&app, term, id, unit);
            }
            continue;
        }

        app.retain_units(&cache);
        app.observed().retain(&cache);
        for (id, unit) in &cache.units {
            reconcile(&app, term, id, unit);
        }

        next_pass = Instant::now() + TICK.min(started.elapsed() * PAUSE_FACTOR);
    }
}

/// Decides one unit's transition and commits it in the background. A failed commit is decided again.
fn reconcile(app: &App, term: Revision, id: &UnitId, unit: &Unit) {
    let cell = app.unit(id);
    let Some(lock) = cell.try_lock() else { return };
    if cell.is_newer_than(unit.metadata.revision) {
        // The cache lacks this server's last write; its update wakes the controller.
        return;
    }

    // Observe inside the cell's lock, so that the time and the reports are not older than the last lease grant.
    match cell
        .decide(|state| decide_isolated(&ObservedState::of(app, unit).view(unit, None), state))
    {
        Decision::Keep { reason } => {
            if cell.set_waiting(&reason) {
                tracing::info!(unit = %id, phase = %unit.status.phase, epoch = %unit.status.epoch, reason, "waiting");
            }
        }
        Decision::Change(change) => {
            let app = app.clone();
            let unit = unit.clone();
            tokio::spawn(async move {
                commit(&app, term, &cell, unit, &change).await;
                drop(lock);
                app.wake.notify_one();
            });
        }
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

async fn commit(app: &App, term: Revision, cell: &UnitCell, unit: Unit, change: &Change) {
    let new = Unit {
        status: change.status.clone(),
        ..unit.clone()
    };
    let modified = new.status != unit.status;
    match write(app, term, &new, modified, &change.operations).await {
        Ok(TxnOutcome::Committed(revision)) => {
            cell.finish_write(Some(if modified {
                new.with_revision(revision)
            } else {
                new
            }));
            app.metrics.changes.inc();
            cell.set_waiting(&change.status.reason);
            log(&unit, change, revision);
        }
        Ok(TxnOutcome::Conflict { key, .. }) => {
            cell.finish_write(None);
            app.metrics.conflicts.inc();
            tracing::debug!(unit = unit.name(), key, "revision conflict; retrying");
        }
        Err(error) => {
            cell.finish_write(None);
            tracing::warn!(
                unit = unit.name(),
                error = chain(&error),
                "cannot commit a transition"
            );

            // Back off from a store that fails immediately.
            tokio::time::sleep(TICK).await;
        }
    }
}

/// Writes the unit and its operations atomically, provided that the unit's revision and the leader's term still hold.
async fn write(
    app: &App,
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
        let stored = app
            .resources
            .get::<OperationSpec>(effect.id.as_str())
            .await?;
        let Some(mut operation) = stored.or_else(|| new_failover(effect)) else {
            tracing::warn!(operation = %effect.id, "the unit's active operation does not exist");
            continue;
        };

        effect.apply(&mut operation.status);
        txn.save(&operation)?;
    }

    app.store().transact(txn).await
}

fn new_failover(effect: &Effect) -> Option<Operation> {
    let spec = OperationSpec::new(effect.create.as_ref()?).by("controller");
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
        unit = unit.name(), from = %old.phase, to = %new.phase, epoch = %new.epoch, home = %new.home,
        operations = operations.join(","), %revision, reason, "changed"
    );

    let consecutive = new
        .last_failover
        .as_ref()
        .map_or(0, |last| last.consecutive);
    if old.last_failover != new.last_failover && consecutive > 1 {
        tracing::error!(unit = unit.name(), consecutive, home = %new.home, "the unit is flapping");
    }
}
