//! Failover readiness and the delivery of preflight checks to agents.

use dujiang_api::protocol::AgentReply;
use dujiang_api::readiness::{Aspect, Findings, PreflightStatus, Readiness};
use reqwest::Method;
use serde_json::json;

use crate::fleet::{UNIT, dc, serving};
use crate::server::TestServer;

#[tokio::test]
async fn preflight_check_round_trips() {
    let server = TestServer::with_platform().await;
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

    let report = |examined: Option<PreflightStatus>, fleet: &mut crate::fleet::Fleet| {
        let mut report = fleet.report_of(&dc("b"));
        report.preflight = examined;

        let sent = server
            .request(Method::POST, "/v1/agents/b/report")
            .json(&report)
            .send();
        async {
            sent.await
                .unwrap()
                .json::<AgentReply>()
                .await
                .unwrap()
                .preflight
        }
    };
    let delivered = report(None, &mut fleet).await.unwrap();
    assert_eq!(
        (&delivered.id, delivered.test_promotion),
        (&requested.id, false)
    );
    let running = PreflightStatus {
        progress: "looking".to_owned(),
        ..requested.clone()
    };
    assert_eq!(
        report(Some(running.clone()), &mut fleet).await,
        None,
        "the check has started"
    );
    assert_eq!(server.get(&path).await["progress"], "looking");
    let findings = Some(Findings {
        certificates: Vec::new(),
        test_promotion: None,
    });
    let finished = PreflightStatus {
        findings,
        ..running
    };
    assert_eq!(report(Some(finished.clone()), &mut fleet).await, None);
    let actual: PreflightStatus = serde_json::from_value(server.get(&path).await).unwrap();
    assert_eq!(actual, finished);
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
