//! Finds the engine objects whose records the control store lacks, as it does after a restore.
//!
//! They may hold data, so only an operator removes them. Until then, admission does not reuse their addresses.

use std::collections::BTreeSet;

use dujiang_api::Object;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_iaas::Inventory;
use dujiang_iaas::kinds::{Orphan, PoolSpec, is_ready};
use dujiang_types::Code;
use dujiang_types::validation::join;

use super::context::{Context, Outcome, UID_KEY};
use super::forwarding;
use super::network::{ROUTER_ADDRESS_KEY, engine_name};
use crate::incus::{self, Incus, text};

/// The prefix of the controller's queue keys for orphan searches, used in place of a plural. With its own key, a
/// failing search does not delay the reconciliation of the pool.
pub(super) const KEY: &str = "orphans";

/// Searches a pool for orphans, and records them in the pool's status. Returns an error while orphans exist, which
/// repeats the search and raises an alert.
pub(super) async fn reconcile(ctx: &Context, id: &str) -> ApiResult<Outcome> {
    let pool = ctx.pool(id).ok();
    let Some(pool) = pool.filter(|pool| is_ready(&pool.status.conditions)) else {
        return Ok(Outcome::Settled);
    };
    let objects = list(ctx, &ctx.engine(id)?).await?;

    // A record precedes its engine object, so the store must be read after the engine.
    let cache = ctx.cluster.cache.linearizable().await?;
    let known: BTreeSet<String> = Inventory::KINDS
        .iter()
        .flat_map(|plural| cache.documents(plural))
        .map(|document| document.metadata.uid.clone())
        .collect();
    let mut orphans: Vec<Orphan> = objects
        .into_iter()
        .filter(|(uid, _)| !uid.is_empty() && !known.contains(uid))
        .map(|(_, orphan)| orphan)
        .collect();
    orphans.sort();

    let restored_at = cache.restored.as_ref().map(|restored| restored.at);
    let change = |stored: &mut Object<PoolSpec>| {
        stored.status.orphans.clone_from(&orphans);
        stored.status.observed_restore = restored_at;
    };
    ctx.update(pool, change).await?;
    if orphans.is_empty() {
        return Ok(Outcome::Settled);
    }

    let names = join(orphans.iter().map(|orphan| &orphan.name));
    let detail = format!(
        "the engine has objects without a record: {names}; adopt or remove them as docs/cloud/machines.md describes"
    );
    Err(ApiError::new(Code::Rejected, detail))
}

/// Lists the instances, volumes, networks and forwarded addresses in a pool's engine, each with the UID of its
/// resource. The UID is empty for an object that the platform did not create.
async fn list(ctx: &Context, incus: &Incus) -> incus::Result<Vec<(String, Orphan)>> {
    let mut objects = Vec::new();
    for (kind, collection) in [
        ("instance", "/instances".to_owned()),
        ("volume", incus.volumes()),
        ("network", "/networks".to_owned()),
    ] {
        let found = incus.get(&format!("{collection}?recursion=1")).await?;
        for object in found.as_array().into_iter().flatten() {
            let nic = &object["devices"]["eth0"];
            let mut networks = ctx.inventory.networks.values();
            let network = networks.find(|network| nic["network"] == engine_name(&network.metadata));
            let orphan = Orphan {
                name: format!("{kind}/{}", text(&object["name"])),
                network: network.map(|network| network.id().to_owned()),
                address: nic["ipv4.address"].as_str().map(str::to_owned),
                external_address: text(&object["config"][ROUTER_ADDRESS_KEY]).parse().ok(),
            };
            objects.push((text(&object["config"][UID_KEY]).to_owned(), orphan));
        }
    }

    for (uid, path, address) in forwarding::list(incus).await? {
        let orphan = Orphan {
            name: format!("address/{path}"),
            external_address: Some(address),
            ..Orphan::default()
        };
        objects.push((uid, orphan));
    }

    Ok(objects)
}
