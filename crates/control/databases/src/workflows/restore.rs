//! The `restore` workflow: point-in-time recovery of a unit's database into a new copy.

use dujiang_access::Action;
use dujiang_api::ids::check_name;
use dujiang_api::operation::{Operation, Params as _};
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::error::ApiError;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::{Admission, Context, Execution, Workflow};
use dujiang_database::command::Command;
use dujiang_database::operation::RestoreDatabase;
use dujiang_database::report::{DatabaseCopy, REPLACED_COPY_PREFIX, VERIFICATION_COPY};
use dujiang_database::series::{RecoveryTarget, describe_windows};
use dujiang_workflow::{Progress, Step};
use serde_json::json;

use super::steps::{
    COPY_TIMEOUT_S, RestorePlan, check_exclusive, delete_everywhere, plan_restore,
    require_repository, run_job, stored,
};
use crate::agents::{self, rejected};
use crate::lineage;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreStep {
    Preflight,
    Restore,
}

pub(super) struct RestoreWorkflow;

impl Workflow for RestoreWorkflow {
    type Params = RestoreDatabase;
    type Step = RestoreStep;

    const STEPS: &'static [Step<RestoreStep>] = &[
        Step::new(RestoreStep::Preflight, "preflight").timeout_s(3600),
        Step::new(RestoreStep::Restore, "restore").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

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

        let unit = require_repository(&ctx.app, database).await?;
        check_exclusive(&ctx.app, database, &[RestoreDatabase::TYPE], None)?;

        let view = agents::view(&ctx.app, &unit);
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

        if matches!(to, RecoveryTarget::Time(time) if *time > ctx.app.now()) {
            let windows = view
                .backups()
                .map(|backups| format!("; {}", describe_windows(&backups.windows)));
            return Err(rejected(format!(
                "{to} is in the future{}",
                windows.unwrap_or_default()
            )));
        }

        Ok(Admission::harmless(format!(
            "restore {database} to {to}, into the copy {copy}"
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &RestoreDatabase,
        step: RestoreStep,
        operation: &mut Operation,
    ) -> ApiResult<Progress> {
        let RestoreDatabase {
            database,
            copy,
            to,
            series,
            dc,
        } = params;
        let unit = require_repository(&ctx.app, database).await?;

        if step == RestoreStep::Preflight {
            check_exclusive(
                &ctx.app,
                database,
                &[RestoreDatabase::TYPE],
                Some(operation),
            )?;
            return plan_restore(
                &ctx.app,
                operation,
                &unit,
                to,
                (series.as_deref(), dc.as_ref()),
            )
            .await;
        }

        let RestorePlan { dc, series } = stored(operation)?;
        let command = Command::Restore {
            copy: copy.clone(),
            series: series.clone(),
            target: to.clone(),
            operation: operation.name().to_owned(),
        };

        let Some(restored) =
            run_job::<DatabaseCopy>(&ctx.app, operation, (&unit, &dc), command).await?
        else {
            return Ok(Progress::Waiting);
        };

        lineage::record_restore(ctx, &unit, &restored, params.series.as_deref())?;

        let reason = format!(
            "the copy {copy} in {dc} holds {database} as of {:.0}",
            restored.recovered_until.unwrap_or_default()
        );
        operation.status.log("restored", reason, ctx.app.now());
        operation.status.result = Some(json!({"dc": dc, "series": series, "copy": restored}));
        Ok(Progress::Done)
    }

    async fn undo(ctx: &mut Context, params: &RestoreDatabase, step: RestoreStep) -> ApiResult<()> {
        if step == RestoreStep::Restore {
            delete_everywhere(&ctx.app, &params.database, &params.copy, true).await?;
        }
        Ok(())
    }
}
