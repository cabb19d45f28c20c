//! Evidence: every finished operation gets an immutable signed report in a hash chain.

use std::collections::BTreeMap;
use std::time::Instant;

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::Operation;
use dujiang_evidence::EvidenceList;
use dujiang_evidence::{Envelope, Kind, Layer, Outcome, PublicKey, Report, chain};
use dujiang_harness::fleet::{Fleet, UNIT, dc, operations, request_move, serving};
use dujiang_harness::server::{DEADLINE, TIME_STEP, TestServer};
use reqwest::Method;
use serde_json::{Value, json};

async fn list_reports(server: &TestServer) -> EvidenceList {
    serde_json::from_value(server.get("/v1/evidence").await).unwrap()
}

/// Ticks the fleet until there are `count` reports.
async fn until_written(fleet: &mut Fleet, server: &TestServer, count: usize) -> EvidenceList {
    until_listed(fleet, server, |list| list.items.len() >= count).await
}

async fn until_listed(
    fleet: &mut Fleet,
    server: &TestServer,
    condition: impl Fn(&EvidenceList) -> bool,
) -> EvidenceList {
    let started = Instant::now();
    loop {
        fleet.tick(server).await;
        let list = list_reports(server).await;
        if condition(&list) {
            return list;
        }
        assert!(started.elapsed() < DEADLINE, "no evidence: {list:?}");
        server.advance(TIME_STEP).await;
    }
}

pub(crate) async fn all(server: &TestServer, list: &EvidenceList) -> BTreeMap<String, Envelope> {
    let mut envelopes = BTreeMap::new();
    for line in &list.items {
        let envelope = server.get(&format!("/v1/evidence/{}", line.id)).await;
        envelopes.insert(line.id.clone(), serde_json::from_value(envelope).unwrap());
    }
    envelopes
}

/// A drill report with a forged requester, approver and predecessor.
pub(crate) fn drill(id: &str, kind: &str) -> Value {
    json!({"format": "dujiang-evidence/1", "id": id, "platform": "mine", "kind": kind, "subject": "loss of a",
        "outcome": "succeeded", "conclusion": "", "started_at": "2026-01-01T00:00:00Z",
        "ended_at": "2026-01-01T00:01:00Z", "created_at": "1999-01-01T00:00:00Z", "requested_by": "li",
        "approved_by": ["zhao"], "units": [], "versions": {},
        "previous": {"id": "made-up", "digest": "sha256:00"}})
}

