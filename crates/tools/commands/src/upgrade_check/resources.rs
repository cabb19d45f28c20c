//! The decisions that the specs of a platform's resources show.

use std::path::Path;

use dujiang_api::Document;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::member_set::lacks_backup;
use dujiang_api::application::relay;
use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_api::datacenter::{DEV_TEST, DataCenterSpec};
use dujiang_api::service::ServiceSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_iaas::kinds::{EnvironmentSpec, ExternalSystemSpec};
use dujiang_migration::Mapping;
use dujiang_service::sandbox;
use serde::Deserialize;
use serde_json::Value;

use super::documents::{is_confirmed, of_kind, strings};

/// The kind of a mainframe wave, whose type belongs to the control plane.
const WAVE_KIND: &str = "Wave";
/// The label of the settings that confirms `production: false`. Earlier versions stored that value without being asked.
const NOT_PRODUCTION_LABEL: &str = "dujiang/not-production";
/// The label of the settings that confirms that the agents show sandboxes the directories that applications need.
const SANDBOX_PATHS_LABEL: &str = "dujiang/sandbox-paths-set";
/// The label of an external system that confirms plain HTTP. Earlier versions refuse the field `plain_http`.
const PLAIN_HTTP_LABEL: &str = "dujiang/plain-http";
/// The label of the settings that confirms services with one member. Earlier versions chose one member without being asked.
const ONE_MEMBER_LABEL: &str = "dujiang/one-member-services";
/// The label that confirms members without backups. Earlier versions refuse the field `disposable`.
const DISPOSABLE_LABEL: &str = "dujiang/disposable";
/// The label of a service that confirms its update after the upgrade. Earlier versions refuse the new classes.
const UPDATE_LATER_LABEL: &str = "dujiang/update-after-upgrade";
/// For the shipped classes with several members: a script of version 0.2, and the later script that heals damaged files.
const HEALING_SCRIPTS: [(&str, &str); 2] =
    [("election.py", "damage.py"), ("Broker.java", "Damage.java")];
/// The line with which the class `redis` of version 0.2 evicts keys.
const EVICTING_SCRIPT: &str = r#""maxmemory-policy": "allkeys-lru""#;
/// The open decisions that only a platform on servers has. `dujiang up` has its own repository, and is not for production.
pub(super) fn server_decisions(resources: &[Document]) -> Vec<String> {
    let mut open = Vec::new();
    if let Some(settings) = of_kind::<SettingsSpec>(resources).next()
        && settings.spec["production"] != true
        && !is_confirmed(resources, settings, NOT_PRODUCTION_LABEL)
    {
        open.push(format!(
            "settings/{} is not in production, so an administrator can issue any customer's token; \
             set `production: true`, or add the label `{NOT_PRODUCTION_LABEL}: \"true\"` to the settings",
            settings.name()
        ));
    }

    if of_kind::<BackupRepositorySpec>(resources).all(|other| other.id() != DEFAULT_REPOSITORY) {
        open.push(format!(
            "backuprepositories/{DEFAULT_REPOSITORY} does not exist, so data has no backup, and a deleted application \
             would never be purged; apply that repository"
        ));
    }

    open
}

/// The open decisions of applications, external systems, services and waves.
pub(super) fn open_decisions(resources: &[Document]) -> Vec<String> {
    let mut open = Vec::new();
    for application in of_kind::<ApplicationSpec>(resources) {
        let spec = &application.spec;
        let args = Vec::deserialize(&spec["args"]).unwrap_or_default();
        let env = Deserialize::deserialize(&spec["env"]).unwrap_or_default();
        if relay::lacks_choice(spec["command"].as_str().unwrap_or_default(), &args, &env) {
            open.push(format!(
                "applications/{} sends requests to its machine without encryption; in `env`, {}",
                application.path(),
                relay::CHOICE_MISSING
            ));
        }

        if let Some(path) = hidden_path(&application.spec)
            && !is_confirmed(resources, application, SANDBOX_PATHS_LABEL)
        {
            open.push(format!(
                "applications/{} names {path}, which its sandbox will not show; move the file into the release, or set \
                 DUJIANG_SANDBOX_PATHS for each agent and add the label `{SANDBOX_PATHS_LABEL}: \"true\"` to the settings",
                application.path()
            ));
        }
    }

    for system in of_kind::<ExternalSystemSpec>(resources) {
        let backend = &system.spec["backend"];
        if !backend.is_null()
            && backend["ca"].is_null()
            && backend["plain_http"] != true
            && !is_confirmed(resources, system, PLAIN_HTTP_LABEL)
        {
            open.push(format!(
                "externalsystems/{} gets requests and their tokens without encryption; set `backend.ca`, or add the \
                 label `{PLAIN_HTTP_LABEL}: \"true\"` to the system",
                system.path()
            ));
        }
    }

    open.extend(service_decisions(resources));
    open.extend(wave_decisions(resources));
    open
}

