//! Implements the flow check: determines whether the flow policy allows one connection, and whether the engines,
//! sandboxes and gateways on the connection's path already enforce the current rules.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_api::Object;
use dujiang_api::application::Application;
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_iaas::application_flows::{self, application_at, compile};
use dujiang_iaas::flow::{self, FlowVerdict};
use dujiang_iaas::kinds::{Endpoint, MachineSpec, Protocol, network_of};
use dujiang_iaas::{Inventory, machine_flows};
use dujiang_types::isolation::Isolation;
use dujiang_types::validation::join;
use ipnet::Ipv4Net;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::incus::Incus;
use crate::ovn;
use crate::reconcile::has_live_gateway;

const ENGINE_TIMEOUT: Duration = Duration::from_secs(6);
const PROXY_TIMEOUT: Duration = Duration::from_secs(1);

/// Determines whether the flow policy allows a connection from `from` to `to`, and whether that verdict is actually
/// enforced.
pub(crate) async fn check(
    cluster: &Cluster,
    inventory: &Inventory,
    from: &Endpoint,
    to: &Endpoint,
    protocol: Protocol,
    port: u16,
) -> ApiResult<FlowVerdict> {
    let caller = application_at(inventory, from);
    let callee = application_at(inventory, to);

    if let Some((mut verdict, machines)) = machine_flows::check(inventory, from, to, protocol, port)
    {
        verdict.enforced &= caller.is_none_or(|caller| is_enforced(cluster, inventory, caller));
        if let Some(owner) = callee {
            verdict.enforced &= compile(inventory, owner) == owner.status.flows
                && have_current_clients(cluster, owner)
                && are_listening(&verdict.addresses).await;
        }

        if verdict.enforced
            && let Some(cause) = unconfirmed(cluster, inventory, &machines).await?
        {
            verdict.enforced = false;
            verdict.reason = format!("{}; {cause}", verdict.reason);
        }
        return Ok(verdict);
    }
    if caller.is_none() && callee.is_none() {
        return flow::check(inventory, from, to, protocol, port).map_err(ApiError);
    }

    let call = caller.zip(callee);
    let grant = call.and_then(|(caller, callee)| describe_grant(cluster, caller, callee));
    let mut verdict =
        application_flows::check(inventory, from, to, protocol, port, grant).map_err(ApiError)?;

    let mut applications = caller.into_iter().chain(callee);
    verdict.enforced = applications.all(|application| is_enforced(cluster, inventory, application))
        && call.is_none_or(|(caller, _)| has_current_routes(cluster, caller));
    Ok(verdict)
}

/// Asks OVN whether the network rules of these machines are in effect. Returns the reason if that cannot be confirmed,
/// and `None` if it is confirmed.
async fn unconfirmed(
    cluster: &Cluster,
    inventory: &Inventory,
    machines: &[&Object<MachineSpec>],
) -> ApiResult<Option<ovn::Error>> {
    let mut by_pool: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for machine in machines {
        let addresses = by_pool.entry(&machine.status.pool).or_default();
        addresses.extend(machine.status.address.as_deref());
    }

    for (pool, addresses) in by_pool {
        let incus = Incus::of_pool(cluster, pool).await?;
        let confirmation = async {
            ovn::confirm(&incus, &addresses).await?;
            confirm_gateways(&incus, inventory, pool, machines).await
        };
        match timeout(ENGINE_TIMEOUT, Box::pin(confirmation)).await {
            Ok(Ok(())) => {}
            Ok(Err(cause)) => return Ok(Some(cause)),
            Err(elapsed) => return Ok(Some(ovn::Error::Unreachable(elapsed.into()))),
        }
    }

    Ok(None)
}

