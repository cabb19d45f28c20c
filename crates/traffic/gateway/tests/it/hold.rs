//! Tests of holding and releasing requests during a cutover, and of the hold limits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dujiang_gateway::limits::RELEASED_PER_UNIT_MAX;
use dujiang_routing::{Mode, RoutingTable};
use dujiang_types::{Code, Epoch, Revision};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::support::{
    Action, Fixture, Instance, RawClient, TIMEOUT, customer, get, host, post, table, unit,
    wait_until,
};

fn moving(
    version: u64,
    instances: &[std::net::SocketAddr],
    mode: Mode,
    epoch: u64,
) -> RoutingTable {
    let mut table = table(version, instances);
    table.units[0].mode = mode;
    table.units[0].epoch = Epoch(epoch);
    table
}

#[tokio::test(flavor = "multi_thread")]
async fn move_under_load_loses_no_request() {
    let old = Instance::ok().await;
    let new = Instance::ok().await;
    let fixture = Fixture::start(moving(1, &[old.address], Mode::Forward, 1)).await;
    let stop = Arc::new(AtomicUsize::new(0));
    let mut clients = JoinSet::new();
    for index in 0..16 {
        let address = fixture.clients();
        let stop = stop.clone();
        clients.spawn(async move {
            let mut client = RawClient::connect(address).await;
            let mut served = 0_usize;
            while stop.load(Ordering::Relaxed) == 0 {
                // Half of the clients send no idempotency key, so their requests must not be retried.
                let key = (index % 2 == 0).then(|| format!("{index}-{served}"));
                let response = client
                    .request(&post("/pay", &customer(true), key.as_deref(), "x"))
                    .await;
                assert_eq!(response.status, 200, "{response:?}");
                served += 1;
            }

            served
        });
    }

    for round in 0..5 {
        let version = 2 + round * 2;
        fixture
            .publish(moving(version, &[old.address], Mode::Hold, 1 + round))
            .await;
        wait_until("the unit is drained", || {
            let drained = |report: &dujiang_api::protocol::report::GatewayReport| {
                report.table == Revision(version)
                    && report.in_flight.get(&unit("unit-1")) == Some(&0)
            };
            fixture.control.reports().iter().any(drained)
        })
        .await;

        let before = old.requests().len() + new.requests().len();
        tokio::time::sleep(Duration::from_millis(20)).await; // window in which a wrongly forwarded request would arrive
        assert_eq!(
            old.requests().len() + new.requests().len(),
            before,
            "nothing is forwarded after the report"
        );

        let home = if round % 2 == 0 { &new } else { &old };
        fixture
            .publish(moving(
                version + 1,
                &[home.address],
                Mode::Forward,
                2 + round,
            ))
            .await;
        wait_until("it serves again", || {
            old.requests().len() + new.requests().len() > before + 16
        })
        .await;
    }

    stop.store(1, Ordering::Relaxed);
    let mut served = 0;
    while let Some(count) = clients.join_next().await {
        served += count.unwrap();
    }

    assert_eq!(
        old.requests().len() + new.requests().len(),
        served,
        "each exactly once"
    );

    let epochs: Vec<u64> = new
        .requests()
        .iter()
        .map(|received| received.header("dujiang-epoch").unwrap().parse().unwrap())
        .collect();
    assert!(
        epochs.iter().all(|epoch| [2, 4, 6].contains(epoch)),
        "the new home only sees its own epochs"
    );
    assert!(
        fixture
            .metric("dujiang_gateway_hold_duration_seconds_count")
            .await
            >= 16.0
    );
    assert!(fixture.metric("dujiang_gateway_held_requests").await < 1.0);
}

