//! The `verify-backup` workflow: a test restore with the application's check.

use dujiang_access::Action;
use dujiang_api::operation::{Operation, Params as _};
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::{Admission, Context, Execution, Workflow};
use dujiang_database::command::Command;
use dujiang_database::operation::VerifyBackup;
use dujiang_database::report::{DatabaseCopy, VERIFICATION_COPY};
use dujiang_database::series::RecoveryTarget;
use dujiang_workflow::{Progress, Step};
use serde_json::json;

use super::steps::{
    COPY_TIMEOUT_S, RestorePlan, check_exclusive, delete_everywhere, plan_restore,
    require_repository, run_job, stored,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VerifyStep {
    Preflight,
    Restore,
    /// Marks the backup as verified in the repository.
    Record,
}

pub(super) struct VerifyWorkflow;

impl Workflow for VerifyWorkflow {
    type Params = VerifyBackup;
    type Step = VerifyStep;

    const STEPS: &'static [Step<VerifyStep>] = &[
        Step::new(VerifyStep::Preflight, "preflight").timeout_s(3600),
        Step::new(VerifyStep::Restore, "restore").timeout_s(COPY_TIMEOUT_S),
        Step::new(VerifyStep::Record, "record").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        VerifyBackup { database }: &VerifyBackup,
    ) -> ApiResult<Admission> {
        require_repository(&ctx.app, database).await?;
        check_exclusive(&ctx.app, database, &[VerifyBackup::TYPE], None)?;
        Ok(Admission::harmless(format!("test restore of {database}")))
    }

    async fn run(
        ctx: &mut Context,
        VerifyBackup { database }: &VerifyBackup,
        step: VerifyStep,
        operation: &mut Operation,
    ) -> ApiResult<Progress> {
        let app = &ctx.app;
        let unit = require_repository(&ctx.app, database).await?;
        match step {
            VerifyStep::Preflight => {
                check_exclusive(app, database, &[VerifyBackup::TYPE], Some(operation))?;
                plan_restore(app, operation, &unit, &RecoveryTarget::Latest, (None, None)).await
            }
            VerifyStep::Restore => {
                let RestorePlan { dc, series } = stored(operation)?;
                let Some(copy) = run_job::<DatabaseCopy>(
                    app,
                    operation,
                    (&unit, &dc),
                    Command::Verify { series },
                )
                .await?
                else {
                    return Ok(Progress::Waiting);
                };

                let cache = app.cache();
                let has_check =
                    cache
                        .applications
                        .get(&unit.spec.application)
                        .is_some_and(|application| {
                            application
                                .spec
                                .hooks
                                .iter()
                                .any(|hooks| hooks.restore_check.is_some())
                        });

                let check = if has_check {
                    "the application's check passed"
                } else {
                    "the application has no check"
                };
                operation.status.log(
                    "verified",
                    format!(
                        "recovered until {:.0}; {check}",
                        copy.recovered_until.unwrap_or_default()
                    ),
                    ctx.app.now(),
                );
                operation.status.result = Some(json!(copy));

                Ok(Progress::Done)
            }
            VerifyStep::Record => {
                let command = Command::MarkVerified {
                    backup: stored::<DatabaseCopy>(operation)?
                        .backup
                        .unwrap_or_default(),
                };
                let done =
                    run_job::<()>(app, operation, (&unit, &unit.status.home), command).await?;

                Ok(done.map_or(Progress::Waiting, |()| Progress::Done))
            }
        }
    }

    async fn undo(ctx: &mut Context, params: &VerifyBackup, step: VerifyStep) -> ApiResult<()> {
        if step == VerifyStep::Restore {
            delete_everywhere(&ctx.app, &params.database, VERIFICATION_COPY, false).await?;
        }
        Ok(())
    }
}
