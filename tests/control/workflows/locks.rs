//! Checks which workflows may not run at the same time.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_api::operation::{CurrentStep, Operation, OperationState};
use dujiang_apiserver::operations::{CONTROLLER, ServerDriver};
use dujiang_control_core::operations::{Workflows, controller_operation};
use dujiang_harness::fleet::{UNIT, serving};
use dujiang_harness::server::TestServer;
use dujiang_types::Scope;
use dujiang_workflow::Driver as _;
use serde_json::{Value, json};

/// The workflows of which only one may change a database at a time.
const CHANGES: &str = "finalize-import finalize-upgrade import-database import-dump migrate rebuild-indexes reindex-database \
    restore-application roll-back-import roll-back-upgrade split-unit update-database upgrade-database";
const UPGRADES: &str = "upgrade-platform roll-back-platform finalize-platform";
const WAVES: &str = "migrate-wave fall-back recover-wave";
const POOLS: &str = "drain-member undrain-member fence-member";
const SERVICE_DATA: &str =
    "backup-service restore-service import-service backup-cache restore-cache";
const MEMBERS: &str = "replace-member recover-members";

/// Each row has a list of requested workflows, the running workflows that block these requests, and the unapproved
/// workflows that block them. All operations are on the same unit, application, host or pool. If a request appears in
/// several rows, all those rows apply.
const EXCLUSIONS: &[(&str, &str, &str)] = &[
    (CHANGES, CHANGES, ""),
    ("export-database", CHANGES, ""),
    ("export-database import-dump", "export-database", ""),
    ("restore", "restore", ""),
    (
        "verify-backup",
        "verify-backup restore-application split-unit",
        "",
    ),
    ("delete-copy", "restore-application", ""),
    (
        "move",
        "move failover restart-primary force-promote suspend-sync acknowledge-loss",
        "move failover restart-primary acknowledge-loss",
    ),
    (
        "force-promote",
        "move force-promote suspend-sync acknowledge-loss",
        "force-promote suspend-sync",
    ),
    (
        "suspend-sync",
        "move suspend-sync acknowledge-loss",
        "force-promote suspend-sync",
    ),
    (
        "cordon-host uncordon-host drain-host",
        "drain-host",
        "drain-host",
    ),
    ("drill", "drill", ""),
    ("assess-security", "assess-security", ""),
    (UPGRADES, UPGRADES, ""),
    ("failback rotate-keys", UPGRADES, UPGRADES),
    ("failback", "failback", "failback"),
    ("rotate-keys", "rotate-keys", "rotate-keys"),
    (WAVES, WAVES, ""),
    ("drain-member undrain-member", POOLS, POOLS),
    ("restart", "restart", "restart"),
    ("recovery-drill", "recovery-drill", ""),
    ("backup-volume", "backup-volume", ""),
    (SERVICE_DATA, SERVICE_DATA, ""),
    (MEMBERS, MEMBERS, ""),
    ("rollout", "rollout", "rollout"),
    (
        "emergency-rollout",
        "emergency-rollout",
        "emergency-rollout",
    ),
    ("rollback", "rollback", "rollback"),
    (
        "backup rotate-credentials reconcile-unit pipeline-run vacuum-database",
        "",
        "",
    ),
];

fn params(kind: &str) -> Value {
    match kind {
        "import-database" => {
            let database = json!({"address": "192.0.2.7:5432", "name": "shop", "user": "postgres"});
            json!({"database": UNIT, "server": {"database": database, "encrypted_password": ""}})
        }
        "import-dump" => json!({"database": UNIT, "sha256": ""}),
        "migrate" => {
            json!({"database": UNIT, "plan": {"application": "shop", "revision": 1, "lock_timeout_ms": 1}})
        }
        "upgrade-database" => json!({"database": UNIT, "version": "18.6"}),
        "restore" | "delete-copy" => json!({"database": UNIT, "copy": "old"}),
        "restore-application" | "restart" | "backup-volume" | "backup-cache" | "recovery-drill" => {
            json!({"application": "shop"})
        }
        "backup-service" => json!({"service": "shop"}),
        "restore-service" => json!({"service": "shop", "backup": "a"}),
        "restore-cache" => json!({"application": "shop", "backup": "a"}),
        "import-service" => json!({"service": "shop", "sha256": ""}),
        "replace-member" | "recover-members" => json!({"application": "shop", "dc": "a"}),
        "move" | "force-promote" => json!({"unit": UNIT, "to": "b"}),
        "failover" => json!({"unit": UNIT, "from": "a"}),
        "restart-primary" => json!({"unit": UNIT, "dc": "a"}),
        "suspend-sync" => json!({"unit": UNIT}),
        "acknowledge-loss" => json!({"unit": UNIT, "reason": "corrected"}),
        "cordon-host" | "uncordon-host" | "drain-host" => json!({"host": "a"}),
        "drill" => json!({"kind": "datacenters", "object": "a", "seconds": 3, "rate": 20}),
        "upgrade-platform" | "roll-back-platform" | "finalize-platform" => {
            json!({"version": "0.2.0"})
        }
        "failback" => json!({}),
        "assess-security" => json!({"profile": "mlps3"}),
        "rotate-keys" => json!({"keys": ["evidence"]}),
        "migrate-wave" | "fall-back" | "recover-wave" => {
            json!({"wave": "first", "uid": "", "generation": 1})
        }
        "drain-member" | "undrain-member" | "fence-member" => {
            json!({"pool": "main", "member": "a"})
        }
        "rollout" | "rollback" => json!({"release": "shop-1", "stage": "prod"}),
        "emergency-rollout" => {
            json!({"release": "shop-1", "stage": "prod", "reason": "an incident"})
        }
        "pipeline-run" => json!({"pipeline": "shop"}),
        _ => json!({"database": UNIT}),
    }
}

