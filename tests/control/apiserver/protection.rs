//! Approval by default: which changes of which resources wait for a second person, and what that person sees.

use std::collections::BTreeSet;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::{Document, DynKind};
use dujiang_harness::approvals::{approval, approve_as_another, expect_awaiting};
use dujiang_harness::browser::signed_in;
use dujiang_harness::fake_incus;
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::make_cloud;
use reqwest::{Method, Response};
use serde_json::{Value, json};

const DOCUMENTATION: &str = include_str!("../../../docs/security/access.md");
/// The placeholder for any key of a map in the path of a field.
const ANY_KEY: &str = "key";
/// The placeholder for any position of a list in the path of a field.
const ANY_ITEM: &str = "[]";

/// The paths of all leaf fields of `schema`, which are the fields without nested fields.
fn leaves(root: &Value, schema: &Value) -> Vec<Vec<String>> {
    if let Some(reference) = schema["$ref"].as_str() {
        return leaves(root, root.pointer(&reference[1..]).unwrap());
    }

    let mut paths = Vec::new();
    for keyword in ["oneOf", "anyOf", "allOf"] {
        for variant in schema[keyword].as_array().into_iter().flatten() {
            paths.extend(leaves(root, variant));
        }
    }

    let properties = schema["properties"].as_object().into_iter().flatten();
    let parts = properties.map(|(name, part)| (name.as_str(), part)).chain([
        (ANY_KEY, &schema["additionalProperties"]),
        (ANY_ITEM, &schema["items"]),
    ]);
    for (name, part) in parts.filter(|(_, part)| part.is_object()) {
        for rest in leaves(root, part) {
            paths.push([vec![name.to_owned()], rest].concat());
        }
    }

    if paths.is_empty() {
        paths.push(Vec::new());
    }
    paths
}

/// A resource whose spec has only the field at `path`.
fn with_field(path: &[String], value: &str) -> Document {
    let wrap = |inner: Value, name: &String| match name.as_str() {
        ANY_ITEM => json!([inner]),
        name => json!({name: inner}),
    };
    Document {
        spec: path.iter().rfold(json!(value), wrap),
        ..Document::default()
    }
}

/// Tries every change of a kind, checks that the diff shows each change, and returns the changes that need no approval.
fn harmless_changes(kind: &DynKind) -> BTreeSet<String> {
    let plain = Document::default();
    let mut harmless = BTreeSet::new();
    if kind.is_harmless(None, Some(&plain)) {
        harmless.insert("creation".to_owned());
    }
    if kind.is_harmless(Some(&plain), None) {
        harmless.insert("deletion".to_owned());
    }

    let owner = json!({"kind": "Unit", "name": "a", "uid": "1"});
    for metadata in [
        json!({"labels": {"a": "b"}}),
        json!({"finalizers": ["a"]}),
        json!({"owners": [owner]}),
    ] {
        let changed = Document {
            metadata: serde_json::from_value(metadata).unwrap(),
            ..plain.clone()
        };
        assert!(
            !kind.is_harmless(Some(&plain), Some(&changed)),
            "{changed:?}"
        );
    }

    let schema = kind.json_schema();
    for path in leaves(&schema, &schema["properties"]["spec"]) {
        let old = with_field(&path, "first value");
        let new = with_field(&path, "second value");
        let field = format!("spec.{}", path[0]);

        let shown = json!(kind.diff(Some(&old), Some(&new))).to_string();
        assert!(shown.contains(&field), "{path:?}: {shown}");
        for value in ["first value", "second value"] {
            assert_eq!(
                shown.contains(value),
                !["spec.secrets", "spec.private_key"].contains(&field.as_str()),
                "{path:?}: {shown}"
            );
        }

        if kind.is_harmless(Some(&old), Some(&new)) {
            harmless.insert(field);
        }
    }

    harmless
}

#[tokio::test(flavor = "multi_thread")]
async fn only_documented_changes_are_harmless() {
    let server = TestServer::start().await;
    let mut actual = BTreeSet::new();
    for kind in server.app().kinds.iter() {
        let changes = Vec::from_iter(harmless_changes(kind));
        if !changes.is_empty() {
            actual.insert(format!("| {} | {} |", kind.info.kind, changes.join(", ")));
        }
    }

    let (_, table) = DOCUMENTATION.split_once("<!-- harmless -->\n").unwrap();
    let rows = table.lines().skip(2).take_while(|line| !line.is_empty());
    assert_eq!(actual, rows.map(str::to_owned).collect::<BTreeSet<_>>());
}

async fn add_approver(server: &mut TestServer) {
    let console = server.open_console().await;
    signed_in(server, console, "wang", &["approver"]).await;
}

