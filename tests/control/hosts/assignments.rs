//! Host assignments, with fake hosts: what a host learns, where instances run, and how long the outcome of a task is kept.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::OperationSpec;
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::cache::{ResourceCache, TASKS_PREFIX};
use dujiang_control_core::operations::controller_operation;
use dujiang_database::command::Command;
use dujiang_database::operation::BackupDatabase;
use dujiang_harness::fake_hosts::{self, FakeHosts, client};
use dujiang_harness::fleet::UNIT;
use dujiang_harness::host_model::conformance::Suite;
use dujiang_harness::server::{DEADLINE, TestServer, host, problem};
use dujiang_hosts::placement::HOST_LOST_AFTER;
use dujiang_hosts::tasks;
use dujiang_pki::SigningRequest;
use dujiang_types::versioned_secret::HostKeys;
use dujiang_types::{HostId, Scope};
use reqwest::Method;
use serde_json::{Value, json};

fn host_id(name: &str) -> HostId {
    name.parse().unwrap()
}

fn hosts_of_web(cache: &ResourceCache) -> Vec<String> {
    let web = cache.get::<ApplicationSpec>("web").unwrap();
    web.status.placement.keys().map(HostId::to_string).collect()
}

/// The hosts `a`, `a2` and `a3` in one data center. `a` collects telemetry and runs `shop`, and `a2` runs `web`.
async fn three_hosts() -> (TestServer, FakeHosts) {
    let server = TestServer::paused().await;
    server
        .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
        .await;
    server
        .put("/v1/hosts/a3", &host("a", "127.0.11.3", false))
        .await;
    let hosts = fake_hosts::start(&server).await;

    let web = json!({"command": "web", "env": {"MODE": "private"}, "data_centers": ["a"], "instances": 1, "routes": []});
    server
        .put("/v1/applications/web", &json!({"spec": web}))
        .await;
    server
        .put(
            "/v1/secrets/web",
            &json!({"spec": {"secrets": {"signing-key": "1234"}}}),
        )
        .await;
    hosts
        .until(&server, "placed", &|cache| hosts_of_web(cache) == ["a2"])
        .await;
    hosts.tick(&server).await;

    (server, hosts)
}

