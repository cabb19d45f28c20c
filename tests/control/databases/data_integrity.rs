//! Upgrades that change a collation library, their repair, and the findings of `pg_amcheck`, on fake hosts.

use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::unit::{DATA_INTACT, Unit, UnitSpec, VERSIONS_MATCH};
use dujiang_assignment::Work;
use dujiang_control_core::cache::ResourceCache;
use dujiang_database::command::{Command, TransferCommand};
use dujiang_database::operation::FleetJob;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::fleet::UNIT;
use dujiang_harness::host_model::VERSIONS;
use dujiang_harness::server::TestServer;
use serde_json::{Value, json};

/// Sets up a unit whose indexes are sorted by ICU 75, the version with which the unit's PostgreSQL release was built.
/// The next minor release has ICU 78.
async fn unit_with_icu(server: &TestServer) -> FakeHosts {
    let hosts = fake_hosts::with_unit(server).await;
    {
        let mut world = hosts.world.state();
        let builds = [(VERSIONS[0], "75"), (VERSIONS[1], "78")];
        world.icu_versions = builds
            .map(|(release, icu)| (release.to_owned(), icu.to_owned()))
            .into();
        "75".clone_into(&mut world.indexed_with);
    }

    hosts.tick(server).await;
    hosts
}

fn unit(cache: &ResourceCache) -> Unit {
    cache.get::<UnitSpec>(UNIT).unwrap().clone()
}

fn condition(cache: &ResourceCache, kind: &str) -> Option<String> {
    let mut conditions = unit(cache).status.conditions.into_iter();
    let found = conditions.find(|condition| condition.kind == kind);
    found.map(|condition| condition.reason)
}

