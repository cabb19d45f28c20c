//! The network interface of a machine, and its ACL.
//!
//! Incus does not filter source addresses on OVN networks, so the platform sets OVN's port security. But Incus creates the
//! port anew at each start, even when the guest reboots by itself. Drop rules that name the port therefore make the same
//! checks: they exist before the port, and outlast the port.

use dujiang_api::Object;
use dujiang_iaas::acl::{Acl, Direction};
use dujiang_iaas::kinds::{MachineSpec, ProvisionStatus, network_of};
use dujiang_types::validation::join;
use ipnet::Ipv4Net;
use serde_json::{Value, json};

use super::context::Context;
use super::network::{self, engine_name};
use super::perimeter;
use crate::incus::{self, Incus};
use crate::ovn::{Database, Error, by_name, only_row};

const ACLS: &str = "/network-acls";
/// The OVN priority of the rules against forged addresses: above all rules of Incus, which end at 500.
const FORGERY_PRIORITY: u16 = 501;

/// Builds the Incus definition of a machine's network interface `eth0` on the Incus network `network`. The interface
/// drops all traffic that the machine's ACL does not allow, and that ACL must already exist.
pub(super) fn device(machine: &Object<MachineSpec>, network: &str) -> Value {
    json!({
        "type": "nic",
        "name": "eth0",
        "network": network,
        "ipv4.address": machine.status.address,
        "security.acls": engine_name(&machine.metadata),
        "security.acls.default.ingress.action": "drop",
        "security.acls.default.egress.action": "drop",
    })
}

/// Creates or updates the machine's network ACL in Incus so that it allows what the flow policy allows. On success,
/// stores a summary of the rules in `status.acl`.
pub(super) async fn apply_acl(
    ctx: &Context,
    incus: &Incus,
    machine: &Object<MachineSpec>,
    status: &mut ProvisionStatus,
) -> incus::Result<()> {
    let acl = Acl::of(&ctx.inventory, machine);
    let mut ingress = Vec::new();
    let mut egress = Vec::new();

    for rule in acl.rules() {
        let (list, local, remote) = match rule.direction {
            Direction::Ingress => (&mut ingress, "destination", "source"),
            Direction::Egress => (&mut egress, "source", "destination"),
        };

        let mut entry = json!({"action": "allow", "state": "enabled", local: machine.status.address, remote: rule.remote.to_string()});
        if let Some((protocol, ports)) = &rule.service {
            entry["protocol"] = json!(protocol);
            entry["destination_port"] = json!(join(ports).replace(' ', ""));
        }
        list.push(entry);
    }

    let desired =
        json!({"name": engine_name(&machine.metadata), "ingress": ingress, "egress": egress});
    incus.apply(ACLS, "name", &desired).await?;
    status.acl = acl.summary();
    Ok(())
}

/// The MAC address and the IP address of an instance's interface. Incus chooses the MAC address when it creates the
/// instance.
fn addresses_of(instance: &Value) -> (&str, &str) {
    (
        incus::text(&instance["config"]["volatile.eth0.hwaddr"]),
        incus::text(&instance["devices"]["eth0"]["ipv4.address"]),
    )
}

/// Returns the OVN direction and match expression of each rule that drops the packets in which an instance uses a foreign
/// address. `prefix` starts the names of the network's objects in OVN.
fn forgery_rules(prefix: &str, instance: &Value) -> [(&'static str, String); 5] {
    let uuid = incus::text(&instance["config"]["volatile.uuid"]);
    let port = format!(r#""{prefix}-instance-{uuid}-eth0""#);
    let (mac, ip) = addresses_of(instance);

    [
        format!("eth.src != {mac}"),
        format!("arp.sha != {mac}"),
        format!("arp.spa != {ip}"),
        // A DHCP client has no address yet.
        format!("ip4.src != {{{ip}, 0.0.0.0}}"),
        "ip6".to_owned(),
    ]
    .map(|forged| ("from-lport", format!("inport == {port} && {forged}")))
}

/// Lets a machine's `instance` use only its own MAC address and IP address, also in ARP packets. Call this before a
/// start, and while the instance runs. See `port_security` in ovn-nb(5).
pub(super) async fn pin_addresses(
    ctx: &Context,
    incus: &Incus,
    machine: &Object<MachineSpec>,
    instance: &Value,
) -> incus::Result<()> {
    let found = ctx.inventory.networks.get(&network_of(machine));
    let found = found.ok_or_else(|| incus::Error::failed("the network has no subnet"))?;
    let (_, external) = network::addresses(ctx, &found.status)?;

    let name = engine_name(&machine.metadata);
    Ok(pin_in_ovn(incus, &name, external, instance).await?)
}

async fn pin_in_ovn(
    incus: &Incus,
    name: &str,
    external: Ipv4Net,
    instance: &Value,
) -> Result<(), Error> {
    let mut database = Database::northbound(incus).await?;
    let prefix = database.network_prefix(external).await?;

    let (mac, ip) = addresses_of(instance);
    let addresses = format!("{mac} {ip}");
    let update = json!({"op": "update", "table": "Logical_Switch_Port",
        "where": [["addresses", "includes", addresses]], "row": {"port_security": addresses}});
    let router = format!("{prefix}-ls-int-lsp-router");
    let operations = [by_name("select", "Logical_Switch_Port", &router), update];
    let results = database.transact(&operations).await?;

    // The router's port keeps the rules on the switch while the machine has no port.
    let router_port = &only_row(&results[0])?["_uuid"];
    let ports = json!(["set", [router_port]]);
    let rules = forgery_rules(&prefix, instance);
    perimeter::apply_group(&mut database, name, &ports, FORGERY_PRIORITY, &rules).await
}

/// Deletes a machine's network ACL from Incus, and its drop rules from OVN. Call this only after the machine's instance
/// has been deleted.
pub(super) async fn delete_acl(incus: &Incus, machine: &Object<MachineSpec>) -> incus::Result<()> {
    let path = format!("{ACLS}/{}", engine_name(&machine.metadata));
    incus.delete(&path).await?;

    // To read or delete one ACL, Incus loads all the others. If another ACL disappears meanwhile, Incus answers "not found".
    // Only the list of names therefore proves that this ACL is gone.
    let remaining = incus.get(ACLS).await?;
    let mut urls = remaining.as_array().into_iter().flatten();
    if urls.any(|url| incus::text(url).ends_with(&path)) {
        return Err(incus::Error::failed(
            "Incus has not deleted the machine's network ACL yet",
        ));
    }

    Box::pin(perimeter::delete(incus, &engine_name(&machine.metadata))).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_name_the_port_that_incus_will_create() {
        let stopped = json!({
            "config": {"volatile.uuid": "1b2c", "volatile.eth0.hwaddr": "00:16:3e:00:00:01"},
            "devices": {"eth0": {"ipv4.address": "10.0.0.1"}},
        });
        let expected = [
            "eth.src != 00:16:3e:00:00:01",
            "arp.sha != 00:16:3e:00:00:01",
            "arp.spa != 10.0.0.1",
            "ip4.src != {10.0.0.1, 0.0.0.0}",
            "ip6",
        ]
        .map(|forged| format!(r#"inport == "incus-net3-instance-1b2c-eth0" && {forged}"#));

        let rules = forgery_rules("incus-net3", &stopped);
        assert_eq!(rules.map(|(_, expression)| expression), expected);
    }
}
