//! Injects a drill's fault through the agents, for a drill that does not run on the platform's own machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use dujiang_access::Action;
use dujiang_api::datacenter::DataCenter;
use dujiang_api::operation::drill::{Drill, DrillTarget, HostFault};
use dujiang_api::operation::{OperationSpec, OperationState};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::transaction;
use dujiang_control_core::caller::OperatorCertificate;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_hosts::tasks;
use dujiang_service::routes;
use dujiang_types::{Code, HostId, UnitId};

/// The label that marks a drill operation whose fault was already injected. One approval allows only one injection.
const INJECTED: &str = "fault-injected";
const INJECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The extra seconds for which a drill keeps a region powered off, because the region must stay down while the recovery
/// awaits approval. This limit matters only if the drill never ends the outage itself.
const REGION_RECOVERY_SECONDS: u32 = 20 * 60;

pub(crate) fn routes(routes: &mut Routes) {
    routes.add(Action::OperationsCreate, routes!(inject, heal));
}

/// Injects the fault of a running drill, at most once. Requires an operator certificate.
///
/// A drill of a unit kills the unit's primary PostgreSQL server once. A drill of a data center or a region simulates a
/// power failure, which ends by itself after the drill's `seconds`, plus 20 minutes for a region. Neither fault needs a
/// second call to end it.
#[utoipa::path(post, path = "/v1/operations/{name}/fault", tag = "operations", params(("name" = String, Path,)),
    responses((status = 204), (status = 409, description = "Not a running drill, already injected, or an agent failed")))]
async fn inject(
    State(cluster): State<Arc<Cluster>>,
    _: OperatorCertificate,
    Path(name): Path<String>,
) -> ApiResult<StatusCode> {
    let rejected = |detail: String| ApiError::new(Code::Rejected, detail);
    let (operation, fault, hosts) = transaction(|| async {
        let mut operation = cluster.require::<OperationSpec>(&name).await?;
        let is_running =
            operation.status.state == OperationState::Running && operation.status.abort.is_none();
        let drill = operation
            .spec
            .parse::<Drill>()
            .filter(|drill| is_running && drill.moves.is_none());

        let drill =
            drill.ok_or_else(|| rejected(format!("{name} is not a running drill with a fault")))?;
        if operation
            .metadata
            .labels
            .insert(INJECTED.to_owned(), "true".to_owned())
            .is_some()
        {
            return Err(rejected(format!(
                "the fault of {name} was already injected"
            )));
        }

        let (fault, hosts) = targets(&cluster, &name, &drill)
            .ok_or_else(|| rejected(format!("{} has no host", drill.object)))?;
        ApiResult::Ok((cluster.save(operation).await?, fault, hosts))
    })
    .await?;

    let task = tasks::assign(
        &cluster,
        &operation,
        INJECTED,
        hosts.clone(),
        Work::Fault(fault),
    )
    .await?;
    let task = task.ok_or_else(|| {
        rejected(format!(
            "{name} has changed, so nothing was injected; start another drill"
        ))
    })?;

    for host in &hosts {
        let cause = match tasks::wait(&cluster, host, &task, INJECTION_TIMEOUT).await {
            TaskState::Succeeded(_) => continue,
            TaskState::Blocked(cause) | TaskState::Failed(cause) => cause,
            TaskState::Running(_) => "the agent has not confirmed it".to_owned(),
        };

        // Withdraw the task, or a host that reconnects later would inject the fault while no drill is watching.
        tasks::withdraw(&cluster, &operation).await?;
        return Err(rejected(format!(
            "cannot inject the fault on {host}: {cause}"
        )));
    }

    Ok(StatusCode::NO_CONTENT)
}

/// Ends a drill's simulated power failure now, before it would end by itself. Requires an operator certificate.
#[utoipa::path(delete, path = "/v1/operations/{name}/fault", tag = "operations", operation_id = "heal_fault",
    params(("name" = String, Path,)), responses((status = 204), (status = 409, description = "Not a drill")))]
async fn heal(
    State(cluster): State<Arc<Cluster>>,
    _: OperatorCertificate,
    Path(name): Path<String>,
) -> ApiResult<StatusCode> {
    let operation = cluster.require::<OperationSpec>(&name).await?;
    if !operation.spec.is::<Drill>() {
        return Err(ApiError::new(
            Code::Rejected,
            format!("{name} is not a drill"),
        ));
    }

    tasks::withdraw(&cluster, &operation).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn targets(
    cluster: &Cluster,
    operation: &str,
    drill: &Drill,
) -> Option<(HostFault, BTreeSet<HostId>)> {
    let cache = cluster.unguarded_snapshot();
    if drill.kind == DrillTarget::Unit {
        let unit = UnitId::new(&drill.object).ok()?;
        let status = &cache.units.get(&unit)?.status;
        let host = status.host_in(&status.home)?.clone();
        return Some((HostFault::KillPostmaster { unit }, [host].into()));
    }

    let is_region = drill.kind == DrillTarget::Region;
    let is_target = |dc: &DataCenter| {
        drill.object
            == if is_region {
                dc.spec.region.as_str()
            } else {
                dc.id()
            }
    };
    let running = cache.hosts.iter().filter(|(name, host)| {
        cache.datacenters.get(&host.spec.dc).is_some_and(is_target) && cluster.is_reporting(name)
    });
    let hosts: BTreeSet<HostId> = running.map(|(name, _)| name.clone()).collect();
    let fault = HostFault::PowerOff {
        operation: operation.to_owned(),
        seconds: drill.seconds
            + if is_region {
                REGION_RECOVERY_SECONDS
            } else {
                0
            },
    };

    (!hosts.is_empty()).then_some((fault, hosts))
}
