//! Restores under concurrent changes, and the audit entries of restores and recoveries.

use std::time::{Duration, Instant};

use dujiang_access::api::AuditPage;
use dujiang_access::audit::Entry;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::host::etcd_member::{MemberReport, Resumption};
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::unit::{UnitSpec, UnitStatus};
use dujiang_apiserver::operations::{CONTROLLER, ServerDriver};
use dujiang_assignment::TaskState;
use dujiang_control_core::cache::{ResourceCache, transaction};
use dujiang_control_core::operations::controller_operation;
use dujiang_database::kinds::DatabaseSpec;
use dujiang_database::reconciliation::PeerRole;
use dujiang_harness::approvals::{approval, approve_as_another, expect_awaiting};
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::fleet::{Fleet, UNIT, dc};
use dujiang_harness::host_model::VERSIONS;
use dujiang_harness::server::{DEADLINE, TestServer, application, unit};
use dujiang_harness::tenants::make_cloud;
use dujiang_hosts::work_report;
use dujiang_types::Scope;
use dujiang_unit::controller::mismatch;
use dujiang_workflow::{Driver as _, Progress, advance};
use reqwest::Method;
use serde_json::{Value, json};

use crate::apiserver::deletion::{WEB, web};

fn unit_status(server: &TestServer) -> UnitStatus {
    let cache = server.app().unguarded_snapshot();
    cache.get::<UnitSpec>(UNIT).unwrap().status.clone()
}

/// Runs an operation up to the step `stop`. Only the next leader continues it.
async fn run_until(
    server: &TestServer,
    hosts: &FakeHosts,
    kind: &str,
    params: &Value,
    stop: &str,
) -> Operation {
    let app = server.app();
    let (mut driver, steps) = ServerDriver::new(app, kind).unwrap();
    let spec = driver.spec(params).unwrap();
    let mut operation = controller_operation(spec, "test", &Scope::built_in(), app.now());
    app.events.exclude(CONTROLLER, operation.id());
    advance(&steps, &mut operation.status, app.now());
    driver.save(&mut operation).await.unwrap();

    let started = Instant::now();
    for step in steps.iter().take_while(|step| step.name != stop) {
        while driver.run(step, &mut operation).await.unwrap() == Progress::Waiting {
            assert!(started.elapsed() < DEADLINE, "{operation:?}");
            hosts.tick(server).await;
        }
        advance(&steps, &mut operation.status, app.now());
        driver.save(&mut operation).await.unwrap();
    }

    operation
}

/// Runs a restore until its copy has passed the check.
async fn restore_until_checked(server: &TestServer, hosts: &FakeHosts) -> Operation {
    let params = json!({"application": "shop"});
    Box::pin(run_until(
        server,
        hosts,
        "restore-application",
        &params,
        "confirm",
    ))
    .await
}

