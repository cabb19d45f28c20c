//! The network interface of a machine, and its ACL.
//!
//! Incus does not filter source addresses on OVN networks, so the platform sets OVN's port security. That is possible only
//! once Incus has created the port. Each interface therefore also has its own ACL, which a neighbor cannot use by forging an
//! address.

use dujiang_api::Object;
use dujiang_iaas::acl::{Acl, Direction};
use dujiang_iaas::kinds::{MachineSpec, ProvisionStatus};
use dujiang_types::validation::join;
use serde_json::{Value, json};

use super::context::Context;
use super::network::engine_name;
use crate::incus::{self, Incus};
use crate::ovn::{Database, Error};

const ACLS: &str = "/network-acls";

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

/// Lets the OVN port of a running `instance` use only its own MAC address and IP address, also in ARP packets. See
/// `port_security` in ovn-nb(5).
pub(super) async fn pin_addresses(incus: &Incus, instance: &Value) -> Result<(), Error> {
    let addresses = format!(
        "{} {}",
        incus::text(&instance["config"]["volatile.eth0.hwaddr"]),
        incus::text(&instance["devices"]["eth0"]["ipv4.address"])
    );
    let update = json!({"op": "update", "table": "Logical_Switch_Port",
        "where": [["addresses", "includes", addresses]], "row": {"port_security": addresses}});

    let mut database = Database::northbound(incus).await?;
    database.transact(&[update]).await?;
    Ok(())
}

/// Deletes a machine's network ACL from Incus. Call this only after the machine's instance has been deleted.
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

    Ok(())
}
