//! The jobs of a tenant in the console (`tenant-jobs.mjs` and `keyboard-jobs.mjs` in `console/browser`), on fake hosts and a
//! fake Incus.

use dujiang_harness::browser::{PASSWORD, signed_in};
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::fake_incus;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_iaas::billing::Month;
use dujiang_iaas::billing::metering::Interval;
use dujiang_iaas::kinds::Meter;
use dujiang_store::Txn;
use serde_json::json;

use crate::console::pages::run_script;
use crate::delivery::releases::{package_of, upload};

const PIPELINE: &str = "emei/web/loans";

#[tokio::test(flavor = "multi_thread")]
async fn tenant_does_ten_jobs_in_chinese() {
    Box::pin(run_jobs("tenant-jobs", "light")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: repeats the tenant's jobs in two more views"]
async fn tenant_jobs_work_in_dark_and_on_phone() {
    for script in ["tenant-jobs", "keyboard-jobs"] {
        Box::pin(run_jobs(script, "dark,phone")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: drives a browser"]
async fn main_jobs_need_only_a_keyboard() {
    Box::pin(run_jobs("keyboard-jobs", "light")).await;
}

async fn run_jobs(script: &str, views: &str) {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    close_month(&mut server).await;
    fake_incus::add_pool(&server, "dev-test").await;
    let hosts = fake_hosts::start(&server).await;
    deploy_two_releases(&server, &hosts).await;

    let console = server.open_console().await;
    signed_in(&server, console, "chen", &["tenant-admin@emei"]).await;
    signed_in(&server, console, "admin", &["administrator", "operator"]).await;
    signed_in(&server, console, "li", &["approver"]).await;
    run_script(script, views, &[&format!("http://{console}"), PASSWORD]).await;
}

async fn deploy_two_releases(server: &TestServer, hosts: &FakeHosts) {
    let stage = json!({"name": "dev", "application": "loans", "environment": "dev", "steps": [], "automatic": false});
    let spec = json!({"stages": [stage], "allow_uploads": true, "allow_unisolated": true});
    server
        .put("/v1/pipelines/loans?scope=emei/web", &json!({"spec": spec}))
        .await;

    for number in ["1", "2"] {
        let project = json!({"name": "loans", "command": ["loans"], "env": {"VERSION": number}, "cpu_millis": 10, "memory_mib": 16,
            "database": true, "singleton": false});
        let response = upload(server, &id(PIPELINE), package_of(&project, &[])).await;
        assert_eq!(response.status(), 201, "{}", response.text().await.unwrap());

        let release = id(&format!("{PIPELINE}-{number}"));
        hosts
            .run(
                server,
                "rollout",
                json!({"release": release, "stage": "dev"}),
            )
            .await;
    }
}

/// Records that one vCPU ran throughout a past month, and waits until billing has issued that month's invoice.
async fn close_month(server: &mut TestServer) {
    let month = "2026-01".parse::<Month>().unwrap().seconds();
    let usage = Interval {
        payer: "emei".to_owned(),
        resource: format!("machines/{}", id("emei/web/dev/batch")),
        scope: "emei/web/dev".to_owned(),
        quantities: [(Meter::Cpu, 1)].into(),
        start: month.start,
        end: Some(month.end),
    };
    let txn = Txn::new()
        .put(usage.key(), json!(usage).to_string())
        .delete("billing/invoiced-until");

    server.kill();
    let outcome = server.open_store().await.transact(txn).await.unwrap();
    assert!(outcome.committed().is_some());
    server.restart().await;
    server
        .wait_for("/v1/invoices", |list| list["items"][0].is_object())
        .await;
}
