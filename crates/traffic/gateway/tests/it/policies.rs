//! Traffic policies and default limits for HTTP requests. The tests in `service_calls` cover gRPC and calls between sidecars.

use std::sync::Arc;

use dujiang_api::application::route::RouteLimits;
use dujiang_routing::{Mode, RoutingTable};
use dujiang_types::Code;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::sync::Semaphore;

use crate::support::{
    Action, Fixture, Instance, RawClient, get, post, shop, sidecar_table, wait_until,
};

const IN_FLIGHT: &str = "dujiang_gateway_policy_in_flight_requests";

/// A table in which `shop` has one policy, named `limit`.
fn table(version: u64, instance: &Instance, mut policy: Value) -> RoutingTable {
    let mut table = sidecar_table(version, &[instance.address]);
    policy["application"] = json!("shop");
    shop(&mut table).policies = serde_json::from_value(json!({"limit": policy})).unwrap();
    table
}

/// An instance that never responds to `/slow`.
async fn slow_instance() -> Instance {
    Instance::start(|request, _| {
        if request.line().contains("/slow") {
            Action::Wait(Arc::new(Semaphore::new(0)))
        } else {
            Action::Ok("ok")
        }
    })
    .await
}

#[tokio::test]
async fn timeout_opens_the_breaker_until_the_policy_is_deleted() {
    let instance = slow_instance().await;
    let policy =
        json!({"timeout_ms": 20, "circuit_breaker": {"minimum_requests": 1, "open_s": 3_600}});
    let fixture = Fixture::start(table(1, &instance, policy)).await;
    let mut client = RawClient::connect(fixture.clients()).await;

    for (code, has_retry_after) in [
        (Code::PolicyTimeout, false),
        (Code::PolicyCircuitOpen, true),
    ] {
        let response = client
            .request(&post("/slow", "c", Some("key"), "order"))
            .await;
        assert_eq!(response.code(), Some(code));
        assert_eq!(response.header("retry-after").is_some(), has_retry_after);
        assert_eq!(
            response.header(dujiang_types::headers::HEADER_IDEMPOTENCY_OUTCOME),
            Some("unknown")
        );
    }
    fixture
        .metric_reaches("dujiang_gateway_policy_circuit_open", 1.0)
        .await;

    // The first gateway has applied the policies, and an application's messages to itself are exempt.
    for subject in ["dc/b/gateway", "dc/a/application/shop"] {
        let mut exempt =
            RawClient::connect_mesh_as(subject, fixture.gateway().addresses().mesh).await;
        assert_eq!(
            exempt.request(&get("/", "c")).await.status,
            200,
            "{subject}"
        );
    }

    fixture.publish(sidecar_table(2, &[instance.address])).await;
    assert_eq!(client.request(&get("/", "c")).await.status, 200);
}

#[tokio::test]
async fn concurrency_limit_is_released_when_the_client_leaves() {
    let instance = slow_instance().await;
    let fixture = Fixture::start(table(1, &instance, json!({"concurrent_requests": 1}))).await;
    let mut first = RawClient::connect(fixture.clients()).await;
    first.send(get("/slow", "c")).await;
    wait_until("the request has arrived", || instance.requests().len() == 1).await;

    let mut second = RawClient::connect(fixture.clients()).await;
    assert_eq!(
        second.request(&get("/", "c")).await.code(),
        Some(Code::PolicyConcurrencyLimited)
    );

    drop(first);
    fixture.metric_falls_to(IN_FLIGHT, 0.0).await;
    assert_eq!(second.request(&get("/", "c")).await.status, 200);
}

#[tokio::test]
async fn held_requests_are_neither_timed_out_nor_rejected() {
    let instance = Instance::ok().await;
    let mut moving = table(
        1,
        &instance,
        json!({"concurrent_requests": 1, "timeout_ms": 1}),
    );
    moving.units[0].mode = Mode::Hold;
    let fixture = Fixture::start(moving).await;

    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send(post("/", "c", None, "order")).await;
        clients.push(client);
    }
    fixture
        .metric_reaches("dujiang_gateway_held_requests", 1.0)
        .await;
    fixture
        .metric_reaches("dujiang_gateway_client_connections", 3.0)
        .await;

    // The timeout is removed with the hold, so that the result does not depend on the machine's speed.
    fixture
        .publish(table(2, &instance, json!({"concurrent_requests": 1})))
        .await;
    for mut client in clients {
        assert_eq!(client.response(false).await.unwrap().status, 200);
    }
}

#[tokio::test]
async fn limits_each_anonymous_address_until_a_policy_sets_a_rate() {
    let instance = Instance::ok().await;
    let behind_proxy = |version, policy| {
        let mut table = table(version, &instance, policy);
        table.proxies.forwarded_for = vec!["127.0.0.1".parse().unwrap()];
        table
    };
    let fixture = Fixture::start_with(
        behind_proxy(1, json!({"concurrent_requests": 9})),
        |options| {
            options.limits.anonymous_requests_per_s_max = 1;
        },
    )
    .await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let mut refusal_of = async |path: &str| {
        let request = get(path, "c").replace("host:", "x-forwarded-for: 198.51.100.9\r\nhost:");
        for _ in 0..20 {
            let response = client.request(&request).await;
            if response.status != 200 {
                assert_eq!(response.header("retry-after"), Some("1"));
                return response.code();
            }
        }
        None
    };
    assert_eq!(refusal_of("/orders").await, Some(Code::RateLimited));

    let raised = json!({"prefix": "/orders", "requests_per_second": 1_000});
    fixture.publish(behind_proxy(2, raised)).await;
    assert_eq!(refusal_of("/orders").await, None);
    assert_eq!(refusal_of("/other").await, Some(Code::RateLimited));
}

#[tokio::test]
async fn closes_a_websocket_at_the_header_of_an_oversized_message() {
    let switch =
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let instance = Instance::start(move |_, _| Action::bytes(switch)).await;
    let mut table = sidecar_table(1, &[instance.address]);
    for rule in &mut shop(&mut table).routes {
        rule.limits = Some(RouteLimits {
            body_bytes: Some(100),
            ..RouteLimits::default()
        });
    }
    let fixture = Fixture::start(table).await;

    let mut client = RawClient::connect(fixture.clients()).await;
    client
        .send(get("/", "c").replace(
            "host:",
            "connection: upgrade\r\nupgrade: websocket\r\nhost:",
        ))
        .await;
    assert_eq!(client.response(true).await.unwrap().status, 101);

    // Only the header of a masked binary frame of 101 bytes.
    client.send(b"\x82\xe5mask").await;
    let mut close = Vec::new();
    client.stream.read_to_end(&mut close).await.unwrap();
    assert_eq!((close[0], usize::from(close[1])), (0x88, close.len() - 2));
    assert_eq!(close[2..4], 1_009_u16.to_be_bytes());
    assert!(close[4..].starts_with(b"the message is larger than 100 bytes"));
}
