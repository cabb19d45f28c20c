//! After a restore of the control store, a machine is not started if a copy of the machine, unknown to the restored
//! store, may be running.

use dujiang_harness::fake_incus;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_store_backup::StoreBackup;
use reqwest::Method;
use serde_json::{Value, json};

use crate::archive::{download_backup, restore_from};
use crate::cloud::incus_conformance::Engine;

const MACHINE: &str = "/v1/machines/web?scope=emei/web/dev";
const SETTLED: &str = "the engine matches the spec";

fn instance() -> String {
    format!("/instances/{}", id("emei/web/dev/web"))
}

async fn wait_for(server: &TestServer, state: &str, reason: &str) {
    let is_reached = |machine: &Value| {
        machine["status"]["state"] == state
            && machine["status"]["conditions"].to_string().contains(reason)
    };
    server.wait_for(MACHINE, is_reached).await;
}

async fn set_power(server: &TestServer, power: &str) {
    server
        .put(
            MACHINE,
            &json!({"spec": {"flavor": "small", "image": "linux", "power": power}}),
        )
        .await;
    wait_for(server, power, SETTLED).await;
}

async fn set_state(engine: &Engine, instance: &str, action: &str) {
    engine
        .accepts(
            Method::PUT,
            &format!("{instance}/state"),
            &json!({"action": action}),
        )
        .await;
}

/// Backs up a store in which the machine runs.
async fn start() -> (TestServer, Engine, StoreBackup) {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    fake_incus::add_pool(&server, "dev-test").await;
    set_power(&server, "running").await;

    let engine = Engine::connect(&server).await;
    let backup = download_backup(&server).await;
    (server, engine, backup)
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_stopped_after_the_backup_stays_stopped() {
    let (mut server, engine, backup) = start().await;
    set_power(&server, "stopped").await;

    restore_from(&mut server, &backup).await;
    wait_for(&server, "failed", "stopped after the backup").await;
    assert_eq!(engine.get(&instance()).await["status"], "Stopped");

    set_power(&server, "stopped").await;
    set_power(&server, "running").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_of_a_returned_host_waits_for_a_forgotten_copy() {
    let (mut server, engine, backup) = start().await;
    server.kill();

    // A power failure leaves no mark on the instance.
    let original = engine.get(&instance()).await;
    let config = json!({"user.dujiang.uid": "copy", "user.dujiang.origin": original["config"]["user.dujiang.uid"]});
    let copy =
        json!({"name": "copy", "source": original["source"], "config": config, "devices": {}});
    engine.accepts(Method::POST, "/instances", &copy).await;
    set_state(&engine, &instance(), "stop").await;
    set_state(&engine, "/instances/copy", "start").await;

    restore_from(&mut server, &backup).await;
    wait_for(&server, "failed", "a copy of it may be running").await;
    assert_eq!(engine.get(&instance()).await["status"], "Stopped");

    set_state(&engine, "/instances/copy", "stop").await;
    wait_for(&server, "running", SETTLED).await;
}
