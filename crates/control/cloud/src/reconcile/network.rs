//! Provisions a network as an OVN network of Incus, and checks the health of external systems.

use std::time::Duration;

use dujiang_api::{ConditionStatus, Object};
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::flow;
use dujiang_iaas::frontend::Frontend;
use dujiang_iaas::inventory::within;
use dujiang_iaas::kinds::{
    DNS_DOMAIN, ExternalSystemSpec, NetworkSpec, PoolSpec, PoolStatus, ProvisionState,
    ProvisionStatus, network_of, set_ready,
};
use dujiang_types::ObjectMeta;
use ipnet::Ipv4Net;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::context::{Context, Outcome, Progress, UID_KEY};
use super::{chassis, perimeter};
use crate::incus::{self, Error, Incus, differs, text};

/// The Incus configuration key for the router's address on the uplink, which is also the NAT address. If the key were
/// unset, Incus would choose the address.
pub(super) const ROUTER_ADDRESS_KEY: &str = "volatile.network.ipv4.address";
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// The name of a network, or of a machine's ACL, in Incus: `dj` and 13 characters of the UID. Incus limits network
/// names to 15 characters.
pub(super) fn engine_name(metadata: &ObjectMeta) -> String {
    let uid = metadata.uid.chars().filter(char::is_ascii_alphanumeric);
    "dj".chars().chain(uid.take(13)).collect()
}

/// Records the gateway and the name servers of a pool's uplink. Fails if the pool's addresses would be unreachable on it.
pub(super) async fn observe_uplink(
    incus: &Incus,
    spec: &PoolSpec,
    status: &mut PoolStatus,
) -> incus::Result<()> {
    let name = &spec.incus.uplink;
    let uplink = incus
        .find(&format!("/networks/{name}"))
        .await?
        .unwrap_or_default();
    let config = &uplink["config"];
    let Ok(gateway) = text(&config["ipv4.gateway"]).parse::<Ipv4Net>() else {
        return Err(Error::failed(format!(
            "Incus has no physical network {name} with ipv4.gateway; create the uplink"
        )));
    };

    let range = spec.address_range.net();
    let is_routed = text(&config["ipv4.routes"])
        .split(',')
        .filter_map(|route| route.trim().parse::<Ipv4Net>().ok())
        .any(|route| route.contains(&range));
    if !is_routed || !gateway.contains(&range) || range.contains(&gateway.addr()) {
        return Err(Error::failed(format!(
            "{range} must lie in the subnet and the ipv4.routes of the uplink {name}, and exclude its gateway {gateway}"
        )));
    }

    status.gateway = Some(gateway);
    status.name_servers = match text(&config["dns.nameservers"]) {
        "" => vec![gateway.addr()],
        servers => servers
            .split(',')
            .filter_map(|server| server.trim().parse().ok())
            .collect(),
    };
    Ok(())
}

pub(super) async fn reconcile(ctx: &Context, network: &Object<NetworkSpec>) -> ApiResult<Outcome> {
    let mut status = network.status.clone();
    let result = converge(ctx, network, &mut status).await;
    ctx.record(network, status, result).await
}

async fn converge(
    ctx: &Context,
    network: &Object<NetworkSpec>,
    status: &mut ProvisionStatus,
) -> incus::Result<Progress> {
    let incus = ctx.engine(&status.pool)?;
    let name = engine_name(&network.metadata);
    let path = format!("/networks/{name}");
    let is_removable = network.metadata.deleted_at.is_some() || ctx.is_expired(&network.metadata);
    if is_removable && !is_used(ctx, network) {
        incus.delete(&path).await?;
        Box::pin(perimeter::delete(&incus, &name)).await?;
        return Ok(Progress::Purged);
    }

    let (subnet, external) = addresses(ctx, status)?;
    let config = config(&incus, network, subnet);
    match incus.find(&path).await? {
        Some(actual) if actual["status"] == "Created" => {
            if differs(&actual["config"], &config) {
                incus
                    .run(Method::PATCH, &path, &json!({"config": config}))
                    .await?;
            }
        }
        // A creation that has failed cannot be resumed.
        failed => {
            if failed.is_some() {
                incus.delete(&path).await?;
            }

            let body = json!({"name": name, "type": "ovn", "description": network.path(), "config": config});
            incus.run(Method::POST, "/networks", &body).await?;
        }
    }

    // Machines wait for `provisioned`, so none starts without these rules.
    Box::pin(perimeter::apply(&incus, &name, subnet, external)).await?;
    status.provisioned = Some(status.requested);

    let pool = &ctx.pool(&status.pool)?.status;
    if ctx.inventory.is_live(&network.metadata)
        && !Box::pin(chassis::has_live_gateway(&incus, pool, external)).await?
    {
        let reason = "no responding host is its gateway to other networks; if a host is lost, an operator must fence it";
        return Ok(Progress::Waiting(
            ProvisionState::Pending,
            reason.to_owned(),
        ));
    }

    Ok(Progress::Ready(ProvisionState::Available))
}

/// A network's subnet, and its router's external address with the prefix length of the uplink.
pub(super) fn addresses(
    ctx: &Context,
    status: &ProvisionStatus,
) -> incus::Result<(Ipv4Net, Ipv4Net)> {
    let uplink = ctx.pool(&status.pool)?.status.gateway;
    let external = status
        .external_address
        .zip(uplink)
        .and_then(|(address, uplink)| Ipv4Net::new(address, uplink.prefix_len()).ok());

    flow::address_of(status)
        .zip(external)
        .ok_or_else(|| Error::failed("the network has no subnet"))
}

fn is_used(ctx: &Context, network: &Object<NetworkSpec>) -> bool {
    within(&ctx.inventory.machines, network.scope())
        .any(|machine| network_of(machine) == network.id())
        || Frontend::all(&ctx.inventory, network.scope())
            .iter()
            .any(|frontend| frontend.is_in(network.id()))
}

fn config(incus: &Incus, network: &Object<NetworkSpec>, subnet: Ipv4Net) -> Value {
    json!({
        UID_KEY: network.metadata.uid,
        "network": incus.spec.uplink,
        "ipv4.address": format!("{}/{}", flow::gateway(subnet), subnet.prefix_len()),
        "ipv4.nat": "true",
        ROUTER_ADDRESS_KEY: network.status.external_address,
        "ipv6.address": "none",
        "dns.domain": DNS_DOMAIN,
    })
}

pub(super) async fn check_health(
    ctx: &Context,
    system: &Object<ExternalSystemSpec>,
) -> ApiResult<Outcome> {
    let ExternalSystemSpec {
        address,
        health_port,
        ..
    } = system.spec;
    let (ready, result) = match tokio::time::timeout(
        HEALTH_TIMEOUT,
        TcpStream::connect((address, health_port)),
    )
    .await
    {
        _ if flow::is_suspended(&ctx.inventory, &system.spec) => {
            (ConditionStatus::False, flow::SUSPENDED.to_owned())
        }
        Ok(Ok(_)) => (ConditionStatus::True, "accepts connections".to_owned()),
        Ok(Err(error)) => (ConditionStatus::False, error.to_string()),
        Err(_) => (
            ConditionStatus::False,
            "the connection timed out".to_owned(),
        ),
    };

    let reason = format!("{address}:{health_port}: {result}");
    ctx.update(system, |stored| {
        set_ready(
            &mut stored.status.conditions,
            ready,
            &reason,
            ctx.cluster.now(),
        );
    })
    .await?;

    Ok(Outcome::Settled)
}