/// Asserts that a host can obtain the spec, the secrets, the key and a certificate of `web`, or none of them.
async fn assert_access(server: &TestServer, hosts: &FakeHosts, name: &str, expected: bool) {
    let prefix = if name == "a" {
        "dc/a".to_owned()
    } else {
        format!("dc/a/host/{name}")
    };
    let agent = client(server, &format!("{prefix}/agent"));

    let assignment = format!("{:?}", hosts.assignment(name).await);
    let keys: HostKeys = agent.get("/v1/keyring").await.unwrap();
    let request = json!({"name": format!("spiffe://test/{prefix}/application/web"), "request": SigningRequest::new().unwrap().pem()});
    let certificate = agent
        .post::<Value>("/v1/identities", &json!({"requests": [request]}))
        .await;

    let web = server.get("/v1/applications/web").await;
    let access = [
        assignment.contains("private"),
        assignment.contains("signing-key"),
        keys.application_keys
            .contains_key(web["metadata"]["uid"].as_str().unwrap()),
        certificate.is_ok(),
    ];
    assert_eq!(access, [expected; 4], "{name}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn fake_host_conforms() {
    let server = TestServer::with_platform().await;
    let _hosts = fake_hosts::with_unit(&server).await;
    let suite = Suite {
        operator: &client(&server, "operator/tester"),
        unit: UNIT.parse().unwrap(),
    };

    Box::pin(suite.check_protocol()).await;
    Box::pin(suite.check_backups()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_learns_only_what_it_runs() {
    let (server, hosts) = three_hosts().await;
    for (name, runs_web) in [("a", false), ("a2", true), ("a3", false)] {
        assert_access(&server, &hosts, name, runs_web).await;
    }

    // The primary and the standby collector.
    assert_eq!(hosts.assignment("a").await.scrape_jobs.len(), 2);
    assert_eq!(hosts.assignment("a2").await.scrape_jobs.len(), 2);
    assert!(hosts.assignment("a3").await.scrape_jobs.is_empty());

    // An agent can obtain the certificates of all these roles.
    for role in ["agent", "gateway", "telemetry", "postgres"] {
        let caller = client(&server, &format!("dc/a/host/a3/{role}"));
        for path in [
            "/v1/applications/web",
            "/v1/secrets",
            "/v1/watch",
            "/v1/status",
            "/v1/operations",
            "/v1/evidence",
            "/v1/releases/web-1/content",
            "/v1/agents/a2/watch",
            "/v1/agents/a2/status",
            "/v1/agents/a2/releases/a3/content",
            "/v1/agents/a3/releases/web-1/content",
            "/v1/agents/a3/tasks/unknown/input",
        ] {
            let denied = caller.request(Method::GET, path).send().await.unwrap_err();
            assert_eq!(denied.status(), Some(403), "{role} {path}: {denied}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn instances_leave_drained_and_lost_hosts() {
    let (server, hosts) = three_hosts().await;

    hosts
        .run(&server, "drain-host", json!({"host": "a2"}))
        .await;
    assert_eq!(hosts_of_web(&server.app().unguarded_snapshot()), ["a3"]);
    assert_access(&server, &hosts, "a2", false).await;
    assert_access(&server, &hosts, "a3", true).await;

    hosts.world.state().down.insert(host_id("a3"));
    server.advance(HOST_LOST_AFTER / 2).await;
    hosts.tick(&server).await;
    assert_eq!(hosts_of_web(&server.app().unguarded_snapshot()), ["a3"]);

    server.advance(HOST_LOST_AFTER / 2).await;
    hosts
        .until(&server, "replaced", &|cache| hosts_of_web(cache) == ["a"])
        .await;
    assert_access(&server, &hosts, "a3", false).await;

    let routes = server.get("/v1/routing").await;
    assert_eq!(
        routes["applications"]["shop"]["instances"]["a"],
        json!(["127.0.11.1:12000"])
    );
    assert_eq!(
        routes["applications"]["web"]["instances"],
        json!({"a": ["127.0.11.1:12003"]})
    );

    let drain = json!({"type": "drain-host", "params": {"host": "a"}});
    let response = server
        .request(Method::POST, "/v1/operations")
        .json(&drain)
        .send()
        .await
        .unwrap();
    let rejected = problem(response).await;
    assert!(
        rejected.detail.contains("shop cannot leave a"),
        "{rejected}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn instances_follow_a_replica_to_its_new_host() {
    let server = TestServer::paused().await;
    server
        .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
        .await;
    let hosts = fake_hosts::with_unit(&server).await;

    hosts.run(&server, "drain-host", json!({"host": "a"})).await;

    for (name, count) in [("a", 0), ("a2", 1)] {
        let assignment = hosts.assignment(name).await;
        let counts = [
            assignment.units.len(),
            assignment.application_units.len(),
            assignment.repositories.len(),
            assignment.applications.len(),
        ];
        assert_eq!(counts, [count; 4], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn application_without_data_centers_runs_in_all() {
    let server = TestServer::paused().await;
    let web = json!({"spec": {"command": "web", "instances": 1, "routes": []}});

    server.put("/v1/applications/web", &web).await;
    server.settle().await;
    assert_eq!(
        hosts_of_web(&server.app().unguarded_snapshot()),
        ["a", "b", "c"]
    );

    let again = server.put("/v1/applications/web", &web).await;
    assert_eq!(again["metadata"]["generation"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn outcome_survives_restarts_until_its_operation_ends() {
    let mut server = TestServer::paused().await;
    let mut hosts = fake_hosts::with_unit(&server).await;

    let backup = BackupDatabase {
        database: UNIT.parse().unwrap(),
        full: true,
    };
    let mut operation = controller_operation(
        OperationSpec::new(&backup),
        "test",
        &Scope::built_in(),
        server.app().now(),
    );
    operation.status.paused = true;
    let mut operation = server.app().save(operation).await.unwrap();

    let outcome = async |server: &TestServer| {
        let work = Work::Database {
            unit: backup.database.clone(),
            command: Command::Backup { full: true },
        };
        let id = tasks::assign(
            server.app(),
            &operation,
            "backup",
            [host_id("a")].into(),
            work,
        )
        .await;
        tasks::wait(server.app(), &host_id("a"), &id.unwrap().unwrap(), DEADLINE).await
    };

    let first = outcome(&server).await;
    assert!(matches!(first, TaskState::Succeeded(_)), "{first:?}");
    assert!(hosts.assignment("b").await.tasks.is_empty());

    server.kill();
    server.restart().await;
    hosts.restart(&server).await;
    assert_eq!(outcome(&server).await, first);
    assert_eq!(hosts.world.state().executed.len(), 1);

    operation
        .status
        .fail("failed", "ended by the test", server.app().now());
    server.app().save(operation).await.unwrap();
    server.settle().await;
    assert!(hosts.assignment("a").await.tasks.is_empty());
    assert_eq!(
        server
            .app()
            .unguarded_snapshot()
            .records(TASKS_PREFIX)
            .count(),
        0
    );
}
