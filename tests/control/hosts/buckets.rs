//! The life of a tenant's bucket, with fake hosts.

use dujiang_api::ConditionStatus::{self, False, True};
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::resource::finalizers::{FINAL_BACKUP_FINALIZER, RETENTION_FINALIZER};
use dujiang_api::storage::bucket::{Bucket, BucketPhase, BucketSpec, storage_uid};
use dujiang_api::storage::object_store::OBJECT_STORE;
use dujiang_assignment::Work;
use dujiang_assignment::volume_task::Additions;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::approvals::approve_as_another;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::{TestServer, host};
use dujiang_harness::tenants::{id, make_cloud};
use jiff::Timestamp;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::apiserver::deletion::{WEB, billed, delete, delete_web, set_retention, web};

const STORE: &str = "/v1/objectstores/default";
const BUCKET: &str = "/v1/buckets/web?scope=emei/web/dev";

fn with_bucket(quota_mib: Option<u32>) -> Value {
    let mut application = web("web.localhost");
    application["spec"]["database"] = json!(false);
    application["spec"]["bucket"] = json!(quota_mib.map(|quota_mib| BucketSpec {
        quota_mib,
        mount: false
    }));
    application
}

/// Waits until the bucket's conditions `Ready` and `Replicated` have the `expected` statuses. If `expected` is empty,
/// waits until the bucket is gone.
async fn until(server: &TestServer, hosts: &FakeHosts, expected: &[ConditionStatus]) {
    hosts
        .until(server, &format!("{expected:?}"), &|resources| {
            let conditions = resources
                .list::<BucketSpec>()
                .flat_map(|bucket| &bucket.status.conditions);
            conditions.map(|condition| &condition.status).eq(expected)
        })
        .await;
}