fn operation(server: &TestServer, kind: &str, params: &Value) -> Operation {
    let (driver, _) = ServerDriver::new(server.app(), kind).unwrap();
    let spec = driver.spec(params).unwrap();
    controller_operation(spec, "test", &Scope::PLATFORM, server.app().now())
}

fn excludes(server: &TestServer, holder: &Operation, request: &Operation) -> bool {
    let cache = server.app().unguarded_snapshot();
    let workflows = server.app().extension::<Workflows>();
    workflows.excludes(&cache, holder, &request.spec)
}

#[tokio::test(flavor = "multi_thread")]
async fn workflows_exclude_exactly_the_listed_ones() {
    let server = TestServer::paused().await;
    serving(&server).await;

    let kinds: BTreeSet<&str> = EXCLUSIONS
        .iter()
        .flat_map(|(requests, running, _)| {
            requests
                .split_whitespace()
                .chain(running.split_whitespace())
        })
        .collect();
    let operations: Vec<Operation> = kinds
        .iter()
        .map(|kind| operation(&server, kind, &params(kind)))
        .collect();

    for request in &operations {
        let kind = &request.spec.kind;
        for state in [OperationState::Running, OperationState::Awaiting] {
            let mut expected = BTreeSet::new();
            for (requests, running, awaiting) in EXCLUSIONS {
                if requests.split_whitespace().any(|listed| listed == kind) {
                    let holders = if state == OperationState::Running {
                        running
                    } else {
                        awaiting
                    };
                    expected.extend(holders.split_whitespace());
                }
            }

            let mut actual = BTreeSet::new();
            for other in &operations {
                let mut holder = other.clone();
                holder.status.state = state;
                if excludes(&server, &holder, request) {
                    actual.insert(other.spec.kind.as_str());
                }
            }

            assert_eq!(actual, expected, "{state:?} operations that exclude {kind}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusion_depends_on_the_object_and_the_step() {
    let server = TestServer::paused().await;
    serving(&server).await;

    let restore = "restore-application";
    let rotation = "rotate-keys";
    let check = json!({"check": true});
    for (holder_kind, holder_params, step, request_kind, is_excluded) in [
        (
            "update-database",
            json!({"database": "unit-2"}),
            "apply",
            "migrate",
            false,
        ),
        (
            "move",
            json!({"unit": "unit-2", "to": "b"}),
            "start",
            "move",
            false,
        ),
        (
            "drain-host",
            json!({"host": "b"}),
            "evacuate",
            "drain-host",
            false,
        ),
        (
            "rollout",
            json!({"release": "shop-2", "stage": "prod"}),
            "start",
            "rollout",
            false,
        ),
        (
            "fall-back",
            json!({"wave": "second", "uid": "", "generation": 1}),
            "seal",
            "migrate-wave",
            true,
        ),
        (
            restore,
            json!({"application": "other"}),
            "switch",
            "migrate",
            false,
        ),
        (restore, params(restore), "reopen", restore, true),
        (restore, params(restore), "back-up", restore, false),
        (restore, params(restore), "back-up", "migrate", true),
        (rotation, params(rotation), "overlap", rotation, false),
        (
            rotation,
            json!({"keys": ["evidence", "platform-ca"]}),
            "overlap",
            rotation,
            true,
        ),
        (
            "upgrade-platform",
            check.clone(),
            "preflight",
            "upgrade-platform",
            false,
        ),
        ("upgrade-platform", check, "preflight", rotation, true),
    ] {
        let mut holder = operation(&server, holder_kind, &holder_params);
        holder.status.state = OperationState::Running;
        holder.status.step = Some(CurrentStep {
            name: step.to_owned(),
            since: server.app().now(),
            irreversible: false,
        });

        let request = operation(&server, request_kind, &params(request_kind));
        assert_eq!(
            excludes(&server, &holder, &request),
            is_excluded,
            "{request_kind} during {holder_kind} {holder_params} at {step}"
        );
    }
}

/// A controller or a parent operation starts an operation without admission.
#[tokio::test(flavor = "multi_thread")]
async fn first_step_yields_only_to_an_older_holder() {
    let server = TestServer::paused().await;
    serving(&server).await;
    let app = server.app();

    let kind = "update-database";
    let mut older = operation(&server, kind, &params(kind));
    older.metadata.created_at = Some(app.now() - Duration::from_secs(1));
    let mut newer = operation(&server, kind, &params(kind));

    let (mut driver, steps) = ServerDriver::new(app, kind).unwrap();
    for started in [&mut older, &mut newer] {
        app.events.exclude(CONTROLLER, started.id());
        driver.save(started).await.unwrap();
    }
    server.settle().await;

    let refusal = driver
        .run(&steps[0], &mut newer)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        refusal.starts_with(&format!("{} is in progress", older.name())),
        "{refusal}"
    );

    // The older operation reaches its own preflight, which asks hosts that this fixture does not have.
    let outcome = driver.run(&steps[0], &mut older).await;
    assert!(
        !format!("{outcome:?}").contains("is in progress"),
        "{outcome:?}"
    );
}
