//! Provisions a machine as an Incus instance, and keeps its size, mounts and power state equal to its spec.

use std::collections::BTreeMap;

use dujiang_api::Object;
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::backups::Disk;
use dujiang_iaas::kinds::{
    Firmware, MachineSpec, MachineType, PoolMemberState, Power, ProvisionState, ProvisionStatus,
    network_of,
};
use dujiang_iaas::{Allocation, Inventory};
use reqwest::Method;
use serde_json::{Value, json};

use super::context::{Context, Outcome, Progress, UID_KEY, require_new, size};
use super::fencing::HostCheck;
use super::network::engine_name;
use super::{backup, evacuation, fencing, nic, restore};
use crate::incus::{self, Error, Incus, differs, target};

/// Time for a clean shutdown before the machine is killed.
const SHUTDOWN_TIMEOUT_S: u64 = 30;
/// The maximum number of processes in a container, which protects the host from a fork bomb.
const PROCESSES_MAX: &str = "8192";
/// The Incus configuration key that permits live migration. It can change only while the instance is stopped.
const STATEFUL_KEY: &str = "migration.stateful";

/// Returns the mount path of each volume that can be mounted in the machine now, by volume id. An attached volume is
/// left out until it is provisioned and is on the machine's host or on shared storage.
pub(super) fn mounts(
    inventory: &Inventory,
    machine: &Object<MachineSpec>,
) -> BTreeMap<String, String> {
    let volumes = inventory.attached_volumes(machine.id());
    let local = volumes.filter(|volume| {
        let is_reachable = volume.status.member == machine.status.member
            || inventory.has_shared_storage(&machine.status.pool);
        volume.status.provisioned.is_some() && is_reachable
    });
    local
        .filter_map(|volume| {
            Some((
                volume.id().to_owned(),
                volume.spec.attachment.as_ref()?.path.clone(),
            ))
        })
        .collect()
}

pub(super) async fn reconcile(ctx: &Context, machine: &Object<MachineSpec>) -> ApiResult<Outcome> {
    let disk = Disk::of_machine(machine);
    let mut status = machine.status.clone();
    status.backed_up_at = disk.backed_up_at(&ctx.inventory);
    backup::schedule(ctx, disk).await?;

    let result = Box::pin(converge(ctx, machine, &mut status)).await;
    ctx.record(machine, status, result).await
}

