//! Tests the generic resource and operation commands, and `status`, against a real control server.

use std::fs;
use std::process::Stdio;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use crate::support::{DEADLINE, EXAMPLE, TestServer, data_center};

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn applies_diffs_and_describes_manifest() {
    let server = TestServer::start().await;
    fs::write(server.path("m.yaml"), EXAMPLE).unwrap();
    server.expect("api-resources", 0, "DataCenter").await;
    server
        .expect("get widgets", 2, "the kinds are settings, datacenters")
        .await;
    server
        .expect(
            "apply -f m.yaml --dry-run",
            0,
            "units/unit-3 created (dry run)",
        )
        .await;
    server
        .expect("diff -f m.yaml", 1, "units/unit-3 (new)")
        .await;
    server.expect("get dc", 0, "no datacenters found").await;
    server
        .expect("apply -f m.yaml", 0, "units/unit-3 created")
        .await;
    server
        .expect("apply -f m.yaml", 0, "applications/bank unchanged")
        .await;
    assert_eq!(server.expect("diff -f m.yaml", 0, "").await, "");
    server.expect("get units", 0, "10923-16383").await;
    server
        .expect("describe unit unit-1", 0, "chengdu-1, chengdu-2, guiyang-1")
        .await;
    server
        .expect("wait units --for spec.application=bank", 0, "condition met")
        .await;
    server
        .expect(
            "wait unit unit-1 --for status.home=x --timeout 0",
            1,
            "status.home of unit-1 is chengdu-1",
        )
        .await;

    let exported = server
        .expect("get app bank -o yaml", 0, "kind: Application")
        .await;
    fs::write(
        server.path("app.yaml"),
        exported.replace("instances: 1", "instances: 2"),
    )
    .unwrap();
    let diff = server.expect("diff -f app.yaml", 1, "").await;
    assert_eq!(
        diff,
        "applications/bank\n- spec.instances: 1\n+ spec.instances: 2\n"
    );
    server
        .expect("apply -f app.yaml", 0, "applications/bank configured")
        .await;
    server.expect("apply -f app.yaml", 3, "revision").await;
}

#[tokio::test]
async fn invalid_batch_writes_nothing() {
    let server = TestServer::start().await;
    fs::write(
        server.path("dcs.yaml"),
        data_center("a", 1, "dmz") + &data_center("b", 1, "dmz"),
    )
    .unwrap();
    server
        .expect("apply -f dcs.yaml", 2, "datacenters/b: spec.network")
        .await;
    server.expect("get dc -o json", 0, "[]").await;
}

#[tokio::test]
async fn watches_and_deletes_by_selector() {
    let server = TestServer::start().await;
    server
        .apply(&(data_center("a", 1, "dmz") + &data_center("b", 2, "internal")))
        .await;
    let mut watch = server
        .command(&["get", "dc", "-l", "zone=dmz", "--watch"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next = async || {
        let line = timeout(DEADLINE, lines.next_line())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        line.split_whitespace()
            .take(2)
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!([next().await, next().await], ["EVENT NAME", "added a"]);
    server.apply(&data_center("a", 3, "dmz")).await;
    assert_eq!(next().await, "modified a");

    server.expect("delete dc", 2, "required").await;
    server.expect("delete dc -l zone=dmz", 3, "--yes").await;
    server
        .expect(
            "delete dc -l zone=dmz --dry-run",
            0,
            "datacenters/a deleted (dry run)",
        )
        .await;
    server
        .expect("wait dc a --for delete --timeout 0", 1, "a still exists")
        .await;
    assert_eq!(
        server.expect("delete dc -l zone=dmz --yes", 0, "").await,
        "datacenters/a deleted\n"
    );
    assert_eq!(next().await, "deleted a");
    server
        .expect("wait dc a --for delete", 0, "condition met")
        .await;
    server.expect("get dc b", 0, "127.0.2.0/24").await;
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn starts_and_controls_any_workflow() {
    let server = TestServer::start().await;
    server.apply(EXAMPLE).await;
    server.expect("operation types", 0, "allow-failover").await;
    server
        .expect("operation start teleport", 2, "teleport")
        .await;
    server
        .expect(
            "operation start undrain dc=chengdu-1 --dry-run",
            0,
            "would be accepted",
        )
        .await;
    server.expect("get operations -o json", 0, "[]").await;
    server
        .expect(
            "operation start undrain dc=chengdu-1 -o json",
            0,
            "\"state\": \"succeeded\"",
        )
        .await;

    // No supervisor executes the drill, so it stays pending.
    let start = "operation start drill kind=datacenters object=chengdu-1 seconds=30 rate=60 --no-wait -o json";
    let drill: Value = server.expect(start, 0, "").await.parse().unwrap();
    let name = drill["metadata"]["name"].as_str().unwrap();
    for (action, code, expected) in [
        ("pause", 0, "paused"),
        ("resume", 0, "resumed"),
        ("cancel", 0, "cancelled"),
        ("watch", 1, "was cancelled"),
    ] {
        server
            .expect(&format!("operation {action} {name}"), code, expected)
            .await;
    }
    server
        .expect(&format!("describe operation {name}"), 0, "resumed")
        .await;
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn status_fits_100_columns() {
    let server = TestServer::start().await;
    let longest_name = |name: &str| format!("{name:x<63}");
    server
        .apply(
            &EXAMPLE
                .replace("chengdu-1", &longest_name("dc"))
                .replace("unit-1", &longest_name("unit")),
        )
        .await;
    server
        .expect("wait unit unit-3 --for status.epoch=1", 0, "")
        .await;

    for command in ["status", "status -o wide"] {
        let text = server.expect(command, 0, "unitxxx").await;
        assert!(
            text.lines().all(|line| line.chars().count() <= 100),
            "{text}"
        );
    }
}

#[tokio::test]
async fn resolves_names_in_the_selected_scope() {
    let server = TestServer::start().await;
    server.apply(EXAMPLE).await;
    for (line, code, expected) in [
        ("get env dev --scope emei/loans", 0, "emei/loans"),
        (
            "get env dev --scope qingshen/mobile/edge",
            0,
            "qingshen/mobile",
        ),
        (
            "describe env emei/loans/dev --scope qingshen",
            0,
            "Environment emei/loans/dev",
        ),
        ("get units --scope emei", 0, "no units found"),
        ("get units --scope emei -A", 0, "union/core/production"),
        ("get unit unit-1 --scope emei/loans/dev", 1, "unit-1"),
        ("delete unit unit-1 -A", 2, "cannot be used with"),
        // The first unit does not exist. The second exists, but no agent reports, so a safety rule refuses the move.
        ("move emei/loans/dev/unit-1 --to chengdu-2", 1, "unit-1"),
        (
            "move union/core/production/unit-1 --to chengdu-2 --scope emei",
            3,
            "the unit is initializing",
        ),
        (
            "app logs bank --scope emei",
            2,
            "TENANT/PROJECT/ENVIRONMENT",
        ),
        ("app logs nosuch", 1, "does not exist"),
        (
            "apply -f input.yaml --scope emei",
            2,
            "the file names the scope",
        ),
    ] {
        server.expect(line, code, expected).await;
    }
}
