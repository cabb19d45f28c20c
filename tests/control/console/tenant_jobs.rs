//! The daily jobs of a tenant in the console (`console/browser/tenant-jobs.mjs`), on fake hosts and a fake Incus.

use dujiang_harness::browser::{PASSWORD, signed_in};
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::fake_incus;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_store::{Txn, resources};
use serde_json::json;

use crate::console::pages::run_script;
use crate::delivery::releases::{package_of, upload};

const PIPELINE: &str = "emei/web/loans";

#[tokio::test(flavor = "multi_thread")]
async fn tenant_does_ten_jobs_in_chinese() {
    Box::pin(run_jobs("light")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: repeats the tenant's jobs in two more views"]
async fn tenant_jobs_work_in_dark_and_on_phone() {
    Box::pin(run_jobs("dark,phone")).await;
}

async fn run_jobs(views: &str) {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    fake_incus::add_pool(&server, "dev-test").await;
    let hosts = fake_hosts::start(&server).await;
    deploy_two_releases(&server, &hosts).await;
    issue_invoice(&server).await;

    let console = server.open_console().await;
    signed_in(&server, console, "chen", &["tenant-admin@emei"]).await;
    signed_in(&server, console, "admin", &["administrator", "operator"]).await;
    run_script(
        "tenant-jobs",
        views,
        &[&format!("http://{console}"), PASSWORD],
    )
    .await;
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

/// Writes an invoice directly to the store, because billing issues an invoice only at the end of a month.
async fn issue_invoice(server: &TestServer) {
    let app = server.app();
    let line = json!({"scope": "emei/web/dev", "meter": "cpu", "price_list": "first", "quantity": "744", "price": "0.12", "amount": "89.28"});
    let spec = json!({"month": "2026-01", "currency": "EUR", "lines": [line], "total": "89.28"});
    let input = json!({"metadata": {"scope": "emei"}, "spec": spec});

    let kind = app.kind("invoices").unwrap();
    let invoice = kind
        .decode(&id("emei/emei-2026-01"), &input, None, app.now())
        .unwrap();
    let txn = Txn::new().put(kind.key(invoice.id()), resources::encode(&invoice).unwrap());
    app.commit(txn).await.unwrap();
}
