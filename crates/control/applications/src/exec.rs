//! The workflows `exec` and `scheduled-run`, and the endpoints for the requester of an `exec`.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use dujiang_access::Action;
use dujiang_api::application::process::{ProcessSpec, TIMEOUT_S_MAX};
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::command::{
    CommandOutput, CommandResult, ExecCommand, RecoveryDrill, RunScheduled,
};
use dujiang_api::operation::session::OpenSession;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_assignment::TaskState;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::transaction;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow, state_of};
use dujiang_control_core::router::Routes;
use dujiang_hosts::tasks;
use dujiang_service::routes;
use dujiang_types::{AppId, Code};
use dujiang_workflow::{Progress, Step};
use serde_json::from_value;

use crate::admission::{check_command, check_not_service};
use crate::commands::{Command, STEP_TIMEOUT_S, require_active};
use crate::keys::ApplicationCredentials;

/// The maximum number of unfinished `exec` commands and sessions per application. A limit is needed because commands do not count
/// toward the quota.
const CONCURRENT_MAX: usize = 4;
/// The maximum size of an `exec` command line, including quotes and escapes. For a much larger request, the audit log
/// would keep only a digest.
const COMMAND_BYTES_MAX: usize = 4 << 10;
pub(crate) const STEPS: &[Step<()>] = &[Step::new((), "run").timeout_s(STEP_TIMEOUT_S)];

pub(crate) fn routes(all: &mut Routes) {
    all.add(Action::ApplicationsExec, routes!(get_command_output));
    all.add(Action::ApplicationsExec, routes!(cancel_command));
}

/// Checks the command in the parameter `field`, and returns it as text for approvers.
pub(crate) fn check_command_line(field: &str, command: &[String]) -> ApiResult<String> {
    let line = format!("{command:?}");
    if command.first().is_none_or(String::is_empty)
        || line.len() > COMMAND_BYTES_MAX
        || command.concat().contains('\0')
    {
        return Err(ApiError::invalid(format!(
            "{field}: must name a program, in at most 4 KiB and without NUL"
        )));
    }
    crate::commands::check_no_secret(field, command).map(|()| line)
}

/// Checks that the caller may start one more command or session in the application `id`, and returns the application.
pub(crate) async fn admit_access(
    ctx: &mut Context,
    caller: &Caller,
    id: &AppId,
    timeout_s: Option<u32>,
) -> ApiResult<Application> {
    if !(1..=TIMEOUT_S_MAX).contains(&timeout_s.unwrap_or(1)) {
        return Err(ApiError::invalid(format!(
            "params.timeout_s: must be between 1 and {TIMEOUT_S_MAX}"
        )));
    }

    let application = require_active(&ctx.cluster, id).await?;
    let name = application.name();
    if !application.spec.workload().has_bindings() {
        return Err(rejected(format!(
            "{name} is built on the SDK, and has no bindings for other programs"
        )));
    }
    if !caller.has_certificate() && !ctx.is_approval {
        check_command(&application.spec)?;
    }

    let id = id.to_string();
    let running = ctx.active(move |other| {
        (other.spec.is::<ExecCommand>() || other.spec.is::<OpenSession>())
            && other.spec.target.name == id
    });
    if running.len() >= CONCURRENT_MAX {
        return Err(rejected(format!(
            "{name} has {CONCURRENT_MAX} unfinished commands; wait for one, or cancel it"
        )));
    }
    Ok(application)
}

pub(crate) struct ExecWorkflow;

impl Workflow for ExecWorkflow {
    type Params = ExecCommand;
    type Step = ();
    type State = CommandResult;

