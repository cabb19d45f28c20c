//! Records that another version has written: unknown fields change nothing, and an unreadable record removes nothing.

use dujiang_assignment::{Assignment, AssignmentReceiver};
use dujiang_control_core::UnfencedStore;
use dujiang_harness::fake_hosts::{self, client};
use dujiang_harness::fleet::UNIT;
use dujiang_harness::server::{TestServer, application, problem};
use dujiang_routing::RoutingTable;
use dujiang_store::Txn;
use dujiang_types::tolerant;
use serde_json::{Value, json};

/// Reads the record at `key` as raw JSON, exactly as it is stored.
pub(crate) async fn raw(server: &TestServer, key: &str) -> Value {
    let UnfencedStore(store) = server.app().extension();
    serde_json::from_slice(&store.get(key).await.unwrap().unwrap().value).unwrap()
}

pub(crate) async fn overwrite(server: &TestServer, key: &str, record: &Value) {
    let UnfencedStore(store) = server.app().extension();
    let outcome = store
        .transact(Txn::new().put(key, record.to_string()))
        .await
        .unwrap();
    assert!(outcome.committed().is_some());
    server.settle().await;
}

async fn routing(server: &TestServer) -> RoutingTable {
    tolerant::from_value(&server.get("/v1/routing").await).unwrap()
}

/// Applies the snapshot that the agent of the first host gets when it connects.
async fn reconnect(
    server: &TestServer,
    receiver: &mut AssignmentReceiver,
    assignment: &mut Assignment,
) {
    let agent = client(server, "dc/a/agent");
    let mut watch = agent.watch("/v1/agents/a/watch").await.unwrap();
    receiver.apply(
        assignment,
        watch.next().await.unwrap().json().unwrap(),
        true,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_fields_are_ignored_and_survive_a_rewrite() {
    const KEY: &str = "applications/shop";
    const PATH: &str = "/v1/applications/shop";
    const OBJECTS: [&str; 5] = ["", "/metadata", "/spec", "/spec/routes/0", "/status"];

    let server = TestServer::paused().await;
    let routes = routing(&server).await.applications;
    let mut record = raw(&server, KEY).await;
    for pointer in OBJECTS {
        record.pointer_mut(pointer).unwrap()["new_option"] = json!(false);
    }
    overwrite(&server, KEY, &record).await;

    assert!(!server.app().unguarded_snapshot().is_incomplete());
    assert_eq!(routing(&server).await.applications, routes);

    // A client must be able to write back a resource that it has read.
    let mut edited = json!({"spec": server.get(PATH).await["spec"]});
    edited["spec"]["instances"] = json!(2);
    server.put(PATH, &edited).await;
    server.settle().await;

    let rewritten = raw(&server, KEY).await;
    assert_eq!(rewritten["spec"]["instances"], 2);
    for pointer in OBJECTS {
        assert_eq!(
            rewritten.pointer(pointer).unwrap()["new_option"],
            false,
            "{pointer}"
        );
    }

    edited["spec"]["new_option"] = json!(true);
    let refusal = problem(server.try_put(PATH, &edited).await).await;
    assert!(
        refusal.status == 400 && refusal.detail.contains("new_option"),
        "{refusal:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn unreadable_record_removes_nothing_even_after_a_restart() {
    let mut server = TestServer::paused().await;
    drop(fake_hosts::with_unit(&server).await);
    server.settle().await;

    let unit_key = format!("units/{UNIT}");
    let placement = raw(&server, &unit_key).await["status"]["placement"].take();
    let original = routing(&server).await;
    let mut table = original.clone();
    let mut receiver = AssignmentReceiver::default();
    let mut assignment = Assignment::default();
    reconnect(&server, &mut receiver, &mut assignment).await;

    let sizes = |own: &Assignment| {
        [
            own.units.len(),
            own.applications.len(),
            own.hosts.len(),
            own.repositories.len(),
        ]
    };
    let original_sizes = sizes(&assignment);

    for (key, field, value) in [
        ("applications/shop", "spec", json!(7)),
        (unit_key.as_str(), "$format", json!(99)),
        ("hosts/a", "status", json!({"phase": "new-phase"})),
        ("backuprepositories/default", "spec", json!({"path": 7})),
    ] {
        let intact = raw(&server, key).await;
        let mut broken = intact.clone();
        broken[field] = value;
        overwrite(&server, key, &broken).await;
        server.kill();
        server.restart().await;
        assert!(
            server.get("/v1/status").await["unreadable"][key].is_string(),
            "{key}"
        );

        table.advance(routing(&server).await);
        table.version = original.version;
        assert_eq!(table, original, "{key}");

        reconnect(&server, &mut receiver, &mut assignment).await;
        assert_eq!(sizes(&assignment), original_sizes, "{key}");
        assert_eq!(receiver.retains(&UNIT.parse().unwrap()), key == unit_key);
        assert_eq!(
            raw(&server, &unit_key).await["status"]["placement"],
            placement,
            "{key}"
        );

        if key == "applications/shop" {
            let rival = server
                .try_put("/v1/applications/rival", &application())
                .await;
            assert_eq!(rival.status(), 409, "its routes are still taken");
        }
        overwrite(&server, key, &intact).await;
    }

    reconnect(&server, &mut receiver, &mut assignment).await;
    assert!(!assignment.platform.is_incomplete && !routing(&server).await.is_incomplete);
}