async fn converge(
    ctx: &Context,
    machine: &Object<MachineSpec>,
    status: &mut ProvisionStatus,
) -> incus::Result<Progress> {
    let incus = ctx.engine(&status.pool)?;

    // Flows change even while the machine's host is down, but fencing and stopping must also work without OVN.
    let acl = nic::apply_acl(ctx, &incus, machine, status).await;
    match fencing::check_host(ctx, &incus, machine, status).await? {
        HostCheck::Up => {}
        HostCheck::Stopped => return Ok(Progress::Fenced),
        HostCheck::Movable => {
            return evacuation::leave_fenced_member(ctx, &incus, machine, status).await;
        }
    }

    let path = format!("/instances/{}", machine.id());
    let found = restore::find_complete(&incus, Disk::of_machine(machine)).await?;
    status.confirmed_stopped |= found.is_none() && fencing::must_stay_stopped(machine);

    if ctx.is_purgeable(&machine.metadata, status) {
        if found
            .as_ref()
            .is_some_and(|instance| instance["status"] != "Stopped")
        {
            set_state(&incus, &path, "stop", true).await?;
        }

        incus.delete(&path).await?;
        nic::delete_acl(&incus, machine).await?;
        delete_imported_image(&incus, status).await?;
        return Ok(Progress::Purged);
    }

    let is_live = ctx.inventory.is_live(&machine.metadata);
    if is_live && machine.spec.power == Power::Running {
        acl?;
    }

    let network = ctx
        .inventory
        .networks
        .get(&network_of(machine))
        .filter(|network| network.status.provisioned.is_some());
    let waiting = |reason: &str| {
        Ok(Progress::Waiting(
            ProvisionState::Pending,
            reason.to_owned(),
        ))
    };

    let Some(network) = network else {
        return waiting("waiting for its network");
    };

    let (config, mut devices) = desired(
        ctx,
        &incus,
        machine,
        found.as_ref(),
        &engine_name(&network.metadata),
    );
    let mut instance = if let Some(instance) = found {
        instance
    } else {
        require_new(status)?;
        if !is_live || !create(ctx, &incus, machine, &config, &devices).await? {
            return waiting("waiting for its image; upload a disk with `dujiang machine import`");
        }

        incus.get(&path).await?
    };

    if status.provisioned.is_none() {
        delete_imported_image(&incus, status).await?;
    }

    // An instance of an offline member has this status. Whether it still runs is unknown.
    if instance["status"] == "Error" {
        return Err(Error::Unknown(format!(
            "its host {} does not respond",
            incus::text(&instance["location"])
        )));
    }

    observe(ctx, &instance, status);
    if let Some(progress) = evacuation::relocate(ctx, &incus, machine, &instance, status).await? {
        return Ok(progress);
    }

    keep_orphaned_mounts(ctx, &incus, &instance, &mut devices).await?;
    if is_live && (differs(&instance["config"], &config) || instance["devices"] != devices) {
        for (key, value) in config.as_object().into_iter().flatten() {
            instance["config"][key] = value.clone();
        }
        instance["devices"] = devices;
        incus.run(Method::PUT, &path, &instance).await?;
        observe(ctx, &instance, status);
    }

    let needs_restart = is_running_migratable(&instance) && lacks_volume(ctx, machine, &instance);
    match converge_power(ctx, &incus, machine, instance, status).await? {
        Progress::Ready(ProvisionState::Running) if needs_restart => {
            let reason = "stop and start the machine to mount its new volume";
            Ok(Progress::Waiting(
                ProvisionState::Running,
                reason.to_owned(),
            ))
        }
        progress => Ok(progress),
    }
}

/// Whether the instance is a running virtual machine that was started for live migration. Incus cannot add a volume to
/// such an instance.
fn is_running_migratable(instance: &Value) -> bool {
    instance["status"] == "Running" && instance["config"][STATEFUL_KEY] == "true"
}

/// Keeps orphaned volumes mounted, by adding the instance's mounts of those volumes to the desired `devices`. A
/// restored control store lacks the volumes' records, but programs in the machine still use the volumes.
async fn keep_orphaned_mounts(
    ctx: &Context,
    incus: &Incus,
    instance: &Value,
    devices: &mut Value,
) -> incus::Result<()> {
    for (name, device) in instance["devices"].as_object().into_iter().flatten() {
        let record = ctx.inventory.volumes.get(name);
        let is_managed = record.is_some_and(|volume| volume.status.provisioned.is_some());
        if is_managed || device["source"] != *name {
            continue;
        }

        let volume = incus.find(&format!("{}/{name}", incus.volumes())).await?;
        if volume.is_some_and(|volume| volume["config"][UID_KEY].is_string()) {
            devices[name] = device.clone();
        }
    }

    Ok(())
}

/// Creates a machine's Incus instance from its backup or image, and returns true. Returns false, without creating
/// anything, if there is no backup to restore and no image has been uploaded to the pool yet.
async fn create(
    ctx: &Context,
    incus: &Incus,
    machine: &Object<MachineSpec>,
    config: &Value,
    devices: &Value,
) -> incus::Result<bool> {
    let status = &machine.status;
    let member = if ctx.is_clustered(&status.pool) {
        status.member.as_deref()
    } else {
        None
    };
    let mut body = json!({"name": machine.id(), "type": machine.spec.kind, "profiles": [], "config": config, "devices": devices});
    if machine.spec.restore_from.is_some() {
        Box::pin(restore::run(ctx, Disk::of_machine(machine), member, body)).await?;
        return Ok(true);
    }

    let image = machine
        .spec
        .image
        .as_ref()
        .and_then(|name| ctx.inventory.images.get(name))
        .and_then(|image| image.status.pools.get(&status.pool));
    let Some(fingerprint) = image.or(status.imported_image.as_ref()) else {
        return Ok(false);
    };

    body["source"] = json!({"type": "image", "fingerprint": fingerprint});
    let path = format!("/instances{}", target(member));
    incus.run(Method::POST, &path, &body).await?;
    Ok(true)
}

