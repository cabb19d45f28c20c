//! Mutual TLS on the API listener, machine permissions and certificate issuance.

use std::time::Duration;

use dujiang_harness::server::{DEADLINE, TestServer, client_as, data_center, problem};
use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Bundle, Role, SigningRequest, http_client, plain_http_client};
use dujiang_types::Code;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[tokio::test]
async fn requires_platform_certificate() {
    let server = TestServer::start().await;
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    stream
        .write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .unwrap();
    let mut response = Vec::new();
    let read = stream.read_to_end(&mut response);
    drop(
        tokio::time::timeout(DEADLINE, read)
            .await
            .expect("the server hangs up"),
    );
    assert!(
        !String::from_utf8_lossy(&response).contains("HTTP/1.1"),
        "the server responded without TLS"
    );

    let url = server.url("/healthz");
    assert!(
        plain_http_client()
            .build()
            .unwrap()
            .get(&url)
            .send()
            .await
            .is_err(),
        "no certificate"
    );
    let stranger = client_as(&TestCa::default(), "operator/tester");
    assert!(
        stranger.get(&url).send().await.is_err(),
        "another platform's CA"
    );
    // A certificate from the right CA with another platform's name.
    let other = TestCa::new("other");
    let name = other.name("operator/tester");
    let of_other_platform = server
        .ca
        .ca()
        .issue_for(&name, &[], Duration::from_secs(60))
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("identity.pem");
    of_other_platform.write(&path).unwrap();
    let identity = dujiang_pki::Identity::from_file(&path).unwrap();
    let client = http_client(&identity, AllowedPeers::any())
        .unwrap()
        .build()
        .unwrap();
    assert!(
        client.get(&url).send().await.is_err(),
        "another platform's name"
    );
    assert_eq!(
        server
            .request(Method::GET, "/healthz")
            .send()
            .await
            .unwrap()
            .status(),
        200
    );
}

#[tokio::test]
async fn machines_only_report_for_own_data_center() {
    let server = TestServer::with_platform().await;
    let forbidden = async |caller: &str, method: Method, path: &str, body: Value| {
        let response = server
            .request_as(caller, method, path)
            .json(&body)
            .send()
            .await
            .unwrap();
        let rejected = problem(response).await;
        assert_eq!(
            rejected.code,
            Code::Forbidden,
            "{caller} {path}: {rejected}"
        );
    };

    let report = json!({"dc": "a", "session": "s", "sequence": 1, "units": {}, "instances": {}, "renew": []});
    for caller in [
        "dc/b/agent",
        "dc/a/gateway",
        "operator/tester",
        "control",
        "dc/a/application/shop",
    ] {
        forbidden(caller, Method::POST, "/v1/agents/a/report", report.clone()).await;
    }

    for caller in ["dc/b/gateway", "dc/a/agent"] {
        forbidden(caller, Method::POST, "/v1/gateways/a/report", json!({})).await;
    }

    for caller in [
        "dc/a/agent",
        "dc/a/gateway",
        "control",
        "dc/a/application/shop",
    ] {
        forbidden(caller, Method::PUT, "/v1/datacenters/d", data_center(14)).await;
        forbidden(caller, Method::DELETE, "/v1/datacenters/a", json!({})).await;
        forbidden(caller, Method::POST, "/v1/operations", json!({})).await;
        assert_eq!(
            server
                .request_as(caller, Method::GET, "/v1/status")
                .send()
                .await
                .unwrap()
                .status(),
            if caller == "control" { 200 } else { 403 }
        );
    }
}

#[tokio::test]
async fn issues_certificates_for_own_data_center() {
    let server = TestServer::with_platform().await;
    let send = async |caller: &str, name: &str| {
        let key = SigningRequest::new().unwrap();
        let body = json!({"requests": [{"name": name, "request": key.pem()}]});
        (
            key,
            server
                .request_as(caller, Method::POST, "/v1/identities")
                .json(&body)
                .send()
                .await
                .unwrap(),
        )
    };

    let shop = server.get("/v1/applications/shop").await;
    let shop = format!(
        "application/shop/uid/{}",
        shop["metadata"]["uid"].as_str().unwrap()
    );
    for name in ["agent", "gateway", "postgres", "store", &shop] {
        let name = format!("spiffe://test/dc/a/{name}");
        let (key, response) = send("dc/a/agent", &name).await;
        assert_eq!(response.status(), 200, "{name}");

        let reply: Value = response.json().await.unwrap();
        let issued = &reply["certificates"][0];
        let text = |field: &str| issued[field].as_str().unwrap().to_owned();
        let bundle =
            Bundle::from_response(&key, text("certificate"), text("ca_certificate")).unwrap();
        assert_eq!(bundle.name().unwrap().to_string(), name);

        let of_store = text("ca_certificate") != server.ca.ca().certificate();
        assert_eq!(
            of_store,
            name.ends_with("store"),
            "the store has its own CA"
        );
    }

    for name in [
        "spiffe://test/dc/b/gateway",
        "spiffe://other/dc/a/gateway",
        "spiffe://test/dc/a/control",
        "spiffe://test/control",
        "spiffe://test/operator/tester",
        "spiffe://test/dc/a/application/nonsense",
    ] {
        let rejected = problem(send("dc/a/agent", name).await.1).await;
        assert_eq!(rejected.code, Code::Forbidden, "{name}");
    }

    let rejected = problem(
        send("operator/tester", "spiffe://test/dc/a/gateway")
            .await
            .1,
    )
    .await;
    assert_eq!(rejected.code, Code::Forbidden);

    let body = json!({"requests": [{"name": "spiffe://test/dc/a/gateway", "request": "nonsense"}]});
    let response = server
        .request_as("dc/a/agent", Method::POST, "/v1/identities")
        .json(&body)
        .send()
        .await;
    assert_eq!(problem(response.unwrap()).await.code, Code::RequestInvalid);
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn closes_connection_on_certificate_expiry() {
    let server = TestServer::start().await;
    let name = server.ca.name("operator/tester");
    let short = server
        .ca
        .ca()
        .issue_for(&name, &[], Duration::from_secs(5))
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("identity.pem");
    short.write(&path).unwrap();

    let identity = dujiang_pki::Identity::from_file(&path).unwrap();
    let client = http_client(&identity, AllowedPeers::roles(&[Role::Control]))
        .unwrap()
        .build()
        .unwrap();
    let mut watch = client
        .get(server.url("/v1/watch?kinds=units"))
        .send()
        .await
        .unwrap();

    let ended = async { while let Ok(Some(_)) = watch.chunk().await {} };
    tokio::time::timeout(DEADLINE, ended)
        .await
        .expect("the watch is ended");
    assert!(
        client.get(server.url("/healthz")).send().await.is_err(),
        "reconnecting must fail"
    );
}
