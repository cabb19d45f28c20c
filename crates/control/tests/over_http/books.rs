//! How the books of a unit stand is asked of the bank, as its customers ask.

use std::future::IntoFuture as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::http::{StatusCode, Uri};
use axum::{Json, Router};
use dujiang_routing::AccountNumber;
use dujiang_types::error::PROBLEM_MEDIA_TYPE;
use dujiang_types::{Code, Slot};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::plane::{Plane, application, data_center, problem, unit};

/// A control plane with a unit, and its gateways, which others play.
async fn with_gateways() -> (Plane, Vec<TcpListener>) {
    let plane = Plane::start().await;
    let mut listeners = Vec::new();
    for (name, number) in [("a", 11), ("b", 12), ("c", 13)] {
        let listener = TcpListener::bind((format!("127.0.{number}.1"), 0)).await.unwrap();
        let mut site = data_center(number);
        site["spec"]["gateway"]["port"] = listener.local_addr().unwrap().port().into();
        site["spec"]["gateway"]["plain_http"] = true.into();
        plane.put(&format!("/v1/datacenters/{name}"), &site).await;
        listeners.push(listener);
    }
    plane.put("/v1/applications/bank", &application()).await;
    plane.until_the_bank_is_known().await;
    plane.put("/v1/units/unit-1", &unit("100-200", 5401, "zero")).await;
    (plane, listeners)
}

#[tokio::test]
async fn a_gateway_that_is_there_is_asked_for_books_and_for_nothing_else() {
    let (plane, mut listeners) = with_gateways().await;
    // Nobody listens at the first one any more.
    drop(listeners.remove(0));
    let echo = Router::new().fallback(|uri: Uri| async move { Json(json!({"asked": uri.to_string()})) });
    tokio::spawn(axum::serve(listeners.remove(0), echo).into_future());

    let answer = plane.get("/v1/units/unit-1/books/trial-balance?day=2026-12-17").await;
    let account = AccountNumber::new(Slot::new(100).unwrap(), 0).unwrap();
    assert_eq!(answer["asked"], format!("/v1/accounts/{account}/trial-balance?day=2026-12-17"));
    for path in ["unit-1/books/entries", "unit-1/books/..%2Fentries", "unit-2/books/business-day"] {
        let response = plane.request(Method::GET, &format!("/v1/units/{path}")).send().await.unwrap();
        assert_eq!(problem(response).await.code, Code::NotFound, "{path}");
    }
}

#[tokio::test]
async fn books_are_read_once_for_everybody_who_looks() {
    let (plane, mut listeners) = with_gateways().await;
    let read = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&read);
    let bank = Router::new().fallback(move || {
        let number = count.fetch_add(1, Ordering::Relaxed);
        let (status, kind) = match number {
            0 => (StatusCode::SERVICE_UNAVAILABLE, PROBLEM_MEDIA_TYPE),
            _ => (StatusCode::OK, "application/json"),
        };
        async move {
            // So long that its answer is still kept when the last one asks.
            tokio::time::sleep(Duration::from_secs(1)).await;
            (status, [(CONTENT_TYPE, kind)], json!({"number": number}).to_string())
        }
    });
    tokio::spawn(axum::serve(listeners.remove(0), bank).into_future());

    let ask = async || {
        let path = "/v1/units/unit-1/books/trial-balance";
        let answer = plane.request(Method::GET, path).send().await.unwrap();
        assert!(answer.headers()["age"].to_str().unwrap().parse::<u32>().is_ok());
        (answer.status().as_u16(), answer.json::<Value>().await.unwrap()["number"].clone())
    };
    // What has failed is asked again.
    assert_eq!(ask().await, (503, json!(0)));
    for answer in join_all((0..20).map(|_| ask())).await {
        assert_eq!(answer, (200, json!(1)));
    }
    assert_eq!(ask().await, (200, json!(1)));
    assert_eq!(read.load(Ordering::Relaxed), 2);
}
