//! The life of a tenant's durable cache, with fake hosts.

use dujiang_api::Kind as _;
use dujiang_api::deletion::TombstoneSpec;
use dujiang_api::host::HostPhase;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::storage::cache::{CacheStatus, DurableCacheSpec, READY, REPLICATED};
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::{TestServer, host, problem};
use dujiang_harness::tenants::make_cloud;
use dujiang_types::HostId;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::apiserver::deletion::{WEB, billed, delete, delete_web, route, set_retention, web};

const CACHE: &str = "/v1/caches/web?scope=emei/web/dev";

fn status(resources: &ResourceCache) -> CacheStatus {
    let cache = resources.caches.values().next();
    cache.map_or_default(|cache| cache.status.clone())
}

/// Starts a cache with its primary in the data center `a`, and its replica in `b`. Both have a spare host. Also returns
/// the application and the replica's host.
async fn start_replicated() -> (TestServer, FakeHosts, Value, HostId) {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    set_retention(&server, 1).await;
    for (dc, address) in [("a", "127.0.11.2"), ("b", "127.0.12.2")] {
        server
            .put(&format!("/v1/hosts/{dc}2"), &host(dc, address, false))
            .await;
    }
    let hosts = fake_hosts::start(&server).await;

    let mut application = web("web.localhost");
    application["spec"]["database"] = json!(false);
    application["spec"]["cache"] = json!({"memory_mib": 8, "durable": true});
    server.put(WEB, &application).await;
    hosts
        .until(&server, "replicated", &|resources| {
            status(resources).meets(REPLICATED)
        })
        .await;

    let members = status(&server.app().unguarded_snapshot()).members;
    let (replica, _) = members
        .into_iter()
        .find(|(_, member)| member.dc.as_str() == "b")
        .unwrap();
    (server, hosts, application, replica)
}

async fn suspend(server: &TestServer, hosts: &FakeHosts, application: &Value) {
    let mut suspended = application.clone();
    suspended["spec"]["suspended"] = json!(true);
    server.put(WEB, &suspended).await;
    hosts
        .until(server, "stopped", &|resources| {
            !status(resources).meets(READY)
        })
        .await;
}

async fn request_drain(server: &TestServer, name: &HostId) -> Response {
    let body = json!({"type": "drain-host", "params": {"host": name}});
    let request = server.request(Method::POST, "/v1/operations");
    request.json(&body).send().await.unwrap()
}

