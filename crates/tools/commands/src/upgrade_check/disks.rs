//! The decisions about disks: limits that only a scan enforces, backups that the storage driver `dir` cannot take, and
//! pools whose protection nobody has declared.

use std::collections::BTreeSet;

use dujiang_api::Document;
use dujiang_api::settings::SettingsSpec;
use dujiang_iaas::kinds::{MachineSpec, PoolSpec, VolumeSpec};
use dujiang_types::validation::join;
use serde_json::{Map, Value};

use super::documents::{is_confirmed, of_kind};

/// The label of a machine or volume that confirms that its backups succeed only while the machine is stopped.
const STOP_FOR_BACKUPS_LABEL: &str = "dujiang/stop-for-backups";
/// The label of a pool that confirms that encryption or physical access control protects its disks and its traffic.
const PROTECTED_LABEL: &str = "dujiang/disks-and-underlay-protected";

fn is_production(resources: &[Document]) -> bool {
    of_kind::<SettingsSpec>(resources).any(|settings| settings.spec["production"] == true)
}

/// Returns one line for each pool of a production platform whose protection no operator has declared.
pub(super) fn undeclared_pools(resources: &[Document]) -> Vec<String> {
    if !is_production(resources) {
        return Vec::new();
    }

    of_kind::<PoolSpec>(resources)
        .filter(|pool| pool.spec["protection"].is_null())
        .filter(|pool| !is_confirmed(resources, pool, PROTECTED_LABEL))
        .map(|pool| {
            format!(
                "pools/{} has disks and traffic that Dujiang does not encrypt; encrypt its storage devices and its network, \
                 or control the physical access to them, and then add the label `{PROTECTED_LABEL}: \"true\"`",
                pool.name()
            )
        })
        .collect()
}

/// Returns one line for each data center in the `status` of a production platform where only a scan enforces the disk
/// limit of an instance. The new version does not start such an instance.
pub(super) fn scanned_limits(resources: &[Document], status: &Value) -> Vec<String> {
    if !is_production(resources) {
        return Vec::new();
    }

    let mut open = Vec::new();
    for (dc, agents) in status["agents"].as_object().into_iter().flatten() {
        let instances = agents["instances"].as_object();
        let reasons: BTreeSet<&str> = instances
            .into_iter()
            .flat_map(Map::values)
            .map(|instance| &instance["isolation"]["disk"])
            .filter(|disk| disk["mechanism"] == "scan")
            .filter_map(|disk| disk["reason"].as_str())
            .collect();
        if !reasons.is_empty() {
            open.push(format!(
                "datacenters/{dc} enforces disk limits only by a scan ({}), so its instances would not start in production; \
                 give its hosts loop devices, ext4, overlayfs and mke2fs, and run `dujiang app restart` for each application",
                join(reasons)
            ));
        }
    }
    open
}

