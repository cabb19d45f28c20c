//! Enforces the dependency rules between crates that `ARCHITECTURE.md` describes.

use crate::workspace::{Graph, dependencies, files, metadata, reachable, read_without_tests};

/// Each layer and the other layers that it may depend on. No layer depends on `tests`, and the control plane and
/// the hosts communicate only over the network.
const LAYERS: &[(&str, &[&str])] = &[
    ("tests/", &["apps/", "crates/"]),
    (
        "apps/bank/",
        &["crates/traffic/sdk", "crates/common/", "crates/core/"],
    ),
    ("crates/tools/", &["crates/"]),
    (
        "crates/control/",
        &["crates/migration/", "crates/common/", "crates/core/"],
    ),
    ("crates/migration/", &["crates/common/", "crates/core/"]),
    ("crates/host/", &["crates/common/", "crates/core/"]),
    ("crates/traffic/", &["crates/common/", "crates/core/"]),
    ("crates/common/", &["crates/core/"]),
    ("crates/core/", &[]),
];

/// Crates without I/O, clock or runtime.
const PURE: &[&str] = &["crates/core/", "apps/bank/domain", "apps/bank/auditor"];

/// Runtimes, sockets, processes and randomness, which a pure crate must not depend on even transitively.
const IMPURE: &str = "async-trait axum deadpool etcd-client futures-util hyper hyper-util mio nix rand redb reqwest \
    rustix socket2 tempfile tokio tokio-postgres tonic tracing tracing-subscriber";

fn is_member(name: &str) -> bool {
    name.contains('/')
}

/// Returns the transitive dependencies among `forbidden` of the crates under any of the path `prefixes`.
fn violations(prefixes: &[&str], forbidden: &str) -> Vec<String> {
    let graph = dependencies();
    let mut violations = Vec::new();
    for prefix in prefixes {
        let crates: Vec<_> = graph
            .keys()
            .filter(|name| name.starts_with(prefix))
            .collect();
        assert!(!crates.is_empty(), "no crate under {prefix}");

        for name in crates {
            let reachable = reachable(&graph, name);
            let matches = forbidden
                .split_whitespace()
                .filter(|dependency| reachable.contains(dependency));
            violations.extend(matches.map(|dependency| format!("{name} -> {dependency}")));
        }
    }

    violations
}

#[test]
fn dependencies_point_down_the_layers() {
    for (name, dependencies) in dependencies().iter().filter(|(name, _)| is_member(name)) {
        let layer = LAYERS.iter().find(|(layer, _)| name.starts_with(layer));
        let (layer, lower) = layer.unwrap_or_else(|| panic!("{name} is in no layer"));
        for dependency in dependencies.iter().filter(|name| is_member(name)) {
            let allowed = lower
                .iter()
                .chain([layer])
                .any(|prefix| dependency.starts_with(prefix));
            assert!(allowed, "{name} must not depend on {dependency}");
        }
    }
}

const API_SERVER: &str = "crates/control/apiserver";
const CONTROL_CORE: &str = "crates/control/core";

/// The directories of the control plane's services.
fn services(graph: &Graph) -> Vec<&str> {
    let names = graph.keys().map(String::as_str);
    let services: Vec<&str> = names
        .filter(|name| name.starts_with("crates/control/"))
        .filter(|name| ![API_SERVER, CONTROL_CORE].contains(name))
        .collect();

    assert!(services.contains(&"crates/control/failover"));
    services
}

#[test]
fn services_stand_beside_the_api_server() {
    let graph = dependencies();
    let services = services(&graph);

    assert_eq!(violations(&services, API_SERVER), [""; 0]);
    assert_eq!(
        violations(&[API_SERVER, CONTROL_CORE], &services.join(" ")),
        [""; 0]
    );
    assert_eq!(
        violations(&services, CONTROL_CORE).len(),
        services.len(),
        "the check sees the dependencies within the control plane"
    );
}