    const STEPS: &'static [Step<()>] = STEPS;
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ApplicationsExec);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &ExecCommand,
    ) -> ApiResult<Admission> {
        let line = check_command_line("params.command", &params.command)?;
        let application = admit_access(ctx, caller, &params.application, params.timeout_s).await?;
        check_not_service(&application)?;

        let name = application.name();
        Ok(Admission::new(format!(
            "run {line} with the bindings of {name}"
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &ExecCommand,
        (): (),
        operation: &mut Operation,
        result: &mut CommandResult,
    ) -> ApiResult<Progress> {
        let application = require_active(&ctx.cluster, &params.application).await?;
        let process = ProcessSpec {
            command: params.command.clone(),
            timeout_s: params.timeout_s,
            ..ProcessSpec::default()
        };

        advance(&ctx.cluster, &application, &process, operation, result).await
    }
}

pub(crate) struct ScheduledRunWorkflow;

impl Workflow for ScheduledRunWorkflow {
    type Params = RunScheduled;
    type Step = ();
    type State = CommandResult;

    const STEPS: &'static [Step<()>] = STEPS;
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    async fn admit(_: &mut Context, _: &Caller, params: &RunScheduled) -> ApiResult<Admission> {
        Ok(Admission::new(format!("run {}", params.process)))
    }

    async fn run(
        ctx: &mut Context,
        params: &RunScheduled,
        (): (),
        operation: &mut Operation,
        result: &mut CommandResult,
    ) -> ApiResult<Progress> {
        let application = require_active(&ctx.cluster, &params.application).await?;
        let process = application
            .spec
            .processes
            .get(&params.process)
            .ok_or_else(|| rejected(format!("the process {} was removed", params.process)))?;

        advance(&ctx.cluster, &application, process, operation, result).await
    }
}

async fn advance(
    cluster: &Cluster,
    application: &Application,
    process: &ProcessSpec,
    operation: &mut Operation,
    result: &mut CommandResult,
) -> ApiResult<Progress> {
    let command = Command {
        application,
        template: &application.spec.template(),
        process,
        is_logged: operation.spec.is::<RunScheduled>(),
    };
    result.output = command.poll(cluster, operation, &mut result.host).await?;

    let mut progress = Progress::Waiting;
    if let Some(output) = &mut result.output {
        output.text = if command.is_logged {
            String::new()
        } else {
            // No secret can have the operation's key as its name, so the text cannot be decrypted as one.
            let key = ApplicationCredentials::of(cluster).application_keys(&application.metadata);
            key.active()
                .encrypt(&operation.key(), &output.text)
                .map_err(ApiError::internal)?
        };

        let code = output.exit_code.unwrap_or(1);
        let reason = format!("the command exited with status {code}");
        if code == 0 {
            operation.status.log("completed", reason, cluster.now());
            progress = Progress::Done;
        } else {
            // An error would discard the result.
            operation
                .status
                .finish(OperationState::Failed, "failed", reason, cluster.now());
        }
    }

    Ok(progress)
}

/// Returns the output so far of a command that the caller has requested.
#[utoipa::path(get, path = "/v1/applications/{name}/operations/{id}/output", tag = "operations",
    params(("name" = String, Path), ("id" = String, Path)), responses((status = 200, body = CommandOutput)))]
async fn get_command_output(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
) -> ApiResult<Json<CommandOutput>> {
    let application = cluster.require::<ApplicationSpec>(&name).await?;
    let operation = own_command(&cluster, &caller, &name, &id).await?;

    if let Some(mut output) = state_of::<CommandResult>(&operation)?.output {
        let key = ApplicationCredentials::of(&cluster).application_keys(&application.metadata);
        output.text = key
            .decrypt(&operation.key(), &output.text)
            .ok_or_else(|| ApiError::not_found("Operation", &id))?;
        return Ok(Json(output));
    }

    Ok(Json(match tasks::state_of(&cluster, &operation) {
        Some(TaskState::Running(output)) => from_value(output).unwrap_or_default(),
        _ => CommandOutput::default(),
    }))
}

/// Stops a command that the caller has requested, within the application's grace period. Also cancels the
/// application's recovery drill, even if another user has requested the drill.
#[utoipa::path(post, path = "/v1/applications/{name}/operations/{id}/cancel", tag = "operations",
    params(("name" = String, Path), ("id" = String, Path)), responses((status = 200, body = Operation)))]
async fn cancel_command(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
) -> ApiResult<Json<Operation>> {
    transaction(|| async {
        let mut operation = match cluster.resources.get::<OperationSpec>(&id).await? {
            Some(drill) if drill.spec.is::<RecoveryDrill>() && drill.spec.target.name == name => {
                drill
            }
            _ => own_command(&cluster, &caller, &name, &id).await?,
        };
        dujiang_workflow::cancel(&mut operation, &caller.name, cluster.now())?;
        cluster.save(operation).await.map(Json)
    })
    .await
}

/// Returns the operation `id` if it is an `exec` command that the caller has requested in `application`. Other callers
/// are refused, because an approval covers only the requester.
async fn own_command(
    cluster: &Cluster,
    caller: &Caller,
    application: &str,
    id: &str,
) -> ApiResult<Operation> {
    let operation = cluster.resources.get::<OperationSpec>(id).await?;
    let operation = operation
        .filter(|operation| {
            let spec = &operation.spec;
            (spec.is::<ExecCommand>() || spec.is::<OpenSession>())
                && spec.target.name == application
        })
        .ok_or_else(|| ApiError::not_found("Operation", id))?;

    if !caller.is_requester_of(cluster, &operation) {
        return Err(ApiError::new(
            Code::Forbidden,
            "only the user who requested a command can attach to it",
        ));
    }
    Ok(operation)
}