/// Runs an operation that must fail, and returns the reasons of its events.
async fn run_failing(server: &TestServer, hosts: &FakeHosts, kind: &str, params: Value) -> String {
    let request = json!({"type": kind, "params": params});
    let started: Operation = fake_hosts::client(server, "operator/tester")
        .post("/v1/operations", &request)
        .await
        .unwrap();
    let status = |cache: &ResourceCache| {
        let operation = cache.get::<OperationSpec>(started.id()).unwrap();
        operation.status.clone()
    };

    hosts
        .until(server, kind, &|cache| status(cache).state.is_finished())
        .await;

    let status = status(&server.app().unguarded_snapshot());
    assert_eq!(status.state, OperationState::Failed, "{status:?}");
    let reasons: Vec<String> = status
        .events
        .into_iter()
        .map(|event| event.reason)
        .collect();
    reasons.join("\n")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn minor_upgrade_to_another_icu_is_refused_or_reindexes_a_closed_unit() {
    let server = TestServer::paused().await;
    let hosts = unit_with_icu(&server).await;
    let mut params = json!({"database": UNIT, "change": {"version": VERSIONS[1]}});

    let reasons = run_failing(&server, &hosts, "update-database", params.clone()).await;
    assert!(
        reasons.contains("collation default has version 78 instead of 75"),
        "{reasons}"
    );
    assert_eq!(unit(&server.app().unguarded_snapshot()).version(), None);

    params["change"]["reindex"] = json!(true);
    hosts.run(&server, "update-database", params).await;
    hosts
        .until(&server, "matching", &|cache| {
            condition(cache, VERSIONS_MATCH).is_none()
        })
        .await;

    let upgraded = unit(&server.app().unguarded_snapshot());
    assert_eq!(upgraded.status.home, upgraded.spec.home);
    assert_eq!(upgraded.status.closed, None);

    let world = hosts.world.state();
    assert_eq!(world.indexed_with, "78");
    let mut steps = Vec::new();
    for (_, work) in &world.executed {
        if let Work::Database { command, .. } = work {
            steps.extend(match command {
                Command::Transfer {
                    step: TransferCommand::Close,
                    ..
                } => Some("close"),
                Command::PrepareMove { .. } => Some("move"),
                Command::Reindex => Some("reindex"),
                _ => None,
            });
        }
    }
    steps.dedup();
    assert_eq!(steps, ["close", "move", "reindex", "move"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn minor_upgrade_to_other_build_options_is_refused() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::with_unit(&server).await;
    hosts.world.state().block_sizes = [(VERSIONS[0], 8192), (VERSIONS[1], 16384)]
        .map(|(release, size)| (release.to_owned(), size))
        .into();
    hosts.tick(&server).await;

    let params = json!({"database": UNIT, "change": {"version": VERSIONS[1], "reindex": true}});
    let reasons = run_failing(&server, &hosts, "update-database", params).await;
    assert!(
        reasons.contains("build options has version 16384 instead of 8192"),
        "{reasons}"
    );
    assert_eq!(unit(&server.app().unguarded_snapshot()).version(), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn upgraded_hosts_close_the_unit_until_it_is_reindexed() {
    let server = TestServer::paused().await;
    let hosts = unit_with_icu(&server).await;
    let has_mismatch = |cache: &ResourceCache| condition(cache, VERSIONS_MATCH).is_some();
    {
        let mut world = hosts.world.state();
        world
            .icu_versions
            .insert(VERSIONS[0].to_owned(), "78".to_owned());
        world.has_duplicates = true;
    }

    hosts.until(&server, "mismatched", &has_mismatch).await;
    let reason = condition(&server.app().unguarded_snapshot(), VERSIONS_MATCH).unwrap();
    assert!(reason.contains("dujiang db reindex"), "{reason}");

    hosts
        .until(&server, "the automatic reindex", &|cache| {
            cache.list::<OperationSpec>().any(|operation| {
                operation.spec.kind == "reindex-database"
                    && operation.status.state == OperationState::Failed
            })
        })
        .await;

    let closure = |cache: &ResourceCache| unit(cache).status.closed.clone().unwrap().reason;
    hosts
        .until(&server, "the failure in the status", &|cache| {
            closure(cache).contains("the reindex has failed")
        })
        .await;
    let reason = closure(&server.app().unguarded_snapshot());
    assert!(reason.contains("payee_pkey has duplicate"), "{reason}");
    assert!(reason.contains("runs `dujiang db reindex "), "{reason}");
    assert!(!reason.contains("automatically"), "{reason}");

    let params = json!({"database": UNIT});
    let reasons = run_failing(&server, &hosts, "reindex-database", params.clone()).await;
    assert!(reasons.contains("payee_pkey has duplicate"), "{reasons}");
    assert!(has_mismatch(&server.app().unguarded_snapshot()));
    assert!(
        unit(&server.app().unguarded_snapshot())
            .status
            .closed
            .is_some()
    );

    hosts.world.state().has_duplicates = false;
    hosts.run(&server, "reindex-database", params).await;
    hosts
        .until(&server, "matching", &|cache| !has_mismatch(cache))
        .await;
    assert_eq!(unit(&server.app().unguarded_snapshot()).status.closed, None);

    // Without duplicate keys, the next change of the library needs no operator.
    hosts
        .world
        .state()
        .icu_versions
        .insert(VERSIONS[0].to_owned(), "79".to_owned());
    hosts
        .until(&server, "repaired", &|cache| {
            hosts.world.state().indexed_with == "79" && unit(cache).status.closed.is_none()
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn corruption_fails_test_restores_and_is_a_condition() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::with_unit(&server).await;
    let params = json!({"database": UNIT});
    hosts.run(&server, "backup", params.clone()).await;

    hosts.world.state().corrupt_relations = vec!["shop.public.payee_pkey".to_owned()];
    let reasons = run_failing(&server, &hosts, "verify-backup", params.clone()).await;
    let reason = condition(&server.app().unguarded_snapshot(), DATA_INTACT).unwrap();
    assert!(reason.contains("shop.public.payee_pkey") && reasons.contains(&reason));

    hosts.world.state().corrupt_relations.clear();
    hosts.run(&server, "verify-backup", params).await;
    assert_eq!(
        condition(&server.app().unguarded_snapshot(), DATA_INTACT),
        None
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn fleet_upgrade_waits_for_a_silent_host() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::with_unit(&server).await;
    let standby: dujiang_types::HostId = "b".parse().unwrap();
    hosts.world.state().down.insert(standby.clone());
    while server.app().is_reporting(&standby) {
        server.pass(std::time::Duration::from_millis(250)).await;
        hosts.tick(&server).await;
    }

    let job = FleetJob::Upgrade(VERSIONS[1].to_owned());
    let request = json!({"type": "fleet", "params": {"job": job, "wave_size": 1}});
    let started: Operation = fake_hosts::client(&server, "operator/tester")
        .post("/v1/operations", &request)
        .await
        .unwrap();
    let status = |cache: &ResourceCache| {
        let operation = cache.get::<OperationSpec>(started.id()).unwrap();
        operation.status.clone()
    };
    hosts
        .until(&server, "waiting", &|cache| {
            status(cache)
                .events
                .iter()
                .any(|event| event.name == "waiting")
        })
        .await;

    hosts.world.state().down.clear();
    hosts
        .until(&server, "upgraded", &|cache| {
            status(cache).state == OperationState::Succeeded
        })
        .await;
}
