//! Tests of the serve loop's graceful shutdown and request extensions.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Extension, Router};
use dujiang_service::http::{ClientAddr, Disconnect, Limits, Server};
use dujiang_service::ports::free_address;
use prometheus_client::metrics::gauge::Gauge;
use tokio::net::TcpListener;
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
