//! The unit controller over HTTP, with fake agents and gateways and server crashes.

use std::time::{Duration, Instant};

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::{Failover, Operation, OperationState};
use dujiang_api::protocol::AgentReply;
use dujiang_api::status::Status;
use dujiang_api::unit::Phase;
use dujiang_harness::fleet::{Fleet, UNIT, dc, operation, operations, request_move, serving};
use dujiang_harness::server::{DEADLINE, TIME_STEP, TestServer, client_as, problem};
use dujiang_service::lease_thread;
use dujiang_types::{Code, Epoch, UnitId};
use dujiang_unit::Timing;
use reqwest::Method;
use serde_json::json;

fn names(operation: &Operation) -> Vec<&str> {
    operation
        .status
        .events
        .iter()
        .map(|step| step.name.as_str())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn unit_initializes_serves_and_moves() {
    let server = TestServer::paused().await;
    let mut fleet = serving(&server).await;
    assert_eq!(
        fleet.leases.get(&dc("a")),
        Some(&Epoch(1)),
        "the primary holds a lease"
    );
    assert_eq!(fleet.leases.len(), 1, "only the primary holds a lease");

    let name = request_move(&server, "b").await;
    let unit = fleet
        .until(&server, "moved", |unit| {
            unit.status.home == dc("b") && unit.status.phase == Phase::Serving
        })
        .await;
    assert_eq!(unit.status.epoch, Epoch(2));
    assert_eq!(unit.status.operation, None);
    let done = operation(&server, &name).await;
    assert_eq!(done.status.state, OperationState::Succeeded);
    assert_eq!(
        names(&done),
        [
            "requested",
            "holding for b",
            "sealing for b",
            "promoting (from a)",
            "serving"
        ]
    );
    assert_eq!(done.spec.requested_by, "tester");
    assert!(
        done.status
            .events
            .iter()
            .all(|step| !step.reason.is_empty())
    );

    let table = server.get("/v1/routing").await;
    assert_eq!(
        (
            table["units"][0]["home"].as_str(),
            table["units"][0]["mode"].as_str()
        ),
        (Some("b"), Some("forward"))
    );
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn move_aborts_if_requests_do_not_drain() {
    let server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    fleet.in_flight = 3;
    let name = request_move(&server, "c").await;
    let holding =
        |unit: &dujiang_api::unit::Unit| matches!(unit.status.phase, Phase::Holding { .. });
    fleet.until(&server, "holding", holding).await;

    let status: Status = serde_json::from_value(server.get("/v1/status").await).unwrap();
    assert_eq!(status.operations.len(), 1);
    let unit = fleet
        .until(&server, "aborted", |unit| {
            unit.status.phase == Phase::Serving
        })
        .await;
    assert_eq!(
        (unit.status.home, unit.status.epoch, unit.status.operation),
        (dc("a"), Epoch(1), None)
    );
    let operation = operation(&server, &name).await;
    assert_eq!(operation.status.state, OperationState::Failed);
    assert!(
        operation
            .status
            .events
            .last()
            .unwrap()
            .reason
            .contains("in flight"),
        "{operation:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_waits_for_lease_expiry() {
    let server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    fleet.alive.remove(&dc("a"));

    let leased_at = fleet.leased_at.unwrap();
    let unit = fleet
        .until(&server, "failed over", |unit| unit.status.home != dc("a"))
        .await;

    // This lower bound is a safety property: no promotion happens during the lease.
    assert!(
        server.clock.since(leased_at) > Duration::from_millis(Timing::FAST.lease_ms),
        "{:?}",
        server.clock.since(leased_at)
    );
    assert_eq!(unit.status.epoch, Epoch(2));

    let unit = fleet.until_served(&server).await;
    assert!(fleet.leases.contains_key(&unit.status.home));

    let failovers = operations(&server).await;
    assert_eq!(failovers.len(), 1);
    assert!(matches!(failovers[0].spec.parse(), Some(Failover { from, .. }) if from == dc("a")));
    assert_eq!(failovers[0].status.state, OperationState::Succeeded);
    assert_eq!(failovers[0].spec.requested_by, "controller");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn election_starts_within_100_ms_of_lease_expiry_without_an_event() {
    const STEP: Duration = Duration::from_millis(10);

    let server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    fleet.alive.remove(&dc("a"));

    for elapsed_ms in (10..=Timing::FAST.lease_ms).step_by(10) {
        server.advance(STEP).await;
        // The standbys' last report is still fresh when the lease expires.
        if elapsed_ms == 1_470 {
            fleet.tick(&server).await;
        }
    }

    let epoch = || {
        server.app().unguarded_snapshot().units[&UnitId::new(UNIT).unwrap()]
            .status
            .epoch
    };
    assert_eq!(epoch(), Epoch(1));
    server.advance(10 * STEP).await;
    assert_eq!(epoch(), Epoch(2));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn stopped_primary_fails_over_immediately() {
    let server = TestServer::paused().await;
    let mut fleet = serving(&server).await;

    // The agent reports a stopped primary and then disappears.
    let body = json!({"dc": "a", "session": "session-1", "sequence": 1_000_000, "instances": {}, "renew": {},
        "units": {UNIT: {"revision": server.get(&format!("/v1/units/{UNIT}")).await["metadata"]["revision"],
            "data": {"name": "present", "primary_epoch": 1}, "state": {"name": "stopped", "sealed": null},
            "position": null, "replayed": null, "promised_ms": 0, "note": "killed"}}});
    let response = server
        .request(Method::POST, "/v1/agents/a/report")
        .json(&body)
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), 200);

    fleet.alive.remove(&dc("a"));
    let unit = fleet
        .until(&server, "failed over", |unit| unit.status.home != dc("a"))
        .await;
    assert_eq!(unit.status.epoch, Epoch(2));

    let failover = &operations(&server).await[0];
    assert!(
        failover.status.events[0]
            .reason
            .contains("stopped (killed)"),
        "{failover:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn forced_promotion_needs_approval() {
    let server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    // The requester comes from the certificate, not from the body.
    let send = async |to: &str, by: &str| {
        let params = json!({"unit": UNIT, "to": to});
        let spec = json!({"type": "force-promote", "params": params, "requested_by": "mallory"});
        let request = server.request_as(&format!("operator/{by}"), Method::POST, "/v1/operations");
        request.json(&spec).send().await.unwrap()
    };
    let approve = async |name: &str, by: &str| {
        let path = format!("/v1/operations/{name}/approve");
        server
            .request_as(&format!("operator/{by}"), Method::POST, &path)
            .send()
            .await
            .unwrap()
    };
    let rejected = problem(send("b", "li").await).await;
    assert_eq!(rejected.code, Code::Rejected, "the home serves");
    assert!(
        rejected.detail.starts_with("one-home: a is reporting"),
        "{rejected}"
    );

    // With two data centers lost, b cannot prove that it has every commit.
    fleet.alive = [dc("b")].into();
    let started = Instant::now();
    let status: Status = loop {
        server.advance(TIME_STEP).await;
        fleet.tick(&server).await;
        let status: Status = serde_json::from_value(server.get("/v1/status").await).unwrap();
        if status.units[&UnitId::new(UNIT).unwrap()]
            .waiting
            .contains("cannot be proven")
        {
            break status;
        }

        assert!(started.elapsed() < DEADLINE, "{status:#?}");
    };
    let view = &status.units[&UnitId::new(UNIT).unwrap()];
    assert!(!view.rpo.automatic && !view.rpo.reason.is_empty());
    // The alerting metric agrees.
    let metrics = server
        .request(Method::GET, "/metrics")
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    let automatic = format!(
        "dujiang_control_unit_failover_automatic{{name=\"{}\"}} 0",
        view.unit.metadata.name
    );
    assert!(metrics.lines().any(|line| line == automatic), "{metrics}");
    assert!(!view.replicas[&dc("c")].reporting && view.replicas[&dc("b")].reporting);
    assert!(!status.agents[&dc("a")].reporting);

    let detail = problem(send("c", "li").await).await.detail;
    assert!(
        detail.starts_with("target-ready: c is unreachable"),
        "{detail}"
    );
    let requested = send("b", "li").await;
    assert_eq!(
        requested.status(),
        202,
        "{}",
        requested.text().await.unwrap()
    );
    let requested: Operation = requested.json().await.unwrap();
    let missing = requested
        .status
        .approval
        .as_ref()
        .unwrap()
        .data_loss
        .as_ref()
        .unwrap();
    assert_eq!(
        (requested.status.state, &missing.to),
        (OperationState::Awaiting, &dc("b"))
    );
    assert!(missing.reason.contains("may be missing"), "{missing:?}");
    fleet.tick(&server).await;
    assert_eq!(
        problem(send("b", "wang").await).await.code,
        Code::Rejected,
        "one request at a time"
    );
    let own = problem(approve(&requested.metadata.name, "li").await).await;
    assert!(own.detail.contains("another operator"), "{own}");
    let home = operations(&server).await;
    assert!(
        home.iter()
            .all(|operation| operation.status.state != OperationState::Running),
        "nothing has begun"
    );
    fleet.tick(&server).await;
    let approved = approve(&requested.metadata.name, "wang").await;
    assert_eq!(approved.status(), 200, "{}", approved.text().await.unwrap());
    assert_eq!(
        problem(approve(&requested.metadata.name, "zhao").await)
            .await
            .code,
        Code::Rejected,
        "it is approved already"
    );
    let unit = fleet
        .until(&server, "forced", |unit| unit.status.home == dc("b"))
        .await;
    assert_eq!(unit.status.forced, None, "the promotion clears the request");
    let operation = operations(&server)
        .await
        .into_iter()
        .find(|operation| operation.metadata.name == requested.metadata.name)
        .unwrap();
    assert_eq!(
        (
            operation.spec.requested_by.as_str(),
            operation.status.approval.unwrap().by.as_deref()
        ),
        ("li", Some("wang"))
    );
    let text = serde_json::to_string(&operation.status.events).unwrap();
    assert!(
        text.contains("approved by wang") && text.contains("without proof"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn rejected_move_names_the_rule() {
    let server = TestServer::paused().await;
    let mut fleet = serving(&server).await;
    let send = async |unit: &str, to: &str| {
        let body = json!({"type": "move", "params": {"unit": unit, "to": to}});
        problem(
            server
                .request(Method::POST, "/v1/operations")
                .json(&body)
                .send()
                .await
                .unwrap(),
        )
        .await
    };
    assert_eq!(send("unit-9", "b").await.code, Code::NotFound);
    let home = send(UNIT, "a").await;
    assert!(
        home.code == Code::Rejected && home.detail.contains("home is already"),
        "{home}"
    );
    assert!(send(UNIT, "z").await.detail.contains("no replica"));

    fleet.in_flight = 1;
    request_move(&server, "b").await;
    fleet
        .until(&server, "holding", |unit| {
            matches!(unit.status.phase, Phase::Holding { .. })
        })
        .await;

    let second = send(UNIT, "c").await;
    assert!(
        second.code == Code::Rejected && second.detail.contains("holding for b"),
        "{second}"
    );
    let failover = json!({"type": "failover", "params": {"unit": UNIT, "from": "a"}});
    let rejected = server
        .request(Method::POST, "/v1/operations")
        .json(&failover)
        .send()
        .await
        .unwrap();
    assert_eq!(problem(rejected).await.code, Code::Rejected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn idempotency_key_replays_operation() {
    let server = TestServer::paused().await;
    let mut fleet = serving(&server).await;
    let send = async |key: &str, to: &str| {
        let body = json!({"type": "move", "params": {"unit": UNIT, "to": to}});
        let request = server
            .request(Method::POST, "/v1/operations")
            .header("idempotency-key", key)
            .json(&body);
        request.send().await.unwrap()
    };

    let first: Operation = send("k-1", "b").await.json().await.unwrap();
    fleet
        .until(&server, "moved", |unit| {
            unit.status.home == dc("b") && unit.status.phase == Phase::Serving
        })
        .await;

    let again = send("k-1", "b").await;
    assert_eq!(again.status(), 201);
    assert_eq!(again.headers()["idempotency-replayed"], "true");
    assert_eq!(
        again.json::<Operation>().await.unwrap().metadata.name,
        first.metadata.name
    );
    assert_eq!(
        problem(send("k-1", "c").await).await.code,
        Code::IdempotencyKeyReused
    );
    assert_eq!(operations(&server).await.len(), 1);
}

/// Asserts that no event is duplicated and that the unit and the operation agree.
async fn assert_consistent(server: &TestServer, fleet: &mut Fleet, name: &str) {
    let unit = fleet.until_served(server).await;
    let operation = operation(server, name).await;
    let mut seen = names(&operation);
    assert_eq!(unit.status.operation, None);

    match operation.status.state {
        OperationState::Succeeded => {
            assert_eq!(
                seen,
                [
                    "requested",
                    "holding for b",
                    "sealing for b",
                    "promoting (from a)",
                    "serving"
                ]
            );
        }
        OperationState::Failed => assert_eq!(seen.last(), Some(&"failed"), "{operation:?}"),
        other => panic!("{other:?}: {operation:?}"),
    }

    seen.sort_unstable();
    let all = seen.len();
    seen.dedup();
    assert_eq!(seen.len(), all, "a step was recorded twice: {operation:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: a fault at every step"]
async fn move_resumes_after_crash_at_each_step() {
    let mut server = TestServer::paused().await;
    let mut fleet = serving(&server).await;
    let name = request_move(&server, "b").await;
    let started = Instant::now();
    let mut steps = 0;
    loop {
        server.advance(TIME_STEP).await;
        fleet.tick(&server).await;
        let now = operation(&server, &name).await;
        if now.status.events.len() > steps {
            steps = now.status.events.len();
            server.kill();
            server.restart().await;
        }

        if matches!(
            now.status.state,
            OperationState::Succeeded | OperationState::Failed
        ) {
            break;
        }

        assert!(started.elapsed() < DEADLINE, "{now:?}");
    }

    assert!(steps >= 2, "the move had begun when it was first killed");
    assert_consistent(&server, &mut fleet, &name).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn move_survives_periodic_crashes() {
    // Different crash periods hit different points of the move.
    for after in [1, 2, 3, 5, 8] {
        let mut server = TestServer::paused().await;
        let mut fleet = serving(&server).await;
        let name = request_move(&server, "b").await;
        let started = Instant::now();
        let mut ticks = 0;
        loop {
            server.advance(TIME_STEP).await;
            fleet.tick(&server).await;
            ticks += 1;
            if ticks % after == 0 && ticks < 12 * after {
                server.kill();
                server.restart().await;
            }

            let now = operation(&server, &name).await;
            if matches!(
                now.status.state,
                OperationState::Succeeded | OperationState::Failed
            ) {
                break;
            }

            assert!(
                started.elapsed() < DEADLINE,
                "killed every {after}: {now:?}"
            );
        }

        assert_consistent(&server, &mut fleet, &name).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn failover_resumes_after_crash() {
    let mut server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    fleet.alive.remove(&dc("a"));
    for phase in ["electing", "promoting"] {
        fleet
            .until(&server, phase, |unit| {
                unit.status.phase.to_string().starts_with(phase) || unit.status.epoch > Epoch(1)
            })
            .await;
        server.kill();
        server.restart().await;
    }

    let unit = fleet.until_served(&server).await;
    assert_ne!(unit.status.home, dc("a"));

    for operation in operations(&server).await {
        let mut seen = names(&operation);
        let all = seen.len();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), all, "{operation:?}");
        assert!(matches!(
            operation.status.state,
            OperationState::Succeeded | OperationState::Failed
        ));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn restart_waits_one_lease_before_electing() {
    let mut server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    server.kill();

    // The home fails during the outage, possibly just after a lease was granted.
    fleet.alive.remove(&dc("a"));

    let started = server.clock.instant();
    server.restart().await;
    fleet
        .until(&server, "electing", |unit| unit.status.epoch > Epoch(1))
        .await;
    assert!(
        server.clock.since(started) > Duration::from_millis(Timing::FAST.lease_ms),
        "{:?}",
        server.clock.since(started)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_of_many_leases_raises_no_epoch() {
    let lease = Duration::from_millis(Timing::FAST.lease_ms);
    let mut server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;

    server.kill();
    server.clock.advance(lease * 100);
    server.restart().await;

    // The standbys reach the new server first. The home has been silent for long, but only because nobody listened.
    fleet.leases.clear();
    fleet.alive.remove(&dc("a"));
    fleet.tick(&server).await;
    server.advance(TIME_STEP).await;
    fleet.alive.insert(dc("a"));

    let returned_at = server.clock.instant();
    let unit = fleet
        .until(&server, "two leases later", |_| {
            server.clock.since(returned_at) > lease * 2
        })
        .await;
    assert_eq!(unit.status.epoch, Epoch(1));
    assert_eq!(unit.status.phase, Phase::Serving);
    assert_eq!(fleet.leases.get(&dc("a")), Some(&Epoch(1)));
}

#[tokio::test]
async fn grants_lease_while_all_other_work_is_blocked() {
    let server = TestServer::paused().await;
    let report = serving(&server).await.report_of(&dc("a"));
    let request = client_as(&server.ca, "dc/a/agent")
        .post(server.url("/v1/agents/a/report"))
        .json(&report);

    let (sender, receiver) = std::sync::mpsc::channel();
    lease_thread::handle().spawn(async move {
        let reply: AgentReply = request.send().await.unwrap().json().await.unwrap();
        sender.send(reply).unwrap();
    });

    // Blocks the only thread of the server's controllers and other handlers.
    let reply = receiver.recv_timeout(DEADLINE).unwrap();
    assert_eq!(reply.leases[&UnitId::new(UNIT).unwrap()].ttl_ms, 10_000);
}
