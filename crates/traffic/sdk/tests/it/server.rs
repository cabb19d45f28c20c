//! Tests of malformed requests, graceful shutdown and standby handling.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::shop::Instance;
use dujiang_sdk::testing::{Postgres, gateway_stream};

/// Sends bytes and reads until the server closes.
async fn raw(shop: &Instance, bytes: &[u8]) -> String {
    let mut stream = gateway_stream(shop.address).await;
    // The server may respond and close before the write completes.
    let _ = stream.write_all(bytes).await;
    let mut response = Vec::new();
    let _ = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut response))
        .await
        .unwrap();

    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn survives_malformed_requests() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let shop = Instance::start(1, &postgres).await;
    let unit =
        "dujiang-unit: unit-1\r\ndujiang-epoch: 1\r\nidempotency-key: k\r\nconnection: close";
    let cases = [
        ("nonsense\r\n\r\n".to_owned(), "400"),
        ("GET / HTTP/9.9\r\n\r\n".to_owned(), "400"),
        (
            format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "y".repeat(64 * 1024)),
            "431",
        ),
        (
            format!("GET /{} HTTP/1.1\r\n\r\n", "y".repeat(64 * 1024)),
            "4",
        ),
        (
            format!("POST /v1/items/a/ok HTTP/1.1\r\n{unit}\r\ncontent-length: -1\r\n\r\n"),
            "400",
        ),
        (
            format!("POST /v1/items/a/ok HTTP/1.1\r\n{unit}\r\ncontent-length: 99999999\r\n\r\n{{"),
            "4",
        ),
        // A body that never comes.
        (
            format!("POST /v1/items/a/ok HTTP/1.1\r\n{unit}\r\ncontent-length: 5\r\n\r\n"),
            "408",
        ),
        (format!("GET /v1/panics HTTP/1.1\r\n{unit}\r\n\r\n"), "500"),
        (
            "GET /v1/items/a HTTP/1.1\r\nconnection: close\r\n\r\n".to_owned(),
            "400",
        ),
        (
            format!("DELETE /v1/items/a HTTP/1.1\r\n{unit}\r\n\r\n"),
            "405",
        ),
        (
            "GET /v1/summary HTTP/1.1\r\nconnection: close\r\n\r\n".to_owned(),
            "401",
        ),
        (
            "GET /unknown HTTP/1.1\r\nconnection: close\r\n\r\n".to_owned(),
            "404",
        ),
    ];

    for (request, status) in cases {
        let response = raw(&shop, request.as_bytes()).await;
        let head: String = request.chars().take(40).collect();
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{head:?}: {response}"
        );

        if response.contains('{') {
            assert!(
                response.contains("application/problem+json"),
                "{head:?}: {response}"
            );
        }
    }

    assert_eq!(shop.add("pen", "ok", "w").await.0, 201);
}

#[tokio::test]
async fn shutdown_drains_in_flight_requests() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let mut shop = Instance::start(1, &postgres).await;
    assert_eq!(shop.add("pen", "ok", "1").await.0, 201);

    let admin = postgres.admin().await;
    admin
        .batch_execute("BEGIN; LOCK TABLE items")
        .await
        .unwrap();

    // This request blocks on the lock during shutdown.
    let mut stream = gateway_stream(shop.address).await;
    let request = "POST /v1/items/pen/ok HTTP/1.1\r\nhost: x\r\ndujiang-unit: unit-1\r\ndujiang-epoch: 1\r\n\
        idempotency-key: 2\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();

    let watcher = postgres.admin().await;
    dujiang_sdk::testing::wait_for("the request waits", || async {
        watcher
            .query_opt("SELECT FROM pg_locks WHERE NOT granted LIMIT 1", &[])
            .await
            .unwrap()
            .map(drop)
    })
    .await;
    shop.stop();
    admin.batch_execute("COMMIT").await.unwrap();

    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    assert!(
        response.starts_with(b"HTTP/1.1 201"),
        "{}",
        String::from_utf8_lossy(&response)
    );

    (&mut shop.task).await.unwrap();

    // A child process that another test is starting has a copy of the socket until the child calls `exec`.
    let address = shop.address;
    dujiang_sdk::testing::wait_for("the listener is closed", || async move {
        TcpStream::connect(address).await.err().map(drop)
    })
    .await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn does_not_poll_standby() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    postgres.admit(false).await;

    let rejected = || postgres.log().matches("no pg_hba.conf entry").count();
    let before = rejected();
    let shop = Instance::start_at(false, 1, &postgres).await;

    // Long enough for two polls, if there were any.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(rejected(), before, "{}", postgres.log());

    // The unit moves here before the units file is updated.
    postgres.admit(true).await;
    assert_eq!(shop.add("pen", "ok", "1").await.0, 201);
}