async fn start() -> (TestServer, FakeHosts) {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    set_retention(&server, 1).await;
    server
        .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
        .await;
    let hosts = fake_hosts::start(&server).await;

    let on = |hosts: [&str; 3]| json!({"spec": {"hosts": hosts}});
    for (path, body, cause) in [
        (WEB, with_bucket(Some(1)), "no ObjectStore"),
        (STORE, on(["a", "a2", "b"]), "three data centers"),
    ] {
        let refusal = server.try_put(path, &body).await.text().await.unwrap();
        assert!(refusal.contains(cause), "{refusal}");
    }

    server.put(STORE, &on(["a", "b", "c"])).await;
    server.put(WEB, &with_bucket(Some(1))).await;
    until(&server, &hosts, &[True, True]).await;
    (server, hosts)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn bucket_is_limited_billed_and_purged_with_its_application() {
    let (server, hosts) = start().await;
    assert_eq!(billed(&server).await, 2);
    assert_eq!(delete(&server, STORE).await.0, 409);
    assert!(hosts.assignment("a2").await.object_stores.is_empty());
    assert_eq!(hosts.assignment("b").await.s3_gateways.len(), 1);

    server
        .put(
            "/v1/tenants/emei",
            &json!({"spec": {"quota": {"storage_gib": 1}}}),
        )
        .await;
    let refusal = server
        .try_put(WEB, &with_bucket(Some(1_025)))
        .await
        .text()
        .await
        .unwrap();
    assert!(refusal.contains("storage_gib"), "{refusal}");

    hosts.world.state().down.insert("c".parse().unwrap());
    until(&server, &hosts, &[True, False]).await;

    delete_web(&server).await;
    hosts.tick(&server).await;
    assert_eq!(billed(&server).await, 0);
    let assignment = hosts.assignment("a").await;
    let retained = assignment.object_stores[OBJECT_STORE]
        .buckets
        .values()
        .next()
        .unwrap();
    assert_eq!(retained.application_uid, None);

    // The purge waits for a final backup, which needs a repository.
    set_retention(&server, 0).await;
    for _ in 0..3 {
        server.advance(std::time::Duration::from_secs(60)).await;
        hosts.tick(&server).await;
    }
    assert_eq!(server.get(BUCKET).await["status"]["phase"], "active");

    fake_hosts::add_repository(&server, &server.files).await;
    until(&server, &hosts, &[]).await;
    let operations = server.get("/v1/operations").await.to_string();
    assert!(operations.contains("final backup of web"), "{operations}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deleted_bucket_is_restored_by_declaring_it() {
    let (server, hosts) = start().await;
    let uid = server.get(BUCKET).await["metadata"]["uid"].take();
    assert_eq!(delete(&server, BUCKET).await.0, 409);

    delete_bucket(&server, &hosts).await;
    until(&server, &hosts, &[False, True]).await;

    server.put(WEB, &with_bucket(Some(2))).await;
    until(&server, &hosts, &[True, True]).await;
    let metadata = server.get(BUCKET).await["metadata"].take();
    assert_eq!(metadata["uid"], uid);
    assert_eq!(metadata["finalizers"], json!([RETENTION_FINALIZER]));
}

async fn delete_bucket(server: &TestServer, hosts: &FakeHosts) {
    server.put(WEB, &with_bucket(None)).await;
    hosts
        .until(server, "unused", &|resources| {
            resources
                .applications
                .values()
                .all(|application| application.declared_bucket().is_none())
        })
        .await;
    assert_eq!(delete(server, BUCKET).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn purged_bucket_is_restored_from_its_final_backup() {
    let (server, hosts) = start().await;
    fake_hosts::add_repository(&server, &server.files).await;
    set_retention(&server, 0).await;
    let purged = bucket(&server.app().unguarded_snapshot());
    let deleted_after = server.app().now();
    delete_bucket(&server, &hosts).await;
    until(&server, &hosts, &[]).await;

    let cache = server.app().unguarded_snapshot();
    let record = cache.list::<FinalBackupSpec>().next().unwrap();
    assert!(record.spec.backup.time >= deleted_after);
    let (status, body) = delete(&server, "/v1/backuprepositories/default").await;
    let dependant = format!("finalbackups/emei/web/dev/{}", record.name());
    assert!(status == 409 && body.contains(&dependant), "{body}");

    let params = json!({"application": purged.id(), "final_backup": record.name()});
    let refusal = request_restore(&server, &params)
        .await
        .text()
        .await
        .unwrap();
    assert!(refusal.contains("declare it in dujiang.yaml"), "{refusal}");

    // Another tenant's application does not find the backup, even by its id.
    let other = "/v1/applications/web?scope=emeishan/web/dev";
    let mut application = with_bucket(None);
    application["spec"]["hostnames"] = json!(["other.localhost"]);
    server.put(other, &application).await;
    let foreign = json!({"application": id("emeishan/web/dev/web"), "final_backup": record.id()});
    let refusal = request_restore(&server, &foreign)
        .await
        .text()
        .await
        .unwrap();
    assert!(refusal.contains("has no final backup"), "{refusal}");

    server.put(WEB, &with_bucket(Some(1))).await;
    until(&server, &hosts, &[True, True]).await;
    let operation = restore_with(&server, &hosts, &params).await;
    assert!(!operation.status.state.is_unsuccessful(), "{operation:?}");

    let world = hosts.world.state();
    let read = world.executed.iter().find_map(|(_, work)| match work {
        Work::Volume(task) if task.additions.is_some() => Some(&task.volume_uid),
        _ => None,
    });
    assert_eq!(read, Some(&purged.metadata.uid));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_bucket_stays_until_its_failing_backup_is_given_up() {
    let (server, hosts) = start().await;
    fake_hosts::add_repository(&server, &server.files).await;
    set_retention(&server, 0).await;
    let damaged = "another backup".to_owned();
    hosts.world.state().damaged_file_backups.insert(damaged);

    delete_bucket(&server, &hosts).await;
    hosts
        .until(&server, "failed", &|cache| {
            bucket(cache).status.backup_failure.is_some()
        })
        .await;
    server.advance(std::time::Duration::from_secs(60)).await;
    let stored = server.get(BUCKET).await;
    assert_eq!(stored["status"]["phase"], "active");
    assert_eq!(stored["metadata"]["finalizers"][0], FINAL_BACKUP_FINALIZER);

    let finalizers = json!({"finalizers": [RETENTION_FINALIZER]});
    let larger = json!({"metadata": finalizers, "spec": {"quota_mib": 2}});
    assert_eq!(server.try_put(BUCKET, &larger).await.status(), 409);

    let given_up = json!({"metadata": finalizers, "spec": stored["spec"]});
    server.put(BUCKET, &given_up).await;
    until(&server, &hosts, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn rotation_reaches_every_host_of_the_store() {
    let (server, hosts) = start().await;
    let rotation = json!({"keys": ["object-store"], "overlap_s": 0});
    hosts.run(&server, "rotate-keys", rotation).await;

    for name in ["a", "b", "c"] {
        let assignment = hosts.assignment(name).await;
        assert_eq!(assignment.object_stores[OBJECT_STORE].key.numbers(), [2]);
    }
}

fn bucket(cache: &ResourceCache) -> Bucket {
    cache.list::<BucketSpec>().next().unwrap().clone()
}

/// Requests and approves a restore to the last backup, and waits until its operation has ended and its discarded copy is erased.
async fn restore(server: &TestServer, hosts: &FakeHosts) -> Operation {
    restore_to(server, hosts, None).await
}

async fn restore_to(server: &TestServer, hosts: &FakeHosts, time: Option<Timestamp>) -> Operation {
    let params = json!({"application": id("emei/web/dev/web"), "time": time});
    restore_with(server, hosts, &params).await
}

async fn request_restore(server: &TestServer, params: &Value) -> Response {
    let body = json!({"type": "restore-application", "params": params});
    let request = server.request(Method::POST, "/v1/operations");
    request.json(&body).send().await.unwrap()
}

async fn restore_with(server: &TestServer, hosts: &FakeHosts, params: &Value) -> Operation {
    approve_as_another(server, request_restore(server, params).await).await;
    server.settle().await;

    let last = |cache: &ResourceCache| {
        let restores = cache
            .list::<OperationSpec>()
            .filter(|operation| operation.spec.kind == "restore-application");
        restores
            .max_by_key(|operation| operation.metadata.revision)
            .unwrap()
            .clone()
    };
    hosts
        .until(server, "restored", &|cache| {
            let copies = bucket(cache).status.inactive_copies;
            last(cache).status.state.is_finished()
                && copies.values().all(|phase| *phase == BucketPhase::Active)
        })
        .await;
    last(&server.app().unguarded_snapshot())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn only_an_intact_backup_replaces_the_bucket() {
    let (server, hosts) = start().await;
    let repository = tempfile::tempdir().unwrap();
    fake_hosts::add_repository(&server, repository.path()).await;
    let current = || bucket(&server.app().unguarded_snapshot());
    let original = current();
    assert!(
        original.status.conditions[1]
            .reason
            .contains("no verified backup")
    );

    let params = json!({"application": original.id()});
    hosts.run(&server, "backup-volume", params).await;
    hosts
        .until(&server, "reported", &|cache| {
            bucket(cache).status.conditions[1]
                .reason
                .contains("changes since")
        })
        .await;

    let backup = current().status.backups[0].id.clone();
    hosts.world.state().damaged_file_backups.insert(backup);
    assert!(
        restore(&server, &hosts)
            .await
            .status
            .state
            .is_unsuccessful()
    );
    assert_eq!(storage_uid(&current()), &original.metadata.uid);
    assert!(current().status.backup_failure.is_some());
    let summary = server.get("/v1/status").await["summary"].to_string();
    let title = "the backups of the bucket of emei/web/dev/web are failing";
    assert!(summary.contains(title), "{summary}");

    hosts.world.state().damaged_file_backups.clear();
    assert!(
        !restore(&server, &hosts)
            .await
            .status
            .state
            .is_unsuccessful()
    );
    let restored = current();
    assert_ne!(storage_uid(&restored), &original.metadata.uid);
    assert!(restored.status.backups[1].replaced_at.is_some());

    let assignment = hosts.assignment("a").await;
    let assigned = &assignment.object_stores[OBJECT_STORE].buckets;
    assert!(assigned.keys().eq([storage_uid(&restored)]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn next_backup_saves_the_objects_that_a_restore_could_not_archive() {
    let (server, hosts) = start().await;
    let repository = tempfile::tempdir().unwrap();
    fake_hosts::add_repository(&server, repository.path()).await;
    let current = || bucket(&server.app().unguarded_snapshot());
    let original = current().metadata.uid;
    let params = json!({"application": current().id()});
    hosts.run(&server, "backup-volume", params.clone()).await;

    let another = "another backup".to_owned();
    hosts.world.state().damaged_file_backups.insert(another);
    restore(&server, &hosts).await;
    assert!(current().status.inactive_copies.keys().eq([&original]));

    hosts.world.state().damaged_file_backups.clear();
    hosts.run(&server, "backup-volume", params).await;
    let status = current().status;
    let [_, replaced, newest] = status.backups.as_slice() else {
        panic!("{status:?}");
    };
    assert_eq!(replaced.id, original);
    assert!(replaced.replaced_at.is_some() && newest.replaced_at.is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn restore_adds_the_objects_that_were_written_after_the_backup() {
    let (server, hosts) = start().await;
    let repository = tempfile::tempdir().unwrap();
    fake_hosts::add_repository(&server, repository.path()).await;
    let current = || bucket(&server.app().unguarded_snapshot());
    let original = current().metadata.uid;
    hosts
        .run(
            &server,
            "backup-volume",
            json!({"application": current().id()}),
        )
        .await;

    let until = current().status.backups[0].time + std::time::Duration::from_secs(60);
    server.advance(std::time::Duration::from_secs(120)).await;
    let additions = async |time| -> Option<Additions> {
        hosts.world.state().executed.clear();
        Box::pin(restore_to(&server, &hosts, Some(time))).await;
        let world = hosts.world.state();
        world.executed.iter().find_map(|(_, work)| match work {
            Work::Volume(task) => task.additions.clone(),
            _ => None,
        })
    };

    let from_bucket = Additions {
        until,
        next_backup: None,
        current_uid: Some(original),
        restores_deleted: false,
    };
    assert_eq!(additions(until).await, Some(from_bucket));

    // The approver and the log learn which time the bucket returns to, and what it cannot have.
    let operations = server
        .get("/v1/operations?scope=emei/web/dev")
        .await
        .to_string();
    let stated = format!(
        "of {}, and keeps the writes up to {until}",
        current().status.backups[0].time
    );
    assert!(operations.contains(&stated), "{operations}");

    // The original objects, with their times, are now only in the backup of the replaced files.
    let replaced = current().status.backups[1].clone();
    let undo_time = replaced.time;
    let from_backup = Additions {
        until,
        next_backup: Some(replaced),
        current_uid: None,
        restores_deleted: false,
    };
    assert_eq!(additions(until).await, Some(from_backup));
    assert_eq!(additions(undo_time).await, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deleted_objects_return_only_on_request() {
    let (server, hosts) = start().await;
    fake_hosts::add_repository(&server, &server.files).await;
    let current = || bucket(&server.app().unguarded_snapshot());
    let original = current();
    let params = json!({"application": original.id()});
    hosts.run(&server, "backup-volume", params.clone()).await;

    let time = current().status.backups[0].time + std::time::Duration::from_secs(60);
    server.advance(std::time::Duration::from_secs(120)).await;
    hosts.world.state().deleted_objects = 3;

    let refused = restore_to(&server, &hosts, Some(time)).await.status;
    assert!(refused.state.is_unsuccessful());
    let events = format!("{:?}", refused.events);
    for part in ["3 in all", "--restore-deleted", "--omit-deleted"] {
        assert!(events.contains(part), "{events}");
    }
    assert_eq!(storage_uid(&current()), &original.metadata.uid);
    assert_eq!(current().status.backup_failure, None);

    for (choice, expected) in [
        ("omit_deleted_objects", false),
        ("restore_deleted_objects", true),
    ] {
        hosts.world.state().executed.clear();
        let mut params = params.clone();
        params["time"] = json!(time);
        params[choice] = json!(true);
        let operation = restore_with(&server, &hosts, &params).await;
        assert!(!operation.status.state.is_unsuccessful(), "{operation:?}");

        let world = hosts.world.state();
        let additions = world.executed.iter().find_map(|(_, work)| match work {
            Work::Volume(task) => task.additions.as_ref(),
            _ => None,
        });
        assert_eq!(additions.unwrap().restores_deleted, expected);
    }
}

/// The revision of each process that a host reports for the application with this id.
fn running_revisions(server: &TestServer, id: &str) -> Vec<u64> {
    let observed = server.app().observed();
    let agents = observed.agents.values();
    let reports = agents.flat_map(|agent| &agent.report.instances);
    let own = reports.filter(|(name, report)| name.starts_with(id) && report.revision > 0);
    own.map(|(_, report)| report.revision).collect()
}

/// Restores the bucket of the application `name` while the host `b` is slow to stop its process. The bucket must stay
/// and no new process must start until then.
async fn assert_restored_without_processes(server: &TestServer, hosts: &FakeHosts, name: &str) {
    let id = id(&format!("emei/web/dev/{name}"));
    let params = json!({"application": id});
    hosts.run(server, "backup-volume", params.clone()).await;
    let old = running_revisions(server, &id);
    assert!(old.len() > 1, "{old:?}");

    hosts.world.state().down.insert("b".parse().unwrap());
    approve_as_another(server, request_restore(server, &params).await).await;
    hosts
        .until(server, "waiting for b", &|cache| {
            let mut steps = cache.operations.values().flat_map(|one| &one.status.step);
            steps.any(|step| step.name == "stop-programs")
        })
        .await;
    hosts.tick(server).await;
    let is_switched = |cache: &ResourceCache| {
        let bucket = cache.get::<BucketSpec>(&id).unwrap();
        bucket.status.active_copy.is_some()
    };
    assert!(!is_switched(&server.app().unguarded_snapshot()));
    assert_eq!(running_revisions(server, &id), old[..1]);

    hosts.world.state().down.clear();
    hosts
        .until(server, "started again", &|cache| {
            cache.operations.is_empty() && running_revisions(server, &id).len() == old.len()
        })
        .await;
    assert!(is_switched(&server.app().unguarded_snapshot()));
    let new = running_revisions(server, &id);
    assert!(new.iter().all(|revision| !old.contains(revision)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn no_instance_or_command_runs_while_the_bucket_is_replaced() {
    let (server, hosts) = start().await;
    let repository = tempfile::tempdir().unwrap();
    fake_hosts::add_repository(&server, repository.path()).await;

    // The fake host runs this command until its task is withdrawn.
    let params =
        json!({"application": id("emei/web/dev/web"), "command": ["sh", "fake-stalled-load"]});
    let request = server.request(Method::POST, "/v1/operations");
    let request = request.json(&json!({"type": "exec", "params": params}));
    let exec: Operation = request.send().await.unwrap().json().await.unwrap();
    Box::pin(assert_restored_without_processes(&server, &hosts, "web")).await;

    let cache = server.app().unguarded_snapshot();
    let exec = &cache.get::<OperationSpec>(exec.id()).unwrap().status;
    let cancelled_by = exec.cancelled_by.as_deref().unwrap_or_default();
    assert!(cancelled_by.starts_with("restore-application"), "{exec:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn no_member_runs_while_the_bucket_is_replaced() {
    let (server, hosts) = start().await;
    let repository = tempfile::tempdir().unwrap();
    fake_hosts::add_repository(&server, repository.path()).await;

    let members = json!({"volume_mib": 64, "ports": {"mqtt": {"port": 1883}}, "scripts": {"status": ["status"]}});
    let document = json!({"spec": {"command": "broker", "data_centers": ["a", "b", "c"], "instances": 1, "routes": [],
        "cpu_millis": 10, "memory_mib": 16, "bucket": {"quota_mib": 1}, "members": members}});
    let path = "/v1/applications/broker?scope=emei/web/dev";
    server.put(path, &document).await;
    until(&server, &hosts, &[True; 4]).await;

    Box::pin(assert_restored_without_processes(&server, &hosts, "broker")).await;
}