/// Returns one line for each machine and volume whose scheduled backups would fail: with the storage driver `dir`, the
/// new version copies a disk only while its machine is stopped.
pub(super) fn failing_backups(resources: &[Document]) -> Vec<String> {
    // Only the driver `dir` enforces no limits.
    let dir_pools: Vec<_> = of_kind::<PoolSpec>(resources)
        .filter(|pool| pool.status["disk_limits_enforced"] == false)
        .map(Document::name)
        .collect();
    let running: Vec<_> = of_kind::<MachineSpec>(resources)
        .filter(|machine| machine.spec["power"] != "stopped")
        .collect();
    let running_ids: BTreeSet<&str> = running.iter().map(|machine| machine.id()).collect();
    let mounted = of_kind::<VolumeSpec>(resources).filter(|volume| {
        let machine = volume.spec["attachment"]["machine"].as_str();
        machine.is_some_and(|id| running_ids.contains(id))
    });

    let machines = running.iter().map(|machine| ("machines", *machine));
    let mut open = Vec::new();
    for (plural, disk) in machines.chain(mounted.map(|volume| ("volumes", volume))) {
        let pool = disk.status["pool"].as_str().unwrap_or_default();
        if !disk.spec["backup"].is_null()
            && dir_pools.contains(&pool)
            && !is_confirmed(resources, disk, STOP_FOR_BACKUPS_LABEL)
        {
            open.push(format!(
                "{plural}/{} would get no backup while the machine runs, because the pool {pool} has the storage driver `dir`; \
                 move the data to a pool with another driver, or add the label `{STOP_FOR_BACKUPS_LABEL}: \"true\"` and stop \
                 the machine for each backup",
                disk.path()
            ));
        }
    }
    open
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::upgrade_check::documents::tests::{confirm, document};

    #[test]
    fn names_a_scanned_disk_limit_only_in_production() {
        let instance = |disk: Value| json!({"isolation": {"state": "enforced", "disk": disk}});
        let scanned = instance(json!({"mechanism": "scan", "reason": "no loop device"}));
        let status = json!({"agents": {
            "a": {"instances": {"bank": instance(json!({"mechanism": "file-system"})), "pod": {}}},
            "b": {"instances": {"bank": scanned, "shop": scanned}},
            "c": {},
        }});
        let open = |is_production: bool| {
            let spec = json!({"production": is_production});
            scanned_limits(&[document("Settings", "province", spec)], &status)
        };

        assert!(open(false).is_empty());
        let open = open(true);
        assert_eq!(open.len(), 1, "{open:?}");
        assert!(open[0].starts_with("datacenters/b ") && open[0].contains("(no loop device)"));
    }

    #[test]
    fn names_an_undeclared_pool_only_in_production() {
        let protection = json!({"disks": "encrypted", "underlay": "physical"});
        let mut resources = [
            document("Pool", "silent", json!({})),
            document("Pool", "declared", json!({"protection": protection})),
            document("Settings", "province", json!({"production": true})),
        ];
        assert!(undeclared_pools(&resources[..2]).is_empty());

        let open = undeclared_pools(&resources);
        assert_eq!(open.len(), 1, "{open:?}");
        assert!(open[0].starts_with("pools/silent "));

        confirm(&mut resources[0], PROTECTED_LABEL);
        assert!(undeclared_pools(&resources).is_empty());
    }

    #[test]
    fn names_the_scheduled_backups_of_running_machines_on_the_driver_dir() {
        let pool = |name: &str, is_enforced: bool| {
            let mut pool = document("Pool", name, json!({}));
            pool.status = json!({"disk_limits_enforced": is_enforced});
            pool
        };
        let disk = |kind: &'static str, name: &str, pool: &str, spec: Value| {
            let mut disk = document(kind, name, spec);
            disk.status = json!({"pool": pool});
            disk
        };
        let backup = json!({"interval_hours": 24, "retention": 7});
        let volume = |name: &str, machine: &Document| {
            let spec = json!({"backup": backup, "attachment": {"machine": machine.id()}});
            disk("Volume", name, "dir", spec)
        };
        let unscheduled = disk("Machine", "web", "dir", json!({"power": "running"}));
        let spec = json!({"backup": backup, "power": "stopped"});
        let stopped = disk("Machine", "old", "dir", spec);
        let mut resources = [
            disk("Machine", "crm", "dir", json!({"backup": backup})),
            disk("Machine", "erp", "zfs", json!({"backup": backup})),
            disk("Volume", "spare", "dir", json!({"backup": backup})),
            volume("uploads", &unscheduled),
            volume("archive", &stopped),
            unscheduled,
            stopped,
            pool("dir", false),
            pool("zfs", true),
        ];

        let open = failing_backups(&resources);
        assert_eq!(open.len(), 2, "{open:?}");
        assert!(open[0].starts_with("machines/") && open[0].contains("crm "));
        assert!(open[1].starts_with("volumes/") && open[1].contains("uploads "));

        confirm(&mut resources[0], STOP_FOR_BACKUPS_LABEL);
        assert_eq!(failing_backups(&resources), open[1..]);
    }
}
