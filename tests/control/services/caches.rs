//! The backups of a durable cache, on fake hosts.

use async_trait::async_trait;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::operation::{Operation, OperationState};
use dujiang_api::storage::cache::{CacheStatus, DurableCacheSpec, READY};
use dujiang_assignment::Work;
use dujiang_assignment::member_task::MemberAction;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::id;
use serde_json::{Value, json};

use super::platform::{DEV, PROD, Platform, caller, path};
use crate::workflows::faults::{Case, cases};

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    backup_cache => "backup-cache",
    #[ignore = "extended: a fault at every step"]
    restore_cache => "restore-cache",
}

struct CacheCase {
    is_restore: bool,
    platform: Platform,
    application: String,
    /// The value of [`CacheCase::count`] before the operation under test.
    earlier_count: usize,
}

async fn setup(kind: &str) -> CacheCase {
    let case = CacheCase {
        is_restore: kind == "restore-cache",
        platform: Box::pin(Platform::start(PROD)).await,
        application: id(&format!("{PROD}/web")),
        earlier_count: 0,
    };
    let Platform { hosts, server, .. } = &case.platform;

    let mut document = caller(&json!({}));
    document["spec"]["cache"] = json!({"memory_mib": 8, "durable": true});
    server
        .put(&path("applications", PROD, "web"), &document)
        .await;
    case.until_ready().await;

    if case.is_restore {
        let params = json!({"application": case.application});
        hosts.run(server, "backup-cache", params).await;
    }
    case
}

impl CacheCase {
    fn status(&self) -> CacheStatus {
        let resources = self.platform.server.app().unguarded_snapshot();
        let cache = resources.get::<DurableCacheSpec>(&self.application);
        cache.map_or_default(|cache| cache.status.clone())
    }

    async fn until_ready(&self) {
        self.platform
            .until("ready", &|_| self.status().meets(READY))
            .await;
    }

    /// The number of backups, or of the restores that the hosts have started.
    fn count(&self) -> usize {
        if !self.is_restore {
            return self.status().backups.len();
        }

        let is_load = |work: &Work| matches!(work, Work::Member(task) if task.is_cache && matches!(task.action, MemberAction::Restore(_)));
        let world = self.platform.hosts.world.state();
        world
            .executed
            .iter()
            .filter(|(_, work)| is_load(work))
            .count()
    }
}

#[async_trait(?Send)]
impl Case for CacheCase {
    fn server(&self) -> &TestServer {
        &self.platform.server
    }

    async fn prepare(&mut self) -> Value {
        self.earlier_count = self.count();
        let status = self.status();

        if self.is_restore {
            json!({"application": self.application, "backup": status.backups[0].id, "discard_current": status.is_incomplete})
        } else {
            json!({"application": self.application})
        }
    }

    async fn tick(&mut self) {
        self.platform.hosts.tick(&self.platform.server).await;
    }

    async fn effect(&self) -> Option<Value> {
        Some(json!(self.count()))
    }

    fn keeps_finished_work(&self) -> bool {
        !self.is_restore
    }

    async fn verify(&mut self, operation: &Operation) {
        let added = self.count() - self.earlier_count;
        let has_failed = operation.status.state.is_unsuccessful();
        assert!(added == 1 || added == 0 && has_failed, "{operation:?}");
        assert!(has_failed || !self.status().is_incomplete, "{operation:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn cache_stays_locked_until_a_restore_completes() {
    let case = Box::pin(setup("restore-cache")).await;
    let platform = &case.platform;
    let backup = case.status().backups.remove(0).id;
    let request = async |discard_current: bool| {
        let params =
            json!({"application": "web", "backup": backup, "discard_current": discard_current});
        platform.request("restore-cache", &params).await
    };

    // The backup is damaged after its test.
    let started: Operation = request(false).await.json().await.unwrap();
    platform.until("closed", &|_| case.status().is_closed).await;
    platform
        .hosts
        .world
        .state()
        .damaged_file_backups
        .insert(backup.clone());
    assert_eq!(
        platform.finish(&started).await.status.state,
        OperationState::Failed
    );

    platform.until("ended", &|_| !case.status().is_closed).await;
    assert!(case.status().is_locked() && !case.status().meets(READY));
    assert!(case.status().backups[1].replaced_at.is_some());
    assert_eq!(request(false).await.status(), 409);

    platform.hosts.world.state().damaged_file_backups.clear();
    let started: Operation = request(true).await.json().await.unwrap();
    assert_eq!(
        platform.finish(&started).await.status.state,
        OperationState::Succeeded
    );
    case.until_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deleted_cache_gets_a_final_backup_which_a_successor_restores() {
    let case = CacheCase {
        is_restore: true,
        platform: Box::pin(Platform::start(DEV)).await,
        application: id(&format!("{DEV}/web")),
        earlier_count: 0,
    };
    let Platform { hosts, server, .. } = &case.platform;
    let web = path("applications", DEV, "web");
    let mut document = caller(&json!({}));
    document["spec"]["cache"] = json!({"memory_mib": 8, "durable": true});
    server.put(&web, &document).await;
    case.until_ready().await;
    assert!(case.status().backups.is_empty());

    // The zone keeps a deleted application for no hours.
    let deletion = server.request(reqwest::Method::DELETE, &format!("{web}&cascade=true"));
    assert!(deletion.send().await.unwrap().status().is_success());
    case.platform
        .until("purged", &|cache| {
            cache.get::<ApplicationSpec>(&case.application).is_none()
        })
        .await;
    let resources = server.app().unguarded_snapshot();
    let record = resources.list::<FinalBackupSpec>().next().unwrap();

    server.put(&web, &document).await;
    case.until_ready().await;
    let params = json!({"application": case.application, "backup": record.name()});
    hosts.run(server, "restore-cache", params).await;
    assert_eq!(case.count(), 1);
}
