//! Virtual machines on shared storage, against the fake Incus: firmware, live migration, and the restart after a fence.

use dujiang_harness::fake_incus;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use reqwest::Method;
use serde_json::{Value, json};

use crate::cloud::incus_conformance::Engine;

const MACHINE: &str = "/v1/machines/web?scope=emei/web/dev";
const POOL: &str = "/v1/pools/dev-test";

async fn wait_for(server: &TestServer, state: &str, reason: &str) -> Value {
    let is_reached = |machine: &Value| {
        machine["status"]["state"] == state
            && machine["status"]["conditions"].to_string().contains(reason)
    };
    server.wait_for(MACHINE, is_reached).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for the pool's next observation"]
async fn machine_restarts_elsewhere_only_after_its_host_is_fenced() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    let image = json!({"spec": {"type": "virtual-machine"}});
    server.put("/v1/images/server", &image).await;
    let mut zone = server.get("/v1/zones/dev-test").await;
    zone["spec"]["images"] = json!(["linux", "server"]);
    server.put("/v1/zones/dev-test", &zone).await;
    fake_incus::add_pool(&server, "dev-test").await;

    let engine = Engine::connect(&server).await;
    let ceph = json!({"driver": "ceph"});
    engine.accepts(Method::PUT, "/test/storage", &ceph).await;
    let is_shared = |pool: &Value| pool["status"]["shared_storage"] == true;
    server.wait_for(POOL, is_shared).await;

    let mut qcow2 = b"QFI\xfb\0\0\0\x03".to_vec();
    qcow2.resize(512, 0);
    let upload = server.request(Method::PUT, "/v1/images/server/content?pool=dev-test");
    let uploaded = upload.body(qcow2).send().await.unwrap();
    assert_eq!(uploaded.status(), 204, "{}", uploaded.text().await.unwrap());

    let spec = json!({"flavor": "small", "image": "server", "type": "virtual-machine", "firmware": "bios"});
    server.put(MACHINE, &json!({"spec": spec})).await;
    let machine = wait_for(&server, "running", "matches the spec").await;

    let instance = format!("/instances/{}", id("emei/web/dev/web"));
    let config = engine.get(&instance).await["config"].take();
    for (key, value) in [
        ("security.csm", "true"),
        ("security.secureboot", "false"),
        ("migration.stateful", "true"),
        ("cluster.evacuate", "live-migrate"),
    ] {
        assert_eq!(config[key], value, "{key}");
    }

    // A host that is only silent may still be writing to the disk.
    let member = &machine["status"]["member"];
    let power_off = json!({"member": member});
    engine
        .accepts(Method::PUT, "/test/power-off", &power_off)
        .await;
    wait_for(&server, "unknown", "does not respond").await;
    let is_offline =
        |pool: &Value| pool["status"]["members"][member.as_str().unwrap()] == "offline";
    server.wait_for(POOL, is_offline).await;
    assert_eq!(engine.get(&instance).await["location"], *member);

    let fence = json!({"type": "fence-member", "params": {"pool": "dev-test", "member": member}});
    let request = server.request(Method::POST, "/v1/operations").json(&fence);
    assert!(request.send().await.unwrap().status().is_success());

    let restarted = wait_for(&server, "running", "matches the spec").await;
    assert_ne!(restarted["status"]["member"], *member);
    assert_eq!(engine.get(&instance).await["status"], "Running");
}
