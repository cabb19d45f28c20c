//! Recovery drills on fake hosts: which drills pass, who may run a drill, and what a result permits.

use async_trait::async_trait;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_control_core::cache::{ResourceCache, TASKS_PREFIX};
use dujiang_evidence::{Envelope, Outcome};
use dujiang_harness::browser::signed_in;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud, send};
use dujiang_release::release::{Release, ReleaseSpec};
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::delivery::releases::{package_of, upload};
use crate::workflows::faults::{Case, cases};

const PIPELINE_PATH: &str = "/v1/pipelines/web?scope=emei/web";
const APPLICATION: &str = "emei/web/dev/web";
const RELEASE: &str = "emei/web/web-1";

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    recovery_drill => "recovery-drill",
}

/// A pipeline with the stages `dev` and `prod`, whose first release runs in `dev` and has not been drilled.
struct Fixture {
    hosts: FakeHosts,
    server: TestServer,
}

fn commands(load: &str, check: &str) -> Value {
    json!({"load": load, "check": check})
}

fn pipeline(dev_drill: &Value, prod_drill: &Value) -> Value {
    let stage = |name: &str, drill: &Value| json!({"name": name, "application": "web", "environment": name, "recovery_drill": drill});
    json!({"spec": {"stages": [stage("dev", dev_drill), stage("prod", prod_drill)], "allow_uploads": true, "allow_unisolated": true}})
}

fn promotion(stage: &str) -> Value {
    json!({"release": id(RELEASE), "stage": stage})
}

fn manual_drill(load: &str, check: &str) -> Value {
    json!({"application": id(APPLICATION), "commands": commands(load, check)})
}

fn release(cache: &ResourceCache) -> &Release {
    cache.get::<ReleaseSpec>(&id(RELEASE)).unwrap()
}

async fn setup(_: &str) -> Fixture {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    server
        .put(
            "/v1/environments/prod?scope=emei/web",
            &json!({"spec": {"zone": "internal"}}),
        )
        .await;
    server
        .put(PIPELINE_PATH, &pipeline(&Value::Null, &Value::Null))
        .await;

    let project = json!({"name": "web", "command": ["web"], "singleton": false, "cpu_millis": 10, "memory_mib": 16});
    let response = upload(&server, &id("emei/web/web"), package_of(&project, &[])).await;
    assert_eq!(response.status(), 201, "{}", response.text().await.unwrap());

    let hosts = fake_hosts::start(&server).await;
    hosts.run(&server, "rollout", promotion("dev")).await;
    Fixture { hosts, server }
}

impl Fixture {
    async fn require_drill(&self, check: &str) {
        let drill = commands("fake-load", check);
        self.server
            .put(PIPELINE_PATH, &pipeline(&drill, &Value::Null))
            .await;
    }

    async fn request(&self, query: &str, kind: &str, params: Value) -> Response {
        let request = self
            .server
            .request(Method::POST, &format!("/v1/operations{query}"));
        request
            .json(&json!({"type": kind, "params": params}))
            .send()
            .await
            .unwrap()
    }

    /// Starts an operation, and returns its name.
    async fn start(&self, kind: &str, params: Value) -> String {
        let response = self.request("", kind, params).await;
        assert!(
            response.status().is_success(),
            "{}",
            response.text().await.unwrap()
        );

        response.json::<Operation>().await.unwrap().metadata.name
    }

    async fn until_step(&self, name: &str, step: &str) {
        let is_reached = |cache: &ResourceCache| {
            let status = &cache.get::<OperationSpec>(name).unwrap().status;
            status
                .step
                .as_ref()
                .is_some_and(|current| current.name == step)
        };
        self.hosts.until(&self.server, step, &is_reached).await;
    }

    /// Waits until all operations have finished and no host has a task, so that no outage remains.
    async fn finish(&self, name: &str) -> Operation {
        let is_idle = |cache: &ResourceCache| {
            cache.operations.is_empty() && cache.records(TASKS_PREFIX).count() == 0
        };
        self.hosts.until(&self.server, "idle", &is_idle).await;

        self.server
            .app()
            .require::<OperationSpec>(name)
            .await
            .unwrap()
    }

    async fn until_attached(&self, name: &str) {
        let is_attached = |cache: &ResourceCache| {
            release(cache)
                .status
                .drills
                .get("dev")
                .is_some_and(|record| record.report == name)
        };
        self.hosts
            .until(&self.server, "attached", &is_attached)
            .await;
    }

    /// Asserts that a drill fails for `cause`, and that the release records the failure.
    async fn expect_failure(&self, name: &str, cause: &str) {
        let status = self.finish(name).await.status;
        assert_eq!(status.state, OperationState::Failed, "{status:?}");
        assert!(
            status.events.last().unwrap().reason.contains(cause),
            "{status:?}"
        );

        self.until_attached(name).await;
        assert!(
            !release(&self.server.app().unguarded_snapshot())
                .status
                .drills["dev"]
                .passed
        );
    }