/// Requests a change of one field of a stored resource's spec.
async fn change(server: &TestServer, path: &str, field: &str, value: Value) -> Response {
    let mut spec = server.get(path).await["spec"].take();
    spec[field] = value;
    server.try_put(path, &json!({"spec": spec})).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn one_person_cannot_weaken_a_control() {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    dujiang_harness::fleet::serving(&server).await;
    let window = json!({"from": "2020-01-01T00:00:00Z", "until": "2100-01-01T00:00:00Z", "reason": "closing"});
    server
        .put("/v1/freezewindows/closing", &json!({"spec": window}))
        .await;
    server
        .put("/v1/configs/shop", &json!({"spec": {"values": {}}}))
        .await;
    add_approver(&mut server).await;

    for (path, field, value) in [
        ("/v1/zones/internal", "approval", json!(false)),
        ("/v1/units/unit-1", "durability", json!("asynchronous")),
        ("/v1/applications/shop", "instances", json!(2)),
        ("/v1/configs/shop", "values", json!({"limit": "none"})),
        (
            "/v1/freezewindows/closing",
            "until",
            json!("2020-01-02T00:00:00Z"),
        ),
    ] {
        let before = server.get(path).await["spec"][field].take();
        assert_eq!(
            change(&server, path, field, before.clone()).await.status(),
            200,
            "{path} is unchanged"
        );

        let requested = expect_awaiting(change(&server, path, field, value).await).await;
        assert_eq!(
            requested.operation.status.approval.unwrap().changes.len(),
            1,
            "{path}"
        );
        assert_eq!(server.get(path).await["spec"][field], before);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn production_protects_settings_and_operations_but_not_dev_test() {
    let mut server = TestServer::with_platform().await;
    server.extend = |extensions| {
        extensions
            .workflows
            .register::<crate::apiserver::operations::Reserve>();
    };
    server.kill();
    server.restart().await;
    server
        .change_settings(|settings| settings.production = true)
        .await;
    make_cloud(&server).await;
    add_approver(&mut server).await;

    for (path, field, value, status) in [
        ("/v1/tenants/emei", "quota", json!({"cpu": 9}), 202),
        ("/v1/tenants/emei", "display", json!("Emei"), 200),
        ("/v1/zones/dev-test", "retention_hours", json!(9), 202),
        (
            "/v1/environments/dev?scope=emei/web",
            "quota",
            json!({"cpu": 9}),
            200,
        ),
    ] {
        assert_eq!(
            change(&server, path, field, value).await.status(),
            status,
            "{path} {field}"
        );
    }

    for (kind, params, status) in [
        ("reserve", json!({"key": "a"}), 202),
        ("cordon-host", json!({"host": "a"}), 201),
    ] {
        let request = server
            .request(Method::POST, "/v1/operations")
            .json(&json!({"type": kind, "params": params}));
        assert_eq!(request.send().await.unwrap().status(), status, "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_awaits_approval_encrypted() {
    const CLEAR: &str = "correct horse battery";
    let mut server = TestServer::with_platform().await;
    let stage = json!({"name": "production", "application": "shop"});
    server
        .put("/v1/pipelines/shop", &json!({"spec": {"stages": [stage]}}))
        .await;
    add_approver(&mut server).await;

    for path in ["/v1/secrets/shop", "/v1/pipelinesecrets/shop"] {
        let secret = json!({"spec": {"secrets": {"KEY": CLEAR}}});
        approve_as_another(&server, server.try_put(path, &secret).await).await;
        assert!(server.get(path).await["spec"]["secrets"]["KEY"].is_string());

        let emptied = expect_awaiting(change(&server, path, "secrets", json!({})).await).await;
        let changes = emptied.operation.status.approval.unwrap().changes;
        assert_eq!(
            json!(changes),
            json!({"spec.secrets.KEY": {"old": "(secret)"}})
        );
    }

    for entry in server.app().store().list("").await.unwrap().entries {
        assert!(
            !String::from_utf8_lossy(&entry.value).contains(CLEAR),
            "{}",
            entry.key
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn approval_covers_only_what_was_shown() {
    let mut server = TestServer::with_platform().await;
    add_approver(&mut server).await;
    let path = "/v1/applications/shop";
    let mut shop = json!({"metadata": {"labels": {}}, "spec": server.get(path).await["spec"]});

    // Labels do not change the generation, and the request would silently remove a label that was set after the request.
    shop["metadata"]["labels"] = json!({"team": "web"});
    let pending = expect_awaiting(server.try_put(path, &shop).await).await;
    let app = server.app();
    let mut stored = app.require::<ApplicationSpec>("shop").await.unwrap();
    let labels = &mut stored.metadata.labels;
    labels.insert("tier".to_owned(), "core".to_owned());
    app.save(stored).await.unwrap();

    let request = server.request_as("operator/another", Method::POST, &approval(&pending));
    let refused = problem(request.send().await.unwrap()).await;
    assert!(
        refused.detail.contains("metadata.labels.tier has changed"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn zone_decides_on_approval() {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let machine =
        |flavor: &str, power: &str| json!({"flavor": flavor, "image": "linux", "power": power});
    for (environment, zone) in [("dev", "dev-test"), ("prod", "internal")] {
        fake_incus::add_pool(&server, zone).await;
        server
            .put(
                &format!("/v1/environments/{environment}?scope=emei/web"),
                &json!({"spec": {"zone": zone}}),
            )
            .await;
        server
            .put(
                &format!("/v1/machines/web?scope=emei/web/{environment}"),
                &json!({"spec": machine("small", "running")}),
            )
            .await;
    }
    add_approver(&mut server).await;

    // `null` is a deletion.
    let rule =
        |from: &str| json!({"from": from, "to": "emei/web/dev", "ports": [80], "reason": "test"});
    for (key, scope, spec, status) in [
        (
            "machines/db",
            "emei/web/dev",
            machine("small", "running"),
            201,
        ),
        (
            "machines/db",
            "emei/web/prod",
            machine("small", "running"),
            202,
        ),
        (
            "machines/web",
            "emei/web/prod",
            machine("large", "stopped"),
            202,
        ),
        (
            "machines/web",
            "emei/web/prod",
            machine("small", "stopped"),
            200,
        ),
        (
            "environments/test",
            "emei/web",
            json!({"zone": "dev-test"}),
            201,
        ),
        (
            "environments/edge",
            "emei/web",
            json!({"zone": "internal"}),
            202,
        ),
        ("flowrules/a", "emei/web/dev", rule("emei/web/test"), 201),
        ("flowrules/b", "emei/web/dev", rule("emei/web/prod"), 202),
        ("flowrules/c", "emei/web/dev", rule("emeishan/web/dev"), 202),
        ("machines/web", "emei/web/dev", Value::Null, 200),
        ("machines/web", "emei/web/prod", Value::Null, 202),
        ("environments/dev", "emeishan/web", Value::Null, 200),
    ] {
        let path = format!("/v1/{key}?scope={scope}");
        let response = if spec.is_null() {
            server.request(Method::DELETE, &path).send().await.unwrap()
        } else {
            server.try_put(&path, &json!({"spec": spec})).await
        };
        assert_eq!(
            response.status(),
            status,
            "{path}: {}",
            response.text().await.unwrap()
        );
    }

    let replacement = server.request(Method::PUT, "/v1/images/linux/content?pool=internal");
    let refused = problem(replacement.send().await.unwrap()).await;
    assert!(refused.detail.contains("under a new name"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deletion_takes_only_the_parts_that_were_shown() {
    let mut server = TestServer::with_platform().await;
    server
        .put("/v1/configs/shop", &json!({"spec": {"values": {}}}))
        .await;
    add_approver(&mut server).await;

    let request = server.request(Method::DELETE, "/v1/applications/shop?cascade=true");
    let deletion = expect_awaiting(request.send().await.unwrap()).await;
    let shown = &deletion.operation.status.approval.as_ref().unwrap().changes;
    assert!(shown.contains_key("parts.Config.shop"), "{shown:?}");

    let secret = json!({"spec": {"secrets": {}}});
    approve_as_another(&server, server.try_put("/v1/secrets/shop", &secret).await).await;

    let request = server.request_as("operator/another", Method::POST, &approval(&deletion));
    let refused = problem(request.send().await.unwrap()).await;
    assert!(refused.detail.contains("parts.Secret.shop"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn tenant_neither_waives_a_standard_nor_directs_the_control_plane() {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let console = server.open_console().await;
    let li = signed_in(
        &server,
        console,
        "li",
        &["tenant-admin@emei", "approver@emei"],
    )
    .await;

    let standards = server
        .wait_for("/v1/standards", |list| list["items"][0].is_object())
        .await;
    let tomorrow = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24);
    let waiver = json!({"standard": standards["items"][0]["metadata"]["name"], "subjects": ["web"],
        "reason": "until the next release", "expires_at": tomorrow});
    let requested = server
        .try_put("/v1/waivers/web?scope=emei/web", &json!({"spec": waiver}))
        .await;
    let warning = requested.headers()["warning"].to_str().unwrap();
    assert!(
        warning.contains("nothing in the project is named web"),
        "{warning}"
    );
    let request = li.request(Method::POST, &approval(&expect_awaiting(requested).await));
    assert_eq!(request.send().await.unwrap().status(), 403);

    let stage = json!({"name": "dev", "application": "web", "environment": "dev"});
    for (status_url, status) in [(Some("http://127.0.0.1:1/statuses"), 403), (None, 201)] {
        let source = json!({"url": "http://127.0.0.1:1/web", "status_url": status_url});
        let pipeline = json!({"spec": {"source": source, "stages": [stage]}});
        let request = li
            .request(Method::PUT, "/v1/pipelines/web?scope=emei/web")
            .json(&pipeline);
        assert_eq!(request.send().await.unwrap().status(), status);
    }
}
