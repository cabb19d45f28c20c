//! The recovery of the object store without two of its hosts, with fake hosts.

use async_trait::async_trait;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::storage::bucket::{BucketBacked, BucketSpec};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec, RecoveryStage};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::approvals::approve_as_another;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::id;
use dujiang_types::HostId;
use reqwest::Method;
use serde_json::{Value, json};

use super::stateful::{self, APPLICATION, Platform};
use crate::workflows::faults::{Case, cases, stored};

const LOST: [&str; 2] = ["a", "b"];

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    recover_files => "recover-files",
}

/// An application whose volume and bucket have a backup.
struct Files(Platform);

async fn setup(_kind: &str) -> Files {
    let platform = stateful::setup("backup-volume").await;
    let params = json!({"application": id(APPLICATION)});
    let Platform { hosts, server, .. } = &platform;
    hosts.run(server, "backup-volume", params).await;
    Files(platform)
}

fn is_lost<K: BucketBacked>(cache: &ResourceCache) -> bool {
    let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE).unwrap();
    cache.list::<K>().next().unwrap().status.is_lost(store)
}

impl Files {
    async fn lose_hosts(&self) {
        let Platform { hosts, server, .. } = &self.0;
        let lost = LOST.map(|name| HostId::new(name).unwrap());
        hosts.world.state().down.extend(lost.clone());
        let is_silent =
            |_: &ResourceCache| !lost.iter().any(|host| server.app().is_reporting(host));
        hosts.until(server, "unreachable", &is_silent).await;
    }

    /// Requests and approves the recovery, and returns its finished operation.
    async fn recover(&self) -> Operation {
        let Platform { hosts, server, .. } = &self.0;
        let body =
            json!({"type": "recover-units", "params": {"hosts": LOST, "restore_files": true}});
        let request = server.request(Method::POST, "/v1/operations").json(&body);
        approve_as_another(server, request.send().await.unwrap()).await;
        server.settle().await;

        let last = |cache: &ResourceCache| {
            let all = cache.list::<OperationSpec>();
            let own = all.filter(|operation| operation.spec.kind == "recover-units");
            own.max_by_key(|operation| operation.metadata.revision)
                .unwrap()
                .clone()
        };
        let has_ended = |cache: &ResourceCache| last(cache).status.state.is_finished();
        hosts.until(server, "recovered", &has_ended).await;
        last(&server.app().unguarded_snapshot())
    }
}

#[async_trait(?Send)]
impl Case for Files {
    fn server(&self) -> &TestServer {
        &self.0.server
    }

    async fn prepare(&mut self) -> Value {
        self.lose_hosts().await;
        json!({"hosts": LOST})
    }

    async fn tick(&mut self) {
        self.0.hosts.tick(&self.0.server).await;
    }

    async fn effect(&self) -> Option<Value> {
        stored(&self.0.server, "objectstores/default", "/status/recovery").await
    }

    async fn verify(&mut self, _: &Operation) {
        let cache = self.0.server.app().unguarded_snapshot();
        assert!(!is_lost::<BucketSpec>(&cache) && !is_lost::<ReplicatedVolumeSpec>(&cache));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_backup_keeps_only_its_own_files_closed() {
    let files = setup("recover-files").await;
    let Platform { hosts, server, .. } = &files.0;
    let old_key = hosts.assignment("c").await.object_stores[OBJECT_STORE]
        .key
        .clone();
    let cache = server.app().unguarded_snapshot();
    let bucket = cache.list::<BucketSpec>().next().unwrap();
    let damaged = [bucket.status.backups[0].id.clone()];
    hosts.world.state().damaged_file_backups.extend(damaged);
    files.lose_hosts().await;

    assert_eq!(files.recover().await.status.state, OperationState::Failed);
    let cache = server.app().unguarded_snapshot();
    assert!(is_lost::<BucketSpec>(&cache) && !is_lost::<ReplicatedVolumeSpec>(&cache));
    let store = hosts.assignment("c").await.object_stores[OBJECT_STORE].clone();
    assert!(store.hosts.len() == 1 && store.key != old_key);
    assert!(
        store
            .buckets
            .values()
            .all(|bucket| bucket.application_uid.is_none())
    );

    hosts.world.state().damaged_file_backups.clear();
    assert_eq!(
        files.recover().await.status.state,
        OperationState::Succeeded
    );
    assert!(!is_lost::<BucketSpec>(&server.app().unguarded_snapshot()));

    hosts.world.state().down.clear();
    let has_grown = |cache: &ResourceCache| {
        let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE).unwrap();
        let recovery = store.status.recovery.as_ref().unwrap();
        (recovery.generation, recovery.stage) == (1, RecoveryStage::Complete)
    };
    hosts.until(server, "grown back", &has_grown).await;
}