/// The open decisions of services and other members, which keep their data centers and scripts through an upgrade.
fn service_decisions(resources: &[Document]) -> Vec<String> {
    let mut open = Vec::new();
    // With three data centers, one member was always a request.
    let was_default = of_kind::<DataCenterSpec>(resources).count() < 3;

    for service in of_kind::<ApplicationSpec>(resources) {
        let spec = &service.spec;
        let path = service.path();
        let is_dev_test = of_kind::<EnvironmentSpec>(resources).any(|environment| {
            environment.id() == service.metadata.scope.id() && environment.spec["zone"] == DEV_TEST
        });
        let needs_backup = lacks_backup(spec) && !is_dev_test;
        if spec["service_generation"].is_null() {
            if needs_backup && !is_confirmed(resources, service, DISPOSABLE_LABEL) {
                open.push(format!(
                    "applications/{path} has members without backups; add `backup`, `verify` and `restore` to \
                     `members.scripts`, or add the label `{DISPOSABLE_LABEL}: \"true\"` if their data needs no backup"
                ));
            }
            continue;
        }

        let declared =
            of_kind::<ServiceSpec>(resources).find(|declared| declared.id() == service.id());
        let declared = declared.unwrap_or(service);
        let has_one_member = strings(&spec["data_centers"]).len() == 1;
        if has_one_member
            && was_default
            && !is_dev_test
            && !is_confirmed(resources, declared, ONE_MEMBER_LABEL)
        {
            open.push(format!(
                "services/{path} has one member, and loses its data with that member's disk; move the data to a service \
                 with three members, or add the label `{ONE_MEMBER_LABEL}: \"true\"` to the settings"
            ));
        }

        // The update that corrects the shipped class `redis` also adds its backups.
        let fault = fault_of_scripts(&spec["files"]);
        if needs_backup && fault.is_none() && !is_confirmed(resources, declared, DISPOSABLE_LABEL) {
            open.push(format!(
                "services/{path} has no backups; add `backup`, `verify` and `restore` to the scripts of its class and run \
                 `dujiang service update`, or add the label `{DISPOSABLE_LABEL}: \"true\"` if its data needs no backup"
            ));
        }

        if let Some(fault) = fault
            && !is_confirmed(resources, declared, UPDATE_LATER_LABEL)
        {
            open.push(format!(
                "services/{path} {fault} until you run `dujiang service install` and `dujiang service update` with the new \
                 version, which restarts its members; confirm that with the label `{UPDATE_LATER_LABEL}: \"true\"`"
            ));
        }
    }
    open
}

/// What a service does wrong if its scripts, the `files` of its application, are those of version 0.2.
fn fault_of_scripts(files: &Value) -> Option<&'static str> {
    let cannot_heal =
        |(earlier, later): &(&str, &str)| files[earlier].is_string() && files[later].is_null();

    if strings(files)
        .iter()
        .any(|text| text.contains(EVICTING_SCRIPT))
    {
        Some("has no backups, and evicts acknowledged keys when it is full")
    } else {
        HEALING_SCRIPTS
            .iter()
            .any(cannot_heal)
            .then_some("does not heal damaged files")
    }
}

