//! Admission of an application's own TLS certificate, and who can read its private key.

use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_pki::testing::TestCa;
use reqwest::Method;
use serde_json::json;

use crate::apiserver::deletion::{WEB, web};

const CERTIFICATE: &str = "/v1/tlscertificates/web?scope=emei/web/dev";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn only_gateways_read_the_key_of_a_valid_certificate() {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    server.put(WEB, &web("web.localhost")).await;

    let ca = TestCa::new("tenant");
    let [chain, key] = ca.server_certificate(&["web.localhost", "other.localhost"]);
    let [other_chain, other_key] = ca.server_certificate(&["other.localhost"]);
    let document =
        |chain: &str, key: &str| json!({"spec": {"certificate": chain, "private_key": key}});
    for (invalid, cause) in [
        (document(&chain, &other_key), "does not belong"),
        (document(&other_chain, &other_key), "covers no hostname"),
        (document(&format!("{chain}{key}"), &key), "without a key"),
    ] {
        let refusal = problem(server.try_put(CERTIFICATE, &invalid).await).await;
        assert!(refusal.detail.contains(cause), "{refusal:?}");
    }

    server.put(CERTIFICATE, &document(&chain, &key)).await;
    let application = id("emei/web/dev/web");
    server
        .wait_for("/v1/routing", |table| {
            table["applications"][&application]["certificate"]["hostnames"]
                == json!(["web.localhost"])
        })
        .await;

    let key_line = key.lines().nth(1).unwrap();
    for path in [CERTIFICATE, "/v1/routing", "/v1/audit"] {
        assert!(
            !server.get(path).await.to_string().contains(key_line),
            "{path}"
        );
    }

    for (caller, gets_key) in [
        ("dc/a/gateway", true),
        ("dc/a/agent", false),
        ("operator/another", false),
    ] {
        let request = server.request_as(caller, Method::GET, "/v1/gateways/a/certificates");
        let body = request.send().await.unwrap().text().await.unwrap();
        assert_eq!(body.contains(key_line), gets_key, "{caller}");
    }
}
