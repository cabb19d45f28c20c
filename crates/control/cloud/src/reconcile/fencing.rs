//! Confirms that a machine is stopped and will stay so, which lets another of its lineage run (ADR 0120).

use dujiang_api::Object;
use dujiang_iaas::kinds::{MachineSpec, PoolMemberState, Power, ProvisionState, ProvisionStatus};
use reqwest::Method;
use serde_json::{Value, json};

use super::context::{Context, Progress, UID_KEY, size};
use crate::incus::{self, Error, Incus, text};

/// The origin of a restored machine.
pub(super) const ORIGIN_KEY: &str = "user.dujiang.origin";
/// The generation of the machine at its last confirmed stop.
const STOPPED_KEY: &str = "user.dujiang.stopped";
/// Incus starts an instance after an undrain if this is `RUNNING`.
pub(super) const LAST_POWER_KEY: &str = "volatile.last_state.power";

/// Whether the machine cannot start without admission. Undeleting an environment starts its machines without.
pub(super) fn must_stay_stopped(machine: &Object<MachineSpec>) -> bool {
    machine.spec.power == Power::Stopped || machine.metadata.deleted_at.is_some()
}

/// The result for a machine whose host is down; `None` if it is not.
pub(super) async fn check_host(
    ctx: &Context,
    incus: &Incus,
    machine: &Object<MachineSpec>,
    status: &mut ProvisionStatus,
) -> incus::Result<Option<Progress>> {
    let members = &ctx.pool(&status.pool)?.status.members;
    let is_suspect = status.state == ProvisionState::Unknown || ctx.require_host(status).is_err();
    if !is_suspect || !members.values().copied().any(PoolMemberState::is_down) {
        return Ok(None);
    }

    // The recorded member is outdated after an evacuation. Unlike the instance itself, a list needs only the database.
    if members
        .values()
        .any(|state| *state != PoolMemberState::Fenced)
    {
        let path = format!("/instances?recursion=1&filter=name+eq+{}", machine.id());
        let instances = incus.get(&path).await?;
        let mut instances = instances.as_array().into_iter().flatten();
        let Some(instance) = instances
            .find(|instance| instance["name"] == machine.id() && instance["status"] == "Error")
        else {
            return Ok(None);
        };

        status.member = ctx.location(&status.pool, instance);
        if members.get(text(&instance["location"])) != Some(&PoolMemberState::Fenced) {
            return ctx.require_host(status).map(|()| None);
        }
    }

    if let Some(provisioned) = &mut status.provisioned {
        provisioned.cpu = 0;
        provisioned.memory_mib = 0;
    }
    if !must_stay_stopped(machine) {
        let reason =
            "its host is fenced; wait for the host, or stop the machine and restore a backup";
        return Err(Error::Unknown(reason.to_owned()));
    }

    status.confirmed_stopped = true;
    Ok(Some(Progress::Fenced))
}

/// Confirms the stop of an instance, unless Incus may start it again by itself.
pub(super) async fn confirm_stop(
    incus: &Incus,
    machine: &Object<MachineSpec>,
    instance: &Value,
    status: &mut ProvisionStatus,
) -> incus::Result<()> {
    let generation = machine.metadata.generation.to_string();
    let config = &instance["config"];
    let is_done = status.confirmed_stopped
        && config[STOPPED_KEY] == generation
        && config[LAST_POWER_KEY] != "RUNNING";

    // An evacuation stops an instance only to start it on another member.
    if is_done || !must_stay_stopped(machine) || incus.is_evacuating().await? {
        return Ok(());
    }

    // The update also waits for a start that a previous leader has requested.
    let path = format!("/instances/{}", machine.id());
    let marks = json!({"config": {STOPPED_KEY: generation, LAST_POWER_KEY: "STOPPED"}});
    incus.run(Method::PATCH, &path, &marks).await?;

    status.confirmed_stopped = incus.get(&path).await?["status"] == "Stopped";
    Ok(())
}

/// Fails if the record predates the instance's last stop. A restored control store may lack the copy that runs instead.
pub(super) fn require_current_record(
    machine: &Object<MachineSpec>,
    instance: &Value,
) -> incus::Result<()> {
    let mark = instance["config"].get(STOPPED_KEY);
    if mark.is_some_and(|generation| size(generation, "") >= machine.metadata.generation) {
        return Err(Error::failed(
            "it was stopped after the backup of the control store; make sure that no copy of it runs, then stop and start it",
        ));
    }
    Ok(())
}

/// After a restore of the control store, fails if an engine of the zone may run another copy of the machine. The instance
/// on a fenced host has no mark of its stop, so [`require_current_record`] does not cover it.
pub(super) async fn require_no_forgotten_copy(
    ctx: &Context,
    machine: &Object<MachineSpec>,
) -> incus::Result<()> {
    let restored_at = ctx
        .cluster
        .unguarded_snapshot()
        .restored
        .as_ref()
        .map(|restored| restored.at);
    let is_new_lineage =
        machine.status.origin.is_none() && machine.metadata.created_at > restored_at;
    if restored_at.is_none() || is_new_lineage {
        return Ok(());
    }

    let uid = machine.metadata.uid.as_str();
    let origin = machine.status.origin.as_deref().unwrap_or(uid);
    for (name, pool) in &ctx.inventory.pools {
        let members = &pool.status.members;
        let is_off = members
            .values()
            .all(|state| *state == PoolMemberState::Fenced);
        if is_off || pool.spec.zone != ctx.inventory.zone_name(machine.scope()) {
            continue;
        }

        let instances = ctx.engine(name)?.get("/instances?recursion=1").await?;
        for other in instances.as_array().into_iter().flatten() {
            let config = &other["config"];
            let is_copy = config[UID_KEY] != uid
                && (config[UID_KEY] == origin || config[ORIGIN_KEY] == origin);
            let is_fenced = members.get(text(&other["location"])) == Some(&PoolMemberState::Fenced);
            if is_copy && other["status"] != "Stopped" && !is_fenced {
                return Err(Error::failed(format!(
                    "a copy of it may be running in pool {name}; an operator must stop that instance in Incus"
                )));
            }
        }
    }

    Ok(())
}
