//! The workflows of an application's processes, on fake hosts.

use std::time::Duration;

use async_trait::async_trait;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::command::RunScheduled;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_assignment::Work;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud};
use reqwest::Method;
use serde_json::{Value, json};

use crate::apiserver::deletion::{WEB, web};
use crate::workflows::faults::{Case, cases, stored};

const APPLICATION: &str = "emei/web/dev/web";

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    exec => "exec",
    #[ignore = "extended: a fault at every step"]
    restart => "restart",
    #[ignore = "extended: a fault at every step"]
    scheduled_run => "scheduled-run",
    #[ignore = "extended: a fault at every step"]
    session => "session",
}

struct ProcessCase {
    kind: String,
    hosts: FakeHosts,
    server: TestServer,
}

fn application(schedule: &str) -> Value {
    let mut application = web("web.localhost");
    application["spec"]["database"] = json!(false);
    application["spec"]["processes"] = json!({"worker": {"command": ["work"], "instances": 2},
        "report": {"command": ["report"], "schedule": schedule}});
    application
}

fn is_updated(cache: &ResourceCache) -> bool {
    let application = cache.get::<ApplicationSpec>(&id(APPLICATION)).unwrap();
    let mut conditions = application.status.conditions.iter();
    conditions.any(|condition| condition.reason.contains("runs in its data centers"))
}

async fn setup(kind: &str) -> ProcessCase {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    let hosts = fake_hosts::start(&server).await;
    server.put(WEB, &application("0 0 29 2 *")).await;
    hosts.until(&server, "updated", &is_updated).await;

    ProcessCase {
        kind: kind.to_owned(),
        hosts,
        server,
    }
}

impl ProcessCase {
    /// The number of commands that hosts have run since the last call.
    fn take_commands(&self) -> usize {
        let executed = std::mem::take(&mut self.hosts.world.state().executed);
        executed
            .iter()
            .filter(|(_, work)| matches!(work, Work::Command(_) | Work::Session(_)))
            .count()
    }
}

#[async_trait(?Send)]
impl Case for ProcessCase {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        let application = id(APPLICATION);
        match self.kind.as_str() {
            "exec" => json!({"application": application, "command": ["echo"]}),
            "restart" => json!({"application": application}),
            "session" => {
                json!({"application": application, "purpose": {"process": {"command": ["sh"]}}})
            }
            _ => json!({"application": application, "process": "report"}),
        }
    }

    async fn tick(&mut self) {
        self.hosts.tick(&self.server).await;
    }

    /// A command cannot be undone, so the effect that the test observes is the recorded success.
    async fn effect(&self) -> Option<Value> {
        if self.kind == "restart" {
            let key = format!("applications/{}", id(APPLICATION));
            return stored(&self.server, &key, "/status/retired_revision").await;
        }

        let cache = self.server.app().unguarded_snapshot();
        let succeeded = cache.list::<OperationSpec>().find(|operation| {
            operation.spec.kind == self.kind && operation.status.state == OperationState::Succeeded
        });
        succeeded?.status.result.clone()
    }

    async fn verify(&mut self, operation: &Operation) {
        assert!(self.take_commands() <= 1, "{operation:?}");
        self.hosts.until(&self.server, "updated", &is_updated).await;

        let cache = self.server.app().unguarded_snapshot();
        for application in cache.applications.values() {
            let status = &application.status;
            assert!(
                status
                    .revisions
                    .iter()
                    .all(|revision| revision.number > status.retired_revision)
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn refuses_a_literal_password() {
    let case = Box::pin(setup("exec")).await;
    let params = json!({"application": "web", "command": ["sh", "-c", "PGPASSWORD=Xyz psql"]});
    let body = json!({"type": "exec", "params": params});

    let path = "/v1/operations?scope=emei/web/dev";
    let request = case.server.request(Method::POST, path).json(&body);
    let refusal = problem(request.send().await.unwrap()).await;
    assert!(refusal.detail.contains("dujiang secret set"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn only_the_requester_reads_the_output() {
    let case = Box::pin(setup("exec")).await;
    let params = json!({"application": id(APPLICATION), "command": ["echo", "top", "secret"]});
    let operation = case.hosts.run(&case.server, "exec", params).await;
    assert!(
        !json!(operation.status.result)
            .to_string()
            .contains("top secret")
    );

    let path = format!(
        "/v1/applications/web/operations/{}/output?scope=emei/web/dev",
        operation.name()
    );
    let read = |caller: &str| case.server.request_as(caller, Method::GET, &path).send();
    let output: Value = read("operator/tester").await.unwrap().json().await.unwrap();
    assert_eq!(
        output,
        json!({"offset": 0, "text": "top secret", "exit_code": 0})
    );
    assert_eq!(read("operator/other").await.unwrap().status(), 403);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn each_tick_runs_once_and_old_runs_are_deleted() {
    let case = Box::pin(setup("scheduled-run")).await;
    let ProcessCase { hosts, server, .. } = &case;
    server.put(WEB, &application("*/2 * * * * *")).await;

    let mut runs = std::collections::BTreeMap::new();
    for _ in 0..30 {
        server.pass(Duration::from_millis(500)).await;
        hosts
            .until(server, "finished", &|cache| {
                cache.operations.values().next().is_none()
            })
            .await;

        let cache = server.app().unguarded_snapshot();
        let kept: Vec<_> = cache
            .list::<OperationSpec>()
            .filter(|operation| operation.spec.is::<RunScheduled>())
            .collect();
        assert!(kept.len() <= 4, "{kept:?}");
        for run in kept {
            let tick = run.metadata.created_at.unwrap().as_second() / 2;
            let earlier = runs.insert(tick, run.name().to_owned());
            assert!(earlier.is_none_or(|name| name == run.name()), "{run:?}");
        }
    }

    assert!(runs.len() > 4, "{runs:?}");
    assert!(case.take_commands() <= runs.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn only_the_requester_connects_and_only_while_the_session_lasts() {
    let case = Box::pin(setup("session")).await;
    let params =
        json!({"application": id(APPLICATION), "purpose": {"process": {"command": ["sh"]}}});
    let operation = case.hosts.run(&case.server, "session", params).await;

    let path = format!(
        "/v1/applications/web/operations/{}/connection?scope=emei/web/dev",
        operation.name()
    );
    for (caller, expected) in [
        ("operator/other", "only the user who requested"),
        ("operator/tester", "the session is not open"),
    ] {
        let request = case.server.request_as(caller, Method::GET, &path);
        let request = request
            .header("connection", "upgrade")
            .header("upgrade", "dujiang-session");
        let refusal = problem(request.send().await.unwrap()).await;
        assert!(refusal.detail.contains(expected), "{refusal}");
    }
}
