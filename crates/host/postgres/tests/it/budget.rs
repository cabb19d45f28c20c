//! What a tenant's statements can take from the host: memory and space for the log.

use std::fs;
use std::path::Path;

use dujiang_postgres::Settings;
use dujiang_service::proc;
use dujiang_service::sandbox::Budget;
use dujiang_types::Scope;
use tokio_postgres::error::SqlState;

use crate::fixtures::node_with;
use crate::support::{Node, set, settings, temp_dir, wait_for};

async fn tenant_primary(dir: &Path) -> Node {
    let settings = settings(dir, "a");
    let scope: Scope = "emei/shop/dev".parse().unwrap();
    let budget = Budget::of(&settings.application, &scope, &"host".parse().unwrap());

    let node = node_with(Settings {
        budget: Some(budget),
        ..settings
    })
    .await;
    node.replica.start().await.unwrap();
    node.promote(1, &set(0, &[])).await;
    node.replica.set_sync(&set(0, &[])).await.unwrap();
    node.replica.open_admission().await.unwrap();
    node
}

#[tokio::test]
#[ignore = "engines: needs root to create cgroups"]
async fn tenant_is_limited_in_memory_and_output() {
    let dir = temp_dir();
    let node = tenant_primary(dir.path()).await;
    let client = node.connect().await.unwrap();

    let pid: i32 = client
        .query_one("SELECT pg_backend_pid()", &[])
        .await
        .unwrap()
        .get(0);
    let read = |pid: i32, file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    assert!(read(pid, "cgroup").contains("/dujiang-tenants/app@host/"));
    assert_eq!(read(pid, "oom_score_adj"), "500\n");

    let guard = fs::read_to_string(dir.path().join("a/run/guard-unit-1.json")).unwrap();
    let guard: dujiang_service::process::Record = serde_json::from_str(&guard).unwrap();
    assert!(proc::is_alive(guard.pid) && !read(guard.pid, "cgroup").contains("dujiang-tenants"));

    // Only the statement fails. The same session runs the next one.
    let error = client
        .batch_execute("SELECT length(repeat('x', 800000000))")
        .await
        .unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::OUT_OF_MEMORY));

    let flood =
        "DO $$ BEGIN FOR i IN 1..100 LOOP RAISE LOG '%', repeat('x', 100000); END LOOP; END $$";
    client.batch_execute(flood).await.unwrap();

    let log = dir.path().join("a/log/postgres-unit-1.log");
    wait_for("the note", || {
        fs::read_to_string(&log)
            .unwrap()
            .contains("lines are being dropped")
    })
    .await;
    assert!(log.metadata().unwrap().len() < 9 << 20);
}
