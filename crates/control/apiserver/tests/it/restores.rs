//! A restore of an application across changes of the leader and of a primary.

use std::time::Instant;

use dujiang_api::Scope;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::unit::{UnitSpec, UnitStatus};
use dujiang_apiserver::operations::{CONTROLLER, ServerDriver, controller_operation};
use dujiang_workflow::{Driver as _, Progress, advance};
use serde_json::json;

use crate::fake_hosts::{self, FakeHosts};
use crate::fleet::UNIT;
use crate::server::{DEADLINE, TestServer};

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
