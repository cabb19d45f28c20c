//! Executes the actions of the agent state machine on a PostgreSQL replica.

use std::sync::Arc;
use std::time::Duration;

use dujiang_postgres::backup::Repository;
use dujiang_postgres::{
    PostgresError, Replica, Rewind, UnprovenPromotion, Upstream, WalCompatibility,
};
use dujiang_types::{DcId, OperationId};
use dujiang_unit::agent::{Action, PROMOTE, Process};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// The minimum time that is subtracted from a seal's deadline to get the timeout of PostgreSQL's shutdown. The reserve
/// lets the agent report a failed shutdown before the controller's deadline passes.
const SEAL_RESERVE: Duration = Duration::from_secs(2);
/// Time for a standby to replay its local WAL before a follow attempt fails.
const POSITION_TIMEOUT: Duration = Duration::from_secs(5);
const POSITION_POLL: Duration = Duration::from_millis(5);

/// Limits how many databases a host initializes at once. Dozens of concurrent runs of `initdb` would all approach their
/// timeout, and starve the databases that already serve.
static INITIALIZING: Semaphore = Semaphore::const_new(2);

/// How an agent's action on a replica ended, if it ended without an error: done, or with a finding that the agent must
/// consider next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ActionOutcome {
    Done,
    /// The sync set is applied but has too few members to acknowledge commits.
    Unconfirmed,
    /// The replica was asked to follow the upstream. The value says whether the replica's WAL allows it to stream from
    /// that upstream.
    Followed(WalCompatibility),
    /// The primary was not sealed for this move, because a transaction is still open.
    Declined(OperationId),
}

/// The two sources of the WAL that a former primary needs for its rewind: replication slots on the new primary, and the
/// WAL archive.
#[derive(Debug, Default)]
pub(crate) struct RejoinSupport {
    /// The member names of the unit's other replicas, for which a new primary retains WAL.
    pub(crate) peers: Vec<DcId>,
    /// The unit's backup repository, which has the WAL that the primary no longer retains.
    pub(crate) archive: Option<Repository>,
}

/// Whether the action replaces or rewinds the data, and reports its progress.
pub(crate) fn is_repair(action: &Action) -> bool {
    matches!(
        action,
        Action::Clone { .. } | Action::Rewind { .. } | Action::Rebuild { .. }
    )
}

/// The short name of an agent's action on a replica, such as `clone` or `promote`, for logs and notes.
pub(crate) fn name(action: &Action) -> &'static str {
    match action {
        Action::Init => "init",
        Action::Clone { .. } => "clone",
        Action::Rewind { .. } => "rewind",
        Action::Rebuild { .. } => "rebuild",
        Action::ResumeReplay => "resume replay",
        Action::Start => "start",
        Action::Follow { .. } => "follow",
        Action::Detach => "detach",
        Action::Promote { .. } => PROMOTE,
        Action::SetSync { .. } => "set sync",
        Action::Open => "open",
        Action::Seal => "seal",
        Action::StopNow => "stop",
    }
}

/// The action's name if the agent must report the replica as busy while the action runs (init, rebuild, clone, rewind
/// and promote), and otherwise `None`.
pub(crate) fn busy(action: &Action) -> Option<&'static str> {
    matches!(
        action,
        Action::Init
            | Action::Rebuild { .. }
            | Action::Clone { .. }
            | Action::Rewind { .. }
            | Action::Promote { .. }
    )
    .then(|| name(action))
}

/// True if the agent may abandon this running action when the unit's record changes. Initialization, rewinds,
/// promotions and stops must finish: an interrupted rewind forces a clone, and an interrupted promotion wastes an
/// epoch.
pub(crate) fn may_cancel(action: &Action) -> bool {
    match action {
        Action::Clone { .. }
        | Action::Rebuild { .. }
        | Action::ResumeReplay
        | Action::Start
        | Action::Follow { .. }
        | Action::Detach
        | Action::SetSync { .. }
        | Action::Open => true,
        Action::Init
        | Action::Rewind { .. }
        | Action::Promote { .. }
        | Action::Seal
        | Action::StopNow => false,
    }
}

/// True if the agent can keep observing the PostgreSQL server while this action runs. This holds only for setting the
/// sync set and for admitting clients.
pub(crate) fn may_observe(action: &Action) -> bool {
    matches!(action, Action::SetSync { .. } | Action::Open)
}

