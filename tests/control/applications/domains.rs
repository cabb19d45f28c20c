//! Delegation of hostnames to tenants and zones.

use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::make_cloud;
use serde_json::json;

use crate::apiserver::deletion::{WEB, delete, web};

#[tokio::test(flavor = "multi_thread")]
async fn hostname_needs_a_domain_for_as_long_as_it_is_used() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    server.put(WEB, &web("web.localhost")).await;

    let path = "/v1/domains/shop";
    let domain = |suffix, tenant, zone| json!({"spec": {"suffix": suffix, "delegate": tenant, "zones": [zone]}});
    for unrelated in [
        domain("other.example", "emei", "dev-test"),
        domain("shop.example", "emeishan", "dev-test"),
        domain("shop.example", "emei", "internal"),
    ] {
        server.put(path, &unrelated).await;
        let refusal = problem(server.try_put(WEB, &web("pay.shop.example")).await).await;
        assert!(refusal.detail.contains("is not delegated"), "{refusal:?}");
    }

    server
        .put(path, &domain("shop.example", "emei", "dev-test"))
        .await;
    server.put(WEB, &web("pay.shop.example")).await;
    let narrower = domain("pay.shop.example", "emeishan", "dev-test");
    assert_eq!(
        server.try_put("/v1/domains/pay", &narrower).await.status(),
        409
    );
    assert_eq!(delete(&server, path).await.0, 409);

    server.put(WEB, &web("web.localhost")).await;
    assert_eq!(delete(&server, path).await.0, 204);
}
