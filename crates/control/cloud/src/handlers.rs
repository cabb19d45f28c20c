//! HTTP handlers for commands in machines, flow checks and the engine certificate.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Extension, Path, Query, State};
use dujiang_access::Action;
use dujiang_api::{Kind as _, Object};
use dujiang_control_core::body::Json;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_control_core::scopes::RequestScope;
use dujiang_control_core::{Cluster, authz};
use dujiang_iaas::flow::FlowVerdict;
use dujiang_iaas::kinds::{Endpoint, FlowRuleSpec, MachineSpec, Protocol, ProvisionState};
use dujiang_iaas::requests::{ExecRequest, ExecResponse};
use dujiang_service::routes;
use dujiang_types::keys::KeyName;
use dujiang_types::{Code, Scope};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

use crate::flow_check;
use crate::incus::{self, Incus, text};
use crate::inventory::inventory;

/// How long a request waits for its command; less than the server's request timeout.
const EXEC_TIMEOUT: Duration = Duration::from_secs(15);
const OUTPUT_BYTES_MAX: usize = 1 << 20;

pub(crate) fn routes(routes: &mut Routes) {
    routes.add(Action::MachinesExec, routes!(exec));
    routes.add_filtered(Action::ResourcesRead, routes!(check_flow));
    routes.add(Action::DiscoveryRead, routes!(engine_certificate));
}

/// Runs a command in a machine and waits up to 15 seconds for it.
#[utoipa::path(post, path = "/v1/machines/{name}/exec", tag = "cloud", params(("name" = String, Path,)),
    request_body = ExecRequest, responses((status = 200, body = ExecResponse)))]
async fn exec(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
    Json(request): Json<ExecRequest>,
) -> ApiResult<axum::Json<ExecResponse>> {
    if request.command.is_empty() {
        return Err(ApiError::invalid("command: must not be empty"));
    }

    let (_, incus) = running_machine(&cluster, &name).await?;

    // The task outlives a timeout, so that it still deletes the output from the host.
    let task = tokio::spawn(async move { run_command(&incus, &name, &request.command).await });
    let Ok(result) = tokio::time::timeout(EXEC_TIMEOUT, task).await else {
        let detail = format!(
            "the command is still running after {} s; use SSH for long commands",
            EXEC_TIMEOUT.as_secs()
        );
        return Err(ApiError::new(Code::OutcomeUnknown, detail));
    };

    Ok(axum::Json(result.map_err(ApiError::internal)??))
}

/// Returns the named machine and a client for its Incus. Fails if the machine is not running.
pub(crate) async fn running_machine(
    cluster: &Cluster,
    name: &str,
) -> ApiResult<(Object<MachineSpec>, Incus)> {
    let machine = cluster.require::<MachineSpec>(name).await?;
    if machine.status.state != ProvisionState::Running {
        return Err(ApiError::new(
            Code::Rejected,
            format!("{name} is not running; see `dujiang describe machine {name}`"),
        ));
    }

    let incus = Incus::of_pool(cluster, &machine.status.pool).await?;
    Ok((machine, incus))
}

async fn run_command(incus: &Incus, name: &str, command: &[String]) -> incus::Result<ExecResponse> {
    let body = json!({"command": command, "record-output": true});
    let id = incus
        .start(Method::POST, &format!("/instances/{name}/exec"), &body)
        .await?
        .unwrap_or_default();
    let operation = loop {
        if let Some(operation) = incus.poll(&id).await? {
            break operation;
        }
    };

    // Incus also marks the operation as failed if the exit status is 126 or 127.
    let Some(exit_code) = operation["metadata"]["return"].as_i64() else {
        return Err(incus::Error::failed(text(&operation["err"])));
    };

    let output = &operation["metadata"]["output"];
    Ok(ExecResponse {
        exit_code,
        stdout: take_output(incus, &output["1"]).await?,
        stderr: take_output(incus, &output["2"]).await?,
    })
}

/// Returns up to [`OUTPUT_BYTES_MAX`] of a command's stdout or stderr, which Incus has saved in the file at `url`, and
/// deletes that file. Returns an empty string if there is no such URL.
async fn take_output(incus: &Incus, url: &Value) -> incus::Result<String> {
    let Some(path) = text(url).strip_prefix("/1.0") else {
        return Ok(String::new());
    };

    let response = incus
        .request(Method::GET, path)
        .timeout(EXEC_TIMEOUT)
        .send()
        .await?
        .error_for_status()?;
    let output = dujiang_pki::read_limited(response, OUTPUT_BYTES_MAX).await?;

    incus.delete(path).await?;
    Ok(String::from_utf8_lossy(&output.bytes).into_owned())
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct FlowQuery {
    /// The source: the scope of an environment, or `[SCOPE/]NAME` of a machine or external system.
    from: String,
    /// The destination of the connection, in the same form as `from`.
    to: String,
    /// The destination port of the connection to check.
    port: u16,
    /// The transport protocol of the connection to check: `tcp`, the default, or `udp`.
    #[serde(default)]
    #[param(inline)]
    protocol: Protocol,
}

/// Explains whether the flow policy allows a connection, and whether that verdict is enforced. The caller must be able
/// to read both ends.
#[utoipa::path(get, path = "/v1/flows/check", tag = "cloud", params(FlowQuery), responses((status = 200, body = FlowVerdict)))]
async fn check_flow(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Extension(RequestScope(scope)): Extension<RequestScope>,
    Query(query): Query<FlowQuery>,
) -> ApiResult<axum::Json<FlowVerdict>> {
    let FlowQuery {
        from,
        to,
        port,
        protocol,
    } = &query;

    // The request's scope only resolves names: one end usually lies outside it.
    let visibility = authz::visibility(&cluster, &caller, FlowRuleSpec::PLURAL).await?;
    let base = scope.unwrap_or_else(Scope::built_in);
    let parse = |field: &str, text: &str| match Endpoint::parse(&base, text) {
        Some(endpoint) if visibility.includes(&endpoint.environment) => Ok(endpoint),
        Some(endpoint) => Err(ApiError::new(
            Code::Forbidden,
            format!("{endpoint} is outside your scopes"),
        )),
        None => Err(ApiError::invalid(format!("{field}: {}", Endpoint::SYNTAX))),
    };
    let from = parse("from", from)?;
    let to = parse("to", to)?;

    let inventory = inventory(&cluster).await?;
    flow_check::check(&cluster, &inventory, &from, &to, *protocol, *port)
        .await
        .map(axum::Json)
}

/// Returns the client certificate, in PEM, that a pool's Incus must trust.
#[utoipa::path(get, path = "/v1/engine-certificate", tag = "cloud", responses((status = 200, body = String)))]
async fn engine_certificate(State(cluster): State<Arc<Cluster>>) -> String {
    let keys = cluster.public_keys();
    keys.active(KeyName::EngineClient).public.clone()
}
