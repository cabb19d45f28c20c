//! Uploaded releases: who may upload a release and roll it out, and what the approver sees.

use std::fs;

use dujiang_artifact::{BuildOutputs, Metadata, pack};
use dujiang_harness::approvals::expect_awaiting;
use dujiang_harness::browser::signed_in;
use dujiang_harness::server::{TestServer, problem};
use dujiang_release::project::{PROJECT_FILE, Project};
use dujiang_release::release::Provenance;
use dujiang_types::Code;
use jiff::Timestamp;
use nix::unistd::geteuid;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::apiserver::credentials::approved_token;

pub(crate) const COMMIT: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Builds a package of the project `web`. The project has a database if `migrations` is not empty.
pub(crate) fn package(env: &Value, migrations: &[&str]) -> Vec<u8> {
    let project = json!({"name": "web", "command": ["web"], "env": env, "cpu_millis": 10, "memory_mib": 16, "singleton": false,
        "database": !migrations.is_empty(), "processes": {"release": {"command": "migrate"}, "worker": {"command": "work"}}});
    package_of(&project, migrations)
}

/// Builds a package with the given project file. The package includes the migrations even if the project has a release
/// command, so that a rollout takes every step.
pub(crate) fn package_of(project: &Value, migrations: &[&str]) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let text = project.to_string();
    fs::write(dir.path().join(PROJECT_FILE), &text).unwrap();

    let project = Project::parse(&text).unwrap();
    let provenance = Provenance {
        commit: COMMIT.to_owned(),
        committed_at: Timestamp::UNIX_EPOCH,
        image: None,
    };
    let outputs = BuildOutputs {
        provenance,
        junit: Vec::new(),
        sbom: None,
    };
    let mut metadata = Metadata::collect(dir.path(), &project, &outputs).unwrap();
    for (version, sql) in (1..).zip(migrations) {
        metadata.0.insert(
            format!("migrations/{version}_change.sql"),
            (*sql).to_owned(),
        );
    }

    let mut package = Vec::new();
    pack(dir.path(), &project, &metadata, &mut package).unwrap();
    package
}

pub(crate) async fn upload(server: &TestServer, pipeline_id: &str, package: Vec<u8>) -> Response {
    let request = server.request(Method::PUT, &format!("/v1/pipelines/{pipeline_id}/content"));
    request.body(package).send().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_is_opt_in_unverified_and_needs_a_second_person() {
    let server = TestServer::with_platform().await;
    let mut pipeline = json!({"spec": {"stages": [{"name": "production", "application": "web"}], "allow_unisolated": true}});
    server.put("/v1/pipelines/web", &pipeline).await;
    let refused = problem(upload(&server, "web", Vec::new()).await).await;
    assert!(refused.detail.contains("allow_uploads"), "{refused}");

    pipeline["spec"]["allow_uploads"] = json!(true);
    server.put("/v1/pipelines/web", &pipeline).await;
    let env = json!({"JAVA_OPTS": "-Xmx1g ".repeat(50), "URL": "https://elsewhere.example"});
    let release: Value = upload(&server, "web", package(&env, &[]))
        .await
        .json()
        .await
        .unwrap();
    assert_eq!(release["spec"]["origin"], "unverified-upload", "{release}");

    let start = async |operator: &str, kind: &str, params: &Value| {
        let request = server.request_as(operator, Method::POST, "/v1/operations");
        request
            .json(&json!({"type": kind, "params": params}))
            .send()
            .await
            .unwrap()
    };
    let mut params = json!({"release": "web-1", "stage": "production"});
    let status = expect_awaiting(start("operator/tester", "rollout", &params).await)
        .await
        .operation
        .status;
    assert!(
        status.events[0]
            .reason
            .contains("UNVERIFIED upload by tester"),
        "{status:?}"
    );

    let changes = status.approval.unwrap().changes;
    for name in ["JAVA_OPTS", "URL"] {
        assert_eq!(
            changes[&format!("spec.env.{name}")].new.as_ref(),
            Some(&env[name])
        );
    }

    params["reason"] = json!("INC-1: an outage");
    let own = start("operator/tester", "emergency-rollout", &params).await;
    assert_eq!(problem(own).await.code, Code::Forbidden);
    assert_eq!(
        start("operator/another", "emergency-rollout", &params)
            .await
            .status(),
        201
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn service_account_counts_as_the_creator_of_its_token() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let stages = json!([{"name": "production", "application": "web"}]);
    let pipeline = json!({"stages": stages, "allow_unisolated": true, "allow_uploads": true});
    server
        .put("/v1/pipelines/web", &json!({"spec": pipeline}))
        .await;
    let account = json!({"roles": ["application-team", "operator"], "service": true});
    server.put("/v1/users/ci", &account).await;

    let li = signed_in(&server, console, "li", &["administrator", "operator"]).await;
    let wang = signed_in(&server, console, "wang", &["approver", "operator"]).await;
    let token = approved_token(&server, &li, "ci").await;

    let request = li.with_token(&token, Method::PUT, "/v1/pipelines/web/content");
    let response = request.body(package(&json!({}), &[])).send().await.unwrap();
    let release: Value = response.json().await.unwrap();
    assert_eq!(release["spec"]["created_by"], "li", "{release}");

    let params = json!({"release": "web-1", "stage": "production", "reason": "INC-1: an outage"});
    let emergency = json!({"type": "emergency-rollout", "params": params});

    // Without root, the release would run as the platform's user. A safety rule then rejects what Wang is allowed to request.
    let status_of_second_person = if geteuid().is_root() { 201 } else { 409 };
    for (request, expected) in [
        (li.request(Method::POST, "/v1/operations"), 403),
        (li.with_token(&token, Method::POST, "/v1/operations"), 403),
        (
            wang.request(Method::POST, "/v1/operations"),
            status_of_second_person,
        ),
    ] {
        let response = request.json(&emergency).send().await.unwrap();
        assert_eq!(
            response.status(),
            expected,
            "{}",
            response.text().await.unwrap()
        );
    }
}
