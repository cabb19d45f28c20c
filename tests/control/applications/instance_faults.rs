//! Crash loops and refused writes, from an agent's report to the conditions, the status and the metric.

use dujiang_api::application::instances::FIRST_WORKER;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::protocol::report::InstanceReport;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use reqwest::Method;
use serde_json::json;

use crate::apiserver::deletion::web;

const APPLICATION: &str = "emei/web/prod/web";
const PATH: &str = "/v1/applications/web?scope=emei/web/prod";
const CAUSE: &str = "exited with status 1; last exception: ImportError: no tasks";

fn application(cache: &ResourceCache) -> &Application {
    cache.get::<ApplicationSpec>(&id(APPLICATION)).unwrap()
}

fn kinds(cache: &ResourceCache) -> Vec<&str> {
    let conditions = &application(cache).status.conditions;
    conditions
        .iter()
        .map(|condition| condition.kind.as_str())
        .collect()
}

async fn start() -> (TestServer, FakeHosts) {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    let environment = json!({"spec": {"zone": "internal"}});
    server
        .put("/v1/environments/prod?scope=emei/web", &environment)
        .await;
    let hosts = fake_hosts::start(&server).await;

    let mut resource = web("web.localhost");
    resource["spec"]["database"] = json!(false);
    resource["spec"]["singleton"] = json!(false);
    resource["spec"]["processes"] = json!({"beat": {"command": ["beat"]}});
    server.put(PATH, &resource).await;

    let is_updated = |cache: &ResourceCache| {
        let mut conditions = application(cache).status.conditions.iter();
        conditions.any(|condition| condition.reason.contains("runs in its data centers"))
    };
    hosts.until(&server, "updated", &is_updated).await;

    // The test writes all further reports itself.
    let names: Vec<_> = server.app().observed().agents.keys().cloned().collect();
    hosts.world.state().down.extend(names);
    (server, hosts)
}

/// Sends one host's last report again, with `change` applied to each worker.
async fn report(server: &TestServer, change: impl Fn(&mut InstanceReport)) {
    let (name, mut report) = {
        let observed = server.app().observed();
        let mut agents = observed.agents.iter();
        let (name, seen) = agents
            .find(|(_, seen)| !seen.report.instances.is_empty())
            .unwrap();
        (name.clone(), seen.report.clone())
    };

    // The server then ignores a report of the fake host that is still in flight.
    report.sequence += 1_000;
    for (instance, report) in &mut report.instances {
        let number = instance.rsplit('-').next().unwrap().parse::<u16>();
        if number.is_ok_and(|number| number >= FIRST_WORKER) {
            change(report);
        }
    }

    let identity = fake_hosts::identity(&server.app().unguarded_snapshot().hosts[&name], "agent");
    let request = server.request_as(
        &identity,
        Method::POST,
        &format!("/v1/agents/{name}/report"),
    );
    assert!(
        request
            .json(&report)
            .send()
            .await
            .unwrap()
            .status()
            .is_success()
    );
    server.advance(dujiang_harness::server::TIME_STEP).await;
    server.settle().await;
}

async fn is_alerting(server: &TestServer) -> bool {
    let metrics = server
        .request(Method::GET, "/metrics")
        .send()
        .await
        .unwrap();
    let metrics = metrics.error_for_status().unwrap().text().await.unwrap();
    metrics.contains("dujiang_control_application_crash_looping{")
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_are_conditions_while_they_last() {
    let (server, _hosts) = start().await;
    let cache = || server.app().unguarded_snapshot();

    // The worker is ready between its crashes.
    report(&server, |worker| {
        worker.crash_loop = Some(CAUSE.to_owned());
        worker.refused_writes = vec!["/data/uploads/".to_owned()];
    })
    .await;
    assert_eq!(kinds(&cache()), ["Updated", "Stable", "Writable"]);

    let conditions = application(&cache()).status.conditions.clone();
    let reason = &conditions[1].reason;
    assert!(
        reason.starts_with("the process beat of revision 1") && reason.ends_with(CAUSE),
        "{reason}"
    );
    assert!(
        conditions[2]
            .reason
            .contains("paths: { /data/uploads: volume }")
    );
    assert!(is_alerting(&server).await);

    let status = server.get("/v1/status").await;
    let view = &status["applications"][id(APPLICATION)];
    assert_eq!(
        (&view["state"], &view["detail"]),
        (&json!("reduced"), &json!(reason))
    );

    report(&server, |worker| {
        worker.crash_loop = Some("another message".to_owned());
    })
    .await;
    assert_eq!(application(&cache()).status.conditions, conditions);

    report(&server, |worker| {
        worker.crash_loop = None;
        worker.refused_writes.clear();
    })
    .await;
    assert_eq!(kinds(&cache()), ["Updated"]);
    assert!(!is_alerting(&server).await);
}