/// Asserts that another host has taken the place of `old` as the cache's replica.
fn assert_replaced(server: &TestServer, old: &HostId) {
    let members = status(&server.app().unguarded_snapshot()).members;
    assert!(
        members.len() == 2 && !members.contains_key(old),
        "{members:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn suspended_cache_keeps_its_host_until_it_is_copied() {
    let (server, hosts, application, replica) = Box::pin(start_replicated()).await;
    let path = format!("/v1/hosts/{replica}");
    suspend(&server, &hosts, &application).await;

    let refusal = problem(request_drain(&server, &replica).await).await;
    assert!(refusal.detail.contains("spec.suspended"), "{refusal}");
    assert_eq!(server.get(&path).await["status"]["phase"], "active");

    // Version 0.2 has drained such hosts.
    let mut drained = server.app().unguarded_snapshot().hosts[&replica].clone();
    drained.status.phase = HostPhase::Drained;
    server.app().save(drained).await.unwrap();
    server.wait_for_cache().await;
    let (code, body) = delete(&server, &path).await;
    assert!(code == 409 && body.contains("still has data"), "{body}");

    server.put(WEB, &application).await;
    hosts.tick(&server).await;
    hosts
        .run(&server, "drain-host", json!({"host": replica}))
        .await;
    assert_replaced(&server, &replica);
    assert_eq!(delete(&server, &path).await.0, 204);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn drain_of_a_lost_host_waits_for_a_suspended_cache() {
    let (server, hosts, application, replica) = Box::pin(start_replicated()).await;
    suspend(&server, &hosts, &application).await;
    hosts.world.state().down.insert(replica.clone());
    hosts
        .until(&server, "silent", &|_| !server.app().is_reporting(&replica))
        .await;

    let drain: Operation = request_drain(&server, &replica).await.json().await.unwrap();
    let current = |resources: &ResourceCache| {
        let operation = resources.get::<OperationSpec>(drain.id());
        operation.unwrap_or(&drain).status.clone()
    };
    hosts
        .until(&server, "waiting", &|resources| {
            let events = current(resources).events;
            events
                .iter()
                .any(|event| event.reason.contains("spec.suspended"))
        })
        .await;

    server.put(WEB, &application).await;
    hosts
        .until(&server, "drained", &|resources| {
            current(resources).state == OperationState::Succeeded
        })
        .await;
    assert_replaced(&server, &replica);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn drain_copies_a_deleted_cache_until_its_final_backup() {
    let (server, hosts, application, replica) = Box::pin(start_replicated()).await;
    suspend(&server, &hosts, &application).await;

    // Without a repository, the final backup cannot be taken.
    delete_web(&server).await;
    hosts
        .until(&server, "restarted", &|resources| {
            status(resources).meets(READY)
        })
        .await;
    hosts
        .run(&server, "drain-host", json!({"host": replica}))
        .await;
    assert_replaced(&server, &replica);

    fake_hosts::add_repository(&server, &server.files).await;
    hosts
        .until(&server, "backed up", &|resources| {
            let current = status(resources);
            !current.backups.is_empty()
                && resources
                    .applications
                    .values()
                    .all(|web| web.name() != "web" || !web.runs_cache())
        })
        .await;
    let primary = status(&server.app().unguarded_snapshot()).primary.unwrap();
    hosts
        .run(&server, "drain-host", json!({"host": primary}))
        .await;
    assert_eq!(
        delete(&server, &format!("/v1/hosts/{primary}")).await.0,
        409
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn resumed_cache_returns_to_its_data() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    server
        .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
        .await;
    let hosts = fake_hosts::start(&server).await;
    let is_ready = |resources: &ResourceCache| status(resources).meets(READY);

    let mut application = web("web.localhost");
    application["spec"]["database"] = json!(false);
    application["spec"]["data_centers"] = json!(["a"]);
    application["spec"]["cache"] = json!({"memory_mib": 8, "durable": true});
    server.put(WEB, &application).await;
    hosts.until(&server, "ready", &is_ready).await;
    let holder = status(&server.app().unguarded_snapshot()).primary.unwrap();

    application["spec"]["suspended"] = json!(true);
    server.put(WEB, &application).await;
    hosts
        .until(&server, "stopped", &|resources| !is_ready(resources))
        .await;
    server
        .wait_for(WEB, |web| {
            web["status"]["placement"][holder.as_str()].is_null()
        })
        .await;

    let mut ordinary = application.clone();
    ordinary["spec"]["cache"] = json!({"memory_mib": 8, "durable": false});
    let refusal = problem(server.try_put(WEB, &ordinary).await).await;
    assert!(format!("{refusal:?}").contains("holds data"), "{refusal:?}");

    // A new placement would now choose the other host.
    hosts
        .run(&server, "cordon-host", json!({"host": holder}))
        .await;
    application["spec"]["suspended"] = json!(false);
    server.put(WEB, &application).await;
    hosts.until(&server, "ready again", &is_ready).await;

    let members = status(&server.app().unguarded_snapshot()).members;
    assert_eq!(members.into_keys().collect::<Vec<_>>(), [holder]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn durable_cache_outlives_its_hosts_until_it_is_purged() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    set_retention(&server, 1).await;
    server
        .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
        .await;
    let hosts = fake_hosts::start(&server).await;

    let mut application = web("web.localhost");
    application["spec"]["database"] = json!(false);
    application["spec"]["cache"] = json!({"memory_mib": 8, "durable": true});
    server.put(WEB, &application).await;
    hosts
        .until(&server, "replicated", &|resources| {
            status(resources).meets(REPLICATED)
        })
        .await;
    assert_eq!(billed(&server).await, 2);
    assert_eq!(delete(&server, CACHE).await.0, 409);
    assert!(hosts.assignment("c").await.caches.is_empty());

    let first = status(&server.app().unguarded_snapshot()).primary.unwrap();
    hosts
        .run(&server, "drain-host", json!({"host": first}))
        .await;
    let drained = status(&server.app().unguarded_snapshot());
    assert!(
        drained.meets(REPLICATED) && !drained.members.contains_key(&first),
        "{drained:?}"
    );
    assert_eq!(route(&server).await["cache"], json!(drained.route()));

    let second = drained.primary.unwrap();
    hosts.world.state().down.insert(second.clone());
    hosts
        .until(&server, "failed over", &|resources| {
            let current = status(resources);
            current.meets(READY) && !current.is_primary(&second)
        })
        .await;
    assert!(!status(&server.app().unguarded_snapshot()).meets(REPLICATED));

    // The cache runs until its final backup, which needs a repository.
    delete_web(&server).await;
    hosts.tick(&server).await;
    fake_hosts::add_repository(&server, &server.files).await;
    hosts
        .until(&server, "stopped", &|resources| {
            !status(resources).meets(READY)
        })
        .await;
    let retained = server.get(CACHE).await;
    assert_eq!(retained["status"]["backups"].as_array().unwrap().len(), 1);
    assert_eq!(billed(&server).await, 0);

    set_retention(&server, 0).await;
    hosts
        .until(&server, "purged", &|resources| resources.caches.is_empty())
        .await;
    let key = DurableCacheSpec::key(retained["spec"]["application_uid"].as_str().unwrap());
    let platform = hosts.assignment("c").await.platform;
    assert!(
        platform
            .purged_units
            .contains(&TombstoneSpec::name_for(&key))
    );
}