/// Checks that only the capability types of a service touch the root keys. A capability hides the key store in a
/// private field, so no other file of a service has a reason to name the key store's types.
#[test]
fn only_capabilities_touch_the_root_keys() {
    let mut capabilities = 0;
    for service in services(&dependencies()) {
        for file in files(&format!("{service}/src"), ".rs") {
            let source = read_without_tests(&file);
            let names_root_keys = source.contains("KeyStore") || source.contains("RootKeys");
            let is_capability = file == format!("{service}/src/keys.rs");

            assert_eq!(names_root_keys, is_capability, "{file}");
            capabilities += usize::from(is_capability);
        }
    }

    assert_ne!(capabilities, 0);
}

#[test]
fn pure_crates_have_no_io_or_runtime() {
    assert_eq!(violations(PURE, IMPURE), [""; 0]);
    assert_ne!(
        violations(&["crates/host/agent"], IMPURE),
        [""; 0],
        "the check detects an impure crate"
    );
}

/// Checks that the simulator and the history checker depend on no IO or runtime crate. There are two exceptions: the
/// simulator draws its faults with a seeded `rand`, and its command line reads the terminal's width with `rustix`.
#[test]
fn simulator_and_history_checker_have_no_io_or_runtime() {
    assert_eq!(
        violations(&["tests/sim"], IMPURE),
        ["tests/sim -> rand", "tests/sim -> rustix"]
    );
}

#[test]
fn auditor_is_independent_of_the_bank() {
    assert_eq!(
        violations(&["apps/bank/auditor"], "apps/bank/domain apps/bank/server"),
        [""; 0]
    );
}

#[test]
fn traffic_plane_is_independent_of_the_control_plane() {
    let forbidden = "crates/common/store crates/core/unit redb etcd-client";
    assert_eq!(
        violations(&["crates/traffic/", "apps/bank/server"], forbidden),
        [""; 0]
    );
}

/// Checks that applications do not depend on the resource kinds. The kinds change often, and an application's server
/// should not be compiled again for each change.
#[test]
fn applications_do_not_depend_on_resource_kinds() {
    let crates = ["apps/bank/server", "crates/traffic/sdk"];
    assert_eq!(violations(&crates, "crates/core/api"), [""; 0]);
}

/// Checks that the client commands and drills do not link the servers. Otherwise a change of any server would compile
/// most of the command line again.
#[test]
fn client_commands_and_drills_do_not_link_the_servers() {
    let crates = ["crates/tools/commands", "crates/tools/drill"];
    let servers = "crates/tools/install crates/host/agent crates/host/postgres crates/traffic/gateway crates/common/store";
    assert_eq!(violations(&crates, servers), [""; 0]);
}

/// Checks that the agent starts the runner only as a process. Otherwise a change of the runner or of the standards'
/// evaluator would compile the agent again.
#[test]
fn agent_does_not_link_the_runner() {
    let forbidden = "crates/host/runner crates/common/standards";
    assert_eq!(violations(&["crates/host/agent"], forbidden), [""; 0]);
}

#[test]
fn hosts_do_not_access_the_store() {
    assert_eq!(
        violations(&["crates/host/"], "crates/common/store"),
        [""; 0]
    );
}

/// Checks that the control plane has no PostgreSQL client. Only direct dependencies are checked, because `pki` provides
/// the TLS connector for PostgreSQL.
#[test]
fn control_plane_does_not_access_unit_databases() {
    for (name, dependencies) in dependencies()
        .iter()
        .filter(|(name, _)| name.starts_with("crates/control/"))
    {
        assert!(!dependencies.contains("tokio-postgres"), "{name}");
    }
}

#[test]
fn only_dev_dependencies_enable_test_fixtures() {
    for package in metadata(&["--no-deps"])["packages"].as_array().unwrap() {
        let dependencies = package["dependencies"].as_array().unwrap().iter();
        let enabled = dependencies
            .filter(|entry| entry["kind"] != "dev")
            .map(|entry| &entry["features"]);
        for features in enabled.chain([&package["features"]["default"]]) {
            assert!(
                !features.to_string().contains("testing"),
                "{} enables {features}",
                package["name"]
            );
        }
    }
}
