//! Tests of the gateway's routes, in front of a store that answers every request for an object with 500.

mod aws_sdks;

use std::fs;
use std::future::pending;
use std::net::Ipv4Addr;
use std::path::Path;

use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode, header};
use dujiang_api::storage::object_store::{READINESS_PATH, SECRET_KEY_HEADER};
use dujiang_assignment::StorageAssignment;
use dujiang_pki::testing::TestCa;
use dujiang_pki::{CertificateReloader, StorageKey, http_client};
use dujiang_service::s3::signature::{Credentials, DATE, DATE_FORMAT, Message, PAYLOAD_HASH};
use dujiang_types::Secret;
use jiff::Timestamp;
use serde_json::json;
use tokio::time::Instant;

use super::*;
use crate::connection_key::ConnectionKey;
use crate::request::parse_query;

const SECRET: &str = "secret";

/// Starts the store, and writes an assignment with the buckets `shop` and `blog` into `dir`.
async fn start_failing_store(dir: &Path) {
    let key = StorageKey(Secret(SECRET.to_owned()).into());
    let (ca, member) = key.member_files(Ipv4Addr::LOCALHOST.into()).unwrap();
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bucket =
        |id| json!({"id": id, "application_uid": "1", "quota_bytes": 0, "phase": "active"});
    let assignment = json!({
        "uid": "store",
        "key": [],
        "hosts": {},
        "s3": {
            "endpoint": tcp.local_addr().unwrap(),
            "region": "test",
            "credentials_file": dir.join("credentials"),
            "ca_file": dir.join("ca"),
        },
        "buckets": {"1": bucket("shop"), "2": bucket("blog")},
    });
    let credentials = json!({"access_key": "gateway", "secret_key": SECRET});

    fs::write(dir.join("ca"), ca).unwrap();
    fs::write(dir.join("member"), member.0).unwrap();
    dujiang_service::files::write_credential(dir.join("credentials"), credentials.to_string())
        .unwrap();
    fs::write(dir.join(StorageAssignment::FILE), assignment.to_string()).unwrap();

    let certificates = CertificateReloader::open_identity(&dir.join("member")).unwrap();
    let listener = TlsListener::public(tcp, certificates.acceptor());
    let router = Router::new()
        .route("/{bucket}", axum::routing::head(StatusCode::OK))
        .fallback(StatusCode::INTERNAL_SERVER_ERROR);
    tokio::spawn(Server::new(router, LIMITS).serve(listener, pending()));
}

/// Sends a signed request as the sidecar and the program of `application` do.
async fn send(
    ca: &TestCa,
    address: SocketAddr,
    application: &str,
    method: Method,
    path: &str,
) -> StatusCode {
    let date = Timestamp::now().strftime(DATE_FORMAT).to_string();
    let mut headers = HeaderMap::new();
    headers.insert(DATE, date.parse().unwrap());
    headers.insert(PAYLOAD_HASH, "UNSIGNED-PAYLOAD".parse().unwrap());
    headers.insert(SECRET_KEY_HEADER, SECRET.parse().unwrap());

    let credentials = Credentials {
        access_key: application.to_owned(),
        secret_key: Secret(SECRET.to_owned()),
    };
    let message = Message {
        method: &method,
        path,
        query: &parse_query("").unwrap(),
        headers: &headers,
    };
    let authorization = message.sign(&credentials, "test");
    headers.insert(header::AUTHORIZATION, authorization.parse().unwrap());

    let identity = ca.identity(&format!("dc/a/{}/{application}/uid/1", Role::Application));
    let client = http_client(&identity, AllowedPeers::any())
        .unwrap()
        .build()
        .unwrap();
    let request = client.request(method, format!("https://{address}{path}"));
    request.headers(headers).send().await.unwrap().status()
}

#[tokio::test]
async fn failed_write_turns_only_its_application_away_until_a_later_probe() {
    let dir = tempfile::tempdir().unwrap();
    start_failing_store(dir.path()).await;

    let ca = TestCa::default();
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap();
    let gateway = Arc::new(Gateway::open(dir.path().to_owned(), address.ip()).unwrap());
    let acceptor = Acceptor::new(&ca.identity("dc/a/gateway"), AllowedPeers::any()).unwrap();
    // All connections share one key, because each request of this test opens a new connection.
    let router =
        proxy::router(Arc::clone(&gateway)).layer(axum::Extension(ConnectionKey::default()));
    tokio::spawn(Server::new(router, LIMITS).serve(TlsListener::mutual(tcp, acceptor), pending()));

    let readiness = |application| send(&ca, address, application, Method::HEAD, READINESS_PATH);
    gateway.pass(Instant::now());
    assert_eq!(readiness("shop").await, StatusCode::OK);

    let before_failure = Instant::now();
    let status = send(&ca, address, "shop", Method::DELETE, "/shop/file").await;
    assert_eq!(status, StatusCode::INTERNAL_SERVER_ERROR);

    gateway.pass(before_failure);
    assert_eq!(readiness("shop").await, StatusCode::MISDIRECTED_REQUEST);
    assert_eq!(readiness("blog").await, StatusCode::OK);

    gateway.pass(Instant::now());
    assert_eq!(readiness("shop").await, StatusCode::OK);
}