async fn converge_power(
    ctx: &Context,
    incus: &Incus,
    machine: &Object<MachineSpec>,
    mut instance: Value,
    status: &mut ProvisionStatus,
) -> incus::Result<Progress> {
    let path = format!("/instances/{}", machine.id());
    let should_run =
        ctx.inventory.is_live(&machine.metadata) && machine.spec.power == Power::Running;
    if should_run != (instance["status"] == "Running") {
        if should_run && is_host_drained(ctx, status) {
            return Ok(Progress::Waiting(
                ProvisionState::Stopped,
                "its host is drained".to_owned(),
            ));
        }

        if should_run && lacks_volume(ctx, machine, &instance) {
            let reason = "waiting for its volumes to move to its host";
            return Ok(Progress::Waiting(
                ProvisionState::Stopped,
                reason.to_owned(),
            ));
        }

        if should_run {
            fencing::require_current_record(machine, &instance)?;
            fencing::require_no_forgotten_copy(ctx, machine).await?;
            Box::pin(nic::pin_addresses(ctx, incus, machine, &instance)).await?;
        }
        set_power(incus, &path, should_run).await?;

        instance = incus.get(&path).await?;
        observe(ctx, &instance, status);
    }

    fencing::confirm_stop(incus, machine, &instance, status).await?;
    if should_run {
        Box::pin(nic::pin_addresses(ctx, incus, machine, &instance)).await?;
    }
    power_progress(should_run, &instance)
}

/// Starts the Incus instance at `path` if `should_run` is true, and otherwise stops it. If a clean shutdown fails, the
/// instance is stopped by force.
async fn set_power(incus: &Incus, path: &str, should_run: bool) -> incus::Result<()> {
    if should_run {
        set_state(incus, path, "start", false).await?;
    } else if set_state(incus, path, "stop", false).await.is_err() {
        set_state(incus, path, "stop", true).await?;
    }

    Ok(())
}

/// Whether an attached volume is not yet mounted in the instance. The machine must not start then, because its programs
/// would find an empty directory instead of their data.
fn lacks_volume(ctx: &Context, machine: &Object<MachineSpec>, instance: &Value) -> bool {
    ctx.inventory.attached_volumes(machine.id()).any(|volume| {
        volume.status.provisioned.is_some() && instance["devices"][volume.id()].is_null()
    })
}

fn is_host_drained(ctx: &Context, status: &ProvisionStatus) -> bool {
    let member = status.member.as_ref().and_then(|member| {
        ctx.inventory
            .pools
            .get(&status.pool)?
            .status
            .members
            .get(member)
    });
    member.is_some_and(|state| *state != PoolMemberState::Online)
}

/// Returns `Progress::Ready` if the Incus instance is running or not running as `should_run` demands, and an error
/// otherwise.
fn power_progress(should_run: bool, instance: &Value) -> incus::Result<Progress> {
    match (should_run, instance["status"] == "Running") {
        (true, true) => Ok(Progress::Ready(ProvisionState::Running)),
        (false, false) => Ok(Progress::Ready(ProvisionState::Stopped)),
        _ => Err(Error::failed(format!(
            "the instance is {}; check its init program",
            instance["status"]
        ))),
    }
}

/// Updates a machine's `status` from its Incus instance: the host that holds the instance, and the allocation to bill.
/// Storage always counts, but CPU and memory count only while the instance runs.
fn observe(ctx: &Context, instance: &Value, status: &mut ProvisionStatus) {
    let mut provisioned = Allocation {
        machines: 1,
        ..Allocation::storage(size(&instance["devices"]["root"]["size"], "GiB"))
    };
    if instance["status"] == "Running" {
        provisioned.cpu = size(&instance["config"]["limits.cpu"], "");
        provisioned.memory_mib = size(&instance["config"]["limits.memory"], "MiB");
    }

    (status.provisioned, status.member) = (Some(provisioned), ctx.location(&status.pool, instance));
}

