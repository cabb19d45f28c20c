//! The platform as the issuer of access tokens for applications.

use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dujiang_harness::server::{DEADLINE, TestServer, application, problem};
use dujiang_types::Code;
use reqwest::{Method, Response};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use serde_json::{Value, json};

const PATH: &str = "/v1/applications/shop/tokens";

fn request() -> Value {
    json!({"subject": "li", "scopes": ["a", "b"], "claims": {"member": "0001"}, "ttl_s": 60})
}

async fn issue(server: &TestServer, request: &Value) -> Response {
    server
        .request(Method::POST, PATH)
        .json(request)
        .send()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_match_the_published_key_and_are_audited() {
    let server = TestServer::with_platform().await;
    let response: Value = issue(&server, &request()).await.json().await.unwrap();
    let (message, signature) = response["access_token"]
        .as_str()
        .unwrap()
        .rsplit_once('.')
        .unwrap();
    let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).unwrap();
    let key = &server.get("/v1/jwks").await["keys"][0];
    let point = [
        vec![4],
        decode(key["x"].as_str().unwrap()),
        decode(key["y"].as_str().unwrap()),
    ]
    .concat();
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
        .verify(message.as_bytes(), &decode(signature))
        .unwrap();
    let claims: Value =
        serde_json::from_slice(&decode(message.split_once('.').unwrap().1)).unwrap();
    let now = claims["iat"].as_u64().unwrap();
    let expected = json!({"iss": "urn:dujiang:test", "aud": "shop", "sub": "li", "scope": "a b", "member": "0001",
        "iat": now, "exp": now + 60});
    assert_eq!(claims, expected);
    let audit = server.get("/v1/audit").await;
    let entry = audit["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(|entry| entry["action"] == "app-tokens.issue");
    assert_eq!(entry.unwrap()["after"], request());
    assert!(!audit.to_string().contains(signature));

    for (field, value) in [
        ("subject", json!("")),
        ("subject", json!("x".repeat(3_000))),
        ("scopes", json!(["a b"])),
        ("claims", json!({"aud": "cards"})),
        ("ttl_s", json!(86_401)),
    ] {
        let mut invalid = request();
        invalid[field] = value;
        assert_eq!(
            problem(issue(&server, &invalid).await).await.code,
            Code::RequestInvalid,
            "{field}"
        );
    }
    let by_instance = server
        .request_as("dc/a/application/shop", Method::POST, PATH)
        .json(&request());
    assert_eq!(by_instance.send().await.unwrap().status(), 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_token_is_issued_for_an_external_provider_or_in_production() {
    let server = TestServer::with_platform().await;
    let mut shop = application();
    shop["spec"]["auth"] =
        json!({"issuer": "http://login.example", "audience": "shop", "ca_file": "/ca.pem"});
    assert_eq!(
        server
            .try_put("/v1/applications/shop", &shop)
            .await
            .status(),
        400
    );
    shop["spec"]["auth"]["issuer"] = "https://login.example".into();
    server.put("/v1/applications/shop", &shop).await;
    let deadline = Instant::now() + DEADLINE;
    while issue(&server, &request()).await.status() != 403 {
        assert!(Instant::now() < deadline, "tokens are still issued");
    }

    server.put("/v1/applications/shop", &application()).await;
    server
        .change_settings(|settings| settings.production = true)
        .await;
    let denied = problem(issue(&server, &request()).await).await;
    assert!(
        denied.code == Code::Forbidden && denied.detail.contains("production"),
        "{denied}"
    );
    assert_eq!(server.get("/v1/jwks").await, json!({"keys": []}));
}
