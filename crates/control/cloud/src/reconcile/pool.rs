//! Observes a pool's members and capacity, and removes deleted images from the engines.

use dujiang_api::{ConditionStatus, Object};
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::Allocation;
use dujiang_iaas::kinds::{ImageSpec, PoolMemberState, PoolSpec, PoolStatus, set_ready};
use serde_json::Value;

use super::chassis;
use super::context::{Context, Outcome};
use super::evacuation::has_volumes_to_move;
use super::network::observe_uplink;
use crate::incus::{self, Error, Incus, target, text};

/// The Incus storage drivers whose capacity all hosts of a cluster share, so that the pool's storage is counted only
/// once.
const REMOTE_DRIVERS: [&str; 3] = ["ceph", "lvmcluster", "linstor"];

pub(super) async fn reconcile(ctx: &Context, pool: &Object<PoolSpec>) -> ApiResult<Outcome> {
    let incus = ctx.engine(pool.name())?;

    // Members must be observed even without OVN, whose failures the networks report.
    if let Err(error) = Box::pin(chassis::maintain(&incus, &pool.status)).await {
        tracing::warn!(pool = pool.name(), %error, "cannot maintain the OVN chassis");
    }

    let observed = observe(ctx, &incus, &pool.spec).await;
    let change = |stored: &mut Object<PoolSpec>| {
        let status = &mut stored.status;
        let (ready, reason) = match &observed {
            Ok(observed) => {
                // A fenced member stays fenced until it responds again.
                let mut members = observed.members.clone();
                for (name, state) in &mut members {
                    if state.is_down() && status.members.get(name) == Some(&PoolMemberState::Fenced)
                    {
                        *state = PoolMemberState::Fenced;
                    }
                }

                *status = PoolStatus {
                    members,
                    conditions: status.conditions.clone(),
                    orphans: status.orphans.clone(),
                    observed_restore: status.observed_restore,
                    ..observed.clone()
                };
                (ConditionStatus::True, "the engine is reachable".to_owned())
            }
            Err(error @ Error::Unreachable(_)) => (ConditionStatus::Unknown, error.to_string()),
            Err(error) => (ConditionStatus::False, error.to_string()),
        };

        status.allocated = ctx.inventory.allocated(pool.name());
        set_ready(&mut status.conditions, ready, reason, ctx.cluster.now());
    };

    ctx.update(pool, change).await?;
    let is_steady = observed.is_ok_and(|status| {
        !status
            .members
            .values()
            .any(|state| *state == PoolMemberState::Draining)
    });

    Ok(if is_steady {
        Outcome::Settled
    } else {
        Outcome::Waiting
    })
}

async fn observe(ctx: &Context, incus: &Incus, spec: &PoolSpec) -> incus::Result<PoolStatus> {
    let server = incus.get("").await?;
    if server["auth"] != "trusted" {
        return Err(Error::untrusted());
    }

    if !matches!(
        text(&server["config"]["cluster.healing_threshold"]),
        "" | "0"
    ) {
        return Err(Error::failed(
            "Incus would start the machines of an unreachable host a second time; unset `cluster.healing_threshold`",
        ));
    }

    let storage = format!("/storage-pools/{}", spec.incus.storage_pool);
    let environment = &server["environment"];
    let driver = incus.get(&storage).await?["driver"].take();
    let mut status = PoolStatus {
        clustered: environment["server_clustered"] == true,
        virtual_machines: text(&environment["driver"]).contains("qemu"),
        disk_limits_enforced: driver != "dir",
        shared_storage: REMOTE_DRIVERS.contains(&text(&driver)),
        ..PoolStatus::default()
    };

    observe_uplink(incus, spec, &mut status).await?;

    if status.clustered {
        for member in incus
            .get("/cluster/members?recursion=1")
            .await?
            .as_array()
            .into_iter()
            .flatten()
        {
            status.members.insert(
                text(&member["server_name"]).to_owned(),
                member_state(ctx, incus, member).await?,
            );
        }
    } else {
        status.members.insert(
            text(&environment["server_name"]).to_owned(),
            PoolMemberState::Online,
        );
    }

    let mut total = Allocation::default();
    let number = |value: &Value| value.as_u64().unwrap_or_default();
    for (name, _) in status
        .members
        .iter()
        .filter(|(_, state)| **state == PoolMemberState::Online)
    {
        let target = target(status.clustered.then_some(name.as_str()));
        let resources = incus.get(&format!("/resources{target}")).await?;
        total.cpu += number(&resources["cpu"]["total"]) * u64::from(spec.cpu_overcommit);
        total.memory_mib += number(&resources["memory"]["total"]) >> 20;
        if total.storage_gib == 0 || !status.shared_storage {
            total.storage_gib += number(
                &incus.get(&format!("{storage}/resources{target}")).await?["space"]["total"],
            ) >> 30;
        }
    }

    let [cpu, memory_mib, storage_gib] = [total.cpu, total.memory_mib, total.storage_gib]
        .map(|amount| amount * u64::from(spec.share_percent) / 100);
    Ok(PoolStatus {
        capacity: Allocation {
            cpu,
            memory_mib,
            storage_gib,
            ..total
        },
        ..status
    })
}

/// Converts the status of an Incus cluster member to a `PoolMemberState`. Incus reports `Evacuated` from the start of
/// an evacuation, so the member counts as draining until all instances and volumes that must move have left.
async fn member_state(
    ctx: &Context,
    incus: &Incus,
    member: &Value,
) -> incus::Result<PoolMemberState> {
    Ok(match text(&member["status"]) {
        "Online" => PoolMemberState::Online,
        "Evacuated" => {
            let instances = incus.get("/instances?recursion=1").await?;
            let must_leave = |instance: &Value| {
                instance["location"] == member["server_name"]
                    && (instance["status"] != "Stopped"
                        || text(&instance["config"]["cluster.evacuate"]).ends_with("migrate"))
            };

            if instances.as_array().into_iter().flatten().any(must_leave)
                || has_volumes_to_move(&ctx.inventory, &incus.spec, text(&member["server_name"]))
            {
                PoolMemberState::Draining
            } else {
                PoolMemberState::Drained
            }
        }
        _ => PoolMemberState::Offline,
    })
}

pub(super) async fn reconcile_image(
    ctx: &Context,
    image: &Object<ImageSpec>,
) -> ApiResult<Outcome> {
    if image.metadata.deleted_at.is_none() {
        return Ok(Outcome::Settled);
    }

    for (pool, fingerprint) in image
        .status
        .pools
        .iter()
        .filter(|(pool, _)| ctx.inventory.pools.contains_key(*pool))
    {
        ctx.engine(pool)?
            .delete(&format!("/images/{fingerprint}"))
            .await?;
    }

    ctx.remove(image).await
}
