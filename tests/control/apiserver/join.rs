//! Join tokens: single use, expiry, scope and approval.

use std::time::Duration;

use dujiang_api::protocol::JoinReply;
use dujiang_api::protocol::join::{JoinToken as StoredToken, JoinTokenList, JoinTokenResponse};
use dujiang_harness::browser::signed_in;
use dujiang_harness::server::{DEADLINE, TestServer, problem};
use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Bundle, JoinToken, Role, SigningRequest, http_client};
use dujiang_types::Code;
use reqwest::{Method, Response, StatusCode};
use serde_json::{Value, json};

const TTL_S: u32 = 600;

/// Creates a join token for a host.
pub(crate) async fn token(server: &TestServer, host: &str, ttl_s: u32) -> (StoredToken, JoinToken) {
    let key = SigningRequest::new().unwrap();
    let body = json!({"host": host, "ttl_s": ttl_s, "request": key.pem()});
    let response = server
        .request(Method::POST, "/v1/tokens")
        .json(&body)
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), StatusCode::CREATED);

    let text = response.text().await.unwrap();
    assert!(
        !text.contains("PRIVATE KEY"),
        "the private key stays with the client"
    );

    let reply: JoinTokenResponse = serde_json::from_str(&text).unwrap();
    assert_eq!(reply.control, [server.url("")]);

    let bundle = Bundle::from_response(
        &key,
        reply.certificate.certificate,
        reply.certificate.ca_certificate,
    )
    .unwrap();
    (reply.token, JoinToken::new(bundle).unwrap())
}

fn client_of(token: &JoinToken) -> reqwest::Client {
    let client = http_client(
        &token.identity().unwrap(),
        AllowedPeers::roles(&[Role::Control]),
    )
    .unwrap();
    client.timeout(DEADLINE).build().unwrap()
}

/// Presents the token and requests an agent certificate for the key.
pub(crate) async fn join(
    server: &TestServer,
    token: &JoinToken,
    key: &SigningRequest,
) -> reqwest::Result<Response> {
    client_of(token)
        .post(server.url("/v1/join"))
        .json(&json!({"request": key.pem()}))
        .send()
        .await
}

async fn assert_denied(server: &TestServer, token: &JoinToken, reason: &str) {
    let response = join(server, token, &SigningRequest::new().unwrap())
        .await
        .unwrap();
    let rejected = problem(response).await;
    assert_eq!(rejected.code, Code::Forbidden, "{rejected}");
    assert!(rejected.detail.contains(reason), "{rejected}");
}

async fn tokens(server: &TestServer) -> Vec<StoredToken> {
    serde_json::from_value::<JoinTokenList>(server.get("/v1/tokens").await)
        .unwrap()
        .items
}

#[tokio::test]
async fn token_joins_once() {
    let server = TestServer::with_platform().await;
    let (created, secret) = token(&server, "a", TTL_S).await;
    assert_eq!(
        (
            created.host.as_str(),
            created.created_by.as_str(),
            &created.used
        ),
        ("a", "tester", &None)
    );
    assert_eq!(tokens(&server).await, std::slice::from_ref(&created));

    let key = SigningRequest::new().unwrap();
    let response: JoinReply = join(&server, &secret, &key)
        .await
        .unwrap()
        .json()
        .await
        .unwrap();
    assert_eq!(
        response.root_keys,
        Some(server.ca.keys().current().export())
    );
    let response = response.certificate;
    let agent = Bundle::from_response(&key, response.certificate, response.ca_certificate).unwrap();
    assert_eq!(agent.name().unwrap(), server.ca.name("dc/a/agent"));
    // The certificate has an agent's permissions.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("agent.pem");
    agent.write(&file).unwrap();
    let agent = dujiang_pki::Identity::from_file(&file).unwrap();
    let agent = http_client(&agent, AllowedPeers::roles(&[Role::Control]))
        .unwrap()
        .build()
        .unwrap();
    let body = json!({"requests": [{"name": "spiffe://test/dc/a/gateway", "request": key.pem()}]});
    assert_eq!(
        agent
            .post(server.url("/v1/identities"))
            .json(&body)
            .send()
            .await
            .unwrap()
            .status(),
        200
    );

    let listed = tokens(&server).await;
    assert!(listed[0].used.is_some(), "its use is recorded");
    // Only the identical request can be retried.
    assert_eq!(join(&server, &secret, &key).await.unwrap().status(), 200);
    assert_denied(&server, &secret, "works once").await;
    assert_eq!(tokens(&server).await, listed);
    // The token's private key is not stored.
    let backup = crate::archive::download_backup(&server).await;
    let backup = String::from_utf8(backup.records.encode().unwrap()).unwrap();
    assert!(backup.contains(&created.id) && !backup.contains("PRIVATE KEY-----"));
}

