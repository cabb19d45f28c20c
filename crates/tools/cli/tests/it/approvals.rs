//! Tests how commands report a write that awaits approval, and the outcome of that approval.

use std::fs;
use std::process::Stdio;

use dujiang_access::api::User;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use crate::support::{DEADLINE, EXAMPLE, TestServer};

/// Extracts the operation's name from the `dujiang approve NAME` hint in a command's output.
pub(crate) fn requested(output: &str) -> &str {
    let (_, rest) = output.split_once("dujiang approve ").unwrap();
    rest.lines().next().unwrap()
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn shows_requests_with_their_changes_and_their_state() {
    let server = TestServer::start().await;
    server.apply(EXAMPLE).await;
    let created = server
        .as_operator(&["user", "create", "li", "--role", "approver", "-o", "json"])
        .await;
    let approver: User = serde_json::from_slice(&created.stdout).unwrap();
    server
        .set_password("li", &approver.one_time_password.unwrap())
        .await;

    let config = "apiVersion: dujiang/v1\nkind: Config\nmetadata: { name: bank }\nspec: { values: { limit: low } }\n";
    fs::write(server.path("config.yaml"), config).unwrap();
    server
        .expect("diff -f config.yaml", 1, "+ spec.values.limit: \"low\"")
        .await;
    server
        .expect("apply -f config.yaml", 0, "awaits approval")
        .await;

    let empty = server.set_secret("bank", "key", "").await;
    assert!(empty.contains("it is empty"), "{empty}");
    let secret = server.set_secret("bank", "key", "value").await;
    assert!(
        secret.contains("+ spec.secrets.key: \"(secret)\""),
        "{secret}"
    );
    let name = requested(&secret);
    server
        .expect(&format!("reject {name}"), 0, "withdrawn")
        .await;
    server
        .expect(&format!("operation watch {name}"), 1, "was cancelled")
        .await;

    // Without a terminal, `approve` stops at its confirmation.
    let scaled = server
        .expect("app scale bank --instances 3", 0, "+ spec.instances: 3")
        .await;
    let name = requested(&scaled);
    server
        .expect(&format!("approve {name}"), 3, "+ spec.instances: 3")
        .await;

    let mut command = server.command(&["operation", "watch", name]);
    let mut watch = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut events = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut progress = BufReader::new(watch.stderr.take().unwrap()).lines();
    let loses_the_server = async {
        events.next_line().await.unwrap();
        drop(server);
        while !progress
            .next_line()
            .await
            .unwrap()
            .unwrap()
            .contains("is unknown")
        {}
    };
    timeout(DEADLINE, loses_the_server).await.unwrap();
}
