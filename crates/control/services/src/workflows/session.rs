//! The workflow `service-session`: an account for one session of a client, or an export.

use dujiang_access::Action;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::Operation;
use dujiang_api::operation::session::{
    ServiceAccess, SessionPlace, SessionPurpose, SessionRequest,
};
use dujiang_api::service::{OpenServiceSession, ServiceSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::deletion::require_live;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_hosts::sessions;
use dujiang_types::HostId;
use dujiang_workflow::{Progress, Step};

use super::task::{COPY_TIMEOUT_S, can_run_scripts};
use crate::observation::observe;

/// The most sessions of one service, each of which runs a script within a member's limits.
const CONCURRENT_MAX: usize = 4;
const CLIENT_TIMEOUT_S: u32 = 3_600;
const EXPORT_TIMEOUT_S: u32 = 6 * 3_600;

pub(super) struct SessionWorkflow;

impl Workflow for SessionWorkflow {
    type Params = OpenServiceSession;
    type Step = ();
    /// The host and the name of the member's instance.
    type State = Option<(HostId, String)>;

    const STEPS: &'static [Step<()>] = &[Step::new((), "run").timeout_s(COPY_TIMEOUT_S)];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        params: &OpenServiceSession,
    ) -> ApiResult<Admission> {
        let service = ctx
            .cluster
            .require::<ServiceSpec>(params.service.as_str())
            .await?;
        require_live(&service.metadata)?;
        let application = ctx.cluster.require::<ApplicationSpec>(service.id()).await?;
        script(&application, params.access)?;

        let name = service.name();
        let id = service.id().to_owned();
        let running = ctx.active(move |other| {
            other.spec.is::<OpenServiceSession>() && other.spec.target.name == id
        });
        if running.len() >= CONCURRENT_MAX {
            return Err(rejected(format!(
                "{name} has {CONCURRENT_MAX} unfinished commands; wait for one, or cancel it"
            )));
        }

        Ok(Admission::new(match params.access {
            ServiceAccess::Read => format!("read all data of {name} for up to an hour"),
            ServiceAccess::Write => format!("read and change all data of {name} for up to an hour"),
            ServiceAccess::Export => format!("download all data of {name}"),
        }))
    }

    async fn run(
        ctx: &mut Context,
        params: &OpenServiceSession,
        (): (),
        operation: &mut Operation,
        state: &mut Self::State,
    ) -> ApiResult<Progress> {
        let application = ctx
            .cluster
            .require::<ApplicationSpec>(params.service.as_str())
            .await?;
        // The task starts only after its place is stored, so that another leader cannot choose a second place.
        let Some((host, instance)) = state else {
            *state = Some(choose_member(&ctx.cluster, &application)?);
            return Ok(Progress::Waiting);
        };

        let is_export = params.access == ServiceAccess::Export;
        let mut ports = application
            .spec
            .members
            .iter()
            .flat_map(|members| members.ports.values());
        let request = SessionRequest {
            application: params.service.clone(),
            application_uid: application.metadata.uid.clone(),
            place: SessionPlace::Instance(instance.clone()),
            first: Some(SessionPurpose::Process {
                command: script(&application, params.access)?,
                terminal: false,
            }),
            port: ports
                .find(|port| !port.peers_only && !is_export)
                .map(|port| port.port),
            timeout_s: if is_export {
                EXPORT_TIMEOUT_S
            } else {
                CLIENT_TIMEOUT_S
            },
        };
        sessions::poll(&ctx.cluster, operation, host, request).await
    }
}

fn script(application: &Application, access: ServiceAccess) -> ApiResult<Vec<String>> {
    let members = application.spec.members.as_ref();
    let scripts = members.map_or_default(|members| members.scripts.clone());
    let (mut command, argument) = match access {
        ServiceAccess::Export => (scripts.export, None),
        ServiceAccess::Read => (scripts.session, Some("read")),
        ServiceAccess::Write => (scripts.session, Some("write")),
    };
    if command.is_empty() {
        let name = application.name();
        return Err(rejected(format!(
            "{name} has no script for this; for MariaDB, run `dujiang service update {name}`, and for another engine, use `dujiang port-forward`"
        )));
    }

    command.extend(argument.map(str::to_owned));
    Ok(command)
}

fn choose_member(cluster: &Cluster, application: &Application) -> ApiResult<(HostId, String)> {
    let members = observe(cluster, application);
    let mut ready = members
        .iter()
        .filter(|member| can_run_scripts(application, member));
    let place = ready.find_map(|member| {
        let number = application
            .status
            .instances_in(&member.placement.dc)
            .serving
            .first;
        Some((
            member.placement.host.clone()?,
            format!("{}-{number}", application.id()),
        ))
    });

    place.ok_or_else(|| {
        rejected(
            "no member can run the script; start the operation again once the service is ready",
        )
    })
}
