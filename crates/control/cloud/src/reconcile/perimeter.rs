//! Drops the packets that Incus and OVN exempt from the ACLs of a network's machines.
//!
//! Incus cannot express these rules. They belong to a port group of the platform's own, which has the ports of the network's
//! router and therefore applies to its internal and its external switch.

use dujiang_iaas::acl::DHCP_PORT;
use ipnet::Ipv4Net;
use serde_json::{Value, json};

use crate::incus::Incus;
use crate::ovn::{Database, Error, by_name, map, only_row};

/// The OVN priority of the drop rules: above Incus's exemptions (200), and below the rules that allow traffic (300).
/// Replies are allowed before any rule applies.
const PRIORITY: u16 = 201;

/// Returns the OVN direction and match expression of each rule that drops packets that would otherwise bypass the ACLs
/// of a network's machines. `prefix` starts the names of the network's objects in OVN.
fn rules(prefix: &str, subnet: Ipv4Net, external: Ipv4Net) -> [(&'static str, String); 4] {
    let router = format!(r#""{prefix}-ls-int-lsp-router""#);
    let uplink = format!(r#""{prefix}-ls-ext-lsp-provider""#);
    let nat = external.addr();
    let exempt =
        format!("tcp.flags == 0x014 || icmp4.type == {{3, 11, 12}} || udp.dst == {DHCP_PORT}");

    [
        // Incus exempts TCP resets, ICMP errors and DHCP, which can all carry data.
        (
            "to-lport",
            format!("(inport == {router} || outport == {router}) && ({exempt})"),
        ),
        // OVN exempts the MAC address of its health checks, which the machines of a load balancer learn.
        ("from-lport", "eth.src == $svc_monitor_mac".to_owned()),
        // It also exempts whatever has the source port of a DNS response (CVE-2025-0650). The router drops other sources.
        (
            "from-lport",
            format!("ip4.src == {subnet} && udp.src == 53"),
        ),
        // Real responses go to the NAT address. The external switch is stateless, and sees no ports in a fragment.
        (
            "from-lport",
            format!(
                "inport == {uplink} && ip4.dst != {nat} && udp && (udp.src == 53 || ip.is_frag)"
            ),
        ),
    ]
}

/// Creates or repairs the OVN port group `name`, whose rules drop the packets that would otherwise bypass the ACLs of a
/// network's machines. `external` is the router's address with the prefix length of the uplink.
pub(super) async fn apply(
    incus: &Incus,
    name: &str,
    subnet: Ipv4Net,
    external: Ipv4Net,
) -> Result<(), Error> {
    let mut database = Database::northbound(incus).await?;
    let prefix = database.network_prefix(external).await?;

    let queries = ["int", "ext"].map(|side| {
        by_name(
            "select",
            "Logical_Switch_Port",
            &format!("{prefix}-ls-{side}-lsp-router"),
        )
    });
    let found = database.transact(&queries).await?;
    let internal_port = &only_row(&found[0])?["_uuid"];
    let external_port = &only_row(&found[1])?["_uuid"];
    let ports = json!(["set", [internal_port, external_port]]);

    let rules = rules(&prefix, subnet, external);
    apply_group(&mut database, name, &ports, PRIORITY, &rules).await
}

/// Creates or repairs the OVN port group `name`, with one drop rule for each direction and match expression in `rules`.
/// The rules apply to the whole switch of each of the `ports`.
pub(super) async fn apply_group(
    database: &mut Database,
    name: &str,
    ports: &Value,
    priority: u16,
    rules: &[(&str, String)],
) -> Result<(), Error> {
    let labels = map([("dujiang_rules", json!(rules).to_string())]);
    let query = json!({"op": "select", "table": "Port_Group",
        "where": [["name", "==", name], ["ports", "==", ports], ["external_ids", "==", labels]]});
    let groups = database.transact(&[query]).await?;
    if groups[0]["rows"][0]["acls"][1].as_array().map(Vec::len) == Some(rules.len()) {
        return Ok(());
    }

    let mut operations = vec![by_name("delete", "Port_Group", name)];
    let mut acls = Vec::new();
    for (direction, expression) in rules {
        let id = format!("acl{}", acls.len());
        let row = json!({"action": "drop", "priority": priority, "direction": direction, "match": expression});
        operations.push(json!({"op": "insert", "table": "ACL", "uuid-name": id, "row": row}));
        acls.push(json!(["named-uuid", id]));
    }

    let row = json!({"name": name, "ports": ports, "acls": ["set", acls], "external_ids": labels});
    operations.push(json!({"op": "insert", "table": "Port_Group", "row": row}));
    database.transact(&operations).await?;
    Ok(())
}

/// Deletes the OVN port group `name`, which holds the drop rules of a network or a machine. Call this only after the
/// network or the machine has been deleted.
pub(super) async fn delete(incus: &Incus, name: &str) -> Result<(), Error> {
    let mut database = Database::northbound(incus).await?;
    database
        .transact(&[by_name("delete", "Port_Group", name)])
        .await?;
    Ok(())
}
