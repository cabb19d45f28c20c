//! The workflow `session`: a terminal, a forwarded port or a JVM's dump.

use dujiang_access::Action;
use dujiang_api::application::Application;
use dujiang_api::application::process::{ProcessSpec, TIMEOUT_S_DEFAULT};
use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::operation::Operation;
use dujiang_api::operation::session::{
    InstanceChoice, OpenSession, SessionPlace, SessionPurpose, SessionRequest,
};
use dujiang_api::protocol::report::InstanceReport;
use dujiang_control_core::Cluster;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_hosts::sessions;
use dujiang_types::version::Feature;
use dujiang_types::{Code, HostId};
use dujiang_workflow::{Progress, Step};
use serde::{Deserialize, Serialize};

use crate::admission::{check_not_service, zones};
use crate::commands::{Command, require_active};
use crate::exec::{STEPS, admit_access, check_command_line};

pub(crate) struct SessionWorkflow;

/// Where a session runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    host: HostId,
    /// The instance's number on the host; `None` for a new sandbox.
    number: Option<u16>,
}

impl Workflow for SessionWorkflow {
    type Params = OpenSession;
    type Step = ();
    type State = Option<Place>;

    const STEPS: &'static [Step<()>] = STEPS;
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ApplicationsExec);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &OpenSession,
    ) -> ApiResult<Admission> {
        ctx.cluster.check_feature(Feature::Sessions)?;
        let application = admit_access(ctx, caller, &params.application, params.timeout_s).await?;
        let name = application.name();
        if application.spec.image.is_some() {
            return Err(rejected(format!("{name} runs on Kubernetes; use kubectl")));
        }

        let description = match &params.purpose {
            SessionPurpose::Port(port) => {
                check_port(&ctx.cluster, &application, *port).await?;
                format!("forward port {port} of {name}")
            }
            SessionPurpose::Process { command, .. } => {
                check_not_service(&application)?;
                let line = check_command_line("params.purpose.process.command", command)?;
                format!("run {line} in {name}, with input that is not recorded")
            }
            SessionPurpose::Dump(kind) | SessionPurpose::SavedDump(kind) => {
                check_not_service(&application)?;
                format!("download the {} of a JVM of {name}", kind.as_str())
            }
        };

        choose_place(&ctx.cluster, &application, params)?;
        Ok(Admission::new(description))
    }

    async fn run(
        ctx: &mut Context,
        params: &OpenSession,
        (): (),
        operation: &mut Operation,
        state: &mut Option<Place>,
    ) -> ApiResult<Progress> {
        let application = require_active(&ctx.cluster, &params.application).await?;
        // The task starts only after its place is stored, so that another leader cannot choose a second place.
        let Some(Place { host, number }) = state else {
            *state = Some(choose_place(&ctx.cluster, &application, params)?);
            return Ok(Progress::Waiting);
        };

        let (first, port) = match &params.purpose {
            SessionPurpose::Port(port) => (None, Some(*port)),
            purpose => (Some(purpose.clone()), None),
        };
        let request = SessionRequest {
            application: params.application.clone(),
            application_uid: application.metadata.uid.clone(),
            place: match number {
                Some(number) => SessionPlace::Instance(format!("{}-{number}", application.id())),
                None => SessionPlace::New(Box::new(application.spec.template().with_command(&[]))),
            },
            first,
            port,
            timeout_s: params.timeout_s.unwrap_or(TIMEOUT_S_DEFAULT),
        };
        sessions::poll(&ctx.cluster, operation, host, request).await
    }
}

async fn check_port(cluster: &Cluster, application: &Application, port: u16) -> ApiResult<()> {
    let name = application.name();
    if zones(&cluster.cache.read().await?, &[application.id()]).zone_name(application.scope())
        != DEV_TEST
    {
        let detail =
            format!("{name} is not in the dev/test zone, so its ports cannot be forwarded");
        return Err(ApiError::new(Code::Forbidden, detail));
    }

    let Some(members) = &application.spec.members else {
        return Ok(());
    };
    let open = members
        .ports
        .values()
        .filter(|own| !own.peers_only)
        .map(|own| own.port);
    if open.clone().any(|own| own == port) {
        return Ok(());
    }
    let ports = dujiang_types::validation::join(open);
    Err(rejected(format!(
        "{name} serves applications only on the ports {ports}"
    )))
}

fn choose_place(
    cluster: &Cluster,
    application: &Application,
    params: &OpenSession,
) -> ApiResult<Place> {
    let name = application.name();
    if params.instance.is_none() && matches!(params.purpose, SessionPurpose::Process { .. }) {
        let command = Command {
            application,
            template: &application.spec.template(),
            process: &ProcessSpec::default(),
            is_logged: false,
        };
        let place = command
            .choose_host(cluster)
            .map(|host| Place { host, number: None });
        return place.ok_or_else(|| rejected(format!("no host of {name} is reporting")));
    }

    let hosts: Vec<&HostId> = application
        .status
        .placement
        .keys()
        .filter(|host| cluster.is_reporting(host))
        .collect();
    let observed = cluster.observed();
    let prefix = format!("{}-", application.id());
    let mut instances = Vec::new();
    for (host, agent) in observed
        .agents
        .iter()
        .filter(|(host, _)| hosts.contains(host))
    {
        for (instance, report) in &agent.report.instances {
            if let Some(number) = instance
                .strip_prefix(&prefix)
                .and_then(|number| number.parse().ok())
            {
                instances.push((host, number, report));
            }
        }
    }

    let choice = params.instance.clone().unwrap_or_default();
    choose_instance(&instances, &choice, &params.purpose).ok_or_else(|| {
        if matches!(params.purpose, SessionPurpose::SavedDump(_)) {
            return rejected(format!(
                "{name} has no saved dump; a host saves one when a JVM runs out of memory"
            ));
        }
        let running = instances.iter().filter(|(.., report)| report.pid.is_some());
        let names = dujiang_types::validation::join(
            running.map(|(host, number, _)| format!("{host}/{number}")),
        );
        rejected(format!(
            "{name} has no such running instance; it has [{names}]"
        ))
    })
}

/// Chooses the host with the newest saved dump, or else the running instance that serves best: a writer, a ready
/// instance, the newest revision, and a web instance before a worker.
fn choose_instance(
    instances: &[(&HostId, u16, &InstanceReport)],
    choice: &InstanceChoice,
    purpose: &SessionPurpose,
) -> Option<Place> {
    let matching = instances.iter().filter(|(host, number, _)| {
        choice.host.as_ref().is_none_or(|wanted| wanted == *host)
            && choice.number.is_none_or(|wanted| wanted == *number)
    });

    let (host, number, _) = if matches!(purpose, SessionPurpose::SavedDump(_)) {
        matching
            .filter(|(.., report)| report.dumped_at.is_some())
            .max_by_key(|(.., report)| report.dumped_at)?
    } else {
        matching
            .filter(|(.., report)| report.pid.is_some())
            .min_by_key(|(_, number, report)| {
                let is_writer = report
                    .member
                    .as_ref()
                    .is_some_and(|member| member.health.writer);
                (
                    !is_writer,
                    !report.ready,
                    std::cmp::Reverse(report.revision),
                    *number,
                )
            })?
    };
    Some(Place {
        host: (*host).clone(),
        number: Some(*number),
    })
}
