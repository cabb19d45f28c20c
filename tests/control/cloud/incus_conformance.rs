//! The behavior of Incus on which the cloud service relies. This file runs the suite against the fake Incus, and
//! `incus.rs` runs it against the real Incus.

use dujiang_harness::fake_incus::{self, VOLUMES};
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::make_cloud;
use dujiang_pki::KeyName;
use reqwest::Method;
use serde_json::{Value, json};

const INSTANCE: &str = "/instances/web";
const NETWORK: &str = "/networks/suite";
const MEMBER: &str = "/cluster/members/node1";

/// A direct connection to the engine of the pool `dev-test`.
pub(crate) struct Engine {
    http: reqwest::Client,
    url: String,
}

impl Engine {
    pub(crate) async fn connect(server: &TestServer) -> Self {
        let incus = server.get("/v1/pools/dev-test").await["spec"]["incus"].take();
        let keys = server.ca.keys().current();
        let identity = keys
            .engine_identity(keys.active(KeyName::EngineClient).number)
            .unwrap();
        let http = identity.http_client(incus["fingerprint"].as_str().unwrap());
        Self {
            http: http.unwrap().build().unwrap(),
            url: incus["url"].as_str().unwrap().to_owned(),
        }
    }

    async fn send(&self, method: Method, path: &str, body: &Value) -> Value {
        let request = self.http.request(method, format!("{}/1.0{path}", self.url));
        let request = if body.is_null() {
            request
        } else {
            request.json(body)
        };
        request.send().await.unwrap().json().await.unwrap()
    }

    /// Reads the Incus object at `path`, or JSON null if the object does not exist.
    pub(crate) async fn get(&self, path: &str) -> Value {
        let mut response = self.send(Method::GET, path, &Value::Null).await;
        assert!(
            response["type"] == "sync" || response["error_code"] == 404,
            "{path}: {response}"
        );
        response["metadata"].take()
    }

    /// Makes a change in Incus and waits until it finishes. Returns the response only if the change failed.
    async fn failure(&self, method: Method, path: &str, body: &Value) -> Option<Value> {
        let response = self.send(method, path, body).await;
        if response["type"] != "async" {
            return (response["type"] == "error").then_some(response);
        }

        let wait = format!(
            "/operations/{}/wait",
            response["metadata"]["id"].as_str().unwrap()
        );
        let operation = self.send(Method::GET, &wait, &Value::Null).await;
        (operation["metadata"]["status_code"] != 200).then_some(operation)
    }

    pub(crate) async fn accepts(&self, method: Method, path: &str, body: &Value) {
        assert_eq!(
            self.failure(method, path, body).await,
            None,
            "{path} {body}"
        );
    }

    async fn refuses(&self, method: Method, path: &str, body: &Value) {
        assert!(
            self.failure(method, path, body).await.is_some(),
            "{path} {body}"
        );
    }

    /// Asserts that Incus accepts a change once and refuses its repetition. Most changes are not idempotent, which is
    /// why workflows and reconcilers check the state before they repeat a change.
    async fn accepts_once(&self, method: Method, path: &str, body: &Value) {
        self.accepts(method.clone(), path, body).await;
        self.refuses(method, path, body).await;
    }
}

/// Runs the suite on the pool `dev-test`, which must have the members `node1` and `node2`, and the image `linux`.
pub(crate) async fn check(server: &TestServer) {
    let engine = &Engine::connect(server).await;
    let image = server.get("/v1/images/linux").await["status"]["pools"]["dev-test"].take();

    describes_itself(engine).await;
    creates_a_network(engine).await;
    creates_an_instance(engine, &image).await;
    restores_an_instance_with_its_settings(engine).await;
    evacuates_and_restores_a_member(engine).await;
    tracks_the_users_of_a_volume(engine).await;
    deletes_only_what_is_unused(engine).await;
}

async fn describes_itself(engine: &Engine) {
    let server = engine.get("").await;
    assert_eq!(server["auth"], "trusted");
    assert_eq!(server["environment"]["server_clustered"], true);
    assert_eq!(
        engine.get("/cluster/members?recursion=1").await[1]["status"],
        "Online"
    );

    for (path, resource) in [
        ("", "cpu"),
        ("", "memory"),
        ("/storage-pools/dujiang", "space"),
    ] {
        let resources = engine.get(&format!("{path}/resources?target=node2")).await;
        assert!(
            resources[resource]["total"].as_u64() > Some(0),
            "{resource}"
        );
    }
}

async fn creates_a_network(engine: &Engine) {
    let rule = json!({"action": "reject", "state": "enabled", "destination": "10.209.0.1/32"});
    engine
        .accepts_once(Method::POST, "/network-acls", &json!({"name": "suite"}))
        .await;
    engine
        .accepts(
            Method::PUT,
            "/network-acls/suite",
            &json!({"egress": [rule]}),
        )
        .await;
    assert_eq!(
        engine.get("/network-acls/suite").await["egress"],
        json!([rule])
    );
    let acls = engine.get("/network-acls").await;
    let url = json!("/1.0/network-acls/suite");
    assert!(acls.as_array().unwrap().contains(&url), "{acls}");

    let config = json!({"network": "dujiang", "ipv4.address": "10.209.0.1/24", "ipv4.nat": "true", "ipv6.address": "none"});
    let network = json!({"name": "suite", "type": "ovn", "config": config});
    engine
        .accepts_once(Method::POST, "/networks", &network)
        .await;
    assert_eq!(engine.get(NETWORK).await["status"], "Created");
}

