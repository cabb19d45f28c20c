//! Admission of traffic policies, and their way into the routing table.

use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud};
use serde_json::json;

use crate::apiserver::deletion::{WEB, delete, web};

const POLICY: &str = "/v1/trafficpolicies/limit?scope=emei/web/dev";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn valid_policy_reaches_the_routing_table_until_it_is_deleted() {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    server.put(WEB, &web("web.localhost")).await;

    let document = |field: &str, value| {
        let mut document = json!({"spec": {"application": "web", "timeout_ms": 800}});
        document["spec"][field] = value;
        document
    };
    for (field, value, cause) in [
        ("timeout_ms", json!(null), "needs a rate limit"),
        ("requests_per_second", json!(0), "spec.requests_per_second"),
        (
            "circuit_breaker",
            json!({"failure_percent": 101}),
            "failure_percent",
        ),
        ("prefix", json!("/orders/**"), "without wildcards"),
        ("caller", json!("misspelled"), "spec.caller"),
        ("caller", json!("web"), "spec.caller"),
        (
            "application",
            json!(id("emeishan/web/dev/web")),
            "must be in the scope",
        ),
    ] {
        let refusal = problem(server.try_put(POLICY, &document(field, value)).await).await;
        assert!(refusal.detail.contains(cause), "{refusal:?}");
    }

    let application = id("emei/web/dev/web");
    let remote = "emei/loans/dev/orders";
    for (caller, expected) in [("_client", "_client".to_owned()), (remote, id(remote))] {
        server.put(POLICY, &document("caller", json!(caller))).await;
        server
            .wait_for("/v1/routing", |table| {
                table["applications"][&application]["policies"]["limit"]["caller"] == expected
            })
            .await;
    }

    delete(&server, POLICY).await;
    server
        .wait_for("/v1/routing", |table| {
            table["applications"][&application]["policies"].is_null()
        })
        .await;
}