/// Executes one action of the agent state machine on a replica.
///
/// `until_ms` is the deadline of the current lease. `planned_move` names the move in progress, if any: a seal may
/// decline that move, and a promotion skips the work that the move's preparation has done. A promotion records
/// `unproven` in the database.
pub(crate) async fn execute(
    replica: Arc<Replica>,
    action: Action,
    upstream: Option<Upstream>,
    until_ms: u64,
    planned_move: Option<OperationId>,
    unproven: Option<UnprovenPromotion>,
    rejoin: RejoinSupport,
) -> Result<ActionOutcome, PostgresError> {
    let source = || {
        upstream
            .clone()
            .ok_or_else(|| PostgresError::State("the action requires an upstream".to_owned()))
    };
    match action {
        Action::Init => {
            let _permit = INITIALIZING.acquire().await;
            replica.init().await?;
        }
        Action::Clone { .. } => replica.copy_from(&source()?).await?,
        Action::Rewind { .. } => {
            Box::pin(Rewind::new(&replica, rejoin.archive.as_ref()).run(&source()?)).await?;
        }
        Action::Rebuild { request, .. } => replica.rebuild(&source()?, request).await?,
        Action::ResumeReplay => replica.resume_replay().await?,
        Action::Start => replica.start().await?,
        Action::Follow { .. } => {
            wait_for_position(&replica).await?;
            return replica
                .follow(&source()?)
                .await
                .map(ActionOutcome::Followed);
        }
        Action::Detach => replica.detach().await?,
        Action::Promote { epoch, set } => {
            if planned_move.is_none() {
                replica.end_warm_sessions().await?;

                // Without replication slots, the former primary needs the archive or a clone. That is no reason to fail
                // the failover.
                if let Err(error) = replica.reserve_wal(&rejoin.peers).await {
                    tracing::warn!(unit = %replica.settings().unit, error = error.chain(), "cannot retain WAL for the other replicas");
                }
            }

            replica.lease(until_ms).await?;
            // A guard never shortens a lease, and a failed promotion may have left a longer lease from the `patient`
            // profile.
            if replica
                .lease_left_ms()
                .await
                .is_none_or(|left_ms| left_ms > replica.timing().lease_ms)
            {
                return Err(PostgresError::State(
                    "the guard's lease does not match the timing profile yet".to_owned(),
                ));
            }

            let promoted = replica.promote_after(unproven, epoch, &set).await;
            // A request cannot be withdrawn. The server would look like a detached standby, and then promote itself.
            if promoted.is_err() && replica.state().primary_epoch >= Some(epoch) {
                replica.stop_now().await?;
            }
            promoted?;
        }
        Action::SetSync { set } => {
            let confirmed = replica.set_sync(&set).await?;
            return Ok(if confirmed {
                ActionOutcome::Done
            } else {
                ActionOutcome::Unconfirmed
            });
        }
        Action::Open => replica.open_admission().await?,
        Action::Seal => return seal(&replica, planned_move).await,
        Action::StopNow => replica.stop_now().await?,
    }

    Ok(ActionOutcome::Done)
}

async fn seal(
    replica: &Replica,
    planned_move: Option<OperationId>,
) -> Result<ActionOutcome, PostgresError> {
    let started = Instant::now();

    // New clients stay out for as long as this value lives.
    let drained = replica.drain_sidecars().await;
    if drained.is_none()
        && let Some(operation) = planned_move
    {
        return Ok(ActionOutcome::Declined(operation));
    }

    let limit = Duration::from_millis(replica.timing().seal_ms_max);
    replica
        .stop_gracefully(limit.saturating_sub(started.elapsed().max(SEAL_RESERVE)))
        .await?;
    Ok(ActionOutcome::Done)
}

async fn wait_for_position(replica: &Replica) -> Result<(), PostgresError> {
    let deadline = Instant::now() + POSITION_TIMEOUT;
    while Instant::now() < deadline {
        match replica.inspect().await? {
            Process::Standby { position: None, .. } => sleep(POSITION_POLL).await,
            _ => return Ok(()),
        }
    }

    Err(PostgresError::Timeout("replay local WAL"))
}
