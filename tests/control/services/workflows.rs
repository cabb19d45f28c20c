//! The workflows of a service, on fake hosts.

use async_trait::async_trait;
use dujiang_api::operation::{Operation, OperationState};
use dujiang_api::service::ServiceMemberState::{NotReady, Unknown};
use dujiang_assignment::Work;
use dujiang_assignment::member_task::MemberAction;
use dujiang_harness::server::TestServer;
use serde_json::{Value, json};

use super::platform::{PROD, Platform};
use crate::workflows::faults::{Case, cases};

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    backup_service => "backup-service",
    #[ignore = "extended: a fault at every step"]
    restore_service => "restore-service",
    #[ignore = "extended: a fault at every step"]
    import_service => "import-service",
    #[ignore = "extended: a fault at every step"]
    service_session => "service-session",
    #[ignore = "extended: a fault at every step"]
    replace_member => "replace-member",
    #[ignore = "extended: a fault at every step"]
    recover_members => "recover-members",
}

struct ServiceCase {
    kind: String,
    platform: Platform,
    /// The value of [`ServiceCase::count`] before the operation under test.
    earlier_count: usize,
}

async fn setup(kind: &str) -> ServiceCase {
    let platform = Box::pin(Platform::with_service(PROD)).await;
    if kind == "restore-service" {
        let params = json!({"service": platform.id()});
        platform
            .hosts
            .run(&platform.server, "backup-service", params)
            .await;
    }

    ServiceCase {
        kind: kind.to_owned(),
        platform,
        earlier_count: 0,
    }
}

impl ServiceCase {
    /// How often the workflow has taken effect.
    fn count(&self) -> usize {
        match self.kind.as_str() {
            "backup-service" => self.platform.service().status.backups.len(),
            "replace-member" | "recover-members" => self.platform.volumes()[1].try_into().unwrap(),
            _ => self.loads(),
        }
    }

    /// The number of restores, imports and sessions that the hosts have started.
    fn loads(&self) -> usize {
        let is_load = |work: &Work| {
            matches!(work, Work::Session(_))
                || matches!(work, Work::Member(task) if matches!(task.action, MemberAction::Restore(_) | MemberAction::Import { .. }))
        };

        let world = self.platform.hosts.world.state();
        world
            .executed
            .iter()
            .filter(|(_, work)| is_load(work))
            .count()
    }
}

#[async_trait(?Send)]
impl Case for ServiceCase {
    fn server(&self) -> &TestServer {
        &self.platform.server
    }

    async fn prepare(&mut self) -> Value {
        self.earlier_count = self.count();
        let platform = &self.platform;
        let id = platform.id();

        match self.kind.as_str() {
            "backup-service" => json!({"service": id}),
            "restore-service" => {
                json!({"service": id, "backup": platform.service().status.backups[0].id})
            }
            "import-service" => json!({"service": id, "sha256": "0".repeat(64)}),
            "service-session" => json!({"service": id, "access": "write"}),
            "replace-member" => json!({"application": id, "dc": "b"}),
            _ => {
                platform.set_down(&["a", "a2", "b"]);
                platform.set_unready("c");
                platform.until_states([Unknown, Unknown, NotReady]).await;
                json!({"application": id, "dc": "c"})
            }
        }
    }

    async fn tick(&mut self) {
        // The survivor of a recovery serves once this operation has accepted the loss.
        if self.count() > self.earlier_count {
            self.platform.set_healthy();
        }
        self.platform.hosts.tick(&self.platform.server).await;
    }

    async fn effect(&self) -> Option<Value> {
        Some(json!(self.count()))
    }

    /// A verified backup stays, and a replaced volume does not come back.
    fn keeps_finished_work(&self) -> bool {
        !["restore-service", "import-service"].contains(&self.kind.as_str())
    }

    async fn verify(&mut self, operation: &Operation) {
        let added = self.count() - self.earlier_count;
        let has_failed = operation.status.state.is_unsuccessful();
        assert!(added == 1 || added == 0 && has_failed, "{operation:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn restore_replaces_nothing_without_a_sound_backup_and_a_way_back() {
    let case = Box::pin(setup("restore-service")).await;
    let platform = &case.platform;
    let world = &platform.hosts.world;
    let backup = platform.service().status.backups.remove(0).id;
    let restore = async |discard_current: bool| {
        let params =
            json!({"service": "orders", "backup": backup, "discard_current": discard_current});
        let response = platform.request("restore-service", &params).await;
        let started: Operation = response.json().await.unwrap();
        platform.finish(&started).await.status.state
    };
    let failure = || platform.service().status.backup_failure.unwrap_or_default();

    world.state().damaged_file_backups.insert(backup.clone());
    assert_eq!(restore(true).await, OperationState::Failed);
    assert!(failure().contains("restic dump failed"), "{}", failure());

    world.state().damaged_file_backups.clear();
    world.state().is_repository_full = true;
    assert_eq!(restore(false).await, OperationState::Failed);
    assert!(failure().contains("no space"), "{}", failure());
    assert_eq!(case.loads(), 0);

    let summary = platform.server.get("/v1/status").await["summary"].take();
    let mut problems = summary["problems"].as_array().unwrap().iter();
    let id = format!("services/{}", platform.service().id());
    let problem = problems.find(|problem| problem["id"] == id).unwrap();
    assert_eq!(problem["detail"], failure());
    assert_eq!(summary["state"], "degraded");

    assert_eq!(restore(true).await, OperationState::Succeeded);
    assert_eq!(case.loads(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn restore_closes_the_service_before_it_saves_the_data() {
    let case = Box::pin(setup("restore-service")).await;
    let platform = &case.platform;
    let backup = platform.service().status.backups.remove(0).id;
    let params = json!({"service": "orders", "backup": backup});
    let response = platform.request("restore-service", &params).await;
    let started: Operation = response.json().await.unwrap();

    let status = platform.finish(&started).await.status;
    assert_eq!(status.state, OperationState::Succeeded);

    // The wait ends only when every member reports that it is locked.
    let position = |text: &str| {
        let mut events = status.events.iter();
        events
            .position(|event| event.reason.contains(text))
            .unwrap()
    };
    assert!(position("until the members refuse") < position("to undo this restore"));
    platform
        .until("reopened", &|_| !platform.members().is_closed)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn no_port_is_forwarded_outside_dev_test() {
    let platform = Box::pin(Platform::with_service(PROD)).await;
    let params = json!({"application": platform.id(), "purpose": {"port": 3306}});
    platform
        .assert_refused("session", &params, "not in the dev/test zone")
        .await;
}
