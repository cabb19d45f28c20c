//! Walks every kind, endpoint and workflow as a user who holds every role in another tenant.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_access::Role;
use dujiang_api::Document;
use dujiang_harness::browser::{Browser, signed_in};
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud, put};
use dujiang_store::{Txn, resources};
use dujiang_types::Scope;
use dujiang_types::scope::sibling_id;
use jiff::Timestamp;
use reqwest::Method;
use serde_json::{Value, json};

use super::expectations::{DENIED, FILTERED, NAME, PUBLIC, Readers, VICTIM, parameter, readers};

/// The time in which a user's rate limit admits another request.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

struct Attack {
    server: TestServer,
    intruder: Browser,
    /// The id of one of the victim's resources for each kind, keyed by the kind's plural.
    targets: BTreeMap<String, String>,
}

impl Attack {
    async fn start() -> Self {
        let mut server = TestServer::with_platform().await;
        make_cloud(&server).await;
        let console = server.open_console().await;

        let roles = Role::ALL.map(|role| format!("{role}@emei"));
        let intruder = signed_in(
            &server,
            console,
            "li",
            &roles.each_ref().map(String::as_str),
        )
        .await;

        let victim = signed_in(&server, console, NAME, &["tenant-admin@emeishan"]).await;
        let (status, operation) = put(
            &victim,
            "environments/payroll?scope=emeishan/web",
            json!({"zone": "internal"}),
        )
        .await;
        assert_eq!(status, 202, "{operation}");

        let targets = populate(&server, &operation["metadata"]).await;
        Self {
            server,
            intruder,
            targets,
        }
    }

    /// Sends a request as the intruder. Returns the status and the body, or the first event of a stream.
    async fn send(&self, method: &str, path: &str, body: &Value) -> (u16, String) {
        let mut response = loop {
            let mut request = self
                .intruder
                .request(method.parse::<Method>().unwrap(), path);
            if ["PUT", "POST"].contains(&method) {
                request = request.json(body);
            }

            let response = request.send().await.unwrap();
            if response.status() != 429 {
                break response;
            }
            tokio::time::sleep(REQUEST_INTERVAL).await;
        };

        let mut text = String::new();
        while let Some(chunk) = response.chunk().await.unwrap() {
            text += &String::from_utf8_lossy(&chunk);
            if path.contains("watch") && text.contains("data:") && text.ends_with("\n\n") {
                break;
            }
        }

        (response.status().as_u16(), text)
    }

    /// Sends a request, and asserts that the response does not mention the victim.
    async fn probe(&self, method: &str, path: &str, body: &Value) -> (u16, String) {
        let (status, text) = self.send(method, path, body).await;
        assert!(
            !text.contains(NAME) && !text.contains("emeishan"),
            "{method} {path}: {text}"
        );

        (status, text)
    }

    /// Sends a request, asserts that the response is a 403, and returns the response's body.
    async fn denied(&self, method: &str, path: &str, body: &Value) -> String {
        let (status, text) = self.send(method, path, body).await;
        assert_eq!(status, 403, "{method} {path} {body}: {text}");

        text
    }
}

