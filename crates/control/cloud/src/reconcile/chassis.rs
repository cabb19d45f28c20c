//! Observes the gateway chassis of networks, and removes the chassis of fenced hosts from OVN. A chassis is
//! OVN's record of a host.
//!
//! A chassis that has no BFD session to any other chassis assumes that it is isolated itself, and does not act as a
//! gateway unless it is the only registered chassis. The ports of a lost chassis then stay bound to the lost chassis,
//! so a port binding alone does not prove that a gateway works.

use std::io;

use dujiang_iaas::kinds::{PoolMemberState, PoolStatus};
use dujiang_service::retry::Retry;
use ipnet::Ipv4Net;
use serde_json::{Value, json};

use crate::incus::{Incus, text};
use crate::ovn::{Database, Error, POLL_INTERVAL, SYNC_TIMEOUT, increment_nb_cfg, rows};

/// Sends the heartbeat that every OVN chassis must acknowledge, and removes the chassis of fenced members. A host
/// registers its chassis again when it boots.
///
/// The chassis of a member that is offline but not fenced is kept. That host may still act as a gateway, and no second
/// host may use the same addresses.
pub(super) async fn maintain(incus: &Incus, pool: &PoolStatus) -> io::Result<()> {
    let mut northbound = Database::northbound(incus).await?;
    northbound.transact(&[increment_nb_cfg()]).await?;

    let mut database = Database::southbound(incus).await?;
    let found = database.transact(&[all_chassis()]).await?;
    for chassis in rows(&found[0]) {
        // A host that has returned is fenced until its Incus responds too.
        if member_state(pool, chassis) != Some(PoolMemberState::Fenced)
            || acknowledges_heartbeat(&mut database, chassis).await?
        {
            continue;
        }

        let uuid = &chassis["_uuid"];
        let deletions = [
            json!({"op": "delete", "table": "Chassis_Private", "where": [["chassis", "==", uuid]]}),
            json!({"op": "delete", "table": "Chassis", "where": [["_uuid", "==", uuid]]}),
        ];
        database.transact(&deletions).await?;

        let host = text(&chassis["hostname"]);
        tracing::info!(host, "removed the OVN chassis of a fenced host");
    }

    Ok(())
}

/// Whether a network's gateway works: the host that connects the network's OVN router to the uplink is up and
/// acknowledges OVN's heartbeat. `router` is the router's external address with the prefix length of the uplink.
pub(crate) async fn has_live_gateway(
    incus: &Incus,
    pool: &PoolStatus,
    router: Ipv4Net,
) -> Result<bool, Error> {
    let mut northbound = Database::northbound(incus).await?;
    let prefix = northbound.network_prefix(router).await?;

    is_bound_to_live_chassis(incus, pool, &format!("cr-{prefix}-lr-lrp-ext"))
        .await
        .map_err(Error::Southbound)
}

async fn is_bound_to_live_chassis(
    incus: &Incus,
    pool: &PoolStatus,
    port: &str,
) -> io::Result<bool> {
    let binding = json!({"op": "select", "table": "Port_Binding", "columns": ["chassis"], "where": [["logical_port", "==", port]]});
    let mut database = Database::southbound(incus).await?;
    let found = database.transact(&[binding, all_chassis()]).await?;

    let owner = &found[0]["rows"][0]["chassis"];
    match rows(&found[1])
        .iter()
        .find(|chassis| chassis["_uuid"] == *owner)
    {
        Some(chassis) if !member_state(pool, chassis).is_some_and(PoolMemberState::is_down) => {
            acknowledges_heartbeat(&mut database, chassis).await
        }
        _ => Ok(false),
    }
}

fn all_chassis() -> Value {
    json!({"op": "select", "table": "Chassis", "columns": ["_uuid", "hostname"], "where": []})
}

/// Returns the state of the pool member that an OVN chassis (OVN's record of a host) belongs to. The host name is
/// matched with or without its domain. `None` if no member matches.
fn member_state(pool: &PoolStatus, chassis: &Value) -> Option<PoolMemberState> {
    let hostname = text(&chassis["hostname"]);
    pool.members
        .get(hostname)
        .or_else(|| pool.members.get(hostname.split_once('.')?.0))
        .copied()
}

/// Whether the host of an OVN chassis is alive, which it shows by acknowledging the current value of the counter
/// `nb_cfg` within [`SYNC_TIMEOUT`]. See `Chassis_Private` in ovn-sb(5).
async fn acknowledges_heartbeat(database: &mut Database, chassis: &Value) -> io::Result<bool> {
    let queries = [
        json!({"op": "select", "table": "SB_Global", "columns": ["nb_cfg"], "where": []}),
        json!({"op": "select", "table": "Chassis_Private", "columns": ["nb_cfg"], "where": [["chassis", "==", chassis["_uuid"]]]}),
    ];
    let counter = |result: &Value| result["rows"][0]["nb_cfg"].as_i64();

    let mut retry = Retry::every(POLL_INTERVAL).within(SYNC_TIMEOUT);
    let mut results = database.transact(&queries).await?;
    let sent = counter(&results[0]);
    while counter(&results[1]) < sent {
        if !retry.pause().await {
            return Ok(false);
        }
        results = database.transact(&queries).await?;
    }

    Ok(true)
}
