//! Drills and planned moves: requests, approval, progress and cancellation.

use dujiang_api::operation::{Operation, OperationState};
use dujiang_evidence::{Envelope, Report};
use dujiang_harness::browser::{Browser, signed_in};
use dujiang_harness::fleet::{UNIT, dc, operation, operations, serving};
use dujiang_harness::server::{TestServer, problem};
use dujiang_types::Code;
use reqwest::{Method, Response};
use serde_json::{Value, json};

fn outage_drill(dc: &str) -> Value {
    json!({"type": "drill", "params": {"kind": "datacenters", "object": dc, "seconds": 3, "rate": 20}})
}

async fn request(browser: &Browser, body: &Value) -> Response {
    browser
        .request(Method::POST, "/v1/operations")
        .json(body)
        .send()
        .await
        .unwrap()
}

/// Reports progress as the drill runner does.
async fn report_progress(server: &TestServer, name: &str, state: &str, step: &str) -> Response {
    let step =
        json!({"name": step, "at": "2026-01-01T00:00:00Z", "epoch": 0, "reason": "as planned"});
    let path = format!("/v1/operations/{name}/status");
    server
        .request(Method::PUT, &path)
        .json(&json!({"state": state, "events": [step]}))
        .send()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts a control plane"]
async fn drill_reports_progress_and_cancels() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["operator"]).await;
    for (invalid, reason) in [
        (
            json!({"kind": "datacenters", "object": "a", "seconds": 9_999}),
            "params.seconds",
        ),
        (
            json!({"kind": "datacenters", "object": "a", "rate": 0}),
            "params.rate",
        ),
        (
            json!({"kind": "datacenters", "object": "a", "moves": 1}),
            "params.moves",
        ),
        (
            json!({"kind": "applications", "object": "shop"}),
            "params.kind",
        ),
    ] {
        let body = json!({"type": "drill", "params": invalid});
        let rejected = problem(request(&li, &body).await).await;
        assert!(
            rejected.code == Code::RequestInvalid && rejected.detail.contains(reason),
            "{rejected}"
        );
    }
    let requested = request(&li, &outage_drill("a")).await;
    assert_eq!(requested.status(), 201, "no approval outside production");
    let drill: Operation = requested.json().await.unwrap();
    assert_eq!(
        (drill.status.state, drill.spec.requested_by.as_str()),
        (OperationState::Pending, "li")
    );
    let second = problem(request(&li, &outage_drill("b")).await).await;
    assert!(
        second.detail.contains(&drill.metadata.name),
        "one at a time: {second}"
    );

    let steps = format!("/v1/operations/{}/status", drill.metadata.name);
    let forged = li
        .request(Method::PUT, &steps)
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(
        problem(forged).await.code,
        Code::Forbidden,
        "progress needs an operator certificate"
    );
    assert_eq!(
        report_progress(&server, &drill.metadata.name, "running", "loading")
            .await
            .status(),
        200
    );
    assert_eq!(
        report_progress(&server, &drill.metadata.name, "pending", "loading")
            .await
            .status(),
        400
    );
    let stop = async |name: &str| {
        let path = format!("/v1/operations/{name}/cancel");
        li.request(Method::POST, &path).send().await.unwrap()
    };
    assert_eq!(stop(&drill.metadata.name).await.status(), 200);
    assert_eq!(
        stop(&drill.metadata.name).await.status(),
        200,
        "cancellation is idempotent"
    );
    assert_eq!(
        report_progress(&server, &drill.metadata.name, "failed", "failed")
            .await
            .status(),
        200
    );
    let ended = operation(&server, &drill.metadata.name).await;
    let names: Vec<&str> = ended
        .status
        .events
        .iter()
        .map(|step| step.name.as_str())
        .collect();
    assert_eq!(names, ["requested", "loading", "cancelling", "failed"]);
    assert_eq!(ended.status.state, OperationState::Cancelled);
    assert_eq!(
        problem(stop(&drill.metadata.name).await).await.code,
        Code::Rejected
    );
    assert_eq!(
        problem(report_progress(&server, &drill.metadata.name, "running", "loading").await)
            .await
            .code,
        Code::Rejected
    );

    // The report names the requester, not the runner that submits it.
    let report = json!({"format": "dujiang-evidence/1", "id": drill.metadata.name, "platform": "", "kind": "drill", "subject": "loss of a",
        "outcome": "failed", "conclusion": "", "started_at": "2026-01-01T00:00:00Z", "ended_at": "2026-01-01T00:01:00Z",
        "created_at": "2026-01-01T00:01:00Z", "requested_by": "root", "units": [], "versions": {}});
    let openapi_fuzz = li
        .request(Method::POST, "/v1/evidence")
        .json(&report)
        .send()
        .await
        .unwrap();
    assert_eq!(
        problem(openapi_fuzz).await.code,
        Code::Forbidden,
        "evidence needs an operator certificate"
    );
    let signed = server
        .request(Method::POST, "/v1/evidence")
        .json(&report)
        .send()
        .await
        .unwrap();
    let report: Report = signed
        .json::<Envelope>()
        .await
        .unwrap()
        .read_unverified()
        .unwrap();
    assert_eq!(report.requested_by, "li");

    let next: Operation = request(&li, &outage_drill("b")).await.json().await.unwrap();
    let cancelled: Operation = stop(&next.metadata.name).await.json().await.unwrap();
    assert_eq!(cancelled.status.state, OperationState::Cancelled);
    assert_eq!(
        problem(report_progress(&server, &next.metadata.name, "running", "loading").await)
            .await
            .code,
        Code::Rejected
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn move_needs_approval_if_configured() {
    let server = TestServer::with_platform().await;
    server
        .change_settings(|settings| settings.approve_moves = true)
        .await;
    let mut fleet = serving(&server).await;
    let body = json!({"type": "move", "params": {"unit": UNIT, "to": "b"}});
    let send = async || {
        server
            .request_as("operator/li", Method::POST, "/v1/operations")
            .json(&body)
            .send()
            .await
            .unwrap()
    };
    // A rejected request does not block the next one.
    let invalid: Operation = send().await.json().await.unwrap();
    let path = format!("/v1/operations/{}/reject", invalid.metadata.name);
    let rejected = server
        .request_as("operator/wang", Method::POST, &path)
        .send()
        .await
        .unwrap();
    assert_eq!(
        rejected.json::<Operation>().await.unwrap().status.state,
        OperationState::Rejected
    );
    fleet.tick(&server).await;
    let requested = send().await;
    assert_eq!(requested.status(), 202);
    let requested: Operation = requested.json().await.unwrap();
    assert_eq!(requested.status.state, OperationState::Awaiting);
    let again = problem(send().await).await;
    assert!(again.detail.contains(&requested.metadata.name), "{again}");
    let path = format!("/v1/operations/{}/approve", requested.metadata.name);
    let approve = async |caller: &str| {
        server
            .request_as(caller, Method::POST, &path)
            .json(&json!({}))
            .send()
            .await
            .unwrap()
    };
    assert_eq!(
        problem(approve("operator/li").await).await.code,
        Code::Rejected
    );
    assert_eq!(fleet.until_served(&server).await.status.home, dc("a"));
    assert_eq!(approve("operator/wang").await.status(), 200);
    fleet
        .until(&server, "moved", |unit| unit.status.home == dc("b"))
        .await;
    fleet.until_served(&server).await;
    let moved = operation(&server, &requested.metadata.name).await;
    assert_eq!(moved.status.approval.unwrap().by.as_deref(), Some("wang"));

    // The approval of a drill covers all its moves.
    let drill = json!({"type": "drill", "params": {"kind": "units", "object": UNIT, "moves": 1}});
    let drill = server
        .request_as("operator/li", Method::POST, "/v1/operations")
        .json(&drill)
        .send()
        .await
        .unwrap();
    assert_eq!(drill.status(), 202);
    let drill: Operation = drill.json().await.unwrap();
    let path = format!("/v1/operations/{}/approve", drill.metadata.name);
    let approved = server
        .request_as("operator/wang", Method::POST, &path)
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(
        approved.json::<Operation>().await.unwrap().status.state,
        OperationState::Pending
    );
    assert_eq!(
        report_progress(&server, &drill.metadata.name, "running", "loading")
            .await
            .status(),
        200
    );
    fleet.tick(&server).await;
    let back = json!({"type": "move", "params": {"unit": UNIT, "to": "a"}});
    let back = server
        .request(Method::POST, "/v1/operations")
        .json(&back)
        .send()
        .await
        .unwrap();
    assert_eq!(
        back.json::<Operation>().await.unwrap().status.state,
        OperationState::Pending
    );
    fleet
        .until(&server, "moved back", |unit| unit.status.home == dc("a"))
        .await;
    assert!(
        operations(&server)
            .await
            .iter()
            .all(|operation| operation.status.state != OperationState::Awaiting)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn production_drill_needs_approval() {
    let mut server = TestServer::with_platform().await;
    server
        .change_settings(|settings| settings.production = true)
        .await;

    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["operator@dc:a", "approver@dc:a"]).await;
    assert_eq!(
        problem(request(&li, &outage_drill("b")).await).await.code,
        Code::Forbidden
    );

    let requested = request(&li, &outage_drill("a")).await;
    assert_eq!(requested.status(), 202);

    let requested: Operation = requested.json().await.unwrap();
    assert_eq!(
        problem(report_progress(&server, &requested.metadata.name, "running", "loading").await)
            .await
            .code,
        Code::Rejected
    );

    let path = format!("/v1/operations/{}/approve", requested.metadata.name);
    let approve = async |caller: &str| {
        server
            .request_as(caller, Method::POST, &path)
            .json(&json!({}))
            .send()
            .await
            .unwrap()
    };
    assert_eq!(
        problem(approve("operator/li").await).await.code,
        Code::Rejected
    );

    let approved: Operation = approve("operator/wang").await.json().await.unwrap();
    assert_eq!(approved.status.state, OperationState::Pending);
    assert_eq!(
        problem(approve("operator/wang").await).await.code,
        Code::Rejected,
        "an approval is single-use"
    );

    let unknown = json!({"type": "drill", "params": {"kind": "units", "object": "x"}});
    let unknown = server
        .request(Method::POST, "/v1/operations")
        .json(&unknown)
        .send()
        .await
        .unwrap();
    assert_eq!(problem(unknown).await.code, Code::NotFound);
}
