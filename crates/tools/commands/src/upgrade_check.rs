//! Names the resources that need an operator's decision before a platform can move to the defaults of version 0.3.
//!
//! The preflight checks of an upgrade run in the old version, which does not know the new defaults. These checks
//! therefore run in two places that have the new code: in `dujiang platform upgrade`, and in `dujiang version
//! --check-data`, which each old agent runs before it accepts an installed version.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_api::config::SettingsSpec;
use dujiang_api::object_store::ObjectStoreSpec;
use dujiang_api::platform::{ApplicationSpec, DEV_TEST, DataCenterSpec};
use dujiang_api::{Document, Kind, relay};
use dujiang_client::Client;
use dujiang_iaas::kinds::{EnvironmentSpec, ExternalSystemSpec, TenantSpec};
use dujiang_release::release::RegistrySpec;
use dujiang_service::{build, files, sandbox, text_file};
use dujiang_types::{Failure, version};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::context::Context;

/// The first version with the defaults that these checks prepare.
const SAFE_VERSION: [u32; 3] = [0, 3, 0];
/// The kinds that the checks read.
const PLURALS: [&str; 9] = [
    ApplicationSpec::PLURAL,
    BackupRepositorySpec::PLURAL,
    DataCenterSpec::PLURAL,
    EnvironmentSpec::PLURAL,
    ExternalSystemSpec::PLURAL,
    ObjectStoreSpec::PLURAL,
    RegistrySpec::PLURAL,
    SettingsSpec::PLURAL,
    TenantSpec::PLURAL,
];
/// The label of the settings that confirms `production: false`. Earlier versions stored that value without being asked.
const NOT_PRODUCTION_LABEL: &str = "dujiang/not-production";
/// The label of the settings that confirms that the agents show sandboxes the directories that applications need.
const SANDBOX_PATHS_LABEL: &str = "dujiang/sandbox-paths-set";
/// The label of an external system that confirms plain HTTP. Earlier versions refuse the field `plain_http`.
const PLAIN_HTTP_LABEL: &str = "dujiang/plain-http";
/// The label of the settings that confirms services with one member. Earlier versions chose one member without being asked.
const ONE_MEMBER_LABEL: &str = "dujiang/one-member-services";
/// The line with which the class `redis` of version 0.2 evicts keys.
const EVICTING_SCRIPT: &str = r#""maxmemory-policy": "allkeys-lru""#;
/// The fields of a spec that name credential files.
const CREDENTIAL_FIELDS: [&str; 13] = [
    "/auth/drill_token_file",
    "/auth/report_token_file",
    "/auth_file",
    "/console/sm_certificate",
    "/console/tls",
    "/gateway/certificates",
    "/gateway/dmz/certificates",
    "/gateway/dmz/sm_certificate",
    "/gateway/sm_certificate",
    "/hooks/import/token_file",
    "/kubernetes/kubeconfig",
    "/oidc/client_secret_file",
    "/s3/credentials_file",
];
/// An agent gives an executable 30 seconds for its whole check.
const API_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns one line for each open decision: the resource, what would change, and the choices.
fn open_decisions(resources: &[Document]) -> Vec<String> {
    let mut open = Vec::new();
    let settings = of_kind::<SettingsSpec>(resources).next();
    let is_confirmed = |label: &str| {
        let value = settings.and_then(|settings| settings.metadata.labels.get(label));
        value.is_some_and(|value| value == "true")
    };

    if let Some(settings) = settings
        && settings.spec["production"] != true
        && !is_confirmed(NOT_PRODUCTION_LABEL)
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
            && !is_confirmed(SANDBOX_PATHS_LABEL)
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
        let label = system.metadata.labels.get(PLAIN_HTTP_LABEL);
        if !backend.is_null()
            && backend["ca"].is_null()
            && label.is_none_or(|value| value != "true")
        {
            open.push(format!(
                "externalsystems/{} gets requests and their tokens without encryption; set `backend.ca`, or add the \
                 label `{PLAIN_HTTP_LABEL}: \"true\"` to the system",
                system.path()
            ));
        }
    }

    open.extend(service_decisions(resources, is_confirmed(ONE_MEMBER_LABEL)));
    open
}

