//! Failover readiness and the delivery of preflight checks to agents.

use dujiang_api::unit::readiness::{Aspect, Findings, PreflightStatus, Readiness};
use dujiang_assignment::{TaskState, WorkReport};
use dujiang_harness::fleet::{UNIT, dc, serving};
use dujiang_harness::server::TestServer;
use dujiang_harness::sse::Reader;
use reqwest::Method;
use serde_json::json;

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn preflight_check_round_trips() {
    let server = TestServer::paused().await;
    let mut fleet = serving(&server).await;
    fleet.tick(&server).await;
    let readiness: Readiness = serde_json::from_value(server.get("/v1/readiness").await).unwrap();
    assert_eq!(
        readiness
            .candidates
            .iter()
            .filter(|candidate| candidate.home)
            .count(),
        1
    );
    let b = readiness
        .candidates
        .iter()
        .find(|candidate| candidate.dc == dc("b"))
        .unwrap();
    let failed: Vec<Aspect> = b
        .checks
        .iter()
        .filter(|check| !check.passed)
        .map(|check| check.aspect)
        .collect();
    assert_eq!(
        failed,
        [Aspect::Capacity],
        "the fake agents report no host statistics: {b:?}"
    );

    let send = |dc: &str| json!({"unit": UNIT, "dc": dc, "test_promotion": false});
    let post = |body| {
        server
            .request(Method::POST, "/v1/preflight-checks")
            .json(&body)
            .send()
    };
    assert_eq!(post(send("elsewhere")).await.unwrap().status(), 404);
    let requested = post(send("b")).await.unwrap();
    assert_eq!(requested.status(), 201);
    let requested: PreflightStatus = requested.json().await.unwrap();
    assert_eq!(
        post(send("b")).await.unwrap().status(),
        409,
        "one at a time"
    );
    let path = format!("/v1/preflight-checks/{}", requested.id);
    assert_eq!(server.get(&path).await["progress"], "waiting for the agent");

    let watch = server.request(Method::GET, "/v1/agents/b/watch");
    let snapshot = Reader::open(watch).await.next().await.unwrap();
    assert_eq!(
        snapshot.data["tasks"][&requested.id],
        json!({"preflight": {"unit": UNIT, "test_promotion": false}})
    );

    let session = fleet.report_of(&dc("b")).session;
    let report = async |sequence, state: TaskState| {
        let report = WorkReport {
            session: session.clone(),
            sequence,
            tasks: [(requested.id.clone(), state.into())].into(),
            ..WorkReport::default()
        };
        let request = server
            .request(Method::POST, "/v1/agents/b/assignment/report")
            .json(&report);
        assert_eq!(request.send().await.unwrap().status(), 204);
    };

    report(1, TaskState::Running("looking".into())).await;
    assert_eq!(server.get(&path).await["progress"], "looking");
    assert_eq!(
        post(send("b")).await.unwrap().status(),
        409,
        "it is running"
    );

    let findings = Findings {
        certificates: Vec::new(),
        test_promotion: None,
    };
    report(3, TaskState::Succeeded(json!(findings))).await;
    report(2, TaskState::Running("reordered".into())).await;

    let actual: PreflightStatus = serde_json::from_value(server.get(&path).await).unwrap();
    assert_eq!(actual.findings, Some(findings));
    assert_eq!(post(send("b")).await.unwrap().status(), 201, "it has ended");
    assert_eq!(
        server
            .request(Method::GET, "/v1/preflight-checks/other")
            .send()
            .await
            .unwrap()
            .status(),
        404
    );
}
