//! The workflow engine in the server: fault injection into every registered workflow, and the generic endpoints.

use dujiang_access::Action;
use dujiang_api::operation::{
    Operation, OperationSpec, OperationState, Params, Target, WorkflowInfo,
};
use dujiang_api::report::ReplicaState;
use dujiang_api::unit::{LastFailover, UnitSpec};
use dujiang_api::{Code, Epoch, HostId};
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::{Admission, Context, Execution, ServerDriver, Workflow};
use dujiang_iaas::kinds::EnvironmentSpec;
use dujiang_store::Txn;
use dujiang_workflow::testing::check_every_step;
use dujiang_workflow::{Driver, Progress, Step};
use jiff::Timestamp;
use reqwest::Method;
use serde_json::{Value, json};

use crate::fleet::{Fleet, UNIT, dc, drain_of, operation, operations, request_move, serving};
use crate::server::{TestServer, data_center, host, problem};
use crate::tenants::make_cloud;

/// The workflows whose steps act on Incus, which `incus.rs` tests.
const ENGINE_WORKFLOWS: [&str; 3] = ["restore-snapshot", "drain-member", "undrain-member"];
/// These need real agents and databases. The whole-platform tests run them, but do not fail each step.
const DATABASE_WORKFLOWS: [&str; 15] = [
    "grant-write-access",
    "finalize-upgrade",
    "migrate",
    "roll-back-upgrade",
    "rotate-credentials",
    "split-unit",
    "upgrade-database",
    "activate-copy",
    "backup",
    "cancel-session",
    "delete-copy",
    "fleet",
    "restore",
    "update-database",
    "verify-backup",
];
/// These need instances and gateways. `tests/e2e/runtime/delivery.py` runs them.
const DELIVERY_WORKFLOWS: [&str; 5] = [
    "pipeline-run",
    "rollout",
    "emergency-rollout",
    "rollback",
    "lift-hold",
];
/// These need a legacy system. The end-to-end suite `Waves` kills the control plane at each of their steps.
const WAVE_WORKFLOWS: [&str; 2] = ["migrate-wave", "fall-back"];
const UNIT_KEY: &str = "units/unit-1";

/// The server's driver, operated by the test, with a fleet that reports while a step waits.
struct Case {
    driver: ServerDriver,
    server: TestServer,
    fleet: Fleet,
    /// Store key and JSON pointer of the value that the workflow changes.
    effect: (&'static str, &'static str),
    before: Option<Value>,
}

impl Case {
    /// Establishes a workflow's preconditions and returns an approved operation.
    async fn new(kind: &str) -> (Self, Operation) {
        let server = match kind {
            "failover" | "force-promote" | "suspend-sync" => TestServer::with_fast_platform().await,
            _ => TestServer::with_platform().await,
        };
        let mut fleet = serving(&server).await;
        let app = server.app();
        let now = Timestamp::now();
        let home = (UNIT_KEY, "/status/home");
        let (params, effect) = match kind {
            "move" => (json!({"unit": UNIT, "to": "b"}), home),
            "failover" => {
                fleet.alive.remove(&dc("a"));
                fleet
                    .until(&server, "electing", |unit| unit.status.epoch > Epoch(1))
                    .await;
                (json!({}), (UNIT_KEY, "/status/phase"))
            }
            "force-promote" => {
                fleet.alive = [dc("b")].into();
                let is_stale = |name| {
                    app.age_ms(app.observed().agents[&HostId::from(&dc(name))].at)
                        > app.timing().fresh_ms
                };
                fleet
                    .until(&server, "unreachable", |_| is_stale("a") && is_stale("c"))
                    .await;

                (json!({"unit": UNIT, "to": "b"}), home)
            }
            "suspend-sync" => {
                fleet.alive = [dc("a")].into();
                (json!({"unit": UNIT}), (UNIT_KEY, "/status/claims"))
            }
            "allow-failover" => {
                let mut unit = app.require::<UnitSpec>(UNIT).await.unwrap();
                unit.status.last_failover = Some(LastFailover {
                    at: now,
                    from: dc("c"),
                    consecutive: 1,
                });
                app.save(unit).await.unwrap();

                (json!({"unit": UNIT}), (UNIT_KEY, "/status/last_failover"))
            }
            "request-rebuild" => (
                json!({"unit": UNIT, "dc": "b"}),
                (UNIT_KEY, "/status/rebuild"),
            ),
            "drain" => (json!({"dc": "a"}), ("datacenters/a", "/status/drained")),
            "undrain" => {
                server
                    .request(Method::POST, "/v1/operations")
                    .json(&drain_of("a"))
                    .send()
                    .await
                    .unwrap();
                (json!({"dc": "a"}), ("datacenters/a", "/status/drained"))
            }
            "cordon-host" => (json!({"host": "a"}), ("hosts/a", "/status/phase")),
            // A rolled back drain leaves its host cordoned.
            "drain-host" | "uncordon-host" => {
                server
                    .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
                    .await;

                let cordon = json!({"type": "cordon-host", "params": {"host": "a2"}});
                server
                    .request(Method::POST, "/v1/operations")
                    .json(&cordon)
                    .send()
                    .await
                    .unwrap();

                (json!({"host": "a2"}), ("hosts/a2", "/status/phase"))
            }
            "delete" => {
                server.put("/v1/datacenters/d", &data_center(14)).await;
                (
                    json!({"kind": "datacenters", "object": "d"}),
                    ("datacenters/d", ""),
                )
            }
            "apply" => (
                json!({"kind": "datacenters", "object": "d", "document": data_center(14)}),
                ("datacenters/d", ""),
            ),
            "undelete" => {
                make_cloud(&server).await;
                server
                    .put(
                        "/v1/environments/emei-web-prod",
                        &json!({"spec": {"zone": "internal"}}),
                    )
                    .await;

                let system = json!({"spec": {"address": "127.0.0.1", "health_port": 1}});
                server
                    .put("/v1/externalsystems/emei-web-prod-host", &system)
                    .await;

                let mut environment = app
                    .require::<EnvironmentSpec>("emei-web-prod")
                    .await
                    .unwrap();
                environment.metadata.deleted_at = Some(now);
                app.save(environment).await.unwrap();
                (
                    json!({"kind": "environments", "object": "emei-web-prod"}),
                    ("environments/emei-web-prod", "/metadata/deleted_at"),
                )
            }
            "change-user" => {
                server
                    .put("/v1/users/li", &json!({"roles": ["member"]}))
                    .await;
                (
                    json!({"user": "li", "change": {"to": "delete"}}),
                    ("users/li", ""),
                )
            }
            "join" => {
                let token = json!({"id": "t-1", "host": "a", "created_by": "li", "created_at": now, "expires_at": now,
                    "pending_approval": "op-1"});
                app.commit(Txn::new().put("tokens/t-1", token.to_string()))
                    .await
                    .unwrap();
                (
                    json!({"host": "a", "token": "t-1"}),
                    ("tokens/t-1", "/pending_approval"),
                )
            }
            _ => panic!("add a test case for the workflow {kind}"),
        };

        let spec: OperationSpec =
            serde_json::from_value(json!({"type": kind, "params": params})).unwrap();
        let started = operations(&server)
            .await
            .into_iter()
            .find(|operation| operation.spec.kind == kind);
        let operation =
            started.unwrap_or_else(|| dujiang_workflow::request("op-1", spec, "test", None, now));
        let mut case = Self {
            driver: ServerDriver::new(app, kind).unwrap().0,
            server,
            fleet,
            effect,
            before: None,
        };

        case.before = case.observe().await;
        (case, operation)
    }

