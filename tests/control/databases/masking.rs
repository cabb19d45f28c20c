//! Data enters the dev/test zone only under a complete masking policy, which members cannot change.

use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_database::kinds::DatabaseSpec;
use dujiang_harness::approvals::approve_as_another;
use dujiang_harness::browser::signed_in;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{make_cloud, put};
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::apiserver::deletion::{WEB, web};

const POLICY: &str = "maskingpolicies/web?scope=emei/web/prod";

async fn start() -> (TestServer, FakeHosts) {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    fake_hosts::add_repository(&server, &server.files).await;
    let hosts = fake_hosts::start(&server).await;

    let environment = json!({"spec": {"zone": "internal"}});
    server
        .put("/v1/environments/prod?scope=emei/web", &environment)
        .await;
    server.put(WEB, &web("web.localhost")).await;
    server
        .put(
            "/v1/applications/web?scope=emei/web/prod",
            &web("prod.localhost"),
        )
        .await;
    hosts
        .until(&server, "archiving", &|cache| {
            let databases = cache.list::<DatabaseSpec>();
            databases
                .filter(|database| database.status.series.is_some())
                .count()
                == 2
        })
        .await;

    (server, hosts)
}

async fn request(server: &TestServer, environment: &str, kind: &str, params: Value) -> Response {
    let path = format!("/v1/operations?scope=emei/web/{environment}");
    let body = json!({"type": kind, "params": params});
    server
        .request(Method::POST, &path)
        .json(&body)
        .send()
        .await
        .unwrap()
}

/// Waits until no operation runs, and returns the last one of this type.
async fn outcome(server: &TestServer, hosts: &FakeHosts, kind: &str) -> Operation {
    hosts.until_replicated(server).await;
    let cache = server.app().unguarded_snapshot();
    let operations = cache
        .list::<OperationSpec>()
        .filter(|operation| operation.spec.kind == kind);
    operations
        .max_by_key(|operation| operation.metadata.created_at)
        .unwrap()
        .clone()
}

fn policy(rule: &str) -> Value {
    json!({"tables": {"public.customers": {"name": rule}}})
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn restore_into_dev_test_needs_a_rule_for_every_column() {
    let (server, hosts) = start().await;
    request(&server, "prod", "backup", json!({"database": "web"})).await;
    outcome(&server, &hosts, "backup").await;

    for (rule, state, event) in [
        ("undecided", OperationState::Failed, "has no masking rule"),
        (
            "nullify",
            OperationState::Succeeded,
            "generation 2 of the masking policy",
        ),
    ] {
        server
            .put(&format!("/v1/{POLICY}"), &json!({"spec": policy(rule)}))
            .await;
        let params = json!({"application": "web", "source": "emei/web/prod/web"});
        approve_as_another(
            &server,
            request(&server, "dev", "restore-application", params).await,
        )
        .await;

        let status = outcome(&server, &hosts, "restore-application").await.status;
        assert!(
            status.state == state && format!("{status:?}").contains(event),
            "{status:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn only_an_administrator_with_approval_changes_the_rules() {
    let (mut server, _hosts) = start().await;
    let console = server.open_console().await;

    for (name, role, expected) in [
        ("lin", "member@emei", 403),
        ("wang", "application-team@emei/web", 403),
        ("zhao", "tenant-admin@emei/web/dev", 403),
        ("li", "tenant-admin@emei", 202),
    ] {
        let user = signed_in(&server, console, name, &[role]).await;
        let (status, body) = put(&user, POLICY, policy("keep")).await;
        assert_eq!(status, expected, "{role}: {body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn export_stays_out_of_dev_test_after_its_operation_is_archived() {
    let (server, hosts) = start().await;
    let params = json!({"database": "web"});
    request(&server, "prod", "export-database", params).await;
    let export = outcome(&server, &hosts, "export-database").await;
    assert_eq!(export.status.state, OperationState::Succeeded);

    let removal = dujiang_store::Txn::new().delete(export.key());
    server.app().commit(removal).await.unwrap();
    server.settle().await;

    let params = json!({"database": "web", "sha256": export.status.result.unwrap()["sha256"]});
    let refusal = request(&server, "dev", "import-dump", params).await;
    let refusal = refusal.text().await.unwrap();
    assert!(refusal.contains("is not masked"), "{refusal}");
}
