//! The `backup` workflow: backs up a unit's primary outside its schedule.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::Phase;
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::{Admission, Context, Execution, Workflow};
use dujiang_database::command::Command;
use dujiang_database::operation::BackupDatabase;
use dujiang_database::series::BackupSet;
use dujiang_workflow::{Progress, Step};
use serde_json::json;

use super::steps::{COPY_TIMEOUT_S, require_repository, wait};
use crate::agents::{self, Poll, rejected};

pub(super) struct BackupWorkflow;

impl Workflow for BackupWorkflow {
    type Params = BackupDatabase;
    type Step = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "backup").timeout_s(COPY_TIMEOUT_S)];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(ctx: &mut Context, _: &Caller, params: &BackupDatabase) -> ApiResult<Admission> {
        require_repository(&ctx.app, &params.database).await?;
        Ok(Admission::harmless(format!("back up {}", params.database)))
    }

    /// After a move or failover, the backup starts over on the new primary.
    async fn run(
        ctx: &mut Context,
        params: &BackupDatabase,
        (): (),
        operation: &mut Operation,
    ) -> ApiResult<Progress> {
        let unit = require_repository(&ctx.app, &params.database).await?;
        if unit.status.phase != Phase::Serving {
            return Ok(wait(
                operation,
                format!("{} is not serving", params.database),
                ctx.app.now(),
            ));
        }

        let command = Command::Backup { full: params.full };
        let label = format!("epoch {}", unit.status.epoch);
        let backup: BackupSet = match agents::poll(
            &ctx.app,
            operation,
            &label,
            (&unit, &unit.status.home),
            command,
        )
        .await
        {
            Ok(Poll::Done(backup)) => backup,
            Ok(Poll::Running) => return Ok(Progress::Waiting),
            Ok(Poll::Unreachable(cause)) => return Ok(wait(operation, cause, ctx.app.now())),
            Err(error) => {
                // A cutover that has begun meanwhile explains the failure, and the next attempt sees it.
                let cache = ctx.app.cache();
                let has_changed = cache
                    .units
                    .get(&params.database)
                    .is_some_and(|cached| cached.metadata.revision > unit.metadata.revision);
                return if has_changed {
                    Ok(Progress::Waiting)
                } else {
                    Err(error)
                };
            }
        };

        if backup.has_checksum_errors {
            return Err(rejected(format!(
                "backup {} contains damaged pages",
                backup.label
            )));
        }

        let reason = format!("backup {} and its WAL are in the repository", backup.label);
        operation.status.log("completed", reason, ctx.app.now());
        operation.status.result = Some(json!(backup));
        Ok(Progress::Done)
    }
}
