//! The built-in resource kinds: one module and one registration each.

mod application;
mod datacenter;
mod host;
mod members;
mod processes;
mod published_port;
mod sandbox;
mod service;
mod settings;
mod stateful;
mod unit;
mod workload;

use crate::resource::registry::Registry;

/// Builds the registry of all built-in resource kinds. A kind must be registered after the kinds to which it refers.
pub fn registry() -> Registry {
    let mut registry = Registry::default();
    registry.register::<crate::settings::SettingsSpec>();
    registry.register::<crate::datacenter::DataCenterSpec>();
    registry.register::<crate::host::HostSpec>();
    registry.register::<crate::storage::object_store::ObjectStoreSpec>();
    registry.register::<crate::service::ServiceClassSpec>();
    registry.register::<crate::service::ServiceSpec>();
    registry.register::<crate::application::ApplicationSpec>();
    registry.register::<crate::backup::BackupRepositorySpec>();
    registry.register::<crate::unit::UnitSpec>();
    registry.register::<crate::unit::migration::MigrationSetSpec>();
    registry.register::<crate::unit::change_feed::ChangeFeedSpec>();
    registry.register::<crate::storage::bucket::BucketSpec>();
    registry.register::<crate::storage::replicated_volume::ReplicatedVolumeSpec>();
    registry.register::<crate::config::ConfigSpec>();
    registry.register::<crate::config::SecretSpec>();
    registry.register::<crate::traffic::publication::ApiSpec>();
    registry.register::<crate::traffic::publication::SubscriptionSpec>();
    registry.register::<crate::traffic::policy::TrafficPolicySpec>();
    registry.register::<crate::traffic::tls_certificate::TlsCertificateSpec>();
    registry.register::<crate::storage::cache::DurableCacheSpec>();
    registry.register::<crate::deletion::TombstoneSpec>();
    registry.register::<crate::deletion::FinalBackupSpec>();
    registry.register::<crate::operation::OperationSpec>();

    registry
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::registry;
    use crate::ResourceSet;

    /// Applies a valid spec with some fields replaced, and returns the errors.
    fn apply(set: &mut ResourceSet, kind: &str, name: &str, changes: &Value) -> Vec<String> {
        let mut spec = match kind {
            "DataCenter" => {
                json!({"region": "r", "network": "127.0.11.0/24", "gateway": {"port": 8080, "threads": 1}})
            }
            "Application" => {
                json!({"command": "shop", "data_centers": ["a", "b", "c"], "instances": 2, "routes": []})
            }
            _ => {
                json!({"application": "shop", "home": "a", "replicas": ["a", "b", "c"], "slots": ["0-99"], "durability": "synchronous", "port": 5401})
            }
        };
        if name == "unit-2" {
            spec["slots"] = json!(["100-199"]);
            spec["port"] = json!(5402);
        }

        spec.as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());

        let input = json!({"kind": kind, "metadata": {"name": name}, "spec": spec});
        let errors = registry().apply(set, &input, Timestamp::UNIX_EPOCH).err();
        errors.iter().flatten().map(ToString::to_string).collect()
    }

    fn platform() -> ResourceSet {
        let mut set = ResourceSet::default();
        for (kind, name, changes) in [
            ("DataCenter", "a", json!({})),
            ("DataCenter", "b", json!({"network": "127.0.12.0/24"})),
            ("DataCenter", "c", json!({"network": "127.0.13.0/24"})),
            ("Application", "shop", json!({})),
            ("Application", "mail", json!({})),
            ("Unit", "unit-1", json!({})),
        ] {
            assert_eq!(apply(&mut set, kind, name, &changes), [""; 0]);
        }

        set
    }

    /// Each case is `[changes, PREFIX...]`, with one prefix per expected error.
    #[track_caller]
    fn check(set: &ResourceSet, kind: &str, name: &str, cases: &Value) {
        for case in cases.as_array().unwrap() {
            let (changes, expected) = case.as_array().unwrap().split_first().unwrap();
            let errors = apply(&mut set.clone(), kind, name, changes);
            assert_eq!(errors.len(), expected.len(), "{changes}: {errors:?}");

            for (error, prefix) in errors.iter().zip(expected) {
                assert!(
                    error.starts_with(prefix.as_str().unwrap()),
                    "{changes}: {error}"
                );
            }
        }
    }

    #[test]
    fn validates_new_unit() {
        let cases = json!([
            [{}],
            [{"application": "mail", "slots": ["0-99"]}],
            [{"home": "x"}, "spec.home"],
            [{"port": 5401}, "spec.port"],
            [{"port": 80}, "spec.port"],
            [{"port": 7100}, "spec.port"],
            [{"port": 12000}, "spec.port"],
            [{"port": 8080}, "spec.port: 8080 is used by the gateway of a, b, c"],
            [{"buffers_mb": 1}, "spec.buffers_mb"],
            [{"memory_mib": 255}, "spec.memory_mib"],
            [{"memory_mib": 1000, "buffers_mb": 512}, "spec.memory_mib"],
            [{"slots": ["50-150"]}, "spec.slots[0]"],
            [{"slots": ["100-199", "199-200"]}, "spec.slots[1]"],
            [{"slots": []}, "spec.slots"],
            [{"version": "18.4", "parameters": {"work_mem": "8MB"}}],
            [{"version": "18"}, "spec.version"],
            [{"parameters": {"fsync": "off"}}, "spec.parameters.fsync"],
            [{"backup_repository": "tape"}, "spec.backup_repository"],
            [{"application": "shap"}, "spec.application: Application shap does not exist; did you mean `shop`?"],
            [{"replicas": ["a"]}, "spec.replicas"],
            [{"replicas": ["a", "x"]}, "spec.replicas: DataCenter x", "spec.replicas: shop does not run"],
            [{"failovr": "strict"}, "spec.failovr: unknown field"],
        ]);
        check(&platform(), "Unit", "unit-2", &cases);
    }

    #[test]
    fn validates_unit_update() {
        let cases = json!([
            [{}],
            [{"slots": ["0-50", "51-120"]}],
            [{"home": "b"}, "spec.home"],
            [{"port": 5403}, "spec.port"],
            [{"version": "18.6"}, "spec.version"],
            [{"application": "mail"}, "spec.application"],
            [{"slots": ["0-98"]}, "spec.slots"],
            [{"replicas": ["b", "c"]}, "spec.home", "spec.replicas"],
        ]);
        check(&platform(), "Unit", "unit-1", &cases);
    }

    #[test]
    fn protects_replicas_that_commits_depend_on() {
        let remove_c = json!({"replicas": ["a", "b"]});
        for (phase, sync_set, case) in [
            ("serving", json!(["b", "c"]), json!([remove_c])),
            (
                "serving",
                json!(["c"]),
                json!([remove_c, "spec.replicas: no member of the sync set"]),
            ),
            (
                "electing",
                json!(["b", "c"]),
                json!([remove_c, "spec.replicas: the unit is electing"]),
            ),
        ] {
            let mut set = platform();
            let mut unit = set.remove("Unit", "unit-1").unwrap();
            unit.status["phase"]["name"] = json!(phase);
            unit.status["claims"][0]["set"]["members"] = sync_set;
            set.insert(unit);
            check(&set, "Unit", "unit-1", &json!([case]));
        }
    }

    #[test]
    fn validates_data_center() {
        check(
            &platform(),
            "DataCenter",
            "d",
            &json!([[{}, "spec.network: 127.0.11.0/24 overlaps"]]),
        );

        let receiver = |mut spec: serde_json::Value| {
            spec["severities"] = json!(["critical"]);
            json!({"telemetry": {"receivers": {"r": spec}}})
        };
        let cases = json!([
            [{}],
            [{"gateway": {"port": 7200, "threads": 1}}, "spec.gateway.port"],
            [{"gateway": {"port": 5401, "threads": 1}}, "spec.gateway.port"],
            [{"gateway": {"port": 8080, "threads": 1, "dmz": {"port": 8080}}}, "spec.gateway.dmz.port"],
            [{"gateway": {"port": 8080, "threads": 1, "dmz": {"port": 5401}}}, "spec.gateway.dmz.port"],
            [{"gateway": {"port": 8080, "threads": 0}}, "spec.gateway.threads"],
            [{"network": "127.0.14.0/24"}, "spec.network: cannot change"],
            [{"telemetry": {"retention": {"metrics_days": 14}}}, "spec.telemetry.retention.metrics_days"],
            [{"telemetry": {"retention": {"metrics_gib": 0}}}, "spec.telemetry.retention.metrics_gib"],
            [{"telemetry": {"logs": {"loki": "ftp://x"}}}, "spec.telemetry.logs.loki"],
            [{"telemetry": {"logs": {"loki": "https://x", "tenant": "a|b"}}}, "spec.telemetry.logs.tenant"],
            [{"telemetry": {"alerts": {"critical": "mailto:a@b"}}}, "spec.telemetry.alerts.critical"],
            [receiver(json!({"url_file": "robot", "template": "{\"text\": \"${summary}\"}"}))],
            [receiver(json!({})), "spec.telemetry.receivers.r: set exactly one"],
            [receiver(json!({"email": "a@b"})), "spec.telemetry.receivers.r.email"],
            [receiver(json!({"url_file": "../keys/root"})), "spec.telemetry.receivers.r.url_file"],
            [receiver(json!({"url": "http://x", "authorization_file": "/etc/shadow"})), "spec.telemetry.receivers.r.authorization_file"],
            [receiver(json!({"url": "http://x", "template": "${summary}"})), "spec.telemetry.receivers.r.template"],
            [{"telemetry": {"mail": {"server": "m:25", "from": "a@b", "username": "u", "password_file": "../p"}}}, "spec.telemetry.mail.password_file"],
        ]);
        check(&platform(), "DataCenter", "a", &cases);
    }

    #[test]
    fn validates_application() {
        let route = |prefix| json!({"prefix": prefix, "key": {"in": "none"}});
        let cases = json!([
            [{}],
            [{"data_centers": ["a", "b"]}, "spec.data_centers"],
            [{"routes": [route("v1")]}, "spec.routes[0].prefix"],
            [{"routes": [route("/"), route("/v1")]}, "spec.routes[1].prefix"],
            [{"instances": 0}, "spec.instances"],
            [{"hostnames": ["*"], "routes": [{"prefix": "/", "affinity": "cookie"}]}, "spec.routes.affinity"],
            [{"database_options": {"locale": "zh-CN"}}, "spec.database_options.locale"],
            [{"database_options": {"ctype": "C"}}, "spec.database_options.ctype"],
            [{"database_options": {"durability": "asynchronous"}}, "spec.database_options.durability"],
            [{"database_options": {"extensions": ["file_fdw"]}}, "spec.database_options.extensions"],
            [{"database_options": {"roles": ["pg_read_server_files"]}}, "spec.database_options.roles"],
            [{"database_options": {"roles": ["dujiang"]}}, "spec.database_options.roles"],
            [{"database_options": {"size_mib": 8}}, "spec.database_options.size_mib"],
            [{"hosts_per_data_center": 0}, "spec.hosts_per_data_center"],
            [{"env": {"A=B": ""}}, "spec.env"],
            [{"command": "dujiang", "args": ["relay", "10.0.0.1:80"]}, "spec.env"],
            [{"env": {"DUJIANG_DC": ""}}, "spec.env"],
            [{"slo": {"threshold_ms": 7}}, "spec.slo.threshold_ms"],
            [{"dns": {"zone": "example", "names": ["www"], "weights": {"x": 1}}}, "spec.dns.weights"],
        ]);

        check(&platform(), "Application", "shop", &cases);
        // Applications have no ports that could collide.
        check(&platform(), "Application", "cards", &json!([[{}]]));
        check(
            &platform(),
            "Application",
            "postgres",
            &json!([[{}, "metadata.name"]]),
        );
    }

    #[test]
    fn keeps_the_data_of_a_durable_cache() {
        let mut set = platform();
        let durable = json!({"cache": {"memory_mib": 16, "durable": true}});
        assert_eq!(apply(&mut set, "Application", "shop", &durable), [""; 0]);

        let cases = json!([
            [{"cache": {"memory_mib": 32, "durable": true}}],
            [{"cache": {"memory_mib": 8, "durable": true}}, "spec.cache"],
            [{"cache": {"memory_mib": 16}}, "spec.cache"],
            [{}, "spec.cache"],
        ]);
        check(&set, "Application", "shop", &cases);
    }

    #[test]
    fn kinds_are_well_formed() {
        let registry = registry();
        for kind in registry.iter() {
            let name = &kind.info.kind;
            let schema = kind.json_schema();
            let spec = schema
                .pointer(&schema["properties"]["spec"]["$ref"].as_str().unwrap()[1..])
                .unwrap();
            assert_eq!(
                spec["additionalProperties"], false,
                "{name} must deny unknown fields"
            );
            assert!(
                kind.privileged_fields
                    .iter()
                    .filter_map(|path| path.split('.').next())
                    .all(|field| spec["properties"].get(field).is_some()),
                "{name}"
            );
            assert!(
                kind.related
                    .iter()
                    .all(|plural| registry.get(plural).is_some()
                        || ["tenants", "projects", "environments"].contains(plural)),
                "{name}"
            );
            assert!(!kind.info.description.is_empty(), "{name}");
        }
    }
}