    async fn may_enter_production(&self) -> bool {
        let response = self
            .request("?dry_run=true", "rollout", promotion("prod"))
            .await;
        if response.status().is_success() {
            return true;
        }

        let refusal = problem(response).await;
        assert!(refusal.detail.contains("recovery drill"), "{refusal}");
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_stages_own_drill_opens_the_gate() {
    let fixture = Box::pin(setup("")).await;
    let Fixture { hosts, server } = &fixture;

    let lenient = hosts
        .run(server, "recovery-drill", manual_drill("fake-load", "true"))
        .await;
    fixture.until_attached(lenient.name()).await;
    fixture.require_drill("./check").await;
    assert!(!fixture.may_enter_production().await);

    let replaced = fixture
        .request("", "recovery-drill", manual_drill("fake-load", "true"))
        .await;
    assert!(
        problem(replaced)
            .await
            .detail
            .contains("stage defines the drill")
    );

    hosts.run(server, "rollout", promotion("dev")).await;
    assert!(fixture.may_enter_production().await);

    let drilled = release(&server.app().unguarded_snapshot()).clone();
    let signed = server
        .get(&format!(
            "/v1/evidence/{}",
            drilled.status.drills["dev"].report
        ))
        .await;
    let report = serde_json::from_value::<Envelope>(signed)
        .unwrap()
        .read_unverified()
        .unwrap();
    assert_eq!(report.outcome, Outcome::Succeeded);
    assert!(
        report.rules[0].detail.ends_with(&drilled.spec.digest),
        "{report:?}"
    );

    fixture.require_drill("fake-failure").await;
    let rollout = fixture.start("rollout", promotion("dev")).await;
    assert_eq!(
        fixture.finish(&rollout).await.status.state,
        OperationState::Failed
    );
    assert!(!fixture.may_enter_production().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn fails_without_the_fault_the_load_or_the_release() {
    let fixture = Box::pin(setup("")).await;
    let world = &fixture.hosts.world;

    world.state().ignoring_outages.insert("a".parse().unwrap());
    let name = fixture
        .start("recovery-drill", manual_drill("fake-load", "true"))
        .await;
    fixture.expect_failure(&name, "was not killed").await;
    world.state().ignoring_outages.clear();

    let name = fixture
        .start("recovery-drill", manual_drill("true", "true"))
        .await;
    fixture
        .expect_failure(&name, "must run until the drill stops it")
        .await;

    let name = fixture
        .start("recovery-drill", manual_drill("fake-stalled-load", "true"))
        .await;
    fixture.until_step(&name, "sustain").await;
    fixture
        .start("restart", json!({"application": id(APPLICATION)}))
        .await;
    fixture
        .expect_failure(&name, "restarted during the drill")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for the time limit of a step"]
async fn fails_if_writes_do_not_resume_or_the_outage_ends_early() {
    let mut fixture = Box::pin(setup("")).await;
    let stalled = manual_drill("fake-stalled-load", "true");

    let name = fixture.start("recovery-drill", stalled.clone()).await;
    fixture
        .expect_failure(&name, "new acknowledged writes")
        .await;

    let name = fixture.start("recovery-drill", stalled).await;
    fixture.until_step(&name, "resume").await;
    fixture.hosts.restart(&fixture.server).await;
    fixture.expect_failure(&name, "the agent restarted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_starts_and_cancels_a_drill_but_cannot_write_its_result() {
    let mut fixture = Box::pin(setup("")).await;
    fixture.require_drill("true").await;
    let console = fixture.server.open_console().await;
    let member = signed_in(&fixture.server, console, "li", &["member@emei"]).await;
    let stranger = signed_in(&fixture.server, console, "wu", &["member@emeishan"]).await;

    let start = "/v1/operations?scope=emei/web/dev";
    let request = json!({"type": "recovery-drill", "params": {"application": "web"}});
    assert!(matches!(
        send(&stranger, Method::POST, start, &request).await.0,
        403 | 404
    ));
    let (_, body) = send(&member, Method::POST, start, &request).await;
    let name = serde_json::from_str::<Operation>(&body)
        .expect(&body)
        .metadata
        .name;
    fixture.until_step(&name, "sustain").await;

    let succeeded = json!({"state": "succeeded", "events": []});
    let stored = json!(release(&fixture.server.app().unguarded_snapshot()));
    for (path, forgery) in [
        (format!("/v1/operations/{name}/status"), succeeded),
        (format!("/v1/releases/{}", id(RELEASE)), stored),
    ] {
        assert_eq!(
            send(&member, Method::PUT, &path, &forgery).await.0,
            403,
            "{path}"
        );
    }

    let cancel = format!("/v1/applications/web/operations/{name}/cancel?scope=emei/web/dev");
    assert!(matches!(
        send(&stranger, Method::POST, &cancel, &json!({})).await.0,
        403 | 404
    ));
    assert_eq!(
        send(&member, Method::POST, &cancel, &json!({})).await.0,
        200
    );
    assert_eq!(
        fixture.finish(&name).await.status.state,
        OperationState::Cancelled
    );
    assert!(!fixture.may_enter_production().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn is_refused_outside_dev_test() {
    let fixture = Box::pin(setup("")).await;
    let drill = commands("fake-load", "true");

    let stage = fixture
        .server
        .try_put(PIPELINE_PATH, &pipeline(&Value::Null, &drill))
        .await;
    let manual = fixture
        .request(
            "",
            "recovery-drill",
            json!({"application": "shop", "commands": drill}),
        )
        .await;
    for response in [stage, manual] {
        let refusal = problem(response).await;
        assert!(refusal.detail.contains("dev/test zone"), "{refusal}");
    }
}

#[async_trait(?Send)]
impl Case for Fixture {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        manual_drill("fake-load", "true")
    }

    async fn tick(&mut self) {
        self.hosts.tick(&self.server).await;
    }

    /// The report that the release has as its proof. A report is attached a few seconds after its drill.
    async fn effect(&self) -> Option<Value> {
        let cache = self.server.app().unguarded_snapshot();
        let passed = cache.list::<OperationSpec>().find(|operation| {
            operation.spec.kind == "recovery-drill"
                && operation.status.state == OperationState::Succeeded
        });
        if let Some(drill) = passed {
            self.until_attached(drill.name()).await;
        }

        let cache = self.server.app().unguarded_snapshot();
        let record = release(&cache).status.drills.get("dev")?;
        record.passed.then(|| json!(record.report))
    }

    async fn verify(&mut self, operation: &Operation) {
        self.finish(operation.name()).await;
    }
}