async fn replace_leader(server: &mut TestServer, hosts: &mut FakeHosts) {
    server.kill();
    server.restart().await;
    hosts.restart(server).await;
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

        replace_leader(&mut server, &mut hosts).await;
        hosts.until_replicated(&server).await;

        let cache = server.app().unguarded_snapshot();
        let outcome = &cache.get::<OperationSpec>(operation.id()).unwrap().status;
        let status = unit_status(&server);
        assert_eq!(
            outcome.state == OperationState::Failed,
            is_moved,
            "{outcome:?}"
        );
        assert_eq!(status.activation.is_none(), is_moved);
        assert!(!status.holds());

        let refused_before = status.ownership.unwrap().sender_epochs.into_values().next();
        assert_eq!(
            refused_before,
            status.activation.map(|activation| activation.epoch)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn application_refuses_in_a_dry_run_and_before_the_closure() {
    let mut server = TestServer::paused().await;
    let mut hosts = fake_hosts::with_unit(&server).await;
    let mut shop = server.get("/v1/applications/shop").await;
    shop["spec"]["hooks"] = json!({"reconcile": {"precheck": "a", "export": "b", "apply": "c", "check": "d", "unresolved": "e"}});
    server.put("/v1/applications/shop", &shop).await;
    hosts
        .run(&server, "backup", json!({"database": UNIT}))
        .await;

    let params = json!({"application": "shop"});
    let refusal = Some((PeerRole::Replaced, "too old".to_owned()));
    hosts.world.state().restore_refusal.clone_from(&refusal);
    for (without_replaced, is_refused) in [(false, true), (true, false)] {
        let request = json!({"type": "restore-application", "params": {"application": "shop", "without_replaced": without_replaced}});
        let dry_run = server.request(Method::POST, "/v1/operations?dry_run=true");
        let text = dry_run
            .json(&request)
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        let expected = if is_refused {
            "the application refuses the restore: too old"
        } else {
            "a dry run does not run"
        };
        assert!(text.contains(expected), "{text}");
    }

    // The obstacle appears while the copies are restored.
    hosts.world.state().restore_refusal = None;
    let operation = Box::pin(run_until(
        &server,
        &hosts,
        "restore-application",
        &params,
        "close",
    ))
    .await;
    hosts.world.state().restore_refusal = refusal;
    replace_leader(&mut server, &mut hosts).await;
    hosts
        .until(&server, "the refusal", &|cache| {
            cache
                .get::<OperationSpec>(operation.id())
                .unwrap()
                .status
                .state
                .is_finished()
        })
        .await;

    let cache = server.app().unguarded_snapshot();
    let outcome = &cache.get::<OperationSpec>(operation.id()).unwrap().status;
    assert!(
        json!(outcome).to_string().contains("too old"),
        "{outcome:?}"
    );
    assert!(
        outcome.events.iter().all(|event| event.name != "closed"),
        "{outcome:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn later_migration_is_applied_again_only_on_request() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::with_unit(&server).await;
    let backup = json!({"database": UNIT});
    hosts.run(&server, "backup", backup.clone()).await;
    server.pass(Duration::from_millis(100)).await;
    let before = server.app().now();
    server.pass(Duration::from_millis(100)).await;

    let set = json!({"spec": {"migrations": [{"version": 7, "sql": "SELECT 1"}]}});
    let set = server.put("/v1/migrationsets/shop", &set).await;
    let plan = json!({"application": "shop", "revision": set["metadata"]["revision"], "lock_timeout_ms": 100});
    hosts
        .run(&server, "migrate", json!({"database": UNIT, "plan": plan}))
        .await;
    hosts.run(&server, "backup", backup).await;

    for (migrate, expected) in [
        (false, "lacks these migrations: 7;"),
        (true, "applied migration 7 again"),
    ] {
        let params = json!({"application": "shop", "time": before, "keep_schema": false, "migrate": migrate});
        let request = server
            .request(Method::POST, "/v1/operations")
            .json(&json!({"type": "restore-application", "params": params}));
        let requested = expect_awaiting(request.send().await.unwrap()).await;
        let approve = server.request_as("operator/another", Method::POST, &approval(&requested));
        assert_eq!(approve.send().await.unwrap().status(), 200);

        let id = requested.operation.id();
        hosts
            .until(&server, "the end of the restore", &|cache| {
                let operation = cache.get::<OperationSpec>(id);
                operation.is_some_and(|operation| operation.status.state.is_finished())
            })
            .await;

        let cache = server.app().unguarded_snapshot();
        let outcome = &cache.get::<OperationSpec>(id).unwrap().status;
        let has_closed = outcome.events.iter().any(|event| event.name == "closed");
        let has_succeeded = outcome.state == OperationState::Succeeded;
        assert!(json!(outcome).to_string().contains(expected), "{outcome:?}");
        assert_eq!(
            (has_closed, has_succeeded),
            (migrate, migrate),
            "{outcome:?}"
        );
    }
}

/// Starts a tenant's application, and backs its database up.
async fn start_backed_up(server: &TestServer, application: &Value) -> FakeHosts {
    make_cloud(server).await;
    fake_hosts::add_repository(server, &server.files).await;
    let hosts = fake_hosts::start(server).await;
    server.put(WEB, application).await;
    hosts
        .until(server, "archiving", &|cache| {
            let mut databases = cache.list::<DatabaseSpec>();
            databases.any(|database| database.status.series.is_some())
        })
        .await;

    start_for_tenant(server, "backup", json!({"database": "web"})).await;
    hosts.until_replicated(server).await;
    hosts
}

async fn start_for_tenant(server: &TestServer, kind: &str, params: Value) -> reqwest::Response {
    let request = server.request(Method::POST, "/v1/operations?scope=emei/web/dev");
    let request = request.json(&json!({"type": kind, "params": params}));
    request.send().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn durable_cache_stays_ahead_only_on_request() {
    let server = TestServer::paused().await;
    let mut application = web("web.localhost");
    application["spec"]["cache"] = json!({"memory_mib": 8, "durable": true});
    Box::pin(start_backed_up(&server, &application)).await;

    for (keep_cache, expected) in [
        (false, "`dujiang app cache restore`"),
        (true, "the durable cache keeps its current keys"),
    ] {
        let params = json!({"application": "web", "keep_cache": keep_cache});
        let response = start_for_tenant(&server, "restore-application", params).await;
        let is_admitted = response.status().is_success();
        let answer = response.text().await.unwrap();
        assert!(answer.contains(expected), "{answer}");
        assert_eq!(is_admitted, keep_cache, "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn old_instances_and_commands_never_meet_the_restored_database() {
    let server = TestServer::paused().await;
    let hosts = Box::pin(start_backed_up(&server, &web("web.localhost"))).await;

    let before = server.app().unguarded_snapshot();
    let mut applications = before.list::<ApplicationSpec>();
    let application = applications.find(|found| found.name() == "web").unwrap();
    let (id, old) = (application.id(), &application.status);

    // The fake host runs this command until its task is withdrawn.
    let command = json!({"application": "web", "command": ["sh", "fake-stalled-load"]});
    let response = start_for_tenant(&server, "exec", command).await;
    let exec: Operation = response.json().await.unwrap();
    let is_command_running = || {
        let cluster = server.app();
        let cache = cluster.unguarded_snapshot();
        let mut reports = cache
            .hosts
            .keys()
            .filter_map(|host| work_report(cluster, host));
        reports.any(|report| {
            let mut states = report.tasks.values();
            states.any(|state| matches!(&**state, TaskState::Running(output) if !output.is_null()))
        })
    };
    hosts
        .until(&server, "running", &|_| is_command_running())
        .await;

    let request = start_for_tenant(
        &server,
        "restore-application",
        json!({"application": "web"}),
    );
    approve_as_another(&server, request.await).await;

    hosts
        .until(&server, "reopened", &|cache| {
            let status = &cache.get::<UnitSpec>(id).unwrap().status;
            status.activation.is_some() && status.closed.is_none()
        })
        .await;

    let cache = server.app().unguarded_snapshot();
    let exec = &cache.get::<OperationSpec>(exec.id()).unwrap().status;
    let cancelled_by = exec.cancelled_by.as_deref().unwrap_or_default();
    assert!(cancelled_by.starts_with("restore-application"), "{exec:?}");
    assert!(!is_command_running());

    let new = &cache.get::<ApplicationSpec>(id).unwrap().status;
    assert_eq!(new.data_centers.len(), 2);
    for (dc, sets) in &new.data_centers {
        // A host keeps a process that has the same number and template.
        assert_ne!(sets.serving.first, old.instances_in(dc).serving.first);
        assert!(sets.serving.revision > old.last_revision && sets.idle.is_none());
    }

    let observed = server.app().observed();
    let agents = observed.agents.values();
    for (name, report) in agents.flat_map(|agent| &agent.report.instances) {
        let is_old = name.starts_with(id) && old.template(report.revision).is_some();
        assert!(!is_old, "{name}: {report:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn restart_ends_before_the_instances_are_replaced() {
    let server = TestServer::paused().await;
    // The new instances never become ready, so the restart stays midway.
    let mut document = web("web.localhost");
    document["spec"]["command"] = json!("crash");
    let hosts = Box::pin(start_backed_up(&server, &document)).await;

    let id = dujiang_harness::tenants::id("emei/web/dev/web");
    let restart = || async {
        let mut application = server.app().require::<ApplicationSpec>(&id).await?;
        application.status.retired_revision = application.status.last_revision;
        application.status.conditions.clear();
        server.app().save(application).await
    };
    transaction(restart).await.unwrap();

    let status_in = |cache: &ResourceCache| {
        let application = cache.get::<ApplicationSpec>(&id).unwrap();
        application.status.clone()
    };
    let is_midway = |cache: &ResourceCache| {
        let data_centers = status_in(cache).data_centers;
        data_centers.values().any(|sets| sets.idle.is_some())
    };
    hosts.until(&server, "midway", &is_midway).await;
    let old = status_in(&server.app().unguarded_snapshot());

    let params = json!({"application": "web"});
    let request = start_for_tenant(&server, "restore-application", params);
    approve_as_another(&server, request.await).await;
    hosts
        .until(&server, "reopened", &|cache| {
            let status = &cache.get::<UnitSpec>(&id).unwrap().status;
            status.activation.is_some() && status.closed.is_none()
        })
        .await;

    // Two sets would have swapped their numbers, and each host would have kept both processes.
    let new = status_in(&server.app().unguarded_snapshot());
    for (dc, sets) in &new.data_centers {
        assert_ne!(sets.serving.first, old.instances_in(dc).serving.first);
        assert!(sets.serving.revision > old.last_revision && sets.idle.is_none());
    }
}

/// A unit that is closed because of a mismatch lets a DBA write, so a restore must replace that closure with its own.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn replaces_the_closure_for_a_mismatch_until_it_fails() {
    let mut server = TestServer::paused().await;
    let mut hosts = fake_hosts::with_unit(&server).await;
    hosts
        .run(&server, "backup", json!({"database": UNIT}))
        .await;
    {
        let mut world = hosts.world.state();
        world.icu_versions = [(VERSIONS[0].to_owned(), "78".to_owned())].into();
        "75".clone_into(&mut world.indexed_with);
        world.has_duplicates = true;
    }
    hosts
        .until(&server, "the failure of the reindex", &|cache| {
            let mut operations = cache.list::<OperationSpec>();
            operations.any(|operation| operation.status.state == OperationState::Failed)
        })
        .await;

    let params = json!({"application": "shop"});
    let restore = run_until(&server, &hosts, "restore-application", &params, "seal");
    Box::pin(restore).await;
    assert!(!mismatch::is_cause_of(
        &unit_status(&server).closed.unwrap()
    ));

    // A silent host makes the restore fail. The unit must not be open at any time afterwards.
    hosts.world.state().down.insert("c".parse().unwrap());
    replace_leader(&mut server, &mut hosts).await;
    hosts
        .until(&server, "closed for the mismatch again", &|cache| {
            let status = &cache.get::<UnitSpec>(UNIT).unwrap().status;
            mismatch::is_cause_of(status.closed.as_ref().unwrap())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn silent_host_stops_a_restore_unless_it_is_fenced() {
    let mut server = TestServer::paused().await;
    let mut hosts = fake_hosts::with_unit(&server).await;
    hosts
        .run(&server, "backup", json!({"database": UNIT}))
        .await;

    for (fenced, is_restored) in [("b", false), ("c", true)] {
        let params = json!({"application": "shop", "fenced": [fenced]});
        let operation = Box::pin(run_until(
            &server,
            &hosts,
            "restore-application",
            &params,
            "seal",
        ))
        .await;
        hosts.world.state().down.insert("c".parse().unwrap());
        replace_leader(&mut server, &mut hosts).await;
        hosts
            .until(&server, "finished", &|cache| cache.operations.is_empty())
            .await;

        let cache = server.app().unguarded_snapshot();
        let events = &cache
            .get::<OperationSpec>(operation.id())
            .unwrap()
            .status
            .events;
        let status = unit_status(&server);
        assert_eq!(status.activation.is_some(), is_restored, "{events:?}");
        assert!(
            is_restored
                || events
                    .iter()
                    .any(|event| event.reason.contains("gateways on c "))
        );
        assert!(status.closed.is_none());

        hosts.world.state().down.clear();
        hosts.until_replicated(&server).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reopens_only_once_the_repository_has_the_switch() {
    let mut server = TestServer::paused().await;
    let mut hosts = fake_hosts::with_unit(&server).await;
    hosts
        .run(&server, "backup", json!({"database": UNIT}))
        .await;
    let missing = server.files.join("missing");

    // A repository that fails beforehand causes no outage.
    fake_hosts::add_repository(&server, &missing).await;
    let restore = json!({"type": "restore-application", "params": {"application": "shop"}});
    let request = server
        .request(Method::POST, "/v1/operations")
        .json(&restore);
    approve_as_another(&server, request.send().await.unwrap()).await;
    hosts.until_replicated(&server).await;
    let operations = server.get("/v1/operations").await.to_string();
    assert!(
        operations.contains("cannot record the lineage"),
        "{operations}"
    );
    assert!(unit_status(&server).activation.is_none());

    fake_hosts::add_repository(&server, &server.files).await;
    Box::pin(restore_until_checked(&server, &hosts)).await;
    fake_hosts::add_repository(&server, &missing).await;
    replace_leader(&mut server, &mut hosts).await;
    hosts
        .until(&server, "waiting for the repository", &|cache| {
            let mut events = cache
                .operations
                .values()
                .flat_map(|operation| &operation.status.events);
            events.any(|event| event.reason.contains("BackupRepository"))
        })
        .await;
    let status = unit_status(&server);
    assert!(status.activation.is_some() && status.closed.is_some());

    fake_hosts::add_repository(&server, &server.files).await;
    hosts.until_replicated(&server).await;
    assert!(!unit_status(&server).holds());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn split_cancels_a_test_restore() {
    let mut server = TestServer::paused().await;
    let mut shop = application();
    shop["spec"]["hooks"] = json!({"split": {"prepare": "prepare", "cleanup": "clean_up"}});
    server.put("/v1/applications/shop", &shop).await;
    let mut hosts = fake_hosts::with_unit(&server).await;
    let params = json!({"database": UNIT});
    hosts.run(&server, "backup", params.clone()).await;

    let test = Box::pin(run_until(
        &server,
        &hosts,
        "verify-backup",
        &params,
        "prepare",
    ))
    .await;
    hosts.run(&server, "split-unit", params).await;
    replace_leader(&mut server, &mut hosts).await;
    hosts.until_replicated(&server).await;

    let cache = server.app().unguarded_snapshot();
    let outcome = &cache.get::<OperationSpec>(test.id()).unwrap().status;
    assert_eq!(outcome.state, OperationState::Cancelled, "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn copy_into_another_environment_is_audited_in_both() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    fake_hosts::add_repository(&server, &server.files).await;
    let hosts = fake_hosts::start(&server).await;
    server
        .put(
            "/v1/environments/test?scope=emei/web",
            &json!({"spec": {"zone": "dev-test"}}),
        )
        .await;
    server.put(WEB, &web("web.localhost")).await;
    server
        .put(
            "/v1/applications/web?scope=emei/web/test",
            &web("test.localhost"),
        )
        .await;
    hosts
        .until(&server, "archiving", &|cache| {
            let databases = cache.list::<DatabaseSpec>();
            databases
                .filter(|database| database.status.series.is_some())
                .count()
                == 2
        })
        .await;

    let params = json!({"application": "web", "source": "emei/web/dev/web"});
    let request = server
        .request(Method::POST, "/v1/operations?scope=emei/web/test")
        .json(&json!({"type": "restore-application", "params": params}));
    approve_as_another(&server, request.send().await.unwrap()).await;

    for action in ["databases.transfer", "operations.approve"] {
        let entries = audit_entries(&server, action).await;
        let scopes: Vec<String> = entries
            .iter()
            .map(|entry| entry.scope.to_string())
            .collect();
        assert_eq!(scopes, ["emei/web/dev", "emei/web/test"], "{action}");
    }
}

async fn audit_entries(server: &TestServer, action: &str) -> Vec<Entry> {
    let page = server.get(&format!("/v1/audit?action={action}")).await;
    serde_json::from_value::<AuditPage>(page).unwrap().items
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn resumption_of_the_store_is_audited_once() {
    let server = TestServer::paused().await;
    server
        .put(
            &format!("/v1/units/{UNIT}"),
            &unit("0-16383", 5401, "synchronous"),
        )
        .await;
    server.settle().await;
    let mut fleet = Fleet::default();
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn pending_promotion_is_reconciled_without_a_request() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::with_unit(&server).await;
    let id = UNIT.parse().unwrap();
    hosts.world.state().database(&id).awaits_reconciliation = true;

    hosts
        .until(&server, "reconciled", &|cache| {
            let has_succeeded = cache.list::<OperationSpec>().any(|operation| {
                operation.spec.kind == "reconcile-unit"
                    && operation.status.state == OperationState::Succeeded
            });
            let conditions = unit_status(&server).conditions;
            has_succeeded
                && conditions
                    .iter()
                    .all(|condition| condition.kind != "Reconciled")
        })
        .await;
    assert!(!hosts.world.state().database(&id).awaits_reconciliation);
}
