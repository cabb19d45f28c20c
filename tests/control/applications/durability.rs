//! The durability that an application declares for its database.

use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::make_cloud;
use serde_json::json;

use crate::apiserver::deletion::{WEB, web};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn asynchronous_database_follows_the_standards_of_its_zone() {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    server
        .put(
            "/v1/environments/prod?scope=emei/web",
            &json!({"spec": {"zone": "internal"}}),
        )
        .await;

    let path = "/v1/standards/synchronous-replication";
    server
        .wait_for("/v1/standards", |standards| {
            standards.to_string().contains("synchronous-replication")
        })
        .await;
    let mut standard = server.get(path).await;
    standard["spec"]["enforcement"] = json!("enforce");
    server.put(path, &standard).await;

    let mut application = web("web.localhost");
    application["spec"]["database_options"] = json!({"durability": "asynchronous"});
    let response = server
        .try_put("/v1/applications/web?scope=emei/web/prod", &application)
        .await;
    let refusal = problem(response).await;
    assert!(
        refusal.detail.contains("synchronous-replication"),
        "{refusal:?}"
    );

    application["spec"]["data_centers"] = json!(["a"]);
    server.put(WEB, &application).await;
    let units = server
        .wait_for("/v1/units?scope=emei/web/dev", |units| {
            units["items"][0].is_object()
        })
        .await;
    assert_eq!(units["items"][0]["spec"]["durability"], "asynchronous");
}
