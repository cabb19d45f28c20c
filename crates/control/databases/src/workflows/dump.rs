//! The workflows `import-dump` and `export-database`. The dump itself passes through [`crate::dump_relay`].

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::{Phase, UnitSpec};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::deletion::require_live;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_database::import::{DumpReport, DumpTask, ExportDatabase, ImportDump};
use dujiang_hosts::tasks;
use dujiang_types::{OperationId, UnitId};
use dujiang_workflow::{Progress, Step};

use super::import_steps::{admit_import, check_open, import_target, log_warnings};
use super::locks::{self, DATABASE, DUMP};
use super::steps::COPY_TIMEOUT_S;
use crate::dependencies::check_extension;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoadStep {
    Preflight,
    Load,
}

pub(super) struct ImportDumpWorkflow;

impl Workflow for ImportDumpWorkflow {
    type Params = ImportDump;
    type Step = LoadStep;
    type State = Option<DumpReport>;

    // The load cannot be cancelled, because a cancellation could not determine whether the load has committed.
    const STEPS: &'static [Step<LoadStep>] = &[
        Step::new(LoadStep::Preflight, "preflight").timeout_s(60),
        Step::new(LoadStep::Load, "load")
            .timeout_s(COPY_TIMEOUT_S)
            .point_of_no_return(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    fn locks(_: &ResourceCache, params: &ImportDump) -> Vec<Lock> {
        let unit = params.database.as_str();
        vec![locks::change(unit), Lock::exclusive(DUMP, unit)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &ImportDump) -> ApiResult<Admission> {
        let sha256 = &params.sha256;
        crate::dump_relay::check_digest(sha256)?;
        let unit = ctx
            .cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        crate::masking::check_dump(&ctx.cluster, sha256, unit.scope()).await?;

        let unit = import_target(&ctx.cluster, &params.database).await?;
        for name in &params.extensions {
            check_extension(&ctx.cluster, &unit, name)?;
        }

        let subject = if params.accept_locale {
            format!("the dump with the SHA-256 {sha256} regardless of its locale")
        } else {
            format!("the dump with the SHA-256 {sha256}")
        };
        admit_import(
            &ctx.cluster,
            &params.database,
            &subject,
            params.replace,
            params.as_owner,
        )
        .await
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &ImportDump,
        step: LoadStep,
        operation: &mut Operation,
        state: &mut Option<DumpReport>,
    ) -> ApiResult<Progress> {
        match step {
            LoadStep::Preflight => {
                import_target(&ctx.cluster, &params.database).await?;
                Ok(Progress::Done)
            }
            LoadStep::Load => {
                transfer(
                    &ctx.cluster,
                    operation,
                    &params.database,
                    Some(params),
                    state,
                )
                .await
            }
        }
    }
}

pub(super) struct ExportWorkflow;

impl Workflow for ExportWorkflow {
    type Params = ExportDatabase;
    type Step = ();
    type State = Option<DumpReport>;

    const STEPS: &'static [Step<()>] = &[Step::new((), "dump").timeout_s(COPY_TIMEOUT_S)];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    fn locks(_: &ResourceCache, params: &ExportDatabase) -> Vec<Lock> {
        let unit = params.database.as_str();
        vec![Lock::check(DATABASE, unit), Lock::exclusive(DUMP, unit)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &ExportDatabase) -> ApiResult<Admission> {
        let unit = ctx
            .cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        require_live(&unit.metadata)?;
        check_open(&unit)?;

        Ok(Admission::new(format!(
            "download all data of {}",
            unit.name()
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &ExportDatabase,
        (): (),
        operation: &mut Operation,
        state: &mut Option<DumpReport>,
    ) -> ApiResult<Progress> {
        let progress = transfer(&ctx.cluster, operation, &params.database, None, state).await?;
        if let Some(report) = state {
            let cache = ctx.cluster.unguarded_snapshot();
            crate::masking::record_export(&cache, &report.sha256, operation.scope(), &mut ctx.txn)?;
        }
        Ok(progress)
    }
}

/// Starts or polls the task that imports or exports a dump on the unit's primary. After a change of primary the task
/// runs again, which also reveals whether an earlier load has committed.
async fn transfer(
    cluster: &Cluster,
    operation: &mut Operation,
    id: &UnitId,
    import: Option<&ImportDump>,
    state: &mut Option<DumpReport>,
) -> ApiResult<Progress> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    let status = &unit.status;
    let (Phase::Serving, Some(host)) = (&status.phase, status.host_in(&status.home)) else {
        return Ok(wait(
            operation,
            format!("{} is {}", unit.name(), status.phase),
            cluster.now(),
        ));
    };

    let label = format!("epoch {}", status.epoch);
    let work = Work::Dump(DumpTask {
        unit: id.clone(),
        operation: OperationId::new(operation.id()).map_err(ApiError::internal)?,
        import: import.cloned(),
    });

    match Box::pin(tasks::poll(cluster, operation, &label, host, work)).await? {
        TaskState::Running(_) => Ok(Progress::Waiting),
        TaskState::Blocked(cause) => Ok(wait(operation, cause, cluster.now())),
        TaskState::Failed(cause) => {
            // There is nothing to undo, and a repetition would lack the dump.
            operation.status.fail("failed", cause, cluster.now());
            Ok(Progress::Done)
        }
        TaskState::Succeeded(result) => {
            let report: DumpReport = serde_json::from_value(result).map_err(ApiError::internal)?;
            log_warnings(cluster, operation, Some(report.warnings.clone()));

            let verb = if import.is_some() { "loaded" } else { "sent" };
            let reason = format!(
                "{} has {verb} the dump with the SHA-256 {}",
                unit.name(),
                report.sha256
            );
            operation.status.log("completed", reason, cluster.now());
            *state = Some(report);
            Ok(Progress::Done)
        }
    }
}
