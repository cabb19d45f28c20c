//! Catalog, placement, quota, approval and retention.

use dujiang_iaas::admission::admit_deletion;
use dujiang_iaas::kinds;
use dujiang_iaas::retention::undelete;
use jiff::SignedDuration;
use serde_json::json;

use crate::fixture::{Cloud, id, machine, unit};

const WEB: &str = "emei/web/dev/web";

#[test]
fn kinds_deny_unknown_fields_and_name_registered_kinds() {
    let registry = kinds::registry();
    for kind in registry.iter() {
        let schema = kind.json_schema();
        let spec = schema
            .pointer(&schema["properties"]["spec"]["$ref"].as_str().unwrap()[1..])
            .unwrap();
        assert_eq!(spec["additionalProperties"], false, "{}", kind.info.kind);
        assert!(
            kind.related
                .iter()
                .all(|plural| registry.get(plural).is_some()),
            "{}",
            kind.info.kind
        );
    }
}

#[test]
fn first_machine_creates_the_default_network() {
    let mut cloud = Cloud::new();
    let first = cloud.put("Machine", WEB, machine("small"));
    assert_eq!(
        (first.created[0].name(), &first.created[0].status["address"]),
        ("default", &json!("172.16.0.0/24"))
    );
    assert_eq!(
        (
            &first.document.status["address"],
            &*first.document.metadata.labels["zone"]
        ),
        (&json!("172.16.0.2"), "dev-test")
    );

    let second = cloud.put("Machine", "emei/web/dev/db", machine("small"));
    assert_eq!(
        (second.created.len(), &second.document.status["address"]),
        (0, &json!("172.16.0.3"))
    );
    assert_eq!(
        cloud
            .put("Machine", "leshan/web/dev/web", machine("small"))
            .document
            .status["address"],
        "172.16.0.2"
    );
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table of cases")]
fn rejects_invalid_requests() {
    let mut cloud = Cloud::new();
    cloud.put("Machine", WEB, machine("large"));
    cloud.put("Machine", "leshan/web/dev/web", machine("small"));
    cloud.put("Environment", "emei/web/edge", json!({"zone": "dmz"}));
    cloud.put(
        "Volume",
        "emei/web/dev/data",
        json!({"size_gib": 2, "attachment": {"machine": "web", "path": "/a"}}),
    );

    let attached = |machine: &str, path: &str| json!({"size_gib": 1, "attachment": {"machine": machine, "path": path}});
    let list = |from: &str| json!({"effective_from": from, "currency": "EUR", "prices": cloud.document("PriceList", "first").spec["prices"]});
    for (kind, name, spec, expected) in [
        (
            "Tenant",
            "a-name-of-twenty-five-chr",
            json!({}),
            "at most 24",
        ),
        (
            "Project",
            "nobody/web",
            json!({}),
            "Tenant nobody does not exist",
        ),
        (
            "Zone",
            "extra",
            json!({"approval": false}),
            "must be one of",
        ),
        (
            "Environment",
            "emei/web/dev",
            json!({"zone": "dmz"}),
            "cannot change",
        ),
        (
            "Environment",
            "emei/web/x",
            json!({"zone": "dmz", "expires_at": "2030-01-01T00:00:00Z"}),
            "cannot expire",
        ),
        (
            "Machine",
            "emei/web/dev",
            machine("small"),
            "must be TENANT/PROJECT/ENVIRONMENT",
        ),
        (
            "Machine",
            "emei/web/edge/a",
            machine("large"),
            "dmz does not offer large",
        ),
        ("Machine", WEB, machine("small"), "cannot shrink"),
        (
            "Machine",
            "emei/web/dev/a",
            json!({"flavor": "small", "type": "virtual-machine"}),
            "lack KVM",
        ),
        (
            "Machine",
            "emei/web/dev/a",
            json!({"flavor": "small", "network": id("leshan/web/dev/default")}),
            "must be in the scope",
        ),
        (
            "Machine",
            "emei/web/dev/a",
            json!({"flavor": "small", "ssh_keys": ["-----BEGIN"]}),
            "OpenSSH",
        ),
        (
            "Volume",
            "emei/web/dev/data",
            json!({"size_gib": 1}),
            "not between 2",
        ),
        (
            "Volume",
            "emei/web/dev/a",
            json!({"size_gib": 500}),
            "too little free storage_gib",
        ),
        (
            "Volume",
            "emei/web/dev/a",
            attached(&id("leshan/web/dev/web"), "/b"),
            "must be in the scope",
        ),
        (
            "Volume",
            "emei/web/dev/a",
            attached("web", "/b/../etc"),
            "normalized",
        ),
        (
            "Volume",
            "emei/web/dev/a",
            attached("web", "/a"),
            "is mounted there",
        ),
        (
            "Snapshot",
            "emei/web/dev/a",
            json!({"machine": id("leshan/web/dev/web")}),
            "must be in the scope",
        ),
        (
            "ExternalSystem",
            "emei/web/dev/a",
            json!({"address": "10.0.1.2", "health_port": 1}),
            "belongs to pool",
        ),
        (
            "PriceList",
            "first",
            list("2030-01-01T00:00:00Z"),
            "cannot change",
        ),
        (
            "PriceList",
            "second",
            list("2026-11-01T00:00:00Z"),
            "must be in the future",
        ),
    ] {
        cloud.assert_rejects(kind, name, spec, expected);
    }
}

#[test]
fn every_enclosing_quota_applies_to_creation_growth_and_snapshots() {
    for (kind, scope, mut spec) in [
        ("Tenant", "emei", json!({})),
        ("Project", "emei/web", json!({})),
        ("Environment", "emei/web/dev", json!({"zone": "dev-test"})),
    ] {
        let mut cloud = Cloud::new();
        cloud.put("Machine", WEB, machine("small"));
        cloud.provision("Machine", WEB);
        spec["quota"] = json!({"cpu": 0, "storage_gib": 1});
        cloud.put(kind, scope, spec);

        let expected = format!("{scope} is over quota");
        cloud.assert_rejects("Machine", "emei/web/dev/db", machine("small"), &expected);
        cloud.assert_rejects("Machine", WEB, machine("large"), &expected);
        cloud.assert_rejects(
            "Snapshot",
            "emei/web/dev/copy",
            json!({"machine": "web"}),
            &expected,
        );

        // Usage above a lowered quota may stay, and other tenants are not affected.
        cloud.put(
            "Machine",
            WEB,
            json!({"flavor": "small", "image": "linux", "power": "stopped"}),
        );
        cloud.put("Machine", "leshan/web/dev/db", machine("large"));
        cloud.mark_deleted("Machine", WEB);
        cloud.assert_rejects(
            "Volume",
            "emei/web/dev/data",
            json!({"size_gib": 1}),
            &expected,
        );
    }
}

#[test]
fn database_size_has_a_default_and_counts_toward_the_quota() {
    const SHOP: &str = "emei/web/dev/shop";
    let application = |database: bool, options| {
        json!({"command": "shop", "data_centers": ["a", "b"], "instances": 1, "routes": [], "hostnames": ["shop.test"],
            "cpu_millis": 100, "memory_mib": 64, "database": database, "database_options": options})
    };
    let size_mib = |cloud: &Cloud| {
        cloud.document("Application", SHOP).spec["database_options"]["size_mib"].as_u64()
    };

    let mut cloud = Cloud::new();
    cloud.put(
        "DataCenter",
        "b",
        json!({"region": "r", "network": "127.0.12.0/24", "gateway": {"port": 8080, "threads": 1}}),
    );
    cloud.put("Tenant", "emei", json!({"quota": {"storage_gib": 4}}));
    cloud.put("Application", SHOP, application(false, json!({})));
    assert_eq!(size_mib(&cloud), None);
    cloud.put("Application", SHOP, application(true, json!({})));
    assert_eq!(size_mib(&cloud), Some(1024));

    // The limit counts once for each of the two replicas, and omitting it does not remove it.
    cloud.put(
        "Application",
        SHOP,
        application(true, json!({"size_mib": 2048})),
    );
    let larger = application(true, json!({"size_mib": 2049}));
    cloud.assert_rejects("Application", SHOP, larger, "over quota for storage_gib");
    cloud.put("Application", SHOP, application(true, json!({})));
    assert_eq!(size_mib(&cloud), Some(2048));

    // A database of version 0.1 stays unlimited.
    cloud.edit("Application", SHOP, |stored| {
        stored.spec["database_options"] = json!({});
    });
    cloud.put("Application", SHOP, application(true, json!({})));
    assert_eq!(size_mib(&cloud), None);
}

#[test]
fn shared_applications_count_toward_the_database_quota() {
    let mut cloud = Cloud::new();
    cloud.add_application();
    cloud.put(
        "Tenant",
        "emei",
        json!({"shares": {"shop": 70}, "quota": {"databases": 1}}),
    );
    cloud.assert_rejects(
        "Unit",
        "unit-2",
        unit("10-19", 5402),
        "emei is over quota for databases",
    );
    cloud.assert_rejects(
        "Tenant",
        "leshan",
        json!({"shares": {"shop": 31}}),
        "already pay 70 %",
    );
}

#[test]
fn template_is_admitted_as_a_whole() {
    let mut cloud = Cloud::new();
    cloud.put(
        "Template",
        "pair",
        json!({"quota": {"machines": 2}, "machines": {"a": machine("large"), "b": machine("large")}}),
    );

    let spec = json!({"zone": "dev-test", "template": "pair"});
    assert_eq!(
        cloud
            .put("Environment", "emei/web/one", spec.clone())
            .created
            .len(),
        3
    );

    cloud.assert_rejects(
        "Machine",
        "emei/web/one/c",
        machine("small"),
        "over quota for machines",
    );
    cloud.assert_rejects("Environment", "emei/web/two", spec, "too little free cpu");
}

#[test]
fn unreachable_pool_takes_nothing_new_but_allows_stopping() {
    let mut cloud = Cloud::new();
    cloud.put("Machine", WEB, machine("small"));
    cloud.edit("Pool", "dev-test", |pool| {
        pool.status["conditions"][0]["status"] = json!("Unknown");
    });
    cloud.assert_rejects(
        "Machine",
        "emei/web/dev/db",
        machine("small"),
        "is not ready",
    );
    cloud.put(
        "Machine",
        WEB,
        json!({"flavor": "small", "image": "linux", "power": "stopped"}),
    );
}

#[test]
fn anti_affinity_takes_one_online_host_each() {
    let mut cloud = Cloud::new();
    let spec = json!({"flavor": "small", "image": "linux", "anti_affinity": "db"});
    let members = ["a", "b"].map(|name| {
        cloud
            .put("Machine", &format!("emei/web/dev/{name}"), spec.clone())
            .document
            .status["member"]
            .take()
    });
    assert_eq!(members, ["one", "two"]);

    cloud.assert_rejects("Machine", "emei/web/dev/c", spec, "anti-affinity group db");
}

#[test]
fn moved_machine_holds_capacity_once() {
    let mut cloud = Cloud::new();
    cloud.put("Machine", WEB, machine("large"));
    for member in ["one", "two"] {
        cloud.edit("Machine", WEB, |machine| {
            machine.status["member"] = json!(member);
        });
        assert_eq!(cloud.inventory.allocated("dev-test").cpu, 4);
    }

    cloud.purge("Machine", WEB);
    assert_eq!(cloud.inventory.allocated("dev-test").cpu, 0);
}

#[test]
fn lost_host_holds_only_shared_storage() {
    let mut cloud = Cloud::new();
    cloud.put("Machine", WEB, machine("large"));
    cloud.edit("Machine", WEB, |machine| {
        machine.status["member"] = json!("two");
    });

    for (is_shared, storage_gib) in [(false, 0), (true, 4)] {
        cloud.edit("Pool", "dev-test", |pool| {
            pool.status["members"]["two"] = json!("offline");
            pool.status["shared_storage"] = json!(is_shared);
        });
        let allocated = cloud.inventory.allocated("dev-test");
        assert_eq!((allocated.cpu, allocated.storage_gib), (0, storage_gib));
    }
}

#[test]
fn rejects_mount_over_kernel_file_system() {
    let mut cloud = Cloud::new();
    cloud.put("Machine", WEB, machine("small"));
    let volume =
        |path: &str| json!({"size_gib": 1, "attachment": {"machine": "web", "path": path}});

    cloud.assert_rejects("Volume", WEB, volume("/proc"), "must be outside");
    cloud.put("Volume", WEB, volume("/process"));
}

#[test]
fn recognizes_crossing_flows_and_dependents() {
    let mut cloud = Cloud::new();
    let prod = "emei/web/prod/web";
    let rule =
        |from: &str| json!({"from": from, "to": "emei/web/dev", "ports": [80], "reason": "test"});
    for (kind, name, spec, expected) in [
        ("Machine", WEB, machine("small"), false),
        ("Machine", prod, machine("small"), false),
        (
            "Environment",
            "emei/web/test",
            json!({"zone": "dev-test"}),
            false,
        ),
        ("FlowRule", "emei/web/dev/a", rule("emei/web/test"), false),
        ("FlowRule", "emei/web/dev/b", rule("emei/web/prod"), true),
        ("FlowRule", "emei/web/dev/c", rule("leshan/web/dev"), true),
    ] {
        assert_eq!(
            cloud.put(kind, name, spec).crosses_boundary,
            expected,
            "{kind} {name}"
        );
    }

    for (kind, name, expected) in [
        ("Machine", WEB, Ok(())),
        ("Machine", prod, Ok(())),
        ("Environment", "emei/web/dev", Ok(())),
        ("Environment", "emei/web/prod", Err(409)),
        ("VirtualNetwork", "emei/web/dev/default", Err(409)),
        ("Pool", "internal", Err(409)),
        ("PriceList", "first", Err(409)),
    ] {
        let result = admit_deletion(&cloud.inventory, &cloud.document(kind, name), cloud.now);
        assert_eq!(
            result.map_err(|problem| problem.status),
            expected,
            "{kind} {name}"
        );
    }
}

#[test]
fn deletion_is_reversible_until_the_retention_period_ends() {
    let mut cloud = Cloud::new();
    cloud.put("Machine", WEB, machine("small"));
    cloud.mark_deleted("Machine", WEB);
    cloud.mark_deleted("Environment", "emei/web/dev");
    cloud.assert_rejects("Machine", "emei/web/dev/db", machine("small"), "is deleted");

    let after = |cloud: &Cloud, plural, name, hours| {
        undelete(
            &cloud.inventory,
            plural,
            &id(name),
            cloud.now + SignedDuration::from_hours(hours),
        )
    };
    assert!(
        after(&cloud, "machines", WEB, 1)
            .unwrap_err()
            .detail
            .contains("undelete it first")
    );

    cloud.store(after(&cloud, "environments", "emei/web/dev", 1).unwrap());
    assert!(
        after(&cloud, "machines", WEB, 7 * 24)
            .unwrap_err()
            .detail
            .contains("has ended")
    );
    assert!(
        cloud
            .inventory
            .is_live(&after(&cloud, "machines", WEB, 1).unwrap().metadata)
    );
}

#[test]
fn external_addresses_are_unique_and_count_until_they_are_purged() {
    let mut cloud = Cloud::new();
    let quota = json!({"networks": 1, "floating_addresses": 1, "load_balancers": 1});
    cloud.put("Tenant", "emei", json!({"quota": quota}));
    cloud.put("Machine", WEB, machine("small"));
    cloud.assert_rejects(
        "VirtualNetwork",
        "emei/web/dev/more",
        json!({}),
        "over quota for networks",
    );

    for (kind, spec, address) in [
        ("FloatingAddress", json!({"machine": "web"}), "10.0.0.2"),
        (
            "LoadBalancer",
            json!({"machines": ["web"], "ports": [80]}),
            "10.0.0.3",
        ),
    ] {
        let created = cloud.put(kind, "emei/web/dev/front", spec.clone());
        assert_eq!(created.document.status["external_address"], address);

        cloud.mark_deleted(kind, "emei/web/dev/front");
        cloud.assert_rejects(kind, "emei/web/dev/more", spec, "over quota");
    }
}

#[test]
fn rejects_addresses_that_could_not_be_routed() {
    let mut cloud = Cloud::new();
    cloud.put("Machine", WEB, machine("small"));
    cloud.put(
        "VirtualNetwork",
        "emei/web/dev/back",
        json!({"subnet": "192.168.0.0/28"}),
    );
    cloud.put(
        "Machine",
        "emei/web/dev/db",
        json!({"flavor": "small", "network": "back"}),
    );

    for (kind, spec, expected) in [
        (
            "VirtualNetwork",
            json!({"subnet": "10.1.0.0/16"}),
            "overlaps the uplink",
        ),
        (
            "VirtualNetwork",
            json!({"subnet": "8.8.8.0/24"}),
            "private subnet",
        ),
        (
            "FloatingAddress",
            json!({"machine": "none"}),
            "does not exist",
        ),
        (
            "FloatingAddress",
            json!({"machine": id("leshan/web/dev/web")}),
            "must be in the scope",
        ),
        (
            "LoadBalancer",
            json!({"machines": ["web", "db"], "ports": [80]}),
            "not in the network",
        ),
    ] {
        cloud.assert_rejects(kind, "emei/web/dev/new", spec, expected);
    }
}