#[tokio::test]
async fn rejects_deleted_expired_and_unknown_tokens() {
    let server = TestServer::with_platform().await;
    let (created, secret) = token(&server, "a", TTL_S).await;
    let path = format!("/v1/tokens/{}", created.id);
    for caller in ["dc/a/agent", "dc/a/gateway", "control"] {
        let response = server
            .request_as(caller, Method::DELETE, &path)
            .send()
            .await
            .unwrap();
        assert_eq!(problem(response).await.code, Code::Forbidden, "{caller}");
    }
    assert_eq!(
        server
            .request(Method::DELETE, &path)
            .send()
            .await
            .unwrap()
            .status(),
        204
    );
    assert_eq!(tokens(&server).await, []);
    assert_denied(&server, &secret, "deleted").await;
    for unknown in [&path[..], "/v1/tokens/nonsense"] {
        let response = server
            .request(Method::DELETE, unknown)
            .send()
            .await
            .unwrap();
        assert_eq!(problem(response).await.code, Code::NotFound);
    }
    // A valid certificate without a stored token.
    let unknown = JoinToken::new(server.ca.bundle("dc/a/joiner/t-1")).unwrap();
    assert_denied(&server, &unknown, "token t-1 does not exist").await;

    let (_, short) = token(&server, "a", 1).await;
    let expired = async {
        while join(&server, &short, &SigningRequest::new().unwrap())
            .await
            .is_ok()
        {}
    };
    tokio::time::timeout(DEADLINE, expired)
        .await
        .expect("an expired one ends the handshake");
}

#[tokio::test]
async fn rejects_forged_tokens() {
    let server = TestServer::with_platform().await;
    let (created, secret) = token(&server, "a", TTL_S).await;
    // The same name, signed by another CA.
    let other = TestCa::default();
    let forged = JoinToken::new(other.bundle(&format!("dc/a/joiner/{}", created.id))).unwrap();
    assert!(
        join(&server, &forged, &SigningRequest::new().unwrap())
            .await
            .is_err(),
        "the client must reject the server"
    );
    let forged_line = forged.to_line();
    let mut parts: Vec<&str> = forged_line.split('.').collect();
    let valid_line = secret.to_line();
    parts[2] = valid_line.split('.').nth(2).unwrap();
    let forged = JoinToken::from_line(&parts.join(".")).unwrap();
    assert!(
        join(&server, &forged, &SigningRequest::new().unwrap())
            .await
            .is_err(),
        "the server must reject the client"
    );
    // The token's certificate with a different key.
    let mut parts: Vec<&str> = valid_line.split('.').collect();
    parts[3] = forged_line.split('.').nth(3).unwrap();
    assert!(JoinToken::from_line(&parts.join(".")).is_err());

    // The stored token determines the data center, whatever the certificate says.
    let elsewhere =
        JoinToken::new(server.ca.bundle(&format!("dc/b/joiner/{}", created.id))).unwrap();
    assert_denied(&server, &elsewhere, "for a, not for b").await;
    let nowhere = JoinToken::new(server.ca.bundle("dc/z/joiner/t-1")).unwrap();
    let response = join(&server, &nowhere, &SigningRequest::new().unwrap())
        .await
        .unwrap();
    assert_eq!(problem(response).await.code, Code::NotFound);
    assert_eq!(
        tokens(&server).await[0].used,
        None,
        "none of this has used it up"
    );
    let response = client_of(&secret)
        .post(server.url("/v1/join"))
        .json(&json!({"request": "nonsense"}))
        .send()
        .await;
    assert_eq!(problem(response.unwrap()).await.code, Code::RequestInvalid);
    assert_eq!(
        join(&server, &secret, &SigningRequest::new().unwrap())
            .await
            .unwrap()
            .status(),
        200
    );
}

