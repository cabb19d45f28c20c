//! A release whose timers would run in several instances is refused by the spec that will take effect.

use dujiang_api::operation::{Operation, OperationState};
use dujiang_harness::fake_hosts::{self, client};
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_store::Txn;
use serde_json::{Value, json};

use crate::delivery::releases::{package_of, upload};

const PIPELINE: &str = "emei/web/web";
const LINE: &str = "add `processes: { beat: { singleton: true } }` to dujiang.yaml";

/// A package of the project with these further `fields`.
fn package(fields: &Value) -> Vec<u8> {
    let mut project =
        json!({"name": "web", "command": ["web"], "cpu_millis": 10, "memory_mib": 16});
    for (name, value) in fields.as_object().unwrap() {
        project[name] = value.clone();
    }
    package_of(&project, &[])
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduler_is_refused_only_in_several_instances() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    let hosts = fake_hosts::start(&server).await;
    let stage = json!({"name": "dev", "application": "web", "environment": "dev", "steps": []});
    let spec = json!({"stages": [stage], "allow_uploads": true, "allow_unisolated": true});
    server
        .put("/v1/pipelines/web?scope=emei/web", &json!({"spec": spec}))
        .await;

    let beat = json!({"beat": {"command": "celery -A shop beat"}});
    let stated = package(&json!({"singleton": false, "processes": beat}));
    let refusal = problem(upload(&server, &id(PIPELINE), stated).await).await;
    assert!(refusal.detail.contains(LINE), "{refusal}");

    let releases = [
        json!({"processes": beat}),
        json!({"singleton": false}),
        json!({"processes": beat, "idempotent_timers": true}),
    ];
    for fields in &releases {
        assert_eq!(
            upload(&server, &id(PIPELINE), package(fields))
                .await
                .status(),
            201
        );
    }
    let params =
        |number: u32| json!({"release": id(&format!("{PIPELINE}-{number}")), "stage": "dev"});
    let run = async |kind: &str, number| {
        let operation = hosts.run(&server, kind, params(number)).await;
        assert_eq!(
            operation.status.state,
            OperationState::Succeeded,
            "{kind} {number}"
        );
    };

    // The first release omits `singleton`, so only the stored application decides whether its scheduler repeats.
    run("rollout", 1).await;
    run("rollout", 2).await;
    let request = json!({"type": "rollout", "params": params(1)});
    let refusal = client(&server, "operator/tester")
        .post::<Operation>("/v1/operations", &request)
        .await;
    let refusal = refusal.unwrap_err().to_string();
    assert!(
        refusal.contains(LINE) && refusal.contains("idempotent_timers: true"),
        "{refusal}"
    );

    run("rollback", 1).await;
    run("rollout", 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn upgrade_enforces_the_standards_about_timers() {
    const RENEWED: &str = "standards/spring-scheduled-once";
    const ADDED: &str = "standards/scheduler-once";
    let is_enforced = |standard: &Value| standard["spec"]["enforcement"] == "enforce";

    let mut server = TestServer::with_platform().await;
    let is_seeded = |standards: &Value| standards.to_string().contains("scheduler-once");
    server.wait_for("/v1/standards", is_seeded).await;

    // Version 0.2 has only the first standard, as advice.
    let mut standard = server.get(&format!("/v1/{RENEWED}")).await;
    standard["spec"]["version"] = json!(1);
    standard["spec"]["level"] = json!("may");
    standard["spec"]["enforcement"] = json!("warn");
    let earlier = Txn::new()
        .put(RENEWED, standard.to_string())
        .put("standards-seeded", r#"["spring-scheduled-once"]"#)
        .delete(ADDED);
    server.kill();
    let outcome = server.open_store().await.transact(earlier).await.unwrap();
    assert!(outcome.committed().is_some());
    server.restart().await;

    let renewed = server
        .wait_for(&format!("/v1/{RENEWED}"), is_enforced)
        .await;
    assert_eq!(renewed["spec"]["level"], "must");
    assert!(is_enforced(&server.get(&format!("/v1/{ADDED}")).await));
}
