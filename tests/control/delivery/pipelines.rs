//! Who can grant a pipeline's privileges, and which routes an application can share.

use dujiang_harness::browser::signed_in;
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::make_cloud;
use reqwest::Method;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn privileges_need_a_certificate_and_approval() {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let console = server.open_console().await;
    let team = signed_in(&server, console, "li", &["application-team"]).await;
    let approver = signed_in(&server, console, "wang", &["approver"]).await;
    let put_as_team = async |path, body: &Value| {
        team.request(Method::PUT, path)
            .json(body)
            .send()
            .await
            .unwrap()
            .status()
    };
    server
        .put(
            "/v1/environments/dev",
            &json!({"spec": {"zone": "dev-test"}}),
        )
        .await;
    let path = "/v1/pipelines/web";

    let mut dev = json!({"name": "dev", "application": "web", "environment": "dev"});
    let production =
        json!({"name": "production", "application": "shop", "privileges": {"sdk": true}});
    for spec in [
        json!({"stages": [dev], "allow_unisolated": true}),
        json!({"stages": [production]}),
    ] {
        let mut pipeline = json!({"spec": spec});
        assert_eq!(put_as_team(path, &pipeline).await, 403);

        let requested = server.try_put(path, &pipeline).await;
        assert_eq!(requested.status(), 202);
        let operation: Value = requested.json().await.unwrap();
        let approval = format!(
            "/v1/operations/{}/approve",
            operation["metadata"]["name"].as_str().unwrap()
        );
        assert_eq!(
            approver
                .request(Method::POST, &approval)
                .send()
                .await
                .unwrap()
                .status(),
            200
        );

        pipeline["spec"]["source"] = json!({"url": "git://attacker.example/web"});
        assert_eq!(put_as_team(path, &pipeline).await, 403);
        let secret = json!({"spec": {"secrets": {"LD_PRELOAD": "mine.so"}}});
        assert_eq!(put_as_team("/v1/pipelinesecrets/web", &secret).await, 403);
    }

    dev["privileges"] = json!({"sdk": true});
    let refused = problem(
        server
            .try_put(path, &json!({"spec": {"stages": [dev]}}))
            .await,
    )
    .await;
    assert!(refused.detail.contains("dev/test zone"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn not_even_an_operator_can_shadow_a_route() {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let path = "/v1/applications/web";
    let application = |prefix: &str| {
        json!({"spec": {"command": "web", "hostnames": ["*"], "routes": [{"prefix": prefix}],
            "data_centers": ["a"], "instances": 1, "cpu_millis": 10, "memory_mib": 16}})
    };

    for (prefix, environment, cause) in [
        ("/v1/orders/0", "union/core/production", "a route of shop"),
        ("/v1/", "union/core/production", "a route of shop"),
        ("/web/", "emei/web/dev", "dev/test cannot share"),
    ] {
        let refused = problem(
            server
                .try_put(&format!("{path}?scope={environment}"), &application(prefix))
                .await,
        )
        .await;
        assert!(refused.detail.contains(cause), "{refused:?}");
    }
    server.put(path, &application("/web/")).await;
}