/// Holds twice as many requests as may be released at a time, and then ends the hold. The instance responds to no request
/// until `awaited` requests have arrived. Returns the numbers of these requests, in ascending order.
async fn first_released(release_wait_max: Duration, awaited: usize) -> Vec<usize> {
    let gate = Arc::new(Semaphore::new(0));
    let instance_gate = gate.clone();
    let instance = Instance::start(move |_, _| Action::Wait(instance_gate.clone())).await;
    let fixture = Fixture::start_with(moving(1, &[instance.address], Mode::Hold, 1), |options| {
        options.threads = 1;
        options.limits.hold_max = TIMEOUT;
        options.limits.release_wait_max = release_wait_max;
    })
    .await;

    let mut clients = Vec::new();
    for number in 1..=2 * u32::try_from(RELEASED_PER_UNIT_MAX).unwrap() {
        let mut client = RawClient::connect(fixture.clients()).await;
        client
            .send(get(&format!("/{number}"), &customer(true)))
            .await;
        fixture
            .metric_reaches("dujiang_gateway_held_requests", number.into())
            .await;
        clients.push(client);
    }

    fixture
        .publish(moving(2, &[instance.address], Mode::Forward, 2))
        .await;
    wait_until("the requests arrive", || {
        instance.requests().len() >= awaited
    })
    .await;

    let mut numbers = Vec::new();
    for received in instance.requests() {
        let path = received.line().split(' ').nth(1).unwrap();
        numbers.push(path[1..].parse().unwrap());
    }

    gate.add_permits(clients.len());
    for client in &mut clients {
        assert_eq!(client.response(false).await.unwrap().status, 200);
    }

    numbers.sort_unstable();
    numbers
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_the_oldest_held_requests_first() {
    let oldest: Vec<usize> = (1..=RELEASED_PER_UNIT_MAX).collect();
    assert_eq!(first_released(TIMEOUT, oldest.len()).await, oldest);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_do_not_block_the_release() {
    let all: Vec<usize> = (1..=2 * RELEASED_PER_UNIT_MAX).collect();
    let wait_max = Duration::from_millis(1);
    assert_eq!(first_released(wait_max, all.len()).await, all);
}

#[tokio::test(flavor = "multi_thread")]
async fn hold_does_not_affect_other_units() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(moving(1, &[instance.address], Mode::Hold, 1)).await;
    let mut held = RawClient::connect(fixture.clients()).await;
    held.send(get("/x", &customer(true))).await;
    fixture
        .metric_reaches("dujiang_gateway_held_requests", 1.0)
        .await;

    let mut other = RawClient::connect(fixture.clients()).await;
    for _ in 0..50 {
        assert_eq!(
            other.request(&get("/x", &customer(false))).await.status,
            200
        );
    }

    fixture
        .publish(moving(2, &[instance.address], Mode::Forward, 1))
        .await;
    assert_eq!(held.response(false).await.unwrap().status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_held_requests_when_the_unit_closes() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(moving(1, &[instance.address], Mode::Hold, 1)).await;
    let mut held = RawClient::connect(fixture.clients()).await;
    held.send(get("/x", &customer(true))).await;
    fixture
        .metric_reaches("dujiang_gateway_held_requests", 1.0)
        .await;

    fixture
        .publish(moving(2, &[instance.address], Mode::Closed, 1))
        .await;
    let response = held.response(false).await.unwrap();
    assert_eq!(response.status, 503);
    assert!(String::from_utf8_lossy(&response.body).contains("is closed"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for timeouts"]
async fn enforces_hold_timeout_and_queue_limit() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start_with(moving(1, &[instance.address], Mode::Hold, 1), |options| {
        options.limits.hold_max = Duration::from_secs(3);
        options.limits.held_per_unit_max = 3;
    })
    .await;
    let mut waiting = Vec::new();

    for _ in 0..3 {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send(post("/x", &customer(true), None, "x")).await;
        waiting.push(client);
    }

    fixture
        .metric_reaches("dujiang_gateway_held_requests", 3.0)
        .await;

    let mut client = RawClient::connect(fixture.clients()).await;
    let response = client.request(&get("/x", &customer(true))).await;
    assert_eq!(
        (response.code(), response.header("retry-after")),
        (Some(Code::Overloaded), Some("1"))
    );

    for client in &mut waiting {
        let response = client.response(false).await.unwrap();
        assert_eq!(
            (response.code(), response.header("retry-after")),
            (Some(Code::UnitUnavailable), Some("1"))
        );
    }

    assert!(instance.requests().is_empty());
    assert!(fixture.metric("dujiang_gateway_held_requests").await < 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnect_releases_hold_permit() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(moving(1, &[instance.address], Mode::Hold, 1)).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    client
        .send(post("/x", &customer(true), Some("k"), "x"))
        .await;
    fixture
        .metric_reaches("dujiang_gateway_held_requests", 1.0)
        .await;
    drop(client);

    let deadline = Instant::now() + TIMEOUT;
    while fixture.metric("dujiang_gateway_held_requests").await > 0.0 {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    fixture
        .publish(moving(2, &[instance.address], Mode::Forward, 1))
        .await;

    let mut next = RawClient::connect(fixture.clients()).await;
    assert_eq!(
        next.request(&get("/next", &customer(true))).await.status,
        200
    );
    assert_eq!(
        instance.requests().len(),
        1,
        "the abandoned request is not executed"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_unexecuted_requests() {
    // The application detects the move before the gateway and rejects three attempts.
    let instance = Instance::start(|_, before| match before {
        0 => Action::Problem(Code::UnitMoved),
        1 => Action::Problem(Code::UnitUnavailable),
        2 => Action::Problem(Code::Overloaded),
        _ => Action::Ok("paid"),
    })
    .await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let response = client.request(&post("/pay", "c1", None, "body")).await;
    assert_eq!((response.status, response.text()), (200, "paid"));
    assert_eq!(
        instance
            .requests()
            .iter()
            .map(|received| &received.body[..])
            .collect::<Vec<_>>(),
        [b"body"; 4]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_other_problems() {
    for code in [
        Code::Rejected,
        Code::IdempotencyInProgress,
        Code::OutcomeUnknown,
        Code::Internal,
    ] {
        let instance = Instance::start(move |_, _| Action::Problem(code)).await;
        let fixture = Fixture::start(table(1, &[instance.address])).await;
        let mut client = RawClient::connect(fixture.clients()).await;
        assert_eq!(
            client.request(&post("/pay", "c1", None, "x")).await.code(),
            Some(code)
        );
        assert_eq!(instance.requests().len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_until_instance_starts() {
    let address = dujiang_service::ports::free_address();
    let fixture = Fixture::start(table(1, &[address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    client.send(post("/pay", &customer(true), None, "x")).await;
    fixture
        .metric_reaches("dujiang_gateway_held_requests", 1.0)
        .await;

    let instance = Instance::start_at(address, |_, _| Action::Ok("up")).await;
    assert_eq!(client.response(false).await.unwrap().text(), "up");
    assert_eq!(instance.requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_until_failover() {
    // The home's gateway is gone: connections to it are refused.
    let closed = dujiang_service::ports::free_address();
    let instance = Instance::ok().await;
    let mut away = table(1, &[instance.address]);
    away.units[0].home = host("b");
    away.mesh.insert(host("b"), closed);

    let fixture = Fixture::start(away.clone()).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    client.send(post("/pay", &customer(true), None, "x")).await;
    fixture
        .metric_reaches("dujiang_gateway_held_requests", 1.0)
        .await;

    let mut electing = away.clone();
    electing.version = Revision(2);
    electing.units[0].mode = Mode::Hold;
    electing.units[0].epoch = Epoch(2);
    fixture.publish(electing).await;

    let mut elected = away;
    elected.version = Revision(3);
    elected.units[0].home = host("a");
    elected.units[0].epoch = Epoch(2);
    fixture.publish(elected).await;
    assert_eq!(client.response(false).await.unwrap().status, 200);
    assert_eq!(instance.last().header("dujiang-epoch"), Some("2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn abandons_frozen_home_after_failover() {
    let gate = Arc::new(Semaphore::new(0));
    let frozen = Instance::start_as_gateway(move |_, _| Action::Wait(gate.clone())).await;
    let instance = Instance::ok().await;
    let mut away = table(1, &[instance.address]);
    away.units[0].home = host("b");
    away.mesh.insert(host("b"), frozen.address);

    let fixture = Fixture::start_with(away.clone(), |options| {
        options.limits.first_byte_max = Duration::from_secs(3);
    })
    .await;
    let mut keyed = RawClient::connect(fixture.clients()).await;
    let mut unkeyed = RawClient::connect(fixture.clients()).await;
    keyed
        .send(post("/keyed", &customer(true), Some("k"), "x"))
        .await;
    unkeyed
        .send(post("/unkeyed", &customer(true), None, "x"))
        .await;
    wait_until("both are sent", || frozen.requests().len() == 2).await;

    let mut elected = away;
    elected.version = Revision(2);
    elected.units[0].home = host("a");
    elected.units[0].epoch = Epoch(2);
    fixture.publish(elected).await;
    assert_eq!(keyed.response(false).await.unwrap().status, 200);
    assert_eq!(
        unkeyed.response(false).await.unwrap().code(),
        Some(Code::OutcomeUnknown)
    );
    assert_eq!(
        instance
            .requests()
            .iter()
            .map(|received| received.line().to_owned())
            .collect::<Vec<_>>(),
        ["POST /keyed HTTP/1.1"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_in_flight_requests_per_unit() {
    let gate = Arc::new(Semaphore::new(0));
    let gate_handle = gate.clone();
    let instance = Instance::start(move |_, _| Action::Wait(gate.clone())).await;
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.threads = 1;
        options.limits.in_flight_per_unit_max = 2;
    })
    .await;
    let mut clients = Vec::new();

    for _ in 0..5 {
        let mut client = RawClient::connect(fixture.clients()).await;
        client.send(get("/x", &customer(true))).await;
        clients.push(client);
    }

    // Three are held. The other two may still be in the TLS handshake.
    fixture
        .metric_reaches("dujiang_gateway_held_requests", 3.0)
        .await;
    wait_until("two requests are in flight", || {
        instance.requests().len() == 2
    })
    .await;
    gate_handle.add_permits(5);

    for client in &mut clients {
        assert_eq!(client.response(false).await.unwrap().status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_no_connection_alive_before_its_own_restart() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;

    for (version, restarting, connection) in
        [(2, host("other"), None), (3, host("a"), Some("close"))]
    {
        let mut next = table(version, &[instance.address]);
        next.restarting = Some(restarting);
        fixture.publish(next).await;

        let response = client.request(&get("/x", "c1")).await;
        assert_eq!(
            (response.status, response.header("connection")),
            (200, connection)
        );
    }

    assert!(client.is_closed().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_drains_in_flight_requests() {
    let gate = Arc::new(Semaphore::new(0));
    let gate_handle = gate.clone();
    let instance = Instance::start(move |_, _| Action::Wait(gate.clone())).await;
    let mut fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut idle = RawClient::connect(fixture.clients()).await;
    idle.send(get("/warm", "c1")).await;
    gate_handle.add_permits(1);
    idle.response(false).await.unwrap();

    let mut client = RawClient::connect(fixture.clients()).await;
    client.send(post("/pay", "c1", None, "x")).await;
    wait_until("the request is in flight", || {
        instance.requests().len() == 2
    })
    .await;

    let gateway = fixture.gateway.take().unwrap();
    let stopping = tokio::task::spawn_blocking(move || gateway.stop());
    assert!(idle.is_closed().await);

    gate_handle.add_permits(1);
    let response = client.response(false).await.unwrap();
    assert_eq!(
        (response.status, response.header("connection")),
        (200, Some("close"))
    );

    stopping.await.unwrap();
}