/// Checks in OVN that the network of each of these machines in `pool` still has a responding gateway, which is the host
/// that connects the network to the uplink. The network's stored status is not trusted, because it may be outdated.
async fn confirm_gateways(
    incus: &Incus,
    inventory: &Inventory,
    pool: &str,
    machines: &[&Object<MachineSpec>],
) -> Result<(), ovn::Error> {
    let Some(pool) = inventory.pools.get(pool) else {
        return Ok(());
    };

    let mut routers = BTreeSet::new();
    for machine in machines {
        if machine.status.pool == pool.name()
            && let Some(network) = inventory.networks.get(&network_of(machine))
            && let Some((address, uplink)) =
                network.status.external_address.zip(pool.status.gateway)
            && let Ok(router) = Ipv4Net::new(address, uplink.prefix_len())
        {
            routers.insert(router);
        }
    }

    for router in routers {
        if !has_live_gateway(incus, &pool.status, router).await? {
            return Err(ovn::Error::NoGateway(router.addr()));
        }
    }
    Ok(())
}

/// Whether every database proxy of the application `owner` reports exactly the list of allowed clients that is in the
/// application's status. False if the host of any proxy is not reporting.
fn have_current_clients(cluster: &Cluster, owner: &Application) -> bool {
    let flows = &owner.status.flows;
    if !flows
        .database_proxies
        .keys()
        .all(|host| cluster.is_reporting(host))
    {
        return false;
    }

    let name = format!("{}-proxy", owner.id());
    let observed = cluster.observed();
    flows.database_proxies.keys().all(|host| {
        let proxy = observed
            .agents
            .get(host)
            .and_then(|seen| seen.report.instances.get(&name));
        proxy.and_then(|proxy| proxy.database_clients.as_ref()) == Some(&flows.database_clients)
    })
}

/// Whether the database proxies at these addresses accept connections.
async fn are_listening(addresses: &[String]) -> bool {
    for address in addresses {
        let connection = timeout(PROXY_TIMEOUT, TcpStream::connect(address.as_str())).await;
        if !matches!(connection, Ok(Ok(_))) {
            return false;
        }
    }
    true
}

/// Describes the path prefixes of `callee` that the gateways' routing table allows `caller` to call. Returns `None` if
/// no call is allowed.
fn describe_grant(cluster: &Cluster, caller: &Application, callee: &Application) -> Option<String> {
    if caller.id() == callee.id() {
        return Some("an application may call itself".to_owned());
    }

    let tables = cluster.routing_tables();
    let table = tables.borrow();
    let (_, route) = table
        .applications
        .iter()
        .find(|(id, _)| id.as_str() == callee.id())?;
    let prefixes: Vec<&String> = route
        .grants
        .iter()
        .filter(|grant| grant.caller == caller.id() && grant.key_sha256.is_none())
        .flat_map(|grant| &grant.prefixes)
        .collect();

    (!prefixes.is_empty()).then(|| {
        format!(
            "a subscription or an entry in `services` allows calls to {}",
            join(prefixes)
        )
    })
}

/// Whether the gateway on each of the caller's hosts has the current routing table. Those gateways authorize the
/// application's calls.
fn has_current_routes(cluster: &Cluster, caller: &Application) -> bool {
    let version = cluster.routing_version();
    let observed = cluster.observed();

    caller.status.placement.keys().all(|host| {
        observed
            .gateways
            .get(host)
            .is_some_and(|seen| seen.report.table >= version)
    })
}

/// Whether the application's current flow rules are in effect: all its hosts are reporting, and every instance reports
/// a sandbox with those egress rules.
fn is_enforced(cluster: &Cluster, inventory: &Inventory, application: &Application) -> bool {
    let flows = compile(inventory, application);
    let hosts = &application.status.placement;
    if flows != application.status.flows || !hosts.keys().all(|host| cluster.is_reporting(host)) {
        return false;
    }

    let is_own = |name: &str| {
        name.rsplit_once('-')
            .is_some_and(|(id, _)| id == application.id())
    };
    let observed = cluster.observed();
    let instances: Vec<_> = hosts
        .keys()
        .filter_map(|host| observed.agents.get(host))
        .flat_map(|seen| &seen.report.instances)
        .filter(|(name, instance)| is_own(name) && instance.revision > 0 && !instance.waiting)
        .collect();

    let has_current_rules = |isolation: Option<&Isolation>| match isolation {
        Some(Isolation::Enforced { egress, .. }) => *egress == flows.egress,
        _ => false,
    };
    !instances.is_empty()
        && instances
            .iter()
            .all(|(_, instance)| has_current_rules(instance.isolation.as_ref()))
}