/// Returns the desired state of a machine's Incus instance: the configuration keys that the platform manages, and all
/// devices. `instance` is the existing instance, if there is one.
fn desired(
    ctx: &Context,
    incus: &Incus,
    machine: &Object<MachineSpec>,
    instance: Option<&Value>,
    network: &str,
) -> (Value, Value) {
    let MachineSpec {
        kind,
        firmware,
        ssh_keys,
        user_data,
        anti_affinity,
        ..
    } = &machine.spec;
    let size = machine.status.requested;
    let pool = &incus.spec.storage_pool;
    let is_shared = ctx.inventory.has_shared_storage(&machine.status.pool);
    let has_volumes = ctx
        .inventory
        .attached_volumes(machine.id())
        .next()
        .is_some();

    // Incus cannot migrate a running virtual machine that mounts a volume.
    let is_running = instance.is_some_and(|instance| instance["status"] == "Running");
    let can_migrate_live = *kind == MachineType::VirtualMachine && is_shared;
    let migrates_live = if is_running {
        instance.is_some_and(is_running_migratable)
    } else {
        can_migrate_live && !has_volumes
    };
    let mounts = if migrates_live {
        BTreeMap::new()
    } else {
        mounts(&ctx.inventory, machine)
    };

    // Incus's evacuation would leave a local volume behind, or could break an anti-affinity group.
    let evacuation = if anti_affinity.is_some() || has_volumes && !is_shared {
        "stop"
    } else if migrates_live {
        "live-migrate"
    } else {
        "migrate"
    };
    let mut config = json!({
        UID_KEY: machine.metadata.uid,
        // A host that returns must not start a machine that was restored elsewhere.
        "boot.autostart": "false",
        "limits.cpu": size.cpu.to_string(),
        "limits.memory": format!("{}MiB", size.memory_mib),
        "cluster.evacuate": evacuation,
    });

    if can_migrate_live && !is_running {
        config[STATEFUL_KEY] = json!(migrates_live.to_string());
    }

    if let Some(firmware) = firmware {
        config["security.csm"] = json!((*firmware == Firmware::Bios).to_string());
        config["security.secureboot"] = json!((*firmware == Firmware::SecureBoot).to_string());
    }

    if let Some(origin) = &machine.status.origin {
        config[fencing::ORIGIN_KEY] = json!(origin);
    }

    if *kind == MachineType::Container {
        config["limits.processes"] = json!(PROCESSES_MAX);
        config["security.idmap.isolated"] = json!("true");
    }

    if !user_data.is_empty() {
        config["cloud-init.user-data"] = json!(user_data);
    }

    if !ssh_keys.is_empty() {
        // JSON is valid YAML, and needs no further quoting.
        config["cloud-init.vendor-data"] = json!(format!(
            "#cloud-config\n{}\n",
            json!({"ssh_authorized_keys": ssh_keys})
        ));
    }

    let mut devices = json!({
        "root": {"type": "disk", "path": "/", "pool": pool, "size": format!("{}GiB", size.storage_gib)},
        "eth0": nic::device(machine, network),
    });
    for (volume, path) in mounts {
        devices[&volume] = json!({"type": "disk", "pool": pool, "source": volume, "path": path});
    }

    (config, devices)
}

async fn set_state(incus: &Incus, path: &str, action: &str, force: bool) -> incus::Result<()> {
    let body = json!({"action": action, "force": force, "timeout": SHUTDOWN_TIMEOUT_S});
    incus
        .run(Method::PUT, &format!("{path}/state"), &body)
        .await
        .map(drop)
}

async fn delete_imported_image(incus: &Incus, status: &ProvisionStatus) -> incus::Result<()> {
    match &status.imported_image {
        Some(fingerprint) => incus.delete(&format!("/images/{fingerprint}")).await,
        None => Ok(()),
    }
}