/// Returns one line for each wave that may still fall back, and whose mapping the new version cannot read even with the
/// earlier defaults.
fn wave_decisions(resources: &[Document]) -> Vec<String> {
    let mut open = Vec::new();
    for wave in resources
        .iter()
        .filter(|resource| resource.kind == WAVE_KIND)
    {
        let phase = &wave.status["phase"];
        if phase == "planned" || phase == "returned" {
            continue;
        }

        let cause = match Mapping::deserialize(&wave.spec["mapping"]) {
            Ok(mapping) => match mapping.with_earlier_defaults().validate() {
                Ok(()) => continue,
                Err(error) => error.to_string(),
            },
            Err(error) => error.to_string(),
        };
        open.push(format!(
            "waves/{} could not fall back ({cause}); correct the mapping, and run `dujiang mainframe wave plan` again",
            wave.path()
        ));
    }
    open
}

/// The first path in an application's spec that sandboxes of version 0.2 showed, and that the allow-list lacks.
fn hidden_path(spec: &Value) -> Option<&str> {
    const FORMERLY_VISIBLE: [&str; 3] = ["/etc", "/opt", "/usr"];
    const STILL_THERE: [&str; 5] = [
        "/etc/group",
        "/etc/hosts",
        "/etc/passwd",
        "/etc/resolv.conf",
        "/usr",
    ];

    // A Pod has the files of its image, and the executable of an application on the SDK is always shown.
    if !spec["image"].is_null() {
        return None;
    }
    let command = (spec["sdk"] != true).then_some("command");
    let fields = command
        .into_iter()
        .chain(["args", "env", "files", "processes"]);

    let is_separator =
        |character: char| !character.is_alphanumeric() && !"/._-".contains(character);
    let texts = fields.flat_map(|field| strings(&spec[field]));
    texts
        .flat_map(|text| text.split(is_separator))
        .find(|word| {
            let path = Path::new(word);
            FORMERLY_VISIBLE.iter().any(|dir| path.starts_with(dir))
                && !sandbox::is_visible(path)
                && !STILL_THERE.contains(word)
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::upgrade_check::documents::tests::{confirm, document};

    fn named(resources: &[Document]) -> Vec<String> {
        let first_word = |line: &String| line.split(' ').next().unwrap().to_owned();
        let open = [server_decisions(resources), open_decisions(resources)];
        open.iter().flatten().map(first_word).collect()
    }

    #[test]
    fn names_each_resource_until_its_decision_is_made() {
        let mut resources = vec![
            document("Settings", "province", json!({"production": false})),
            document(
                "Application",
                "shop",
                json!({"command": "/opt/jdk/bin/java"}),
            ),
        ];
        let open = named(&resources);
        assert_eq!(
            open[..2],
            ["settings/province", "backuprepositories/default"]
        );
        assert!(open[2].starts_with("applications/") && open[2].ends_with("shop"));

        resources.push(document("BackupRepository", "default", json!({})));
        for label in [NOT_PRODUCTION_LABEL, SANDBOX_PATHS_LABEL] {
            confirm(&mut resources[0], label);
        }
        assert!(named(&resources).is_empty());

        resources[0] = document("Settings", "province", json!({"production": true}));
        assert_eq!(named(&resources).len(), 1);
    }

    #[test]
    fn names_a_backend_without_tls() {
        let is_named = |backend: Value, label: &str| {
            let mut system = document("ExternalSystem", "zos", json!({"backend": backend}));
            let labels = &mut system.metadata.labels;
            labels.insert(PLAIN_HTTP_LABEL.to_owned(), label.to_owned());
            named(&[system]).iter().any(|name| name.ends_with("zos"))
        };

        assert!(is_named(json!({"port": 80}), "false"));
        assert!(!is_named(json!({"port": 80}), "true"));
        assert!(!is_named(json!({"port": 80, "ca": "dummy"}), "false"));
        assert!(!is_named(json!({"port": 80, "plain_http": true}), "false"));
        assert!(!is_named(Value::Null, "false"));
    }

    #[test]
    fn names_a_relay_until_it_has_chosen() {
        for (env, is_named) in [
            (json!({}), true),
            (json!({"RELAY_PLAIN_HTTP": "false"}), true),
            (
                json!({"RELAY_PLAIN_HTTP": "true", "RELAY_CA": "dummy"}),
                true,
            ),
            (json!({"RELAY_PLAIN_HTTP": "true"}), false),
            (json!({"RELAY_CA": "dummy"}), false),
        ] {
            let spec = json!({"command": "dujiang", "args": ["relay", "10.0.0.1:80"], "env": env});
            let names = named(&[document("Application", "crm", spec)]);
            assert_eq!(
                names.iter().any(|name| name.ends_with("crm")),
                is_named,
                "{env}"
            );
        }
    }

    #[test]
    fn names_the_services_that_never_chose_to_lose_data() {
        let script = r#"options = {"maxmemory-policy": "allkeys-lru"}"#;
        let spec =
            json!({"service_generation": 1, "data_centers": ["a"], "files": {"member.py": script}});
        let mut service = document("Application", "sessions", spec);
        service.metadata.scope = "emei/web/shop".parse().unwrap();
        let zone = json!({"zone": "production"});
        let environment = document("Environment", &service.metadata.scope.id(), zone);
        let mut resources = [service, environment];

        let open = service_decisions(&resources);
        assert!(open[0].contains("has one member") && open[1].contains("evicts"));
        let mut confirmed = resources.clone();
        confirm(&mut confirmed[0], ONE_MEMBER_LABEL);
        assert_eq!(service_decisions(&confirmed), open[1..]);
        confirm(&mut confirmed[0], UPDATE_LATER_LABEL);
        assert!(service_decisions(&confirmed).is_empty());

        assert!(fault_of_scripts(&json!({"election.py": ""})).is_some());
        assert!(fault_of_scripts(&json!({"election.py": "", "damage.py": ""})).is_none());

        resources[0].spec["files"]["member.py"] =
            json!(include_str!("../../../../../services/redis/member.py"));
        resources[1].spec["zone"] = json!(DEV_TEST);
        assert!(service_decisions(&resources).is_empty());
    }

    #[test]
    fn names_members_without_backups() {
        for (generation, scripts, count) in [
            (Value::Null, json!({}), 1),
            (json!(1), json!({}), 1),
            (Value::Null, json!({"backup": ["dump"]}), 0),
        ] {
            let spec = json!({"service_generation": generation, "members": {"scripts": scripts}});
            let mut resources = [document("Application", "queue", spec)];
            assert_eq!(service_decisions(&resources).len(), count, "{scripts}");

            confirm(&mut resources[0], DISPOSABLE_LABEL);
            assert!(service_decisions(&resources).is_empty());
        }
    }

    #[test]
    fn names_a_migrated_wave_whose_mapping_cannot_be_read() {
        for (copybook, phase, count) in [
            ("01 A. 05 B COMP-2.", "migrated", 0),
            (
                "01 A. 05 FILLER PIC X(4). 05 C REDEFINES D PIC X.",
                "migrated",
                1,
            ),
            (
                "01 A. 05 FILLER PIC X(4). 05 C REDEFINES D PIC X.",
                "returned",
                0,
            ),
        ] {
            let mapping = json!({
                "datasets": {"A": {"copybook": "a"}},
                "copybooks": {"a": copybook},
                "records": [{"type": "item", "dataset": "A", "fields": {"rate": "${B}"}}],
            });
            let mut wave = document(WAVE_KIND, "emei", json!({"mapping": mapping}));
            wave.status = json!({"phase": phase});

            let open = wave_decisions(&[wave]);
            assert_eq!(open.len(), count, "{copybook}: {open:?}");
        }
    }

    #[test]
    fn finds_the_paths_that_a_sandbox_will_not_show() {
        for (spec, expected) in [
            (
                json!({"args": ["--config=/etc/shop.ini"]}),
                Some("/etc/shop.ini"),
            ),
            (
                json!({"env": {"PATH": "/usr/bin:/opt/node/bin"}}),
                Some("/opt/node/bin"),
            ),
            (
                json!({"files": {"run": "cat /etc/hosts /opt/dujiang/kafka/$V"}}),
                None,
            ),
            (json!({"env": {"URL": "https://shop.example/etc/a"}}), None),
            (json!({"command": "/opt/bank/bank", "sdk": true}), None),
            (json!({"command": "/opt/shop/run", "image": "shop:1"}), None),
        ] {
            assert_eq!(hidden_path(&spec), expected, "{spec}");
        }
    }
}
