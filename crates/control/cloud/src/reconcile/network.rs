//! Provisions a network as an Incus bridge with an ACL, and checks the health of external systems.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_api::validation::join;
use dujiang_api::{ConditionStatus, Object, ObjectMeta};
use dujiang_apiserver::error::ApiResult;
use dujiang_iaas::Allocation;
use dujiang_iaas::flow::{self, AclRule, Direction};
use dujiang_iaas::inventory::within;
use dujiang_iaas::kinds::{
    ExternalSystemSpec, NetworkSpec, ProvisionState, ProvisionStatus, network_of, set_ready,
};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::context::{Context, Outcome, Progress, UID_KEY};
use crate::incus::{self, Error, Incus, target};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// The name of a network's bridge and ACL. It leaves space for a tunnel suffix within Linux's 15 characters.
pub(super) fn bridge_name(network: &ObjectMeta) -> String {
    "dj".chars()
        .chain(
            network
                .uid
                .chars()
                .filter(char::is_ascii_alphanumeric)
                .take(11),
        )
        .collect()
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
    let name = bridge_name(&network.metadata);
    let path = format!("/networks/{name}");
    let acl_path = format!("/network-acls/{name}");
    let is_removable = network.metadata.deleted_at.is_some() || ctx.is_expired(&network.metadata);
    let mut machines = within(&ctx.inventory.machines, network.scope());

    if is_removable && !machines.any(|machine| network_of(machine) == network.id()) {
        incus.delete(&path).await?;
        incus.delete(&acl_path).await?;
        return Ok(Progress::Purged);
    }

    let rules = flow::acl(&ctx.inventory, network);
    let mut acl = acl_body(&rules);
    match incus.find(&acl_path).await? {
        Some(actual)
            if ["ingress", "egress"]
                .iter()
                .all(|list| actual[list] == acl[list]) => {}
        Some(_) => drop(incus.run(Method::PUT, &acl_path, &acl).await?),
        None => {
            acl["name"] = json!(name);
            incus.run(Method::POST, "/network-acls", &acl).await?;
        }
    }

    let config = bridge_config(&incus, network)?;
    match incus.find(&path).await? {
        Some(actual) if actual["status"] == "Created" => {
            if config
                .as_object()
                .into_iter()
                .flatten()
                .any(|(key, value)| actual["config"][key] != *value)
            {
                incus
                    .run(Method::PATCH, &path, &json!({"config": config}))
                    .await?;
            }
        }
        // A creation that failed on one member cannot be resumed.
        Some(actual) if actual["status"] == "Errored" => {
            incus.delete(&path).await?;
            return Ok(Progress::Waiting(
                ProvisionState::Pending,
                "creating the bridge again".to_owned(),
            ));
        }
        pending => {
            // A cluster needs the network defined on each member first.
            let defined = pending
                .and_then(|mut pending| pending["locations"].take().as_array().cloned())
                .unwrap_or_default();
            let pool = ctx
                .inventory
                .pools
                .get(&status.pool)
                .filter(|pool| pool.status.clustered);

            for member in pool
                .iter()
                .flat_map(|pool| pool.status.members.keys())
                .cloned()
                .collect::<Vec<_>>()
            {
                if !defined.contains(&json!(member)) {
                    let path = format!("/networks{}", target(Some(&member)));
                    incus
                        .run(
                            Method::POST,
                            &path,
                            &json!({"name": name, "type": "bridge"}),
                        )
                        .await?;
                }
            }

            let body = json!({"name": name, "type": "bridge", "description": network.path(), "config": config});
            incus.run(Method::POST, "/networks", &body).await?;
        }
    }

    status.provisioned = Some(Allocation::default());
    status.acl = rules.iter().map(ToString::to_string).collect();
    Ok(Progress::Ready(ProvisionState::Available))
}

fn bridge_config(incus: &Incus, network: &Object<NetworkSpec>) -> incus::Result<Value> {
    let subnet = flow::address_of(&network.status)
        .ok_or_else(|| Error::failed("the network has no subnet"))?;
    let mut config = json!({
        UID_KEY: network.metadata.uid,
        "ipv4.address": format!("{}/{}", flow::gateway(subnet), subnet.prefix_len()),
        "ipv4.nat": "false",
        "ipv6.address": "none",
        // Incus exempts DNS from ACLs, so a resolver would tell other tenants the names of this network's machines.
        // Another member's DHCP server must not offer addresses.
        "raw.dnsmasq": "port=0\ndhcp-ignore=tag:!known",
        "security.acls": bridge_name(&network.metadata),
        "security.acls.default.ingress.action": "reject",
        "security.acls.default.egress.action": "reject",
    });

    if let Some(interface) = &incus.spec.vxlan_interface {
        config["tunnel.t.protocol"] = json!("vxlan");
        config["tunnel.t.interface"] = json!(interface);
        // The 24 bits that identify the subnet.
        config["tunnel.t.id"] = json!((u32::from(subnet.network()) >> 8).to_string());
    }

    Ok(config)
}

fn acl_body(rules: &BTreeSet<AclRule>) -> Value {
    let allow = |direction| {
        let rules = rules.iter().filter(move |rule| rule.direction == direction);
        rules.map(|AclRule { source, destination, service, .. }| {
            let mut rule = json!({"action": "allow", "state": "enabled", "source": source.to_string(), "destination": destination.to_string()});
            if let Some((protocol, ports)) = service {
                rule["protocol"] = json!(protocol);
                rule["destination_port"] = json!(join(ports).replace(' ', ""));
            }
            rule
        })
    };

    // A subnet's gateway address is the host itself. Incus evaluates reject rules first, after allowing DHCP and DNS.
    let subnets = rules
        .iter()
        .map(|rule| rule.destination)
        .filter(|destination| destination.prefix_len() < 32);
    let gateways: BTreeSet<_> = subnets.map(flow::gateway).collect();
    let reject = gateways.iter().map(
        |gateway| json!({"action": "reject", "state": "enabled", "destination": format!("{gateway}/32")}),
    );
    let egress: Vec<Value> = reject.chain(allow(Direction::Egress)).collect();

    json!({"config": {}, "ingress": allow(Direction::Ingress).collect::<Vec<_>>(), "egress": egress})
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
