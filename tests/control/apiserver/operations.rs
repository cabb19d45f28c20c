//! The generic endpoints of operations: dry runs, pauses, cancellation and resumption after a crash.

use dujiang_access::Action;
use dujiang_api::operation::{Operation, OperationSpec, OperationState, Params, Target};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_harness::fleet::{dc, drain_of, operation, operations, request_move, serving};
use dujiang_harness::server::{TestServer, problem};
use dujiang_store::Txn;
use dujiang_types::Code;
use dujiang_workflow::{Progress, Step};
use reqwest::Method;

async fn transition(server: &TestServer, name: &str, verb: &str) -> reqwest::Response {
    server
        .request(Method::POST, &format!("/v1/operations/{name}/{verb}"))
        .send()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn failover_preempts_irreversible_move() {
    let server = TestServer::paused().await;
    let mut fleet = serving(&server).await;
    fleet.in_flight = 1;
    let name = request_move(&server, "b").await;
    fleet
        .until(&server, "holding", |unit| unit.status.phase.holds())
        .await;
    for verb in ["pause", "cancel"] {
        assert_eq!(
            problem(transition(&server, &name, verb).await).await.code,
            Code::Rejected
        );
    }

    // A drain times out before a lease expires, so only a crash of the primary can interrupt it.
    fleet.crash_primary(&server, &dc("a")).await;
    fleet.alive.remove(&dc("a"));
    fleet
        .until(&server, "failed over", |unit| unit.status.home != dc("a"))
        .await;
    let status = operation(&server, &name).await.status;
    assert_eq!((status.state, status.step), (OperationState::Failed, None));
    assert!(
        status.events.last().unwrap().reason.contains("has stopped"),
        "{:?}",
        status.events
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_run_changes_nothing() {
    let server = TestServer::paused().await;
    let request = server
        .request(Method::POST, "/v1/operations?dry_run=true")
        .json(&drain_of("a"));
    assert_eq!(request.send().await.unwrap().status(), 201);
    assert!(operations(&server).await.is_empty());
    assert!(server.get("/v1/datacenters/a").await["status"]["drained"].is_null());
}

/// A workflow defined outside the server: writes a key, then waits until it is cancelled.
#[derive(serde::Serialize, serde::Deserialize, utoipa::ToSchema)]
pub(crate) struct Reserve {
    key: String,
}

impl Params for Reserve {
    const TYPE: &'static str = "reserve";

    fn target(&self) -> Target {
        Target::new("datacenters", "a")
    }
}

impl Workflow for Reserve {
    type Params = Self;
    type Step = bool;
    type State = ();

    const STEPS: &'static [Step<bool>] = &[Step::new(true, "write"), Step::new(false, "wait")];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);

    async fn admit(_: &mut Context, _: &Caller, _: &Self) -> ApiResult<Admission> {
        Ok(Admission::new("reserve a key"))
    }

    async fn run(
        ctx: &mut Context,
        params: &Self,
        writes: bool,
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        if !writes {
            return Ok(Progress::Waiting);
        }
        ctx.txn = Txn::new().put(&params.key, "{}");
        Ok(Progress::Done)
    }

    async fn undo(ctx: &mut Context, params: &Self, writes: bool, (): &()) -> ApiResult<()> {
        if writes {
            ctx.txn = Txn::new().delete(&params.key);
        }
        Ok(())
    }
}

async fn wait_for(server: &TestServer, path: &str, pointer: &str, expected: &str) {
    server
        .wait_for(path, |value| {
            value
                .pointer(pointer)
                .is_some_and(|value| value == expected)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn custom_workflow_has_full_lifecycle() {
    let mut server = TestServer::paused().await;
    server.extend = |extensions| extensions.workflows.register::<Reserve>();
    server.kill();
    server.restart().await;

    let spec = OperationSpec::new(&Reserve {
        key: "reserved".to_owned(),
    });
    let created: Operation = server
        .request(Method::POST, "/v1/operations")
        .json(&spec)
        .send()
        .await
        .unwrap()
        .json()
        .await
        .unwrap();

    let name = created.name();
    wait_for(
        &server,
        &format!("/v1/operations/{name}"),
        "/status/step/name",
        "wait",
    )
    .await;
    assert_eq!(transition(&server, name, "pause").await.status(), 200);

    server.kill();
    server.restart().await;
    assert!(
        server
            .app()
            .store()
            .get("reserved")
            .await
            .unwrap()
            .is_some()
    );

    for verb in ["resume", "cancel"] {
        assert_eq!(transition(&server, name, verb).await.status(), 200);
    }

    wait_for(&server, "/v1/evidence", "/items/0/subject", "reserve of a").await;
    assert_eq!(server.app().store().get("reserved").await.unwrap(), None);

    let events = operation(&server, name).await.status.events;
    assert!(events.iter().map(|event| &event.name).eq([
        "requested",
        "paused",
        "resumed",
        "cancelling",
        "cancelled"
    ]));
}
