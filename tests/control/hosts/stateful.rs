//! Singletons and volumes, with fake hosts.

use std::time::Duration;

use async_trait::async_trait;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::Operation;
use dujiang_api::storage::bucket::BucketPhase;
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::approvals::approve_as_another;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_types::HostId;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::apiserver::deletion::{WEB, billed, delete, delete_web, set_retention, web};
use crate::workflows::faults::{Case, cases, stored};

pub(super) const APPLICATION: &str = "emei/web/dev/web";

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    backup_volume => "backup-volume",
}

pub(super) struct Platform {
    pub(super) hosts: FakeHosts,
    pub(super) server: TestServer,
    /// The volume's backups before the operation under test.
    earlier_backups: Option<Value>,
    _repository: TempDir,
}

fn holder(cache: &ResourceCache) -> Option<HostId> {
    cache
        .get::<ApplicationSpec>(&id(APPLICATION))?
        .status
        .singleton_host()
        .cloned()
}

pub(super) async fn setup(kind: &str) -> Platform {
    let server = TestServer::paused().await;
    let repository = tempfile::tempdir().unwrap();
    make_cloud(&server).await;
    fake_hosts::add_repository(&server, repository.path()).await;
    let hosts = fake_hosts::start(&server).await;

    let mut application = web("web.localhost");
    application["spec"]["database"] = json!(false);
    application["spec"]["singleton"] = json!(true);
    application["spec"]["volume"] = json!({"quota_mib": 64});
    if kind == "backup-volume" {
        application["spec"]["bucket"] = json!({"quota_mib": 1});
    }
    server
        .put(
            "/v1/objectstores/default",
            &json!({"spec": {"hosts": ["a", "b", "c"]}}),
        )
        .await;
    server.put(WEB, &application).await;

    let is_running = |cache: &ResourceCache| {
        holder(cache).is_some()
            && cache
                .list::<ReplicatedVolumeSpec>()
                .any(|volume| volume.status.phase == BucketPhase::Active)
    };
    hosts.until(&server, "running", &is_running).await;
    Platform {
        hosts,
        server,
        earlier_backups: None,
        _repository: repository,
    }
}

impl Platform {
    async fn backups(&self) -> Option<Value> {
        let key = format!("replicatedvolumes/{}", id(APPLICATION));
        stored(&self.server, &key, "/status/backups").await
    }
}

#[async_trait(?Send)]
impl Case for Platform {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        self.earlier_backups = self.backups().await;
        json!({"application": id(APPLICATION)})
    }

    async fn tick(&mut self) {
        self.hosts.tick(&self.server).await;
    }

    async fn effect(&self) -> Option<Value> {
        self.backups().await
    }

    fn keeps_finished_work(&self) -> bool {
        true
    }

    async fn verify(&mut self, operation: &Operation) {
        let key = format!("buckets/{}", id(APPLICATION));
        let bucket_backups = stored(&self.server, &key, "/status/backups").await;
        assert!(bucket_backups.is_some() || operation.status.state.is_unsuccessful());

        let count =
            |backups: Option<Value>| backups.map_or(0, |list| list.as_array().unwrap().len());
        let added = count(self.backups().await) - count(self.earlier_backups.take());
        assert!(added <= 1, "{operation:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn next_writer_waits_for_the_lease() {
    let platform = Box::pin(setup("")).await;
    let Platform { hosts, server, .. } = &platform;
    hosts.tick(server).await;

    let first = holder(&server.app().unguarded_snapshot()).unwrap();
    let lost_ms = server.app().now_ms();
    hosts.world.state().down.insert(first.clone());

    hosts
        .until(server, "failed over", &|cache| {
            holder(cache).is_some_and(|host| host != first)
        })
        .await;
    assert!(server.app().now_ms() - lost_ms > 3_000);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn volume_is_billed_and_purged_with_its_application() {
    let platform = Box::pin(setup("")).await;
    let Platform { hosts, server, .. } = &platform;
    assert_eq!(billed(server).await, 2);
    assert_eq!(
        delete(server, "/v1/replicatedvolumes/web?scope=emei/web/dev")
            .await
            .0,
        409
    );

    set_retention(server, 1).await;
    delete_web(server).await;
    hosts
        .until(server, "stopped", &|cache| holder(cache).is_none())
        .await;
    assert_eq!(billed(server).await, 0);

    set_retention(server, 0).await;
    hosts
        .until(server, "erased", &|cache| {
            cache.list::<ReplicatedVolumeSpec>().next().is_none()
        })
        .await;

    // The garbage collector checks a waiting application once a minute. Only the fixture's `shop` remains.
    server.advance(Duration::from_secs(60)).await;
    hosts
        .until(server, "purged", &|cache| cache.applications.len() == 1)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn volume_returns_to_an_earlier_backup_only_on_request() {
    let Platform { hosts, server, .. } = &Box::pin(setup("backup-volume")).await;
    let application = id(APPLICATION);
    hosts
        .run(server, "backup-volume", json!({"application": application}))
        .await;
    let cache = server.app().unguarded_snapshot();
    let volume = cache.get::<ReplicatedVolumeSpec>(&application).unwrap();
    let backup_time = volume.status.backups.last().unwrap().time;

    for (mut params, expected) in [
        (
            json!({}),
            "--restore-volume to accept that, or --keep-volume",
        ),
        (
            json!({"restore_volume": true, "keep_volume": true}),
            "choose either",
        ),
        (
            json!({"restore_volume": true}),
            "the volume of web returns to backup",
        ),
        (
            json!({"time": backup_time}),
            "the volume of web returns to backup",
        ),
    ] {
        params["application"] = json!(application);
        let request = server.request(reqwest::Method::POST, "/v1/operations?dry_run=true");
        let body = json!({"type": "restore-application", "params": params});
        let answer = request
            .json(&body)
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        assert!(answer.contains(expected), "{params}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn new_singleton_serves_the_restored_volume() {
    let Platform { hosts, server, .. } = &Box::pin(setup("backup-volume")).await;
    let application = id(APPLICATION);
    hosts
        .run(server, "backup-volume", json!({"application": application}))
        .await;
    let stored_in = |cache: &ResourceCache| {
        let stored = cache.get::<ApplicationSpec>(&application);
        stored.unwrap().clone()
    };
    let old = stored_in(&server.app().unguarded_snapshot()).status;

    let params = json!({"application": application, "restore_volume": true});
    let request = server.request(reqwest::Method::POST, "/v1/operations");
    let request = request.json(&json!({"type": "restore-application", "params": params}));
    approve_as_another(server, request.send().await.unwrap()).await;
    hosts
        .until(server, "serving again", &|cache| {
            let volume = cache.get::<ReplicatedVolumeSpec>(&application).unwrap();
            let observed = server.app().observed();
            let agents = observed.agents.values();
            let mut reports = agents.flat_map(|agent| agent.report.instances.values());
            volume.status.active_copy.is_some()
                && cache.operations.is_empty()
                && reports.any(|report| report.ready && report.revision > old.last_revision)
        })
        .await;

    let new = stored_in(&server.app().unguarded_snapshot());
    assert_eq!(new.spec.held_by, None);
    let mut revisions = new.status.revisions.iter();
    assert!(revisions.all(|revision| revision.number > old.last_revision));
}
