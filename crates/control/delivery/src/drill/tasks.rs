//! Starts and observes the host tasks of a recovery drill: the load, the outage and the check.

use dujiang_api::application::Application;
use dujiang_api::application::process::ProcessSpec;
use dujiang_api::operation::Operation;
use dujiang_api::operation::command::CommandOutput;
use dujiang_applications::commands::Command;
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_hosts::tasks;
use dujiang_release::drill::acknowledged_ids;
use dujiang_types::{AppId, HostId};
use serde_json::{Value, from_value};

use super::plan::Plan;

/// Seconds after which a host ends the outage by itself. This exceeds the time limits of all steps during the outage.
pub(super) const OUTAGE_S_MAX: u32 = 600;
pub(super) const CHECK_TIMEOUT_S: u32 = 120;
/// The load must outlast the outage. The drill normally stops the load much earlier.
const LOAD_TIMEOUT_S: u32 = OUTAGE_S_MAX + 120;
const QUOTED_BYTES_MAX: usize = 512;
/// The environment variable with the base URL at which the commands reach the application.
const ENV_URL: &str = "APPLICATION_URL";

/// A planned drill, during one attempt at a step.
pub(super) struct Drill<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) application: Application,
    pub(super) plan: Plan,
}

impl Drill<'_> {
    /// Starts or polls the load, and returns the IDs of the writes that it has acknowledged so far. `None` while the
    /// load's host does not report the load. Fails if the load has exited.
    pub(super) async fn poll_load(
        &self,
        operation: &mut Operation,
    ) -> ApiResult<Option<Vec<String>>> {
        let process = shell(&self.plan.commands.load, &[], LOAD_TIMEOUT_S);
        if let Some(output) = self
            .poll_command(operation, &process, &self.plan.load_host)
            .await?
        {
            let (code, tail) = summarize(&output);
            return Err(rejected(format!(
                "the load must run until the drill stops it, but exited with status {code}: {tail}"
            )));
        }

        match tasks::state_of(self.cluster, operation) {
            Some(TaskState::Running(progress)) if !progress.is_null() => {
                let output = from_value(progress).map_err(ApiError::internal)?;
                acknowledged_ids(&output).map(Some).map_err(rejected)
            }
            _ => Ok(None),
        }
    }

    /// Starts or polls the check of the writes `ids`, and returns whether the check has passed. Fails if the check has
    /// exited with another status than 0. The check's task replaces the load's task, which stops the load.
    pub(super) async fn poll_check(
        &self,
        operation: &mut Operation,
        ids: &[String],
    ) -> ApiResult<bool> {
        // A one-off command has no standard input, so the shell feeds its arguments to the check.
        let script = [r#"printf '%s\n' "$@" | ("#, &self.plan.commands.check, ")"].join("\n");
        let process = shell(&script, ids, CHECK_TIMEOUT_S);

        let output = self
            .poll_command(operation, &process, &self.plan.check_host)
            .await?;
        match output.as_ref().map(summarize) {
            None => Ok(false),
            Some((0, _)) => Ok(true),
            Some((code, tail)) => Err(rejected(format!(
                "the check exited with status {code}: {tail}"
            ))),
        }
    }

    async fn poll_command(
        &self,
        operation: &mut Operation,
        process: &ProcessSpec,
        host: &HostId,
    ) -> ApiResult<Option<CommandOutput>> {
        let name = AppId::new(self.application.name()).map_err(ApiError::internal)?;
        let variable = name.as_str().to_uppercase().replace('-', "_");

        let mut template = self.application.spec.template();
        template
            .env
            .insert(ENV_URL.to_owned(), format!("$(SERVICE_{variable}_URL)"));
        if !template.services.contains(&name) {
            template.services.push(name);
        }
        // A volume is mounted on one host at a time, and must be free to fail over.
        template.volume = None;

        let command = Command {
            application: &self.application,
            template: &template,
            process,
            is_logged: true,
        };
        command
            .poll(self.cluster, operation, &mut Some(host.clone()))
            .await
    }

    /// Starts or polls the outage. Returns the names of the killed processes if every host currently reports that the
    /// processes are down. Fails if a host has ended the outage, or has not killed all instances.
    pub(super) async fn poll_outage(
        &self,
        operation: &Operation,
    ) -> ApiResult<Option<Vec<String>>> {
        let work = Work::Outage {
            environment: self.application.scope().clone(),
            seconds: OUTAGE_S_MAX,
        };

        let mut all_killed = Vec::new();
        let mut is_confirmed = true;
        for (host, expected) in &self.plan.victims {
            match tasks::poll_part(
                self.cluster,
                operation,
                host.as_str(),
                "outage",
                host,
                work.clone(),
            )
            .await?
            {
                TaskState::Running(Value::Null) | TaskState::Blocked(_) => is_confirmed = false,
                TaskState::Running(progress) => {
                    let killed: Vec<String> = from_value(progress).map_err(ApiError::internal)?;
                    if let Some(name) = expected.iter().find(|name| !killed.contains(name)) {
                        return Err(rejected(format!(
                            "{name} was not running on {host}, and was not killed; run the drill again"
                        )));
                    }
                    all_killed.extend(killed);
                }
                TaskState::Succeeded(_) => return Err(expired()),
                TaskState::Failed(cause) => {
                    return Err(rejected(format!("the outage on {host} failed: {cause}")));
                }
            }
        }

        Ok(is_confirmed.then_some(all_killed))
    }
}

/// The error for an outage whose time was up before the check had passed.
pub(super) fn expired() -> ApiError {
    rejected("the outage ended before the check had passed; run the drill again")
}

fn shell(script: &str, arguments: &[String], timeout_s: u32) -> ProcessSpec {
    let mut command = ["sh", "-c", script, "sh"].map(str::to_owned).to_vec();
    command.extend_from_slice(arguments);

    ProcessSpec {
        command,
        timeout_s: Some(timeout_s),
        ..ProcessSpec::default()
    }
}

/// A finished command's exit status, and the end of its output. The output is untrusted and becomes part of a signed
/// report, so it is reduced to one line without control characters.
fn summarize(output: &CommandOutput) -> (i32, String) {
    let tail = output.tail(QUOTED_BYTES_MAX).trim();
    (
        output.exit_code.unwrap_or(1),
        tail.replace(char::is_control, " "),
    )
}
