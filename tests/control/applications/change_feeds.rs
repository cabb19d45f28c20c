//! Admission of change feeds.

use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud};
use serde_json::json;

use crate::apiserver::deletion::{WEB, web};

const FEED: &str = "/v1/changefeeds/sales?scope=emei/web/dev";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn feed_stays_in_its_environment_and_cannot_be_widened() {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    server.put(WEB, &web("web.localhost")).await;

    let valid = json!({"spec": {"application": "web", "consumer": "web", "tables": ["orders"], "restarts": {"web-1": 1}}});
    server.put(FEED, &valid).await;

    let foreign = json!(id("emeishan/web/dev/web"));
    for (field, value, cause) in [
        ("application", foreign.clone(), "must be in the scope"),
        ("consumer", foreign, "must be in the scope"),
        ("tables", json!(["orders", "users"]), "cannot change"),
        ("tables", json!(["a'; --"]), "must be names"),
        ("restarts", json!({}), "cannot decrease"),
    ] {
        let mut document = valid.clone();
        document["spec"][field] = value;
        let refusal = problem(server.try_put(FEED, &document).await).await;
        assert!(refusal.detail.contains(cause), "{refusal:?}");
    }
}
