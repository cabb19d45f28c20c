//! The `restore` workflow: point-in-time recovery of a unit's database into a new read-only copy. The unit keeps
//! serving and is not changed.
//!
//! The step `preflight` finds the database that served the unit's slots at the target time, and checks that its backups
//! reach that time. The step `restore` restores the backup beside one of the unit's replicas, and replays the WAL.
//!
//! For example, 300 rows of unit-1 are deleted by accident at 10:02. An operator restores unit-1 to 10:00 into the copy
//! `before-delete` in chengdu-2, and reads the rows from that copy.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::Unit;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, recorded};
use dujiang_database::command::Command;
use dujiang_database::lineage::{BackupSource, LineageError};
use dujiang_database::operation::RestoreDatabase;
use dujiang_database::report::{DatabaseCopy, REPLACED_COPY_PREFIX, VERIFICATION_COPY};
use dujiang_database::series::{RecoveryTarget, describe_windows};
use dujiang_types::DcId;
use dujiang_types::ids::check_name;
use dujiang_workflow::{Progress, Step};
use serde::{Deserialize, Serialize};

use super::locks::COPY;
use super::steps::{CALL_INTERVAL, COPY_TIMEOUT_S, delete_everywhere, require_repository, run_job};
use crate::agents;
use crate::{lineage, sources};

/// Which backups a `restore` operation reads, and in which data center it creates the read-only copy.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RestorePlan {
    dc: DcId,
    source: BackupSource,
}