async fn submit(server: &TestServer, body: &Value) -> (u16, Value) {
    let response = server
        .request(Method::POST, "/v1/evidence")
        .json(body)
        .send()
        .await
        .unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Submits a report and returns its signed content.
async fn submit_ok(server: &TestServer, body: &Value) -> Report {
    let (status, envelope) = submit(server, body).await;
    assert_eq!(status, 201, "{envelope}");
    serde_json::from_value::<Envelope>(envelope)
        .unwrap()
        .read_unverified()
        .unwrap()
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn move_and_failover_are_chained() {
    let server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    request_move(&server, "b").await;
    fleet
        .until(&server, "moved", |unit| unit.status.home == dc("b"))
        .await;
    fleet.until_served(&server).await;
    until_written(&mut fleet, &server, 1).await;
    fleet.alive.remove(&dc("b"));
    fleet
        .until(&server, "failed over", |unit| unit.status.home != dc("b"))
        .await;
    fleet.until_served(&server).await;
    let list = until_written(&mut fleet, &server, 2).await;

    let key = PublicKey::from_pem(&list.key).unwrap();
    assert_eq!(key.fingerprint(), list.fingerprint);
    let reports = chain::check(&all(&server, &list).await, &[key]).unwrap();
    let [moved, failed_over] = &reports[..] else {
        panic!("{reports:#?}")
    };
    assert_eq!(
        (moved.kind, moved.outcome, moved.requested_by.as_str()),
        (Kind::Move, Outcome::Succeeded, "tester")
    );
    assert_eq!(
        (failed_over.kind, failed_over.outcome),
        (Kind::Failover, Outcome::Succeeded)
    );
    assert_eq!(moved.platform, "test");
    // Every rule for a move and for a failover was evaluated.
    for (report, count) in [(moved, 7), (failed_over, 4)] {
        let allowed = report
            .rules
            .iter()
            .filter(|rule| rule.holds == Some(true))
            .count();
        assert_eq!(
            (allowed, report.rules.len()),
            (count, count),
            "{:#?}",
            report.rules
        );
    }
    let a = Some(dc("a"));
    let b = Some(dc("b"));
    assert_eq!((&moved.units[0].from, &moved.units[0].to), (&a, &b));
    assert_eq!(failed_over.units[0].from, b);
    let names: Vec<&str> = failed_over.units[0]
        .timeline
        .iter()
        .map(|moment| moment.name.as_str())
        .collect();
    for what in [
        "last report",
        "detected",
        "fenced",
        "decided",
        "promoted",
        "serving",
    ] {
        assert!(names.contains(&what), "{what} is missing in {names:?}");
    }
    // At least one lease passes between the home's last report and the promotion.
    assert!(
        failed_over.units[0].recovery_ms[&Layer::Data] >= 1_500.0,
        "{:?}",
        failed_over.units
    );
}

#[tokio::test]
async fn restart_in_place_is_not_counted_as_a_failover() {
    let server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    fleet.crash_primary(&server, &dc("a")).await;
    let unit = fleet.until_served(&server).await;
    assert_eq!((unit.status.home, unit.status.epoch.0), (dc("a"), 2));

    let [restart] = &operations(&server).await[..] else {
        panic!("one election leaves one operation")
    };
    assert_eq!(
        (restart.name(), restart.spec.kind.as_str()),
        ("election-unit-1-2", "restart-primary")
    );
    assert_eq!(restart.spec.requested_by, "controller");

    let list = until_written(&mut fleet, &server, 1).await;
    let envelopes = all(&server, &list).await;
    let report: Report = envelopes[restart.name()].read_unverified().unwrap();
    assert_eq!(
        (report.kind, report.outcome, report.subject.as_str()),
        (
            Kind::Operation,
            Outcome::Succeeded,
            "restart of the primary of unit-1 in a"
        )
    );

    // The crash remains visible.
    let timeline = &report.units[0].timeline;
    let detected = timeline.iter().find(|event| event.name == "detected");
    let cause = &detected.unwrap().detail;
    assert!(cause.contains("the primary in a has stopped"), "{cause}");
}

#[tokio::test]
async fn accepts_only_new_drill_reports() {
    let server = TestServer::paused().await;
    let report = submit_ok(&server, &drill("drill-1", "drill")).await;
    // The server overwrites the fields for which it is the authority.
    assert_eq!((report.platform.as_str(), report.previous), ("test", None));
    assert_eq!(
        (report.requested_by.as_str(), report.approved_by),
        ("tester", Vec::new())
    );
    assert!(report.created_at > report.ended_at);
    let mut unnamed = drill("drill-unnamed", "drill");
    unnamed.as_object_mut().unwrap().remove("requested_by");
    assert_eq!(submit_ok(&server, &unnamed).await.requested_by, "tester");

    assert_eq!(submit(&server, &drill("drill-1", "drill")).await.0, 409);
    assert_eq!(submit(&server, &drill("move-unit-1", "move")).await.0, 400);
    assert_eq!(
        submit(&server, &drill("election-unit-1-2", "drill"))
            .await
            .0,
        400
    );
    assert_eq!(submit(&server, &drill("drill-/../x", "drill")).await.0, 400);
    for (method, path) in [
        (Method::DELETE, "/v1/evidence/drill-1"),
        (Method::PUT, "/v1/evidence/drill-1"),
    ] {
        let response = server
            .request(method, path)
            .json(&drill("drill-1", "drill"))
            .send()
            .await
            .unwrap();
        assert!(response.status().is_client_error(), "{}", response.status());
    }
    assert_eq!(list_reports(&server).await.items.len(), 2);
    let missing = server
        .request(Method::GET, "/v1/evidence/drill-2")
        .send()
        .await
        .unwrap();
    assert_eq!(missing.status(), 404);
}

#[tokio::test]
async fn failed_drill_sets_metric() {
    let server = TestServer::paused().await;
    let failed_at = async || {
        let text = server
            .request(Method::GET, "/metrics")
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        let actual = text
            .lines()
            .find_map(|line| line.strip_prefix("dujiang_control_drill_failed_timestamp_seconds "));

        actual.unwrap().parse::<i64>().unwrap()
    };

    submit_ok(&server, &drill("drill-1", "drill")).await;
    assert_eq!(failed_at().await, 0);

    let mut failed = drill("drill-2", "drill");
    failed["outcome"] = json!("failed");
    assert_eq!(
        submit_ok(&server, &failed).await.created_at.as_second(),
        failed_at().await
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn drill_inherits_rules_and_approvals() {
    let server = TestServer::paused_with(TimingProfile::Fast).await;
    let mut fleet = serving(&server).await;
    // With two data centers lost, b needs a forced promotion.
    fleet.alive = [dc("b")].into();
    let spec = json!({"type": "force-promote", "params": {"unit": UNIT, "to": "b"}});
    let started = Instant::now();
    let promotion: Operation = loop {
        fleet.tick(&server).await;
        let request = server
            .request_as("operator/li", Method::POST, "/v1/operations")
            .json(&spec);
        let response = request.send().await.unwrap();
        if response.status() == 202 {
            break response.json().await.unwrap();
        }

        assert!(
            started.elapsed() < DEADLINE,
            "{}",
            response.text().await.unwrap()
        );

        server.advance(TIME_STEP).await;
    };
    fleet.tick(&server).await;
    let path = format!("/v1/operations/{}/approve", promotion.metadata.name);
    let approved = server
        .request_as("operator/wang", Method::POST, &path)
        .send()
        .await
        .unwrap();
    assert_eq!(approved.status(), 200, "{}", approved.text().await.unwrap());
    fleet
        .until(&server, "promoted", |unit| unit.status.home == dc("b"))
        .await;
    fleet.until_served(&server).await;
    let written = |list: &EvidenceList| {
        list.items
            .iter()
            .any(|line| line.id == promotion.metadata.name)
    };
    until_listed(&mut fleet, &server, written).await;

    let mut body = drill("drill-1", "drill");
    body["operations"] = json!([promotion.metadata.name]);
    let report = submit_ok(&server, &body).await;
    assert_eq!(report.approved_by, ["wang"]);
    let actual: BTreeMap<&str, Option<bool>> = report
        .rules
        .iter()
        .map(|rule| (rule.name.as_str(), rule.holds))
        .collect();
    let name = |rule: &str| format!("{}: {rule}", promotion.metadata.name);
    for (rule, holds) in [
        ("flapping", None),
        ("capacity", None),
        ("one-home", Some(true)),
        ("nothing-lost", Some(false)),
    ] {
        assert_eq!(
            actual.get(name(rule).as_str()),
            Some(&holds),
            "{rule}: {:#?}",
            report.rules
        );
    }
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn writes_missing_report_after_crash() {
    let mut server = TestServer::paused().await;
    let mut fleet = serving(&server).await;
    let name = request_move(&server, "c").await;
    fleet
        .until(&server, "moved", |unit| unit.status.home == dc("c"))
        .await;
    fleet.until_served(&server).await;
    server.kill();
    server.restart().await;

    let list = until_written(&mut fleet, &server, 1).await;
    assert_eq!(list.items[0].id, name);
}
