//! Restores under concurrent changes, and the audit entries of restores and recoveries.

use std::time::Instant;

use dujiang_access::api::AuditPage;
use dujiang_access::audit::Entry;
use dujiang_api::Scope;
use dujiang_api::member::{MemberReport, Resumption};
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::unit::{UnitSpec, UnitStatus};
use dujiang_apiserver::operations::{CONTROLLER, ServerDriver, controller_operation};
use dujiang_workflow::{Driver as _, Progress, advance};
use reqwest::Method;
use serde_json::json;

use crate::fake_hosts::{self, FakeHosts};
use crate::fleet::{Fleet, UNIT, dc};
use crate::server::{DEADLINE, TestServer, unit};

fn unit_status(server: &TestServer) -> UnitStatus {
    let cache = server.app().cache();
    cache.get::<UnitSpec>(UNIT).unwrap().status.clone()
}

/// Runs a restore until its copy has passed the check. Only the next leader continues it.
async fn restore_until_checked(server: &TestServer, hosts: &FakeHosts) -> Operation {
    let app = server.app();
    let (mut driver, steps) = ServerDriver::new(app, "restore-application").unwrap();
    let spec = driver.spec(&json!({"application": "shop"})).unwrap();
    let mut operation = controller_operation(spec, "test", &Scope::built_in(), app.now());
    app.events.exclude(CONTROLLER, operation.id());
    advance(&steps, &mut operation.status, app.now());
    driver.save(&mut operation).await.unwrap();

    let started = Instant::now();
    for step in steps.iter().take_while(|step| step.name != "confirm") {
        while driver.run(step, &mut operation).await.unwrap() == Progress::Waiting {
            assert!(started.elapsed() < DEADLINE, "{operation:?}");
            hosts.tick(server).await;
        }
        advance(&steps, &mut operation.status, app.now());
        driver.save(&mut operation).await.unwrap();
    }

    operation
}

#[tokio::test(flavor = "multi_thread")]
async fn survives_a_new_leader_but_not_a_new_primary() {
    let mut server = TestServer::paused().await;
    let mut hosts = fake_hosts::with_unit(&server).await;
    hosts
        .run(&server, "backup", json!({"database": UNIT}))
        .await;

    for is_moved in [true, false] {
        let operation = Box::pin(restore_until_checked(&server, &hosts)).await;
        if is_moved {
            hosts
                .run(&server, "move", json!({"unit": UNIT, "to": "b"}))
                .await;
        }
        assert!(unit_status(&server).closed.is_some());

        server.kill();
        server.restart().await;
        hosts.restart(&server).await;
        hosts.until_replicated(&server).await;

        let cache = server.app().cache();
        let outcome = &cache.get::<OperationSpec>(operation.id()).unwrap().status;
        let status = unit_status(&server);
        assert_eq!(
            outcome.state == OperationState::Failed,
            is_moved,
            "{outcome:?}"
        );
        assert_eq!(status.activation.is_none(), is_moved);
        assert!(!status.holds());
    }
}

async fn audit_entries(server: &TestServer, action: &str) -> Vec<Entry> {
    let page = server.get(&format!("/v1/audit?action={action}")).await;
    serde_json::from_value::<AuditPage>(page).unwrap().entries
}

#[tokio::test(flavor = "multi_thread")]
async fn resumption_of_the_store_is_audited_once() {
    let server = TestServer::paused().await;
    server
        .put(
            &format!("/v1/units/{UNIT}"),
            &unit("0-16383", 5401, "synchronous"),
        )
        .await;
    server.settle().await;
    let mut fleet = Fleet::new();
    fleet.tick(&server).await;

    let resumed = Resumption {
        operator: "li".to_owned(),
        at: server.app().now(),
    };
    for _ in 0..2 {
        let mut report = fleet.report_of(&dc("a"));
        report.member = Some(MemberReport {
            resumed: Some(resumed.clone()),
            ..MemberReport::default()
        });
        let request = server
            .request(Method::POST, "/v1/agents/a/report")
            .json(&report);
        assert_eq!(request.send().await.unwrap().status(), 200);
        server.settle().await;
    }

    let entries = audit_entries(&server, "store.resume").await;
    assert!(entries.len() == 1 && entries[0].user == "li", "{entries:?}");
}