    async fn observe(&self) -> Option<Value> {
        let entry = self
            .server
            .app()
            .store()
            .get(self.effect.0)
            .await
            .unwrap()?;
        serde_json::from_slice::<Value>(&entry.value)
            .unwrap()
            .pointer(self.effect.1)
            .cloned()
    }
}

impl Driver for Case {
    type Step = usize;
    type Error = String;

    fn now(&self) -> Timestamp {
        self.driver.now()
    }

    async fn run(
        &mut self,
        step: &Step<usize>,
        current: &mut Operation,
    ) -> Result<Progress, String> {
        self.fleet.tick(&self.server).await;
        let progress = self.driver.run(step, current).await?;

        // The unit controller completes a cutover step.
        let stored = operation(&self.server, current.name()).await;
        if stored.status.state.is_finished() {
            *current = stored;
            return Ok(Progress::Done);
        }

        Ok(progress)
    }

    async fn undo(&mut self, step: &Step<usize>, operation: &mut Operation) -> Result<(), String> {
        self.driver.undo(step, operation).await
    }

    async fn save(&mut self, operation: &mut Operation) -> Result<(), String> {
        // The server's own runner skips an unregistered type.
        let kind = std::mem::replace(&mut operation.spec.kind, "test".to_owned());
        let result = self.driver.save(operation).await;
        operation.spec.kind = kind;
        result
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_step_survives_failure_and_repetition() {
    let server = TestServer::start().await;
    let workflows: Vec<WorkflowInfo> =
        serde_json::from_value(server.get("/v1/workflows").await).unwrap();
    assert!(
        workflows.len() >= 12
            && workflows
                .iter()
                .all(|workflow| workflow.schema["properties"].is_object())
    );

    let excluded = [
        &ENGINE_WORKFLOWS[..],
        &DATABASE_WORKFLOWS,
        &DELIVERY_WORKFLOWS,
        &WAVE_WORKFLOWS,
    ]
    .concat();

    for WorkflowInfo { kind, .. } in workflows
        .into_iter()
        .filter(|workflow| !excluded.contains(&&*workflow.kind))
    {
        let (_, steps) = ServerDriver::new(server.app(), &kind).unwrap();
        let verify = async |case: Case, operation: Operation| {
            let succeeded = operation.status.state == OperationState::Succeeded;
            assert_eq!(
                case.observe().await != case.before,
                succeeded,
                "{operation:?}"
            );

            let events = &operation.status.events;
            assert!(
                events.windows(2).all(|pair| pair[0].name != pair[1].name),
                "{events:?}"
            );
        };

        Box::pin(check_every_step(
            &steps,
            async || Case::new(&kind).await,
            verify,
        ))
        .await;
    }
}

async fn transition(server: &TestServer, name: &str, verb: &str) -> reqwest::Response {
    server
        .request(Method::POST, &format!("/v1/operations/{name}/{verb}"))
        .send()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_preempts_irreversible_move() {
    let server = TestServer::with_platform().await;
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
    let mut report = fleet.report_of(&dc("a"));
    for replica in report.units.values_mut() {
        replica.state = ReplicaState::Stopped { sealed: None };
    }
    server
        .request(Method::POST, "/v1/agents/a/report")
        .json(&report)
        .send()
        .await
        .unwrap();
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
    let server = TestServer::with_platform().await;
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
    ) -> ApiResult<Progress> {
        if !writes {
            return Ok(Progress::Waiting);
        }
        ctx.txn = Txn::new().put(&params.key, "{}");
        Ok(Progress::Done)
    }

    async fn undo(ctx: &mut Context, params: &Self, writes: bool) -> ApiResult<()> {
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
async fn custom_workflow_has_full_lifecycle() {
    let mut server = TestServer::with_platform().await;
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
