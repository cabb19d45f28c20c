//! Tests of retry safety, verified by counting the requests that instances receive.

use std::sync::Arc;
use std::time::Duration;

use dujiang_routing::{Mode, RoutingTable};
use dujiang_types::headers::{
    HEADER_AT_LEAST_ONCE, HEADER_DEADLINE, HEADER_PROGRAM_ERROR, HEADER_SENDER,
};
use dujiang_types::{Code, Problem};
use tokio::sync::Semaphore;

use crate::support::{
    Action, Fixture, Instance, RawClient, customer, get, host, post, table, wait_until,
};

/// An instance that fails the first request only.
async fn fails_once(first: Action) -> Instance {
    Instance::start(move |_, before| {
        if before == 0 {
            first.clone()
        } else {
            Action::Ok("again")
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_only_reads_and_keyed_writes() {
    let cut = [
        Action::Close,
        Action::BytesThenClose(b"HTTP/1.1 200 OK\r\ncontent-le".to_vec()),
        Action::bytes("NOT HTTP\r\n\r\n"),
        Action::bytes("HTTP/1.1 101 Switching Protocols\r\n\r\n"),
        Action::BytesThenClose(b"HTTP/1.1 200 OK\r\n\r\nends with the connection".to_vec()),
    ];
    for action in cut {
        for request in [get("/read", "c1"), post("/pay", "c1", Some("k1"), "pay")] {
            let instance = fails_once(action.clone()).await;
            let fixture = Fixture::start(table(1, &[instance.address])).await;
            let response = RawClient::connect(fixture.clients())
                .await
                .request(&request)
                .await;
            assert_eq!(
                (response.status, response.text()),
                (200, "again"),
                "{action:?}"
            );

            let received = instance.requests();
            assert_eq!((received.len(), &received[0].body), (2, &received[1].body));
            assert_eq!(
                received[0].header("idempotency-key"),
                received[1].header("idempotency-key")
            );
        }

        let instance = fails_once(action.clone()).await;
        let fixture = Fixture::start(table(1, &[instance.address])).await;
        let response = RawClient::connect(fixture.clients())
            .await
            .request(&post("/pay", "c1", None, "pay"))
            .await;
        assert_eq!(response.code(), Some(Code::OutcomeUnknown), "{action:?}");
        assert_eq!(
            instance.requests().len(),
            1,
            "a write without a key is sent once"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_connection_does_not_duplicate_write() {
    // The instance closes after each response without sending `Connection: close`.
    let instance = Instance::start(|_, _| {
        Action::BytesThenClose(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok".to_vec())
    })
    .await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let mut served = 0;
    let mut unknown = 0;

    for index in 0..100 {
        let key = format!("k{index}");
        let response = client
            .request(&post(
                "/pay",
                "c1",
                (index % 2 == 0).then_some(&key[..]),
                "x",
            ))
            .await;
        match (response.status, response.code()) {
            (200, _) => served += 1,
            // The close raced with the request: the outcome is unknown and a retry is unsafe.
            (504, Some(Code::OutcomeUnknown)) if index % 2 == 1 => unknown += 1,
            other => panic!("{other:?}"),
        }
    }

    assert!(served >= 90, "{served} served, {unknown} unknown");
    let bodies = instance.requests().len();
    assert!(
        bodies >= served && bodies <= served + unknown,
        "{bodies} executed, {served} served, {unknown} unknown"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_outcome_is_never_downgraded() {
    // The first attempt fails after sending; then the unit is unavailable.
    let instance = Instance::start(|_, before| {
        if before == 0 {
            Action::Close
        } else {
            Action::Problem(Code::UnitUnavailable)
        }
    })
    .await;

    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.limits.hold_max = Duration::from_secs(2);
    })
    .await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let response = client.request(&post("/pay", "c1", Some("k"), "x")).await;
    assert_eq!(
        (response.status, response.code()),
        (504, Some(Code::OutcomeUnknown))
    );
    assert!(instance.requests().len() > 2);

    // A read never has an unknown outcome.
    let instance = Instance::start(|_, _| Action::Close).await;
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.limits.hold_max = Duration::from_millis(300);
    })
    .await;
    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(
        client.request(&get("/x", "c1")).await.code(),
        Some(Code::UnitUnavailable)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_waits_for_first_attempt() {
    // The first attempt keeps running after its connection closed.
    let instance = Instance::start(|_, before| match before {
        0 => Action::Close,
        1 | 2 => Action::Problem(Code::IdempotencyInProgress),
        3 => Action::Problem(Code::OutcomeUnknown),
        _ => Action::Ok("first outcome"),
    })
    .await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(
        client
            .request(&post("/pay", "c1", Some("k"), "x"))
            .await
            .text(),
        "first outcome"
    );
    assert_eq!(instance.requests().len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn times_out_unresponsive_instance() {
    let gate = Arc::new(Semaphore::new(0));
    let instance = Instance::start(move |_, _| Action::Wait(gate.clone())).await;
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.limits.first_byte_max = Duration::from_secs(2);
        options.limits.hold_max = Duration::from_secs(2);
    })
    .await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let response = client.request(&post("/pay", "c1", None, "x")).await;
    assert_eq!(
        (response.status, response.code()),
        (504, Some(Code::OutcomeUnknown))
    );
    assert_eq!(instance.requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn never_retries_streamed_body() {
    let body = "x".repeat(200 << 10);
    let instance = fails_once(Action::Close).await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let response = client.request(&post("/pay", "c1", Some("k"), &body)).await;
    assert_eq!(response.code(), Some(Code::OutcomeUnknown));
    assert_eq!(instance.requests().len(), 1);

    // Another instance may be tried as long as nothing was sent.
    let closed = dujiang_service::ports::free_address();
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[closed, instance.address])).await;
    for _ in 0..4 {
        let mut client = RawClient::connect(fixture.clients()).await;
        assert_eq!(
            client
                .request(&post("/pay", "c1", None, &body))
                .await
                .status,
            200
        );
    }

    assert!(
        instance
            .requests()
            .iter()
            .all(|received| received.body == body.as_bytes())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_first_gateway_retries() {
    let instance = fails_once(Action::Close).await;
    let mut at_b = table(1, &[]);
    let application = at_b.applications.values_mut().next().unwrap();
    application.instances = [(host("b"), vec![instance.address])].into();
    at_b.units.iter_mut().for_each(|unit| unit.home = host("b"));

    let b = Fixture::start_with(at_b.clone(), |options| options.host = host("b")).await;
    let mut at_a = at_b;
    at_a.mesh.insert(host("b"), b.gateway().addresses().mesh);

    let a = Fixture::start(at_a).await;
    let mut client = RawClient::connect(a.clients()).await;
    assert_eq!(
        client
            .request(&post("/pay", &customer(true), Some("k"), "x"))
            .await
            .text(),
        "again"
    );
    assert_eq!(instance.requests().len(), 2);

    // The home's gateway returns the error without retrying.
    let instance_2 = Instance::start(|_, _| Action::Close).await;
    let mut second = table(2, &[]);
    second.applications.values_mut().next().unwrap().instances =
        [(host("b"), vec![instance_2.address])].into();
    second
        .units
        .iter_mut()
        .for_each(|unit| unit.home = host("b"));
    b.publish(second).await;

    let mut mesh = RawClient::connect_mesh(b.gateway().addresses().mesh).await;
    assert_eq!(
        mesh.request(&post("/pay", &customer(true), Some("k"), "x"))
            .await
            .code(),
        Some(Code::OutcomeUnknown)
    );
    assert_eq!(instance_2.requests().len(), 1);

    wait_until("nothing follows", || instance_2.requests().len() == 1).await;
}

fn without_deduplication(mut table: RoutingTable) -> RoutingTable {
    for route in table
        .applications
        .values_mut()
        .flat_map(|application| &mut application.routes)
    {
        route.deduplicates = false;
    }
    table
}

/// A program's response that repeats the error of a service that it called.
fn relayed_error(code: Code) -> Action {
    let body = serde_json::to_string(&Problem::new(code, "from another service")).unwrap();
    Action::bytes(&format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\n\
         {HEADER_PROGRAM_ERROR}: 1\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn keyed_write_is_sent_once_unless_the_route_deduplicates() {
    for (failure, code) in [
        (Action::Close, Code::OutcomeUnknown),
        (
            Action::Wait(Arc::new(Semaphore::new(0))),
            Code::OutcomeUnknown,
        ),
        (Action::Problem(Code::OutcomeUnknown), Code::OutcomeUnknown),
        (relayed_error(Code::UnitUnavailable), Code::UnitUnavailable),
    ] {
        let instance = fails_once(failure.clone()).await;
        let table = without_deduplication(table(1, &[instance.address]));
        let fixture = Fixture::start_with(table, |options| {
            if matches!(failure, Action::Wait(_)) {
                options.limits.first_byte_max = Duration::from_millis(500);
            }
        })
        .await;

        let mut client = RawClient::connect(fixture.clients()).await;
        let response = client.request(&post("/pay", "c1", Some("k"), "x")).await;

        assert_eq!(response.code(), Some(code), "{failure:?}");
        assert_eq!(response.header(HEADER_PROGRAM_ERROR), None);
        wait_until("the request arrives", || !instance.requests().is_empty()).await;
        assert_eq!(instance.requests().len(), 1, "{failure:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unexecuted_write_is_retried_on_any_route() {
    let instance = fails_once(Action::Problem(Code::UnitMoved)).await;
    let fixture = Fixture::start(without_deduplication(table(1, &[instance.address]))).await;

    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(
        client.request(&post("/pay", "c1", None, "x")).await.text(),
        "again"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn message_needs_a_route_that_deduplicates() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(without_deduplication(table(1, &[instance.address]))).await;
    let header = format!("\r\n{HEADER_AT_LEAST_ONCE}: 1\r\n\r\n");
    let message = post("/pay", "c1", Some("k"), "x").replace("\r\n\r\n", &header);

    let refused = RawClient::connect(fixture.clients())
        .await
        .request(&message)
        .await;
    assert_eq!(refused.code(), Some(Code::RouteUnknown));
    assert!(instance.requests().is_empty());

    fixture.publish(table(2, &[instance.address])).await;
    assert_eq!(
        RawClient::connect(fixture.clients())
            .await
            .request(&message)
            .await
            .status,
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn message_needs_a_current_epoch_and_deadline() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mesh = fixture.gateway().addresses().mesh;

    for (sender, deadline, status) in [
        ("unit-2/0", u64::MAX, 503),
        ("unit-9/1", u64::MAX, 503),
        ("unit-2/1", 1, 503),
        ("unit-2/1", u64::MAX, 200),
    ] {
        let header =
            format!("\r\n{HEADER_SENDER}: {sender}\r\n{HEADER_DEADLINE}: {deadline}\r\n\r\n");
        let message = post("/pay", "c1", Some("k"), "x").replace("\r\n\r\n", &header);
        let mut client = RawClient::connect_mesh_as("dc/a/application/shop", mesh).await;
        assert_eq!(client.request(&message).await.status, status, "{sender}");
    }
    assert_eq!(instance.requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_unit_stops_its_messages_in_flight() {
    let instance = fails_once(Action::Wait(Arc::new(Semaphore::new(0)))).await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let header = format!("\r\n{HEADER_SENDER}: unit-2/1\r\n\r\n");
    let message = post("/pay", &customer(true), Some("k"), "x").replace("\r\n\r\n", &header);
    let send = || async {
        let mesh = fixture.gateway().addresses().mesh;
        let mut client = RawClient::connect_mesh_as("dc/a/application/shop", mesh).await;
        client.request(&message).await.code()
    };

    let (in_flight, ()) = tokio::join!(send(), async {
        wait_until("the message is sent", || instance.requests().len() == 1).await;
        let mut closed = table(2, &[instance.address]);
        closed.units[1].mode = Mode::Closed;
        fixture.publish(closed).await;
    });

    assert_eq!(in_flight, Some(Code::OutcomeUnknown));
    assert_eq!(send().await, Some(Code::UnitUnavailable));
    assert_eq!(instance.requests().len(), 1);
}