async fn creates_an_instance(engine: &Engine, image: &Value) {
    let devices = json!({
        "root": {"type": "disk", "path": "/", "pool": "dujiang"},
        "eth0": {"type": "nic", "name": "eth0", "network": "suite"},
    });
    let mut instance = json!({"name": "web", "profiles": [], "devices": devices,
        "config": {"limits.cpu": "1", "cluster.evacuate": "migrate"}, "source": {"type": "image", "fingerprint": "0".repeat(64)}});
    engine
        .refuses(Method::POST, "/instances?target=node1", &instance)
        .await;

    instance["source"]["fingerprint"] = image.clone();
    engine
        .accepts_once(Method::POST, "/instances?target=node1", &instance)
        .await;

    let created = engine.get(INSTANCE).await;
    assert_eq!(created["status"], "Stopped");
    assert_eq!(created["devices"], devices);
}

async fn restores_an_instance_with_its_settings(engine: &Engine) {
    engine
        .accepts_once(
            Method::POST,
            &format!("{INSTANCE}/snapshots"),
            &json!({"name": "first"}),
        )
        .await;
    engine
        .refuses(Method::PUT, INSTANCE, &json!({"restore": "missing"}))
        .await;

    for _ in 0..2 {
        engine
            .accepts(
                Method::PATCH,
                INSTANCE,
                &json!({"config": {"limits.cpu": "2"}}),
            )
            .await;
        assert_eq!(engine.get(INSTANCE).await["config"]["limits.cpu"], "2");

        engine
            .accepts(Method::PUT, INSTANCE, &json!({"restore": "first"}))
            .await;
        assert_eq!(engine.get(INSTANCE).await["config"]["limits.cpu"], "1");
    }
}

async fn evacuates_and_restores_a_member(engine: &Engine) {
    engine
        .accepts_once(
            Method::PUT,
            &format!("{INSTANCE}/state"),
            &json!({"action": "start"}),
        )
        .await;

    for (policy, location, status) in [
        ("migrate", "node2", "Running"),
        ("stop", "node1", "Stopped"),
    ] {
        engine
            .accepts(
                Method::PATCH,
                INSTANCE,
                &json!({"config": {"cluster.evacuate": policy}}),
            )
            .await;
        for (action, expected) in [
            ("evacuate", ["Evacuated", location, status]),
            ("restore", ["Online", "node1", "Running"]),
        ] {
            engine
                .accepts_once(
                    Method::POST,
                    &format!("{MEMBER}/state"),
                    &json!({"action": action}),
                )
                .await;

            let member = engine.get(MEMBER).await;
            let instance = engine.get("/instances?recursion=1").await[0].take();
            assert_eq!(
                json!([member["status"], instance["location"], instance["status"]]),
                json!(expected)
            );
        }
    }
}

async fn tracks_the_users_of_a_volume(engine: &Engine) {
    let path = format!("{VOLUMES}/data");
    let volume = json!({"name": "data", "content_type": "filesystem", "config": {"size": "1GiB"}});
    engine
        .accepts_once(Method::POST, &format!("{VOLUMES}?target=node1"), &volume)
        .await;
    engine
        .accepts_once(
            Method::POST,
            &format!("{path}/snapshots"),
            &json!({"name": "first"}),
        )
        .await;
    engine
        .accepts(Method::PATCH, &path, &json!({"config": {"size": "2GiB"}}))
        .await;
    engine
        .accepts(Method::PUT, &path, &json!({"restore": "first"}))
        .await;

    let mut instance = engine.get(INSTANCE).await;
    instance["devices"]["data"] =
        json!({"type": "disk", "pool": "dujiang", "source": "data", "path": "/data"});
    engine.accepts(Method::PUT, INSTANCE, &instance).await;

    let volume = engine.get(&path).await;
    assert_eq!(volume["config"]["size"], "2GiB");
    assert_eq!(volume["location"], "node1");
    assert_eq!(volume["used_by"], json!(["/1.0/instances/web"]));
}

async fn deletes_only_what_is_unused(engine: &Engine) {
    let volume = format!("{VOLUMES}/data");
    let paths = [INSTANCE, volume.as_str(), NETWORK];
    for path in paths {
        engine.refuses(Method::DELETE, path, &Value::Null).await;
    }

    engine
        .accepts_once(
            Method::PUT,
            &format!("{INSTANCE}/state"),
            &json!({"action": "stop", "force": true}),
        )
        .await;
    for path in paths {
        engine.accepts(Method::DELETE, path, &Value::Null).await;
        assert_eq!(engine.get(path).await, Value::Null);
        assert_eq!(
            engine.send(Method::DELETE, path, &Value::Null).await["error_code"],
            404,
            "{path}"
        );
    }
    assert_eq!(
        engine.get(&format!("{INSTANCE}/snapshots/first")).await,
        Value::Null
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn fake_conforms() {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    fake_incus::add_pool(&server, "dev-test").await;

    check(&server).await;
}
