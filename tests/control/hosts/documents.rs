//! Configuration documents: what the API stores, and which hosts and applications receive the documents.

use dujiang_api::config::documents::BYTES_MAX;
use dujiang_harness::approvals::approve_as_another;
use dujiang_harness::browser::signed_in;
use dujiang_harness::fake_hosts;
use dujiang_harness::server::{DEADLINE, TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_pki::ApplicationKeys;
use dujiang_types::AppId;
use dujiang_types::keys::KeyName;
use reqwest::Method;
use serde_json::{Value, json};

const KEY: &str = "G/common-dev.yaml";
const SHARED: &str = "/v1/configs/shared-config";

fn config(text: &str) -> Value {
    json!({"spec": {"values": {}, "documents": {KEY: text}}})
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_documents_stay_in_their_environment() {
    const SECRET: &str = "/v1/secrets/shared-config";

    let server = TestServer::paused().await;
    make_cloud(&server).await;
    let hosts = fake_hosts::start(&server).await;
    server
        .put(
            &format!("{SHARED}?scope=emei/web/dev"),
            &config("password: $(secret.used)"),
        )
        .await;

    let web = json!({"spec": {"command": "web", "data_centers": ["a"], "instances": 1, "routes": [], "cpu_millis": 10, "memory_mib": 16}});
    for tenant in ["emei", "emeishan"] {
        server
            .put(
                &format!("/v1/applications/web?scope={tenant}/web/dev"),
                &web,
            )
            .await;
    }
    let own: AppId = id("emei/web/dev/web").parse().unwrap();
    let other: AppId = id("emeishan/web/dev/web").parse().unwrap();
    hosts
        .until(&server, "placed", &|cache| {
            [&own, &other]
                .iter()
                .all(|id| !cache.applications[*id].status.placement.is_empty())
        })
        .await;

    for password in ["first", "second"] {
        let secret = json!({"spec": {"secrets": {"used": password, "unused": "1"}}});
        let stored = server
            .put(&format!("{SECRET}?scope=emei/web/dev"), &secret)
            .await;
        hosts.tick(&server).await;

        let platform_secret = server.ca.keys().current().secret(KeyName::PlatformSecret);
        let delivered = async {
            loop {
                let assignment = hosts.assignment("a").await;
                let keys =
                    ApplicationKeys::of(&platform_secret, &assignment.applications[&own].metadata);
                let secrets = keys.decrypt_all(&assignment.shared_documents[&own].secrets);
                if json!(secrets) == json!({"used": password}) {
                    break assignment;
                }
            }
        };

        let assignment = tokio::time::timeout(DEADLINE, delivered).await.unwrap();
        assert!(assignment.applications.contains_key(&other));
        assert_eq!(
            assignment.shared_documents.keys().collect::<Vec<_>>(),
            [&own]
        );

        let copied = server
            .try_put(
                &format!("{SECRET}?scope=emeishan/web/dev"),
                &json!({"spec": stored["spec"]}),
            )
            .await;
        assert!(
            problem(copied)
                .await
                .detail
                .contains("encrypted for another")
        );
    }

    let empty = json!({"spec": {"secrets": {"used": ""}}});
    let empty = server
        .try_put(&format!("{SECRET}?scope=emei/web/dev"), &empty)
        .await;
    assert!(problem(empty).await.detail.contains("used: is empty"));

    let reserved = server.try_put("/v1/applications/shared-config", &web).await;
    assert!(problem(reserved).await.detail.contains("reserved"));

    let deletion = server.request(Method::DELETE, &format!("{SHARED}?scope=emei/web/dev"));
    assert!(deletion.send().await.unwrap().status().is_success());
    hosts.tick(&server).await;
    assert!(hosts.assignment("a").await.shared_documents.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn admission_checks_documents_and_keeps_them_for_older_clients() {
    const STANDARD: &str = "/v1/standards/spring-no-debug-mode";

    let server = TestServer::paused().await;
    server.settle().await;
    let mut spec = server.get(STANDARD).await["spec"].take();
    spec["enforcement"] = json!("enforce");
    server.put(STANDARD, &json!({"spec": spec})).await;
    server.put(SHARED, &config("a: $(secret.gone)")).await;
    server.put(SHARED, &config("limit: 1")).await;

    for (text, cause) in [
        ("a: 1\npassword: hunter2", "line 2 of"),
        ("debug: true", "spring-no-debug-mode"),
        ("a: $(secret.gone)", "has been removed"),
        ("a: [", "invalid YAML"),
        (&"#".repeat(BYTES_MAX), "128 KiB"),
    ] {
        let detail = problem(server.try_put(SHARED, &config(text)).await)
            .await
            .detail;
        assert!(detail.contains(cause), "{detail}");
    }
    let audit = server.get("/v1/audit").await.to_string();
    assert!(audit.contains("shared-config") && !audit.contains("hunter2"));

    let stored = server.put(SHARED, &json!({"spec": {"values": {}}})).await;
    assert_eq!(stored["spec"]["documents"][KEY], "limit: 1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn largest_documents_can_be_approved_and_keep_a_previous_version() {
    let mut server = TestServer::paused().await;
    make_cloud(&server).await;
    server
        .put(
            "/v1/environments/live?scope=emei/web",
            &json!({"spec": {"zone": "internal"}}),
        )
        .await;

    let console = server.open_console().await;
    signed_in(&server, console, "li", &["approver"]).await;

    let path = format!("{SHARED}?scope=emei/web/live");
    let text = |version: u8| format!("a: {version} #{}", "\"".repeat(BYTES_MAX / 2 - 32));
    for version in 1..=4 {
        approve_as_another(
            &server,
            server.try_put(&path, &config(&text(version))).await,
        )
        .await;
        server.settle().await;
    }

    let history = server.get(&path).await["status"]["history"].take();
    assert_eq!(history[0]["version"], 4);
    assert_eq!(history[1]["documents"][KEY], text(3));
}