#[tokio::test]
async fn token_permits_only_joining() {
    let server = TestServer::with_platform().await;
    let key = SigningRequest::new().unwrap();
    let body = json!({"host": "a", "ttl_s": TTL_S, "request": key.pem()});
    let (_, secret) = token(&server, "a", TTL_S).await;
    for caller in [
        "dc/a/agent",
        "dc/a/gateway",
        "control",
        "dc/a/application/shop",
    ] {
        let response = server
            .request_as(caller, Method::POST, "/v1/tokens")
            .json(&body)
            .send()
            .await
            .unwrap();
        assert_eq!(problem(response).await.code, Code::Forbidden, "{caller}");

        let response = server
            .request_as(caller, Method::GET, "/v1/tokens")
            .send()
            .await
            .unwrap();
        assert_eq!(problem(response).await.code, Code::Forbidden, "{caller}");

        let response = server
            .request_as(caller, Method::POST, "/v1/join")
            .json(&json!({"request": key.pem()}))
            .send()
            .await;
        assert_eq!(
            problem(response.unwrap()).await.code,
            Code::Forbidden,
            "{caller}"
        );
    }

    let joiner = client_of(&secret);
    for (method, path) in [
        (Method::GET, "/healthz"),
        (Method::GET, "/v1/status"),
        (Method::GET, "/v1/watch"),
        (Method::GET, "/v1/store/backup"),
        (Method::POST, "/v1/identities"),
        (Method::POST, "/v1/agents/a/report"),
        (Method::POST, "/v1/tokens"),
        (Method::PUT, "/v1/datacenters/d"),
    ] {
        let response = joiner
            .request(method, server.url(path))
            .json(&body)
            .send()
            .await
            .unwrap();
        assert_eq!(problem(response).await.code, Code::Forbidden, "{path}");
    }

    let invalid: [(Value, Code); 4] = [
        (
            json!({"host": "a", "ttl_s": 0, "request": key.pem()}),
            Code::RequestInvalid,
        ),
        (
            json!({"host": "a", "ttl_s": 700_000, "request": key.pem()}),
            Code::RequestInvalid,
        ),
        (
            json!({"host": "a", "ttl_s": TTL_S, "request": "nonsense"}),
            Code::RequestInvalid,
        ),
        (
            json!({"host": "z", "ttl_s": TTL_S, "request": key.pem()}),
            Code::NotFound,
        ),
    ];

    for (body, code) in invalid {
        let response = server
            .request(Method::POST, "/v1/tokens")
            .json(&body)
            .send()
            .await
            .unwrap();
        assert_eq!(problem(response).await.code, code, "{body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn token_awaits_approval() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["approver@dc:a"]).await;
    let (created, _) = token(&server, "a", TTL_S).await;
    assert_eq!(
        created.pending_approval, None,
        "a scoped approver does not enable approval"
    );

    signed_in(&server, console, "wang", &["approver"]).await;
    let (created, secret) = token(&server, "a", TTL_S).await;
    assert_denied(&server, &secret, "awaits approval").await;

    let path = format!(
        "/v1/operations/{}/approve",
        created.pending_approval.unwrap()
    );
    let own = server
        .request(Method::POST, &path)
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(problem(own).await.code, Code::Rejected);

    let approved = li
        .request(Method::POST, &path)
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(approved.status(), 200, "{}", approved.text().await.unwrap());
    assert_eq!(
        join(&server, &secret, &SigningRequest::new().unwrap())
            .await
            .unwrap()
            .status(),
        200
    );

    let (created, secret) = token(&server, "a", TTL_S).await;
    assert_eq!(tokens(&server).await[0].refusal, None);
    let path = format!(
        "/v1/operations/{}/reject",
        created.pending_approval.unwrap()
    );
    let rejection = li.request(Method::POST, &path).json(&json!({})).send();
    rejection.await.unwrap().error_for_status().unwrap();
    server.settle().await;

    let refusal = tokens(&server).await.remove(0).refusal.unwrap();
    assert!(refusal.contains("was not approved"), "{refusal}");
    assert_denied(&server, &secret, &refusal).await;
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn cannot_replace_running_agent() {
    let server = TestServer::with_platform().await;
    let (created, secret) = token(&server, "a", TTL_S).await;
    let report = json!({"dc": "a", "session": "s", "sequence": 1, "units": {}, "instances": {}, "renew": {}});
    let actual = server
        .request(Method::POST, "/v1/agents/a/report")
        .json(&report)
        .send()
        .await
        .unwrap();
    assert_eq!(actual.status(), 200, "{}", actual.text().await.unwrap());

    let response = join(&server, &secret, &SigningRequest::new().unwrap())
        .await
        .unwrap();
    let rejected = problem(response).await;
    assert_eq!(rejected.code, Code::Rejected, "{rejected}");

    // Joining succeeds once the agent's report is stale.
    let joined = async {
        while join(&server, &secret, &SigningRequest::new().unwrap())
            .await
            .unwrap()
            .status()
            != 200
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(DEADLINE, joined).await.unwrap();
    assert!(
        tokens(&server)
            .await
            .iter()
            .any(|token| token.id == created.id && token.used.is_some())
    );
}
