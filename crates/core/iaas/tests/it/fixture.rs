//! A cloud with three zones, two tenants and a ready pool per zone, behind the same checks as the API server's.

use dujiang_api::{Document, ResourceSet};
use dujiang_iaas::admission::{Admitted, admit};
use dujiang_iaas::{Inventory, kinds};
use dujiang_types::{Problem, Scope};
use jiff::Timestamp;
use serde_json::{Value, json};

#[derive(Clone)]
pub(crate) struct Cloud {
    resources: ResourceSet,
    pub(crate) inventory: Inventory,
    pub(crate) now: Timestamp,
    uids: u32,
}

impl Cloud {
    pub(crate) fn new() -> Self {
        let now = "2026-11-10T00:00:00+08:00".parse().unwrap();
        let mut cloud = Self {
            resources: ResourceSet::default(),
            inventory: Inventory::default(),
            now,
            uids: 0,
        };
        cloud.put(
            "DataCenter",
            "a",
            json!({"region": "r", "network": "127.0.11.0/24", "gateway": {"port": 8080, "threads": 1}}),
        );
        cloud.put(
            "Flavor",
            "small",
            json!({"cpu": 1, "memory_mib": 512, "disk_gib": 1}),
        );
        cloud.put(
            "Flavor",
            "large",
            json!({"cpu": 4, "memory_mib": 2048, "disk_gib": 4}),
        );
        cloud.put("Image", "linux", json!({}));

        let prices = json!({"cpu": "0.12", "memory": "0.04", "storage": "0.0007", "instance": "0.35", "database": "0.9", "address": "0.02", "balancer": "0.1"});
        cloud.put(
            "PriceList",
            "first",
            json!({"effective_from": "2026-01-01T00:00:00Z", "currency": "EUR", "prices": prices}),
        );

        for (index, zone) in kinds::ZONES.into_iter().enumerate() {
            let flavors = if zone == "dmz" {
                json!(["small"])
            } else {
                json!(["small", "large"])
            };
            cloud.put(
                "Zone",
                zone,
                json!({"approval": zone != "dev-test", "flavors": flavors, "images": ["linux"]}),
            );

            let incus = json!({"url": "https://incus", "fingerprint": index.to_string().repeat(64), "storage_pool": "disks"});
            cloud.put("Pool", zone, json!({"zone": zone, "data_center": "a", "address_range": format!("10.{index}.0.0/22"), "incus": incus}));
            cloud.edit("Pool", zone, |pool| {
                pool.status = json!({"capacity": {"cpu": 10, "memory_mib": 65536, "storage_gib": 100},
                    "members": {"one": "online", "two": "online", "three": "drained"},
                    "conditions": [{"type": "Ready", "status": "True", "reason": "", "since": now}]});
            });
            cloud.edit("Image", "linux", |image| {
                image.status["pools"][zone] = json!("fingerprint");
            });
        }

        for tenant in ["emei", "leshan"] {
            cloud.put("Tenant", tenant, json!({}));
            cloud.put("Project", &format!("{tenant}/web"), json!({}));
            for (environment, zone) in [("dev", "dev-test"), ("prod", "internal")] {
                cloud.put(
                    "Environment",
                    &format!("{tenant}/web/{environment}"),
                    json!({"zone": zone}),
                );
            }
        }

        cloud
    }

    /// Validates and admits a write, and stores it as if it had been approved.
    pub(crate) fn try_put(
        &mut self,
        kind: &str,
        path: &str,
        spec: Value,
    ) -> Result<Admitted, Problem> {
        let (scope, name) = Scope::PLATFORM.resolve(path).unwrap();
        let input = Value::from_iter([
            ("kind", json!(kind)),
            ("metadata", json!({"name": name, "scope": scope})),
            ("spec", spec),
        ]);
        let old = self.resources.document(kind, &id(path)).cloned();
        let mut new = kinds::registry().apply(&mut self.resources.clone(), &input, self.now)?;
        let mut new_uid = || {
            self.uids += 1;
            self.uids.to_string()
        };
        if old.is_none() {
            new.metadata.uid = new_uid();
        }

        let admitted = admit(&self.inventory, &new, old.as_ref(), self.now, &mut new_uid)?;
        for document in admitted.created.iter().chain([&admitted.document]) {
            self.store(document.clone());
        }

        Ok(admitted)
    }

    #[track_caller]
    pub(crate) fn put(&mut self, kind: &str, path: &str, spec: Value) -> Admitted {
        self.try_put(kind, path, spec).unwrap()
    }

    /// Asserts that a write fails with an error that contains `expected`.
    #[track_caller]
    pub(crate) fn assert_rejects(&self, kind: &str, path: &str, spec: Value, expected: &str) {
        let error = self
            .clone()
            .try_put(kind, path, spec)
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }

    pub(crate) fn document(&self, kind: &str, path: &str) -> Document {
        self.resources.document(kind, &id(path)).unwrap().clone()
    }

    /// Changes a record as a controller would.
    pub(crate) fn edit(&mut self, kind: &str, path: &str, change: impl FnOnce(&mut Document)) {
        let mut document = self.document(kind, path);
        change(&mut document);
        self.store(document);
    }

    /// Records that the engine provides what the resource requested.
    pub(crate) fn provision(&mut self, kind: &str, path: &str) {
        let now = self.now;
        self.edit(kind, path, |document| {
            document.status["provisioned"] = document.status["requested"].clone();
            document.status["provisioned_at"] = json!(now);
        });
    }

    pub(crate) fn mark_deleted(&mut self, kind: &str, path: &str) {
        let now = self.now;
        self.edit(kind, path, |document| {
            document.metadata.deleted_at = Some(now);
        });
    }

    pub(crate) fn purge(&mut self, kind: &str, path: &str) {
        self.resources.remove(kind, &id(path));
        self.inventory.update(
            &kinds::registry().find(kind).unwrap().info.plural,
            &id(path),
            None,
        );
    }

    pub(crate) fn store(&mut self, document: Document) {
        self.inventory.insert(&document);
        self.resources.insert(document);
    }

    /// Adds an application with one instance and one single-replica unit.
    pub(crate) fn add_application(&mut self) {
        self.put(
            "Application",
            "shop",
            json!({"command": "shop", "data_centers": ["a"], "instances": 1, "routes": []}),
        );
        self.put("Unit", "unit-1", unit("0-9", 5401));
    }
}

/// The id of the resource at `SCOPE/NAME`.
pub(crate) fn id(path: &str) -> String {
    Scope::PLATFORM.resolve_id(path).unwrap()
}

pub(crate) fn unit(slots: &str, port: u16) -> Value {
    json!({"application": "shop", "home": "a", "replicas": ["a"], "slots": [slots], "durability": "asynchronous", "port": port})
}

pub(crate) fn machine(flavor: &str) -> Value {
    json!({"flavor": flavor, "image": "linux"})
}
