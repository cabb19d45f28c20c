//! Provisions a floating address as a network forward of Incus, and a load balancer as one of OVN with health checks.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use dujiang_api::Object;
use dujiang_api::isolation::{EgressRule, Isolation};
use dujiang_apiserver::error::ApiResult;
use dujiang_iaas::Inventory;
use dujiang_iaas::frontend::Frontend;
use dujiang_iaas::kinds::{FloatingAddressSpec, LoadBalancerSpec, ProvisionState, ProvisionStatus};
use serde_json::{Value, json};

use super::context::{Context, Outcome, Progress};
use super::network::engine_name;
use crate::incus::{self, Error, text};

pub(super) async fn reconcile_address(
    ctx: &Context,
    address: &Object<FloatingAddressSpec>,
) -> ApiResult<Outcome> {
    let mut status = address.status.clone();
    let result = converge(ctx, address.into(), &mut status).await;
    ctx.record(address, status, result).await
}

pub(super) async fn reconcile_balancer(
    ctx: &Context,
    balancer: &Object<LoadBalancerSpec>,
) -> ApiResult<Outcome> {
    let mut status = balancer.status.clone();
    let result = converge(ctx, balancer.into(), &mut status).await;
    ctx.record(balancer, status, result).await
}

async fn converge(
    ctx: &Context,
    frontend: Frontend<'_>,
    status: &mut ProvisionStatus,
) -> incus::Result<Progress> {
    let incus = ctx.engine(&status.pool)?;
    let network = status
        .network
        .as_ref()
        .and_then(|id| ctx.inventory.networks.get(id));
    let is_purgeable = ctx.is_purgeable(frontend.metadata, status);
    let Some((network, address)) = network.zip(status.external_address) else {
        return if is_purgeable {
            Ok(Progress::Purged)
        } else {
            Err(Error::failed("its network does not exist"))
        };
    };

    let targets = frontend.targets(&ctx.inventory);
    let (plural, mut desired) = match (frontend.ports, targets.first()) {
        (Some(ports), _) => (
            "load-balancers",
            balancer_body(&ctx.inventory, frontend, ports),
        ),
        (None, Some(target)) => ("forwards", json!({"config": {"target_address": target}})),
        (None, None) => ("forwards", json!({"config": {}})),
    };
    let collection = format!("/networks/{}/{plural}", engine_name(&network.metadata));
    let path = format!("{collection}/{address}");

    if is_purgeable {
        incus.delete(&path).await?;
        status.targets.clear();
        status.healthy_targets.clear();
        if may_be_open_in_sandbox(ctx, address) {
            let reason = "waiting for every host to confirm that no application can connect to it";
            return Ok(Progress::Waiting(
                ProvisionState::Deleted,
                reason.to_owned(),
            ));
        }
        return Ok(Progress::Purged);
    }
    if network.status.provisioned.is_none() {
        return Ok(Progress::Waiting(
            ProvisionState::Pending,
            "waiting for its network".to_owned(),
        ));
    }

    status.healthy_targets.clear();
    desired["listen_address"] = json!(address);
    incus.apply(&collection, "listen_address", &desired).await?;
    status.provisioned = Some(status.requested);
    status.targets = targets;

    if !ctx.inventory.is_live(frontend.metadata) {
        return Ok(Progress::Ready(ProvisionState::Deleted));
    }
    if frontend.ports.is_some() && !status.targets.is_empty() {
        status.healthy_targets = healthy_targets(&incus.get(&format!("{path}/state")).await?);
    }

    Ok(match obstacle(frontend, status) {
        Some(reason) => Progress::Waiting(ProvisionState::Available, reason),
        None => Progress::Ready(ProvisionState::Available),
    })
}

/// A machine cannot tell the applications of a host apart, so an outdated sandbox would reach the address's next owner.
fn may_be_open_in_sandbox(ctx: &Context, address: Ipv4Addr) -> bool {
    let is_open =
        |egress: &BTreeSet<EgressRule>| egress.iter().any(|rule| rule.network.contains(&address));
    let cache = ctx.cluster.cache();
    if cache
        .applications
        .values()
        .any(|application| is_open(&application.status.flows.egress))
    {
        return true;
    }

    cache.hosts.iter().any(|(id, host)| {
        if !ctx.cluster.is_reporting(id) {
            return host.status.joined_at.is_some() && !host.spec.witness;
        }

        let observed = ctx.cluster.observed();
        observed.agents.get(id).is_some_and(|seen| {
            seen.report.instances.values().any(|instance| {
                matches!(&instance.isolation, Some(Isolation::Enforced { egress }) if is_open(egress))
            })
        })
    })
}

/// Why it cannot serve connections.
fn obstacle(frontend: Frontend<'_>, status: &ProvisionStatus) -> Option<String> {
    if status.targets.is_empty() {
        return Some("it has no machine to forward to; start one, or name another".to_owned());
    }

    let port = frontend.ports?.iter().find(|port| {
        let suffix = format!(":{port}");
        !status
            .healthy_targets
            .iter()
            .any(|target| target.ends_with(&suffix))
    })?;
    Some(format!("no machine accepts connections on port {port}"))
}

/// It spells out the empty fields, so that it equals what Incus returns.
fn balancer_body(inventory: &Inventory, frontend: Frontend<'_>, ports: &BTreeSet<u16>) -> Value {
    let machines = frontend.backends(inventory);
    let names: Vec<&str> = machines.iter().map(|machine| machine.name()).collect();
    let backends: Vec<Value> = machines
        .iter()
        .map(|machine| json!({"name": machine.name(), "target_address": machine.status.address, "target_port": "", "description": ""}))
        .collect();
    let ports: Vec<Value> = ports
        .iter()
        .filter(|_| !names.is_empty())
        .map(|port| json!({"protocol": "tcp", "listen_port": port.to_string(), "target_backend": names, "description": ""}))
        .collect();

    // In seconds. Three failed checks take a machine out.
    let config = json!({"healthcheck": "true", "healthcheck.interval": "2", "healthcheck.timeout": "2", "healthcheck.success_count": "1"});
    json!({"config": config, "backends": backends, "ports": ports})
}

fn healthy_targets(state: &Value) -> Vec<String> {
    let mut targets = Vec::new();
    for (_, backend) in state["backend_health"].as_object().into_iter().flatten() {
        for port in backend["ports"].as_array().into_iter().flatten() {
            if port["status"] == "online" {
                targets.push(format!("{}:{}", text(&backend["address"]), port["port"]));
            }
        }
    }

    targets
}
