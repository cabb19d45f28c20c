//! Tests of the serve loop's graceful shutdown, connection limit and request extensions.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Extension, Router};
use dujiang_service::http::{ClientAddr, Disconnect, Limits, Server};
use dujiang_service::ports::free_address;
use prometheus_client::metrics::gauge::Gauge;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::support::{TIMEOUT, client, wait_for};

#[tokio::test]
async fn shutdown_closes_listener_and_drains_requests() {
    let address = free_address();
    let shutdown = Arc::new(Notify::new());
    let gauge = Gauge::default();
    let trigger = shutdown.clone();
    let open = gauge.clone();
    let handler = move |Extension(ClientAddr(ip))| async move {
        assert_eq!(open.get(), 1);
        trigger.notify_one();
        wait_for("the listener to close", || {
            std::net::TcpStream::connect(address).is_err()
        })
        .await;
        ip.to_string()
    };

    let limits = Limits {
        drain_timeout: TIMEOUT,
        ..Limits::DEFAULT
    };
    let server = Server::new(Router::new().route("/", get(handler)), limits)
        .with_connection_gauge(gauge.clone());
    let serving = server.serve(
        TcpListener::bind(address).await.unwrap(),
        shutdown.notified(),
    );

    let ((), response) = tokio::join!(serving, client().get(format!("http://{address}")).send());
    assert_eq!(response.unwrap().text().await.unwrap(), "127.0.0.1");
    assert_eq!(gauge.get(), 0);
}

#[tokio::test]
async fn disconnect_and_max_age_end_stalled_requests() {
    for max_age in [None, Some(Duration::from_millis(50))] {
        let handler = move |Extension(disconnect): Extension<Disconnect>| {
            if max_age.is_none() {
                disconnect.now();
            }
            pending::<()>()
        };
        let limits = Limits {
            max_age,
            drain_timeout: Duration::ZERO,
            ..Limits::DEFAULT
        };

        let address = free_address();
        let server = Server::new(Router::new().route("/", get(handler)), limits);
        tokio::spawn(server.serve(TcpListener::bind(address).await.unwrap(), pending()));
        timeout(TIMEOUT, client().get(format!("http://{address}")).send())
            .await
            .unwrap()
            .unwrap_err();
    }
}

#[tokio::test]
async fn flood_of_connections_displaces_only_its_own() {
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";

    let limits = Limits {
        connections: 8,
        header_timeout: 10 * TIMEOUT,
        ..Limits::DEFAULT
    };
    let address = free_address();
    let server = Server::new(Router::new().route("/", get(|| async {})), limits);
    tokio::spawn(server.serve(TcpListener::bind(address).await.unwrap(), pending()));

    let request = async |stream: &mut TcpStream| {
        stream.write_all(REQUEST).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(timeout(TIMEOUT, stream.read_u8()).await.unwrap().unwrap());
        }
    };
    let connect_from = async |source: [u8; 4]| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((source, 0).into()).unwrap();
        let mut stream = socket.connect(address).await.unwrap();
        request(&mut stream).await;
        stream
    };

    let mut oldest = connect_from([127, 0, 0, 2]).await;
    let mut flood = Vec::new();
    for _ in 0..3 * limits.connections {
        flood.push(connect_from([127, 0, 0, 3]).await);
    }

    connect_from([127, 0, 0, 4]).await;
    request(&mut oldest).await;
}
