//! Runs an operation's command on one of the application's hosts, at most once.

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::process::{ProcessSpec, TIMEOUT_S_DEFAULT, TIMEOUT_S_MAX};
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::Operation;
use dujiang_api::operation::command::{CommandOutput, CommandRequest};
use dujiang_api::unit::UnitSpec;
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_hosts::tasks;
use dujiang_types::{AppId, HostId};
use jiff::SignedDuration;

/// The timeout of a workflow step that runs a command, in seconds. The host enforces the command's own, shorter
/// timeout.
pub const STEP_TIMEOUT_S: u64 = TIMEOUT_S_MAX as u64 + 3_600;
/// How long a command may wait for a host and for its bindings, such as its database endpoint, before the operation
/// fails.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);

/// A command that an operation runs at most once on one of an application's hosts, with access to the application's
/// database and other services.
pub struct Command<'a> {
    /// The application whose bindings (database, cache and other endpoints) the command gets.
    pub application: &'a Application,
    /// The instance template that gives the command its code, environment variables and resource limits.
    pub template: &'a InstanceTemplate,
    /// The process definition that supplies the command line to run and its timeout.
    pub process: &'a ProcessSpec,
    /// Whether the command's output also goes to the application's log.
    pub is_logged: bool,
}

/// Reads the application `id`. Fails if the application does not exist, is suspended or is deleted.
pub async fn require_active(cluster: &Cluster, id: &AppId) -> ApiResult<Application> {
    let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
    if !application.is_active() {
        return Err(rejected(format!(
            "{} is not running; deploy it first",
            application.name()
        )));
    }

    Ok(application)
}

impl Command<'_> {
    /// Starts or polls the command, and returns its output once the command has exited, with any exit status.
    ///
    /// The caller stores `host` in the operation between calls. The task starts only after the host is stored, so that
    /// another leader cannot choose a second host. Fails with 409 if the command cannot start, times out or loses its
    /// host.
    pub async fn poll(
        &self,
        cluster: &Cluster,
        operation: &mut Operation,
        host: &mut Option<HostId>,
    ) -> ApiResult<Option<CommandOutput>> {
        let Some(chosen) = host.clone() else {
            *host = self.choose_host(cluster);
            return match host {
                Some(_) => Ok(None),
                None => wait_to_start(cluster, operation, "waiting for a host").map(|()| None),
            };
        };

        let work = Work::Command(Box::new(CommandRequest {
            application: AppId::new(self.application.id()).map_err(ApiError::internal)?,
            application_uid: self.application.metadata.uid.clone(),
            template: self.template.with_command(&self.process.command),
            timeout_s: self.process.timeout_s.unwrap_or(TIMEOUT_S_DEFAULT),
            is_logged: self.is_logged,
        }));

        match tasks::poll(cluster, operation, "command", &chosen, work).await? {
            TaskState::Succeeded(output) => serde_json::from_value(output).map(Some).map_err(ApiError::internal),
            TaskState::Failed(cause) => Err(rejected(format!("the command failed: {cause}"))),
            TaskState::Blocked(reason) if reason != tasks::UNREACHABLE => wait_to_start(cluster, operation, &reason).map(|()| None),
            TaskState::Blocked(_) if tasks::is_lost(cluster, &chosen) => Err(rejected(
                "the command's host is unreachable, so its outcome is unknown; check its effect before you repeat it".to_owned(),
            )),
            TaskState::Blocked(_) | TaskState::Running(_) => Ok(None),
        }
    }

    /// Chooses a reporting host of the application to run the command, preferably the host of a unit's primary. Returns
    /// `None` if none of the application's hosts is reporting.
    pub(crate) fn choose_host(&self, cluster: &Cluster) -> Option<HostId> {
        let cache = cluster.unguarded_snapshot();
        let key = self.application.key();
        let home = cache
            .referring::<UnitSpec>(&key)
            .find_map(|unit| unit.status.host_in(&unit.status.home));

        let singleton_host = self.application.status.singleton_host();
        let hosts = self.application.status.placement.keys();
        hosts
            .filter(|host| cluster.is_reporting(host))
            .filter(|host| {
                self.template.volume.is_none() || self.application.status.mounts_on(host)
            })
            // The singletons' host has their cache, and follows the primary.
            .min_by_key(|host| (Some(*host) != singleton_host, Some(*host) != home))
            .cloned()
    }
}

/// Records in the operation's log why its command has not started yet, once for each distinct `reason`. Fails when the
/// step has waited longer than [`START_TIMEOUT`].
fn wait_to_start(cluster: &Cluster, operation: &mut Operation, reason: &str) -> ApiResult<()> {
    let status = &mut operation.status;
    if status
        .step
        .as_ref()
        .is_some_and(|step| step.since + START_TIMEOUT < cluster.now())
    {
        return Err(rejected(format!(
            "the command has not started: it is still {reason}"
        )));
    }

    if status.events.iter().all(|event| event.reason != reason) {
        status.log("waiting", reason, cluster.now());
    }
    Ok(())
}

/// Refuses a command with a literal password in the parameter `field`, because an operation's parameters are readable.
pub fn check_no_secret(field: &str, command: &[String]) -> ApiResult<()> {
    if dujiang_access::command_line::contains_secret(command) {
        return Err(ApiError::invalid(format!(
            "{field}: contains a password or token, which the operation would store in plain text; store the value with `dujiang secret set`, map it in `env` as `VARIABLE: $(secret.KEY)`, and write `$VARIABLE` in a script of `sh -c`"
        )));
    }
    Ok(())
}
