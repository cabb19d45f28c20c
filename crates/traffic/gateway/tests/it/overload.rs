//! Tests of load shedding, and that a refused retry does not hide an attempt that may have been executed.

use std::sync::Arc;
use std::time::Duration;

use dujiang_api::protocol::report::RequestTotals;
use dujiang_types::Code;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::support::{
    Action, Fixture, Instance, RawClient, TIMEOUT, customer, get, post, table, wait_until,
};

/// Twice the lowest concurrency limit.
const CLIENTS: usize = 128;
const SERVICE_TIME: Duration = Duration::from_millis(10);

/// The counts of each unit in the gateway's latest report.
fn reported(fixture: &Fixture) -> Vec<RequestTotals> {
    let reports = fixture.control.reports();
    let latest = reports.last().into_iter();
    latest
        .flat_map(|report| report.requests.values().copied())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for timeouts"]
async fn sheds_only_the_unit_with_a_standing_queue() {
    let gate = Arc::new(Semaphore::new(0));
    let queue = Action::Wait(Arc::clone(&gate));
    let instance = Instance::start(move |request, _| {
        if request.line().starts_with("POST") {
            queue.clone()
        } else {
            Action::Ok("read")
        }
    })
    .await;
    let fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        options.threads = 1;
    })
    .await;

    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let mut client = RawClient::connect(fixture.clients()).await;
        clients.spawn(async move {
            let mut sent = 0;
            loop {
                let key = format!("k{number}-{sent}");
                let request = post("/pay", &customer(true), Some(&key), "x");
                let response = client.request(&request).await;
                if response.status != 200 {
                    return (client, key, response);
                }
                sent += 1;
            }
        });
    }
    tokio::spawn(async move {
        while !gate.is_closed() {
            tokio::time::sleep(SERVICE_TIME).await;
            gate.add_permits(1);
        }
    });

    let rejected = tokio::time::timeout(TIMEOUT, clients.join_next()).await;
    let (mut client, key, response) = rejected.unwrap().unwrap().unwrap();
    assert_eq!(
        (response.code(), response.header("retry-after")),
        (Some(Code::RateLimited), Some("1"))
    );
    assert_eq!(response.header("idempotency-outcome"), Some("unknown"));
    for received in instance.requests() {
        assert_ne!(received.header("idempotency-key"), Some(key.as_str()));
    }

    // The connection stays open, because a handshake costs more than many rejections.
    let other_unit = client.request(&get("/x", &customer(false))).await;
    assert_eq!(other_unit.status, 200);

    wait_until("one unit is reported as shedding", || {
        reported(&fixture)
            .iter()
            .filter(|unit| unit.shed > 0)
            .count()
            == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for a report"]
async fn reports_the_outcomes_of_writes_and_no_quota_as_overload() {
    let instance = Instance::start(|_, before| match before {
        1 => Action::Problem(Code::Internal),
        2 => Action::Problem(Code::RateLimited),
        _ => Action::Ok("done"),
    })
    .await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;

    let mut client = RawClient::connect(fixture.clients()).await;
    for key in ["k1", "k2", "k3"] {
        client.request(&post("/pay", "c1", Some(key), "x")).await;
    }
    client.request(&get("/x", "c1")).await;

    let totals = || reported(&fixture).into_iter().find(|unit| unit.total == 4);
    wait_until("the responses are reported", || totals().is_some()).await;
    let totals = totals().unwrap();
    assert_eq!(
        (totals.writes_succeeded, totals.writes_failed, totals.shed),
        (1, 1, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_retry_does_not_hide_an_unanswered_attempt() {
    for (refusal, expected) in [
        (Code::RateLimited, 200),
        (Code::TokenInvalid, 504),
        (Code::Forbidden, 504),
        (Code::Internal, 504),
    ] {
        let instance = Instance::start(move |_, before| match before {
            0 => Action::Close,
            1 => Action::Problem(refusal),
            _ => Action::Ok("replayed"),
        })
        .await;
        let fixture = Fixture::start(table(1, &[instance.address])).await;

        let mut client = RawClient::connect(fixture.clients()).await;
        let response = client.request(&post("/pay", "c1", Some("k"), "x")).await;
        assert_eq!(response.status, expected, "{refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_record_of_a_key_decides_its_outcome() {
    for (code, outcome) in [
        (Code::RateLimited, Some("unknown")),
        (Code::TokenInvalid, Some("unknown")),
        (Code::Internal, Some("unknown")),
        (Code::IdempotencyInProgress, Some("unknown")),
        (Code::IdempotencyDiscarded, None),
        (Code::QuotaExceeded, None),
    ] {
        let instance = Instance::start(move |_, _| Action::Problem(code)).await;
        let fixture = Fixture::start(table(1, &[instance.address])).await;

        let mut client = RawClient::connect(fixture.clients()).await;
        let response = client.request(&post("/pay", "c1", Some("k"), "x")).await;
        assert_eq!(response.header("idempotency-outcome"), outcome, "{code}");
    }
}