/// The open decisions of services. A service keeps its members and its scripts through an upgrade of the platform.
fn service_decisions(resources: &[Document], is_one_member_confirmed: bool) -> Vec<String> {
    let mut open = Vec::new();
    // With three data centers, one member was always a request.
    let was_default = of_kind::<DataCenterSpec>(resources).count() < 3;

    for service in of_kind::<ApplicationSpec>(resources) {
        let spec = &service.spec;
        let path = service.path();
        if spec["service_generation"].is_null() || service.metadata.deleted_at.is_some() {
            continue;
        }

        let is_dev_test = of_kind::<EnvironmentSpec>(resources).any(|environment| {
            environment.id() == service.metadata.scope.id() && environment.spec["zone"] == DEV_TEST
        });
        let has_one_member = strings(&spec["data_centers"]).len() == 1;
        if has_one_member && was_default && !is_dev_test && !is_one_member_confirmed {
            open.push(format!(
                "services/{path} has one member, and loses its data with that member's disk; move the data to a service \
                 with three members, or add the label `{ONE_MEMBER_LABEL}: \"true\"` to the settings"
            ));
        }

        let scripts = strings(&spec["files"]);
        if scripts.iter().any(|text| text.contains(EVICTING_SCRIPT)) {
            open.push(format!(
                "services/{path} evicts acknowledged keys when it is full; run `dujiang service install services/redis` \
                 from the new version, and then `dujiang service update`, with `--set eviction=lru` to keep evicting"
            ));
        }
    }
    open
}

/// Returns one line for each unit in the platform's `status` whose unlogged tables the upgrade would empty: the earlier
/// version moves each primary, and only warns of such tables.
fn unlogged_tables(status: &Value) -> Vec<String> {
    let mut open = Vec::new();
    for view in status["units"]
        .as_object()
        .into_iter()
        .flat_map(Map::values)
    {
        let unit = &view["unit"];
        let home = unit["status"]["home"].as_str().unwrap_or_default();
        let tables = strings(&view["replicas"][home]["report"]["unlogged_tables"]);
        if !tables.is_empty() {
            let metadata = &unit["metadata"];
            let path = [strings(&metadata["scope"]), strings(&metadata["name"])];
            open.push(format!(
                "units/{} would lose the rows of {}; run ALTER TABLE ... SET LOGGED, or drop each such table",
                path.concat().join("/"),
                tables.join(", ")
            ));
        }
    }
    open
}

/// Returns one line for each backup repository whose directory is missing on this control host. The new version marks
/// each such directory from a control host, and then refuses a directory without the mark.
fn missing_repositories(resources: &[Document]) -> Vec<String> {
    let mut open = Vec::new();
    for repository in of_kind::<BackupRepositorySpec>(resources) {
        if let Some(path) = repository.spec["path"].as_str()
            && repository.spec["s3"].is_null()
            && !Path::new(path).is_dir()
        {
            open.push(format!(
                "backuprepositories/{} has no directory {path} on this control host; mount its share there",
                repository.name()
            ));
        }
    }
    open
}

fn of_kind<K: Kind>(resources: &[Document]) -> impl Iterator<Item = &Document> {
    resources.iter().filter(|resource| resource.kind == K::KIND)
}

/// All strings within a JSON value.
fn strings(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Object(fields) => fields.values().flat_map(strings).collect(),
        _ => Vec::new(),
    }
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

/// Returns one line for each credential file of this host that the new version would refuse.
fn exposed_credentials(resources: &[Document], data: &Path) -> Vec<String> {
    let mut credentials: Vec<(String, PathBuf)> = Vec::new();
    for resource in resources {
        let owner = format!("{} {}", resource.kind, resource.path());
        let fields = CREDENTIAL_FIELDS.map(|field| resource.spec.pointer(field));
        let paths = fields.into_iter().flatten().flat_map(strings);
        credentials.extend(paths.map(|path| (owner.clone(), path.into())));
    }

    if let Ok(Some(hsm)) = text_file::read_json::<Value>(&data.join("keys/hsm.json")) {
        let pin = hsm["pin_file"].as_str();
        credentials.extend(pin.map(|path| ("the HSM".to_owned(), path.into())));
    }

    let mut exposed = Vec::new();
    for (owner, path) in credentials {
        // Many files exist only on the hosts that need them.
        if let Err(error) = files::read_credential(&path)
            && error.kind() == ErrorKind::PermissionDenied
        {
            exposed.push(format!(
                "{owner} uses {}, maybe on other hosts too: {error}",
                path.display()
            ));
        }
    }
    exposed
}

fn is_before_safe_version(version: &str) -> bool {
    version::parse(version).is_ok_and(|version| version < SAFE_VERSION)
}

/// Reads the resources that the checks need, and returns them with the decisions that are open on any host.
async fn examine(client: &Client) -> Result<(Vec<Document>, Vec<String>), Failure> {
    let client = client.unscoped();
    let mut resources = Vec::new();
    for plural in PLURALS {
        for item in client.dynamic(plural).list(None).await? {
            let resource = serde_json::from_value(item)
                .map_err(|error| Failure::because(format!("cannot decode the {plural}"), &error))?;
            resources.push(resource);
        }
    }

    let mut open = open_decisions(&resources);
    open.extend(unlogged_tables(&client.get("/v1/status").await?));
    Ok((resources, open))
}

