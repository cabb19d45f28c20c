//! Changes and the deletion of a service, and what no client can change.

use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::member_set::{CLUSTER_SECRET, volumes_dir};
use dujiang_api::deletion::{FinalBackupSpec, TombstoneSpec};
use dujiang_api::operation::OperationSpec;
use dujiang_api::service::ServiceSpec;
use dujiang_assignment::Work;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::server::problem;
use dujiang_harness::tenants::id;
use dujiang_pki::SigningRequest;
use reqwest::Method;
use serde_json::{Value, json};

use super::platform::{CLASS, DEV, PROD, Platform, caller, class, path};
use crate::apiserver::deletion::{billed, delete, set_retention};
use crate::delivery::releases::{package_of, upload};

const MANAGED: &str = "belongs to the service of the same name";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn client_cannot_change_the_parts_of_a_service() {
    let platform = Box::pin(Platform::with_service(DEV)).await;
    let server = &platform.server;
    let application = platform.path("applications");

    let mut changed = json!({"spec": server.get(&application).await["spec"]});
    changed["spec"]["command"] = json!("sh");
    let mut detached = changed.clone();
    detached["spec"]["service_generation"] = Value::Null;
    for (path, document) in [
        (&application, &changed),
        (&application, &detached),
        (&path("applications", DEV, "forged"), &changed),
        (
            &platform.path("configs"),
            &json!({"spec": {"values": {"other": "a"}}}),
        ),
    ] {
        let refusal = problem(server.try_put(path, document).await).await;
        let is_explained =
            refusal.detail.contains(MANAGED) || refusal.detail.contains("forged does not exist");
        assert!(is_explained, "{path}: {refusal}");
    }

    for (plural, expected) in [
        ("applications", MANAGED),
        ("configs", MANAGED),
        ("secrets", "holds the credentials of a service"),
    ] {
        let (status, body) =
            delete(server, &format!("{}&cascade=true", platform.path(plural))).await;
        assert!(status == 409 && body.contains(expected), "{plural}: {body}");
    }

    let secret = platform.path("secrets");
    let before = server.get(&secret).await["spec"].take();
    for secrets in [
        json!({}),
        json!({CLUSTER_SECRET: "known", "dujiang.password.a": "known"}),
    ] {
        let after = server
            .put(&secret, &json!({"spec": {"secrets": secrets}}))
            .await;
        assert_eq!(after["spec"], before);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn service_keeps_the_time_zone_of_its_creation() {
    const SETTINGS: &str = "/v1/settings/test";

    let platform = Box::pin(Platform::start(DEV)).await;
    let server = &platform.server;

    for zone in ["Asia/Shanghai", "Asia/Tokyo"] {
        server
            .put(SETTINGS, &json!({"spec": {"time_zone": zone}}))
            .await;

        platform.put_service(json!({"class": "example"})).await;
        platform.until_updated().await;
        let application = server.get(&platform.path("applications")).await;
        assert_eq!(application["spec"]["env"]["TZ"], "Asia/Shanghai");
    }
}

/// Such code could read the secret of the members.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn client_cannot_run_its_code_as_a_service() {
    const REFUSAL: &str = "runs only the code of its class";

    let platform = Box::pin(Platform::with_service(DEV)).await;
    let server = &platform.server;
    let exec = json!({"application": "orders", "command": ["sh"]});
    platform.assert_refused("exec", &exec, REFUSAL).await;

    let bindings = path("applications", DEV, "orders/bindings");
    let body = json!({"request": SigningRequest::new().unwrap().pem()});
    let response = server
        .request(Method::POST, &bindings)
        .json(&body)
        .send()
        .await;
    let refusal = problem(response.unwrap()).await;
    assert!(refusal.detail.contains(REFUSAL), "{refusal}");

    let stage = json!({"name": "dev", "environment": "dev", "application": "orders"});
    let pipeline =
        json!({"spec": {"stages": [stage], "allow_uploads": true, "allow_unisolated": true}});
    server.put(&platform.path("pipelines"), &pipeline).await;
    let project = json!({"name": "orders", "command": ["sh"], "cpu_millis": 10, "memory_mib": 16});
    let uploaded = upload(server, &id("emei/web/orders"), package_of(&project, &[])).await;
    assert_eq!(uploaded.status(), 201, "{}", uploaded.text().await.unwrap());

    let rollout = json!({"release": "orders-1", "stage": "dev"});
    platform.assert_refused("rollout", &rollout, REFUSAL).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn members_follow_the_class_only_when_the_service_changes() {
    let platform = Box::pin(Platform::with_service(PROD)).await;
    let server = &platform.server;
    let running = || platform.application("orders").status.revisions;
    let first = running();

    // A parameter is applied while the members run.
    let spec = json!({"class": "example", "parameters": {"queues": "orders"}});
    platform.put_service(spec.clone()).await;
    platform.until_updated().await;
    let config = server.get(&platform.path("configs")).await;
    assert_eq!(config["spec"]["values"], spec["parameters"]);
    assert_eq!(running(), first);

    let before = platform.service();
    server.put(CLASS, &class("serve-2")).await;
    platform.put_service(spec.clone()).await;
    server.advance(Duration::from_secs(2)).await;
    platform.until_updated().await;
    let after = platform.service();
    assert_eq!(
        (after.metadata.generation, after.spec),
        (before.metadata.generation, before.spec)
    );
    assert_eq!(running(), first);

    let mut larger = spec;
    larger["memory_mib"] = json!(32);
    platform.put_service(larger).await;
    platform.until_updated().await;
    let commands: Vec<_> = running()
        .into_iter()
        .map(|revision| revision.template.command)
        .collect();
    assert_eq!(commands, ["serve-2"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deleted_application_without_parts_keeps_the_volumes_of_its_members() {
    let platform = Box::pin(Platform::start(DEV)).await;
    let Platform { hosts, server, .. } = &platform;
    set_retention(server, 1).await;

    let application = platform.path("applications");
    let mut document = caller(&json!({}));
    document["spec"]["members"] = json!({"volume_mib": 64, "scripts": {"status": ["status"]},
        "ports": {"mqtt": {"port": 1883}}});
    server.put(&application, &document).await;
    server.wait_for_cache().await;
    platform
        .until("placed", &|_| {
            platform.application("orders").status.members.is_some()
        })
        .await;
    let tombstone = TombstoneSpec::name_for(&volumes_dir(&platform.members().routes.uid));
    let is_erased = |cache: &ResourceCache| cache.get::<TombstoneSpec>(&tombstone).is_some();

    let (status, body) = delete(server, &format!("{application}&cascade=true")).await;
    assert_eq!(status, 200, "{body}");
    server.advance(Duration::from_secs(120)).await;
    hosts.tick(server).await;
    assert!(!is_erased(&server.app().unguarded_snapshot()));

    set_retention(server, 0).await;
    platform.until("purged", &is_erased).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deleted_service_keeps_its_volumes_until_it_is_purged() {
    let platform = Box::pin(Platform::with_service(DEV)).await;
    let Platform { hosts, server, .. } = &platform;
    let service = format!("{}&cascade=true", platform.path("services"));
    set_retention(server, 1).await;

    platform.put_caller().await;
    let (status, body) = delete(server, &service).await;
    assert!(
        status == 409 && body.contains("in use by applications/web"),
        "{body}"
    );

    server
        .put(&path("applications", DEV, "web"), &caller(&json!({})))
        .await;
    platform
        .until_reason(DEV, "web", "revision 2 runs in its data centers")
        .await;
    let routes = platform.members().routes;
    let secrets = server.get(&platform.path("secrets")).await["spec"].take();
    let tombstone = TombstoneSpec::name_for(&volumes_dir(&routes.uid));

    assert_eq!(delete(server, &service).await.0, 200);
    platform
        .until("stopped", &|_| {
            platform.application("orders").status.placement.is_empty()
        })
        .await;
    let assignment = hosts.assignment("a2").await;
    assert!(assignment.applications.is_empty() && assignment.secrets.is_empty());
    assert!(assignment.platform.purged_units.is_empty());

    // The members return with the scripts of the current class.
    let changed_class = server.put(CLASS, &class("serve-2")).await;

    // A new placement would now prefer the host `a`.
    hosts
        .run(server, "cordon-host", json!({"host": "a2"}))
        .await;
    hosts
        .run(
            server,
            "undelete",
            json!({"kind": "services", "object": platform.id()}),
        )
        .await;
    platform.until_updated().await;
    assert_eq!(
        platform.service().spec.class_generation,
        changed_class["metadata"]["generation"].as_u64()
    );
    assert_eq!(platform.members().routes, routes);
    assert!(platform.members().is_initialized);
    assert_eq!(server.get(&platform.path("secrets")).await["spec"], secrets);

    set_retention(server, 0).await;
    assert_eq!(delete(server, &service).await.0, 200);
    platform
        .until("purged", &|cache| {
            cache.list::<ServiceSpec>().next().is_none()
        })
        .await;
    assert!(
        hosts
            .assignment("a2")
            .await
            .platform
            .purged_units
            .contains(&tombstone)
    );

    platform.put_service(json!({"class": "example"})).await;
    platform.until_updated().await;
    assert_ne!(platform.members().routes.uid, routes.uid);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deleted_service_runs_until_its_final_backup_which_a_successor_restores() {
    let platform = Box::pin(Platform::with_service(DEV)).await;
    let Platform { hosts, server, .. } = &platform;
    let uid = platform.members().routes.uid;

    // No member can take the backup, so the service outlasts its retention period of no hours.
    let data_center = platform.service().status.members[0].dc.clone();
    platform.set_unready(data_center.as_str());
    platform
        .until("unready", &|_| {
            !platform.service().status.members[0].reason.is_empty()
        })
        .await;
    let service = format!("{}&cascade=true", platform.path("services"));
    assert_eq!(delete(server, &service).await.0, 200);
    server.advance(Duration::from_secs(60)).await;
    hosts.tick(server).await;
    assert!(platform.application("orders").is_active());
    assert_eq!(billed(server).await, 0);

    platform.set_healthy();
    platform
        .until("purged", &|cache| cache.list::<ServiceSpec>().len() == 0)
        .await;
    let cache = server.app().unguarded_snapshot();
    let record = cache.list::<FinalBackupSpec>().next().unwrap();

    platform.put_service(json!({"class": "example"})).await;
    platform.until_updated().await;
    let params = json!({"service": platform.id(), "backup": record.name()});
    hosts.run(server, "restore-service", params).await;

    // The successor's own data is saved under its own UID.
    let own = platform.members().routes.uid;
    let world = hosts.world.state();
    let mut read: Vec<&str> = Vec::new();
    for (_, work) in &world.executed {
        if let Work::Member(task) = work {
            read.push(task.backup_uid());
        }
    }
    assert_eq!(read, [&uid, &uid, &own, &uid]);
}

/// The document of an application with its own members, which have backup scripts.
fn with_members() -> Value {
    let mut document = caller(&json!({}));
    document["spec"]["members"] = json!({"volume_mib": 64, "ports": {"mqtt": {"port": 1883}},
        "scripts": {"status": ["status"], "backup": ["backup"], "verify": ["verify"], "restore": ["restore"]}});
    document
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn members_outside_dev_test_have_backups_or_are_disposable() {
    let platform = Box::pin(Platform::start(PROD)).await;
    let server = &platform.server;
    let application = platform.path("applications");
    let mut document = with_members();
    document["spec"]["members"]["scripts"] = json!({"status": ["status"]});
    let mut engine = class("serve");
    engine["spec"]["members"]["scripts"] = json!({"status": ["status"]});
    server.put(CLASS, &engine).await;

    for (path, refused) in [
        (&application, &document),
        (&application, &caller(&json!({"queue": "example"}))),
        (
            &platform.path("services"),
            &json!({"spec": {"class": "example"}}),
        ),
    ] {
        let refusal = problem(server.try_put(path, refused).await).await;
        assert!(refusal.detail.contains("members.disposable"), "{refusal}");
    }

    server.put(&application, &with_members()).await;
    let refusal = problem(server.try_put(&application, &document).await).await;
    assert!(refusal.detail.contains("members.disposable"), "{refusal}");

    document["spec"]["members"]["disposable"] = json!(true);
    server.put(&application, &document).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn own_members_have_scheduled_backups_and_a_final_one_which_a_successor_restores() {
    let platform = Box::pin(Platform::start(DEV)).await;
    let Platform { hosts, server, .. } = &platform;
    let application = platform.path("applications");
    let status = || platform.application("orders").status;
    let is_started = |_: &ResourceCache| status().members.is_some_and(|set| set.is_initialized);
    server.put(&application, &with_members()).await;
    platform.until("started", &is_started).await;

    server.advance(Duration::from_secs(2_000)).await;
    platform
        .until("backed up", &|cache| {
            let mut operations = cache.list::<OperationSpec>();
            status().member_backup_list().len() == 1
                && operations.all(|operation| {
                    operation.spec.target.name != platform.id()
                        || operation.status.state.is_finished()
                })
        })
        .await;
    let scheduled = status().member_backup_list()[0].clone();

    let (code, body) = delete(server, &format!("{application}&cascade=true")).await;
    assert_eq!(code, 200, "{body}");
    platform
        .until("purged", &|cache| {
            cache.get::<ApplicationSpec>(&platform.id()).is_none()
        })
        .await;
    let cache = server.app().unguarded_snapshot();
    let record = cache.list::<FinalBackupSpec>().next().unwrap();
    assert_ne!(record.spec.backup, scheduled);

    server.put(&application, &with_members()).await;
    platform.until("started", &is_started).await;
    let params = json!({"service": platform.id(), "backup": record.name()});
    hosts.run(server, "restore-service", params).await;
    assert!(status().member_backup_list()[0].replaced_at.is_some());
}