/// The state of a `restore` operation: first the plan, and after the restore the resulting copy.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum RestoreState {
    Planned(Box<RestorePlan>),
    Restored {
        dc: DcId,
        series: String,
        copy: Box<DatabaseCopy>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreStep {
    Preflight,
    Restore,
}

pub(super) struct RestoreWorkflow;

impl Workflow for RestoreWorkflow {
    type Params = RestoreDatabase;
    type Step = RestoreStep;
    type State = Option<RestoreState>;

    const STEPS: &'static [Step<RestoreStep>] = &[
        Step::new(RestoreStep::Preflight, "preflight").timeout_s(3600),
        Step::new(RestoreStep::Restore, "restore").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(_: &ResourceCache, params: &RestoreDatabase) -> Vec<Lock> {
        vec![Lock::exclusive(COPY, params.database.as_str()).checked_at_start()]
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        params: &RestoreDatabase,
    ) -> ApiResult<Admission> {
        let RestoreDatabase {
            database,
            copy,
            to,
            dc,
            ..
        } = params;
        check_name(copy).map_err(|error| ApiError::invalid(format!("params.copy: {error}")))?;

        if copy == VERIFICATION_COPY || copy.starts_with(REPLACED_COPY_PREFIX) {
            return Err(ApiError::invalid(format!(
                "params.copy: the name {copy} is reserved"
            )));
        }

        let unit = require_repository(&ctx.cluster, database).await?;

        let view = agents::view(&ctx.cluster, &unit);
        if let Some((dc, _)) = view.find_copy(copy) {
            return Err(rejected(format!(
                "{database} already has a copy {copy} in {dc}"
            )));
        }

        if let Some(dc) = dc.as_ref().filter(|dc| !view.replicas.contains_key(dc)) {
            return Err(rejected(format!(
                "{database} has no reachable replica in {dc}"
            )));
        }

        if matches!(to, RecoveryTarget::Time(time) if *time > ctx.cluster.now()) {
            let windows = view
                .backups()
                .map(|backups| format!("; {}", describe_windows(&backups.windows)));
            return Err(rejected(format!(
                "{to} is in the future{}",
                windows.unwrap_or_default()
            )));
        }

        // The preflight explains a source that cannot be found.
        if let Ok(source) = find_source(&ctx.cluster, &unit, params) {
            sources::check_reported_damage(&ctx.cluster, &source, to)?;
        }

        Ok(Admission::harmless(format!(
            "restore {database} to {to}, into the copy {copy}"
        )))
    }

    async fn dry_run(cluster: &Cluster, params: &RestoreDatabase) -> ApiResult<Vec<String>> {
        let unit = require_repository(cluster, &params.database).await?;
        let RestorePlan { dc, source } = place(cluster, &unit, params)?;

        let check = sources::check_repository(cluster, (&unit, &dc), &source, &params.to);
        Box::pin(check).await?;
        Ok(Vec::new())
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RestoreDatabase,
        step: RestoreStep,
        operation: &mut Operation,
        state: &mut Option<RestoreState>,
    ) -> ApiResult<Progress> {
        let unit = require_repository(&ctx.cluster, &params.database).await?;
        match step {
            RestoreStep::Preflight => {
                ctx.retry_after = Some(CALL_INTERVAL);
                Box::pin(plan(&ctx.cluster, operation, &unit, params, state)).await
            }
            RestoreStep::Restore => restore(ctx, params, &unit, operation, state).await,
        }
    }

    async fn undo(
        ctx: &mut Context,
        params: &RestoreDatabase,
        step: RestoreStep,
        state: &Self::State,
    ) -> ApiResult<()> {
        if step == RestoreStep::Restore {
            delete_everywhere(&ctx.cluster, &params.database, &params.copy, true).await?;

            if let Some(RestoreState::Planned(planned)) = state {
                Box::pin(sources::request_verification(&ctx.cluster, &planned.source)).await;
            }
        }
        Ok(())
    }
}

/// Finds the backups to restore: the series that the request names, or else the series of the database that served the
/// unit's slots at the target time.
fn find_source(
    cluster: &Cluster,
    unit: &Unit,
    params: &RestoreDatabase,
) -> Result<BackupSource, LineageError> {
    let cache = cluster.unguarded_snapshot();
    let known = lineage::of(&cache, &unit.spec.application);
    let slots = &unit.spec.slots;

    match (&params.series, &params.to) {
        (Some(series), _) => known.named_source(series, &params.database),
        (None, RecoveryTarget::Time(time)) if !slots.is_empty() => known.source(slots, Some(*time)),
        (None, RecoveryTarget::Latest) if !slots.is_empty() => known.source(slots, None),
        // A backup may be from before its database served.
        (None, _) => {
            BackupSource::of(&lineage::current(&cache, unit)).ok_or(LineageError::UnknownSeries)
        }
    }
}

/// Chooses the backups to restore and the data center of the copy. Uses only the store and the agents' reports, and
/// contacts no host.
fn place(cluster: &Cluster, unit: &Unit, params: &RestoreDatabase) -> ApiResult<RestorePlan> {
    let target = &params.to;
    let view = agents::view(cluster, unit);
    let dc = params
        .dc
        .clone()
        .map_or_else(|| agents::worker(unit, &view), Ok)?;
    let source = find_source(cluster, unit, params).map_err(|error| {
        let windows = view
            .backups()
            .map(|status| format!("; {}", describe_windows(&status.windows)));
        rejected(format!(
            "{target} cannot be reached{}; {error}",
            windows.unwrap_or_default()
        ))
    })?;

    Ok(RestorePlan { dc, source })
}

/// Runs the first step of a restore into a copy: chooses the backups and the data center, checks that the backups reach
/// the target time, and stores a [`RestorePlan`] in `state`. A primary that still writes these backups may first be
/// made to archive its WAL.
async fn plan(
    cluster: &Cluster,
    operation: &mut Operation,
    unit: &Unit,
    params: &RestoreDatabase,
    state: &mut Option<RestoreState>,
) -> ApiResult<Progress> {
    let RestorePlan { dc, source } = place(cluster, unit, params)?;
    let Some(backup) =
        sources::check_reachable(cluster, operation, (unit, &dc), &source, &params.to).await?
    else {
        return Ok(Progress::Waiting);
    };

    let reason = format!("restoring backup {} in {dc}", backup.label);
    operation.status.log("restoring", reason, cluster.now());
    *state = Some(RestoreState::Planned(Box::new(RestorePlan { dc, source })));
    Ok(Progress::Done)
}

async fn restore(
    ctx: &mut Context,
    params: &RestoreDatabase,
    unit: &Unit,
    operation: &mut Operation,
    state: &mut Option<RestoreState>,
) -> ApiResult<Progress> {
    let RestoreDatabase {
        database, copy, to, ..
    } = params;
    let RestoreState::Planned(planned) = recorded(state)? else {
        return Ok(Progress::Done);
    };

    let RestorePlan { dc, source } = &**planned;
    let command = Command::Restore {
        copy: copy.clone(),
        source: Box::new(source.clone()),
        target: to.clone(),
        operation: operation.name().to_owned(),
    };

    let Some(restored) =
        run_job::<DatabaseCopy>(&ctx.cluster, operation, (unit, dc), command).await?
    else {
        return Ok(Progress::Waiting);
    };

    lineage::record_restore(ctx, unit, &restored, source)?;

    let reason = format!(
        "the copy {copy} in {dc} holds {database} as of {:.0}",
        restored.recovered_until.unwrap_or_default()
    );
    operation.status.log("restored", reason, ctx.cluster.now());
    *state = Some(RestoreState::Restored {
        dc: dc.clone(),
        series: source.series.clone(),
        copy: Box::new(restored),
    });
    Ok(Progress::Done)
}