/// Gives the victim a resource of every kind that a tenant can own. The writes bypass admission, which would need
/// engines.
async fn populate(server: &TestServer, operation: &Value) -> BTreeMap<String, String> {
    let app = server.app();
    let victim: Scope = VICTIM.parse().unwrap();
    let standard = server.get("/v1/standards?limit=1").await["items"][0]["spec"].take();

    let mut targets = BTreeMap::new();
    let mut txn = Txn::new();
    for kind in app.kinds.iter() {
        let plural = &kind.info.plural;
        let document: Document = match readers(plural, &standard, operation) {
            Readers::Staff | Readers::Everyone => continue,
            Readers::OwnerOfExisting => {
                let items = server.get(&format!("/v1/{plural}")).await["items"].take();
                let items: Vec<Document> = serde_json::from_value(items).unwrap();
                items
                    .into_iter()
                    .find(|item| item.inner_scope().tenant() == victim.tenant())
                    .unwrap()
            }
            Readers::Owner(spec) => {
                let scope = victim.truncate(kind.info.level);
                let input = json!({"metadata": {"scope": scope}, "spec": spec});
                let mut document = kind
                    .decode(&scope.id_of(NAME), &input, None, Timestamp::now())
                    .unwrap_or_else(|error| panic!("{plural}: {error}"));

                // The catalog removes the backups of a database without a series.
                if plural == "databases" {
                    document.status["series"] = json!("a");
                }

                txn = txn.put(
                    kind.key(document.id()),
                    resources::encode(&document).unwrap(),
                );
                document
            }
        };
        targets.insert(plural.clone(), document.id().to_owned());
    }

    app.commit(txn).await.unwrap();
    targets
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: attacks every kind or workflow"]
async fn no_kind_is_open_to_another_tenant() {
    let attack = Attack::start().await;
    let body = &json!({"spec": {}});

    for kind in attack.server.app().kinds.iter() {
        let plural = &kind.info.plural;
        let is_hidden = matches!(readers(plural, &Value::Null, &Value::Null), Readers::Staff);
        let (status, _) = attack.probe("GET", &format!("/v1/{plural}"), body).await;
        assert_eq!(status, if is_hidden { 403 } else { 200 }, "{plural}");

        let Some(target) = attack.targets.get(plural) else {
            attack
                .denied("PUT", &format!("/v1/{plural}/a?scope=emei"), body)
                .await;
            continue;
        };

        let existing = format!("/v1/{plural}/{target}");
        let missing = format!("/v1/{plural}/{}", sibling_id(target, "missing"));
        for method in ["GET", "PUT", "DELETE"] {
            // Claiming one's own scope changes nothing, and neither does the resource's existence.
            assert_eq!(
                attack
                    .denied(method, &format!("{existing}?scope=emei/web/dev"), body)
                    .await,
                attack.denied(method, &missing, body).await,
                "{method} {existing}"
            );
        }

        attack.server.get(&existing).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_endpoint_is_open_to_another_tenant() {
    let attack = Attack::start().await;
    let openapi = attack.server.get("/openapi.json").await;

    let mut served = BTreeSet::new();
    for (path, item) in openapi["paths"].as_object().unwrap() {
        let methods = item.as_object().unwrap().keys();
        served.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let expected: BTreeSet<String> = [PUBLIC, FILTERED, DENIED]
        .concat()
        .into_iter()
        .map(str::to_owned)
        .collect();
    let unmatched: Vec<_> = served.symmetric_difference(&expected).collect();
    assert!(
        unmatched.is_empty(),
        "without an expectation, or not served: {unmatched:?}"
    );

    let unit = id("emeishan/web/dev/payroll");
    // Signing out would end the walk.
    for call in served.iter().filter(|call| *call != "DELETE /v1/session") {
        let (method, pattern) = call.split_once(' ').unwrap();
        let pattern = pattern.replace("{kind}", "applications");
        let target = pattern
            .split('/')
            .nth(2)
            .and_then(|plural| attack.targets.get(plural));
        let mut path = pattern
            .replace("{name}", target.map_or(NAME, String::as_str))
            .replace(['{', '}'], "");
        if path == "/v1/flows/check" {
            path = format!("{path}?from=emei/web/dev&to={VICTIM}&port=1");
        }

        let body = match &*path {
            "/v1/operations" => json!({"type": "move", "params": {"unit": unit, "to": "b"}}),
            "/v1/preflight-checks" => json!({"unit": unit, "dc": "a", "test_promotion": false}),
            _ => json!({}),
        };

        if DENIED.contains(&call.as_str()) {
            attack.denied(method, &path, &body).await;
            continue;
        }

        // No telemetry collector runs here, and telemetry has its own tests.
        let (status, text) = attack.probe(method, &path, &body).await;
        let is_telemetry = path.starts_with("/api/") || path.starts_with("/v1/logs");
        if FILTERED.contains(&call.as_str()) {
            assert!(status == 200 || is_telemetry, "{call}: {text}");

            let selecting = format!("{path}?scope={VICTIM}");
            if path.starts_with("/v1/status") {
                attack.probe(method, &selecting, &body).await;
            } else {
                attack.denied(method, &selecting, &body).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: attacks every kind or workflow"]
async fn no_workflow_reaches_another_tenant() {
    let attack = Attack::start().await;
    let workflows = attack.server.get("/v1/workflows").await;

    for workflow in workflows.as_array().unwrap() {
        if workflow["requestable"] == false {
            continue;
        }

        let schema = &workflow["schema"];
        let required = schema["required"].as_array().cloned().unwrap_or_default();
        let params: Value = schema["properties"]
            .as_object()
            .unwrap()
            .keys()
            .map(|name| (name.clone(), parameter(name)))
            .filter(|(name, _)| required.contains(&json!(name)))
            .collect();
        let request = json!({"type": workflow["type"], "params": params});

        for scope in [VICTIM, Scope::built_in().as_str()] {
            attack
                .denied("POST", &format!("/v1/operations?scope={scope}"), &request)
                .await;
        }
    }

    // The target is the intruder's own, and a second parameter is the victim's.
    let foreign = id("emeishan/web/dev/payroll");
    let plan = json!({"application": foreign, "revision": 1, "lock_timeout_ms": 1});
    for (workflow, params) in [
        ("split-unit", json!({"database": "own", "into": foreign})),
        (
            "restore-application",
            json!({"application": "own", "only": foreign}),
        ),
        ("migrate", json!({"database": "own", "plan": plan})),
        ("migrate", json!(["own", plan])),
    ] {
        let request = json!({"type": workflow, "params": params});
        let (status, text) = attack
            .probe("POST", "/v1/operations?scope=emei/web/dev", &request)
            .await;
        assert!(
            status == 400 && text.contains("must be in the scope"),
            "{request}: {text}"
        );
    }
}