fn refuse(open: &[String]) -> Result<(), Failure> {
    if open.is_empty() {
        return Ok(());
    }
    Err(Failure::rejected(format!(
        "the upgrade needs these decisions:\n  {}",
        open.join("\n  ")
    )))
}

/// Fails with the open decisions of a platform that runs `version`.
pub(crate) fn check_platform(version: &str, context: &Context) -> Result<(), Failure> {
    if !is_before_safe_version(version) {
        return Ok(());
    }
    let (_, open) = context.block_on(examine(&context.client()?))?;
    refuse(&open)
}

/// The resources with credential files in an agent's `resource-cache.json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CachedResources {
    data_centers: Vec<Document>,
    applications: Vec<Document>,
}

/// Fails if this host runs an earlier version, and is not ready for this executable. A control host also fails with the
/// platform's open decisions, so that an upgrade by the earlier CLI does not start either.
pub(crate) fn check_host(context: &Context) -> Result<(), Failure> {
    let data = context.data();
    let selected = std::fs::read_link(data.join("current")).unwrap_or_default();
    let selected = selected.file_name().unwrap_or_default().to_string_lossy();
    if selected == build::current().version || !is_before_safe_version(&selected) {
        return Ok(());
    }

    // Only a control host has a certificate that can list resources.
    let listed = context.local_client().and_then(|client| {
        context.block_on(async {
            let listed = tokio::time::timeout(API_TIMEOUT, examine(&client)).await;
            listed.map_err(Failure::failed)?
        })
    });
    if let Ok((resources, open)) = listed {
        let open = [
            open,
            missing_repositories(&resources),
            exposed_credentials(&resources, data),
        ];
        return refuse(&open.concat());
    }

    let file = data.join("resource-cache.json");
    let cached =
        files::read_json::<CachedResources>(&file).map_err(Failure::file("read", &file))?;
    let cached = cached.unwrap_or_default();
    let resources = [cached.data_centers, cached.applications].concat();
    refuse(&exposed_credentials(&resources, data))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn document(kind: &'static str, name: &str, spec: Value) -> Document {
        Document {
            api_version: dujiang_api::resource::API_VERSION.into(),
            kind: kind.into(),
            metadata: serde_json::from_value(json!({"name": name})).unwrap(),
            spec,
            status: Value::Null,
        }
    }

    fn named(resources: &[Document]) -> Vec<String> {
        let first_word = |line: &String| line.split(' ').next().unwrap().to_owned();
        open_decisions(resources).iter().map(first_word).collect()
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
            let labels = &mut resources[0].metadata.labels;
            labels.insert(label.to_owned(), "true".to_owned());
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

        let open = service_decisions(&resources, false);
        assert!(open[0].contains("has one member") && open[1].contains("evicts"));
        assert_eq!(service_decisions(&resources, true), open[1..]);

        resources[0].spec["files"]["member.py"] =
            json!(include_str!("../../../../services/redis/member.py"));
        resources[1].spec["zone"] = json!(DEV_TEST);
        assert!(service_decisions(&resources, false).is_empty());
    }

    #[test]
    fn names_the_units_whose_primary_has_unlogged_tables() {
        let view = |name: &str, tables: &[&str]| {
            json!({"unit": {"metadata": {"name": name, "scope": "emei/web/dev"}, "status": {"home": "a"}},
                "replicas": {"a": {"report": {"unlogged_tables": tables}}, "b": {}}})
        };
        let status =
            json!({"units": {"1": view("shop", &["public.cart"]), "2": view("site", &[])}});

        let open = unlogged_tables(&status);
        let expected = "units/emei/web/dev/shop would lose the rows of public.cart;";
        assert!(open.len() == 1 && open[0].starts_with(expected), "{open:?}");
    }

    #[test]
    fn names_the_repositories_whose_share_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        let open = missing_repositories(&[
            document("BackupRepository", "a", json!({"path": dir.path()})),
            document("BackupRepository", "b", json!({"path": missing})),
            document("BackupRepository", "c", json!({"path": missing, "s3": {}})),
        ]);
        assert!(
            open.len() == 1 && open[0].starts_with("backuprepositories/b "),
            "{open:?}"
        );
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

    #[test]
    fn names_the_credentials_that_every_user_can_read() {
        let data = tempfile::tempdir().unwrap();
        let [public, private, missing] = ["a", "b", "c"].map(|name| data.path().join(name));
        files::write_atomically(&public, b"dummy", files::MODE_PUBLIC).unwrap();
        files::write_atomically(&private, b"dummy", files::MODE_SECRET).unwrap();

        let spec = json!({"gateway": {"certificates": [public, private, missing]}});
        let exposed = exposed_credentials(&[document("DataCenter", "a", spec)], data.path());
        let remedy = format!("chmod o-rwx {}`", public.display());
        assert!(
            exposed.len() == 1 && exposed[0].ends_with(&remedy),
            "{exposed:?}"
        );
    }
}
