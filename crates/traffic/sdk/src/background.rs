//! Per-unit background tasks on the primary: schema creation, the outbox relay and the application's own
//! task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dujiang_types::{Epoch, UnitId};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::application::Application;
use crate::context::LayerState;
use crate::failure::Failure;
use crate::migrate::{MigrationError, migrate};
use crate::session::{BoundStatement, Session};
use crate::snapshot::IN_BACKGROUND;
use crate::units::Unit;
use crate::{housekeeping, relay};

/// How often the units file is checked for changes. The interval is short because a planned move waits until the
/// instance has noticed the move. A check costs one `stat`.
const UNITS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often the instance checks whether the local replica has become the primary. A failed request triggers a check
/// sooner.
const PRIMARY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum delay before a unit's background task is restarted, which limits the attempts under spurious wake-ups.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long background work waits for the end of a planned move to this data center.
const MOVE_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long background work waits after such a move, so that the held requests get the warm sessions first.
const AFTER_MOVE_DELAY: Duration = Duration::from_millis(300);

/// A query for the epoch in the database's fence. The result is null on a standby.
const EPOCH: &str =
    "SELECT CASE WHEN NOT pg_is_in_recovery() THEN (SELECT epoch FROM dujiang.fence) END";
const LOCK: &str = "SELECT pg_try_advisory_lock(1684826985, 2)";

/// Keeps one background task running for each unit in the units file, until cancelled, and restarts a task that has
/// ended or whose unit has changed. Where the replica is the primary, the task creates the schema, and runs the outbox
/// relay and the application's own task. A canary instance starts no task until `is_stable` is true.
pub(crate) async fn supervise<A: Application>(
    app: Arc<A>,
    state: LayerState,
    http: reqwest::Client,
    mut is_stable: watch::Receiver<bool>,
) {
    let mut changes = state.units.changes();
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<UnitId, (Arc<Unit>, AbortHandle)> = BTreeMap::new();
    loop {
        let units = if *is_stable.borrow_and_update() {
            state.units.all()
        } else {
            Vec::new()
        };
        let mut moved_here = BTreeSet::new();
        running.retain(|name, (unit, task)| {
            // Restart a task that panicked or whose unit entry changed.
            let keep =
                units.iter().any(|existing| Arc::ptr_eq(existing, unit)) && !task.is_finished();
            if !keep {
                task.abort();
                if unit.is_incoming() {
                    moved_here.insert(name.clone());
                }
            }
            keep
        });

        for unit in units {
            running.entry(unit.name().clone()).or_insert_with(|| {
                let serving = serve_unit(
                    Arc::clone(&app),
                    state.clone(),
                    http.clone(),
                    Arc::clone(&unit),
                    moved_here.contains(unit.name()),
                );
                (unit, tasks.spawn(IN_BACKGROUND.scope((), serving)))
            });
        }

        tokio::select! {
            _ = changes.changed() => {}
            Ok(()) = is_stable.changed() => {}
            Some(_) = tasks.join_next() => {}
            () = tokio::time::sleep(UNITS_POLL_INTERVAL) => {
                if let Err(error) = state.units.refresh() {
                    tracing::warn!(error = &error as &dyn std::error::Error, "cannot reload the units file");
                }
            }
        }
    }
}

async fn serve_unit<A: Application>(
    app: Arc<A>,
    state: LayerState,
    http: reqwest::Client,
    unit: Arc<Unit>,
    was_incoming: bool,
) {
    match (unit.is_incoming(), unit.is_at_home()) {
        (true, false) => Box::pin(unit.pool.warm_up()).await,
        // The end of the move restarts this task.
        (true, true) => tokio::time::sleep(MOVE_WAIT_MAX).await,
        (false, true) if was_incoming => tokio::time::sleep(AFTER_MOVE_DELAY).await,
        (false, false) => unit.pool.close_idle(),
        (false, true) => {}
    }

    loop {
        // A standby rejects and logs application connections, so do not poll it. When the unit moves here,
        // the units file restarts this task, or the first request wakes it.
        if !unit.is_at_home() {
            unit.wake.notified().await;
        }

        match run_on_primary(&app, &state, &http, &unit).await {
            Ok(()) => {}
            Err(failure @ (Failure::Internal { .. } | Failure::Unknown { .. })) => {
                let error = &failure as &dyn std::error::Error;
                tracing::error!(unit = %unit.name(), error, "background task failed");
            }
            Err(failure) => {
                tracing::debug!(unit = %unit.name(), %failure, "background task stopped");
            }
        }

        tokio::time::sleep(RETRY_DELAY).await;
        if unit.is_at_home() {
            let _ = tokio::time::timeout(PRIMARY_POLL_INTERVAL, unit.wake.notified()).await;
        }
    }
}

/// Queries the current epoch from the fence of the unit's database, if that database is the primary. Returns `None` on
/// a standby.
pub(crate) async fn primary_epoch(session: &Session) -> Result<Option<Epoch>, Failure> {
    let rows = session.query(BoundStatement::new(EPOCH, &[])).await?;
    let epoch: Option<i64> = rows
        .first()
        .map(|row| row.try_get(0))
        .transpose()?
        .flatten();
    Ok(epoch.and_then(|epoch| u64::try_from(epoch).ok()).map(Epoch))
}

/// Does a unit's background work if the local replica is the primary: creates a missing schema, and then runs the
/// outbox relay, the pruning and the application's task. Returns `Ok` without that work on a standby, or if another
/// instance holds the unit's advisory lock.
async fn run_on_primary<A: Application>(
    app: &Arc<A>,
    state: &LayerState,
    http: &reqwest::Client,
    unit: &Arc<Unit>,
) -> Result<(), Failure> {
    let session = unit.pool.dedicated().await?;
    let Some(epoch) = primary_epoch(&session).await? else {
        return Ok(());
    };

    match migrate(&session, epoch, app.migrations()).await {
        Ok(()) => {}
        Err(MigrationError::Database(failure)) => return Err(failure),
        Err(edited) => {
            return Err(Failure::internal(
                unit.schema_error.get_or_init(|| edited.to_string()),
            ));
        }
    }

    let locked = session.query(BoundStatement::new(LOCK, &[])).await?;
    if !locked
        .first()
        .map(|row| row.try_get(0))
        .transpose()?
        .unwrap_or(false)
    {
        return Ok(());
    }

    tracing::info!(unit = %unit.name(), %epoch, "relaying the unit's messages");
    let context = state.context(Arc::clone(unit), epoch);

    // The relay outlives the application's task. Both stop when the lock's session closes.
    let background = async {
        app.background(context.clone()).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        relayed = relay::run(&**app, &context, http, &session) => relayed,
        never = housekeeping::run(&context) => match never {},
        () = background => Ok(()),
    }
}
