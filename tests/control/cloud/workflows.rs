//! Fault injection into the workflows of the cloud service, on a fake Incus.

use async_trait::async_trait;
use dujiang_api::operation::Operation;
use dujiang_harness::fake_incus;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use reqwest::Method;
use serde_json::{Value, json};

use crate::cloud::incus_conformance::Engine;
use crate::workflows::faults::{Case, cases};

const POOL: &str = "/v1/pools/dev-test";
const MACHINE: &str = "/v1/machines/web?scope=emei/web/dev";
/// A setting that the platform does not manage, and that stands for the content of the machine's disk.
const CONTENT: &str = "user.content";

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    drain_member => "drain-member",
    fence_member => "fence-member",
    #[ignore = "extended: a fault at every step"]
    restore_snapshot => "restore-snapshot",
    #[ignore = "extended: a fault at every step"]
    undrain_member => "undrain-member",
}

struct CloudCase {
    server: TestServer,
    engine: Engine,
    params: Value,
}

fn instance_path() -> String {
    format!("/instances/{}", id("emei/web/dev/web"))
}

async fn provision(server: &TestServer, path: &str, spec: &Value) -> Value {
    server.put(path, &json!({"spec": spec})).await;
    server
        .wait_for(path, |resource| {
            resource["status"]["conditions"][0]["status"] == "True"
        })
        .await
}

async fn setup(kind: &str) -> CloudCase {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    fake_incus::add_pool(&server, "dev-test").await;
    let engine = Engine::connect(&server).await;

    let power = if kind == "restore-snapshot" {
        "stopped"
    } else {
        "running"
    };
    let machine = provision(
        &server,
        MACHINE,
        &json!({"flavor": "small", "image": "linux", "power": power}),
    )
    .await;
    let member = machine["status"]["member"].as_str().unwrap();

    let mut params = json!({"pool": "dev-test", "member": member});
    if kind == "restore-snapshot" {
        provision(
            &server,
            "/v1/snapshots/first?scope=emei/web/dev",
            &json!({"machine": "web"}),
        )
        .await;
        engine
            .accepts(
                Method::PATCH,
                &instance_path(),
                &json!({"config": {CONTENT: "damaged"}}),
            )
            .await;
        params = json!({"snapshot": id("emei/web/dev/first")});
    } else if kind == "fence-member" {
        let mut pool = server.get(POOL).await;
        pool["spec"]["incus"]["url"] = json!("https://127.0.0.1:1");
        server.put(POOL, &pool).await;
        server
            .wait_for(POOL, |pool| {
                pool["status"]["conditions"][0]["status"] == "Unknown"
            })
            .await;
    } else if kind == "undrain-member" {
        engine
            .accepts(
                Method::POST,
                &format!("/cluster/members/{member}/state"),
                &json!({"action": "evacuate"}),
            )
            .await;
    }

    CloudCase {
        server,
        engine,
        params,
    }
}

#[async_trait(?Send)]
impl Case for CloudCase {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        self.params.clone()
    }

    async fn effect(&self) -> Option<Value> {
        let instance = self.engine.get(&instance_path()).await;
        let is_fenced = self.server.get(POOL).await["status"]["members"]["node1"] == "fenced";
        Some(json!([
            instance["location"],
            instance["config"][CONTENT],
            is_fenced
        ]))
    }

    async fn verify(&mut self, operation: &Operation) {
        let instance = self.engine.get(&instance_path()).await;
        let has_followed = |machine: &Value| {
            // The machine may be on the member that is not fenced.
            if operation.spec.kind == "fence-member" {
                return machine["status"]["state"] == "unknown";
            }
            machine["status"]["member"] == instance["location"]
                && machine["status"]["state"] == machine["spec"]["power"]
        };
        self.server.wait_for(MACHINE, has_followed).await;
    }
}
