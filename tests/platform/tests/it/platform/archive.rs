//! The control plane's repository: the conformance suite of directories and S3, and a restore from a locked bucket.

use std::path::Path;
use std::time::{Duration, Instant};

use dujiang_api::ConditionStatus;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::backup::archive::ArchiveStatus;
use dujiang_backup::{Error, Repository};
use dujiang_harness::fake_hosts;
use dujiang_harness::fleet::UNIT;
use dujiang_harness::server::{TestServer, problem};
use dujiang_platform::cluster::Cluster;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::process::Command;

use super::backups::{curl, start_s3};
use super::support::json_of;

const DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn open(spec: &Value) -> Repository {
    Repository::open(&serde_json::from_value(spec.clone()).unwrap()).unwrap()
}

/// Creates a bucket with Object Lock on the S3 service of the repository `spec`.
async fn locked_bucket(mut spec: Value) -> Value {
    curl(
        &spec,
        "locked",
        &["-X", "PUT", "-H", "x-amz-bucket-object-lock-enabled: true"],
    )
    .await;
    spec["s3"]["bucket"] = json!("locked");
    spec
}

async fn conforms(repository: &Repository) {
    assert!(repository.list("a").await.unwrap().is_empty());
    assert_eq!(repository.get("a/b").await.unwrap(), None);
    assert_eq!(repository.get_original("a/b").await.unwrap(), None);

    for key in ["a/b", "a/b", "a/bc", "a/d/e", "ab/f"] {
        repository.put(key, key.into(), None).await.unwrap();
        assert_eq!(repository.get(key).await.unwrap().unwrap(), key.as_bytes());
    }
    assert_eq!(repository.list("a").await.unwrap(), ["b", "bc", "d"]);
    assert_eq!(
        repository.get_original("a/b").await.unwrap().unwrap(),
        b"a/b"
    );

    for _ in 0..2 {
        repository.delete("a/b").await.unwrap();
        assert_eq!(repository.get("a/b").await.unwrap(), None);
        assert_eq!(repository.list("a").await.unwrap(), ["bc", "d"]);
    }
    for key in ["", "/a", "../a", "a//b", "a?b"] {
        assert!(repository.get(key).await.is_err(), "{key}");
    }
}

#[tokio::test]
async fn directory_repository_conforms() {
    let dir = tempfile::tempdir().unwrap();
    conforms(&open(&json!({"path": dir.path()}))).await;

    let missing = open(&json!({"path": dir.path().join("missing")}));
    assert!(missing.get("a").await.is_err());
}

#[tokio::test]
#[ignore = "full: needs SeaweedFS"]
async fn seaweedfs_repository_conforms_and_locks() {
    conforms_and_locks("seaweedfs").await;
}

#[tokio::test]
#[ignore = "full: needs MinIO"]
async fn minio_repository_conforms_and_locks() {
    conforms_and_locks("minio").await;
}

/// The test has one thread, because only this thread and those that it starts see the changed `/etc/hosts`.
#[tokio::test]
#[ignore = "full: needs root for a private /etc/hosts, and MinIO"]
async fn repository_conforms_with_the_bucket_in_the_host_name() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = dir.path().join("hosts");
    std::fs::write(
        &hosts,
        "127.0.0.1 localhost s3.localhost backups.s3.localhost\n",
    )
    .unwrap();
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
    let script = r#"mount -n --make-rprivate / && mount -n --bind "$0" /etc/hosts"#;
    let mounted = Command::new("sh").args(["-c", script]).arg(hosts).status();
    assert!(mounted.await.unwrap().success());

    let (_s3, mut spec) = start_s3(dir.path(), "minio").await;
    spec["s3"]["endpoint"] = json!(format!("s3.{}", spec["s3"]["endpoint"].as_str().unwrap()));
    // The server's certificate is not valid for the endpoint itself.
    assert!(open(&spec).list("a").await.is_err());

    spec["s3"]["addressing"] = json!("virtual-host");
    conforms(&open(&spec)).await;
}

async fn conforms_and_locks(engine: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (_s3, plain) = start_s3(dir.path(), engine).await;
    let mut spec = locked_bucket(plain.clone()).await;
    let until = Some(Timestamp::now() + SignedDuration::from_hours(1));

    for (spec, is_locked) in [(&plain, false), (&spec, true)] {
        let repository = open(spec);
        conforms(&repository).await;
        assert_eq!(repository.has_object_lock().await.unwrap(), is_locked);

        repository
            .put("kept/a", "original".into(), until)
            .await
            .unwrap();
        let deletion = repository.delete("kept/a").await;
        assert_eq!(deletion.is_err_and(|error| error.is_forbidden()), is_locked);

        repository.put("later/a", vec![1], None).await.unwrap();
        for hours in [1, 2] {
            let until = Timestamp::now() + SignedDuration::from_hours(hours);
            repository.lock("later/a", until).await.unwrap();
        }
        let deletion = repository.delete("later/a").await;
        assert_eq!(deletion.is_err_and(|error| error.is_forbidden()), is_locked);
    }

    // The bucket's administrator overwrites the object, and then hides it.
    let repository = open(&spec);
    curl(
        &spec,
        "locked/dujiang/kept/a",
        &["-X", "PUT", "-d", "forged"],
    )
    .await;
    curl(&spec, "locked/dujiang/kept/a", &["-X", "DELETE"]).await;
    assert_eq!(repository.list("kept").await.unwrap(), ["a"]);
    assert_eq!(
        repository.get_original("kept/a").await.unwrap().unwrap(),
        b"original"
    );

    // A page of a listing has 1,000 entries.
    let names: Vec<String> = (0..1_100).map(|number| format!("{number:04}")).collect();
    for name in &names {
        repository
            .put(&format!("many/{name}"), vec![0], None)
            .await
            .unwrap();
    }
    assert_eq!(repository.list("many").await.unwrap(), names);

    spec["s3"]["bucket"] = json!("missing");
    assert!(open(&spec).get("a").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: needs SeaweedFS"]
async fn emptied_or_mistyped_prefix_is_not_the_repository() {
    const PATH: &str = "/v1/backuprepositories/default";

    let dir = tempfile::tempdir().unwrap();
    let (_s3, spec) = start_s3(dir.path(), "seaweedfs").await;
    let server = TestServer::paused().await;
    let hosts = fake_hosts::with_unit(&server).await;
    hosts
        .run(&server, "backup", json!({"database": UNIT}))
        .await;

    let marked = async || {
        server.settle().await;
        server.get(PATH).await["spec"].take()
    };
    let is_refused = async |spec: &Value| {
        let result = open(spec).put("a", vec![1], None).await;
        matches!(result, Err(Error::UnknownRepository(_)))
    };

    // Version 0.2 has stored the repository without an identity. Only a prefix that has its backups is marked.
    open(&spec).put("unit-1/a", vec![1], None).await.unwrap();
    for (path, is_emptied) in [("/emptied", true), ("/dujiang", false)] {
        let cache = server.app().unguarded_snapshot();
        let mut stored = cache
            .get::<BackupRepositorySpec>("default")
            .unwrap()
            .clone();
        stored.spec = serde_json::from_value(spec.clone()).unwrap();
        stored.spec.path = path.into();
        server.app().save(stored).await.unwrap();
        assert_eq!(is_refused(&marked().await).await, is_emptied, "{path}");
    }

    let known = marked().await;
    let content = curl(&spec, "backups/dujiang/_identity", &[]).await;
    assert_eq!(known["identity"], str::from_utf8(&content).unwrap().trim());

    let mut mistyped = spec.clone();
    mistyped["path"] = json!("/dujang");
    let refusal = problem(server.try_put(PATH, &json!({"spec": mistyped})).await).await;
    assert!(refusal.detail.contains("location changes"), "{refusal}");
    mistyped["identity"] = known["identity"].clone();
    server.put(PATH, &json!({"spec": mistyped})).await;
    assert!(is_refused(&marked().await).await);
    server.put(PATH, &json!({"spec": known})).await;
    assert!(!is_refused(&marked().await).await);

    // Applying the manifest again does not accept the emptied prefix.
    curl(&spec, "backups/dujiang/_identity", &["-X", "DELETE"]).await;
    server.put(PATH, &json!({"spec": spec})).await;
    assert!(is_refused(&marked().await).await);

    let mut accepted = spec.clone();
    accepted["identity"] = json!("new");
    server.put(PATH, &json!({"spec": accepted})).await;
    assert!(!is_refused(&marked().await).await);
    assert!(is_refused(&known).await);
}

/// Waits until everything so far is archived, and all conditions are met.
async fn until_archived(cluster: &Cluster) {
    let now = Some(Timestamp::now());
    let started = Instant::now();
    loop {
        let status: ArchiveStatus =
            serde_json::from_value(json_of(cluster, "store status").await).unwrap();
        if status.archived_at > now
            && status
                .conditions
                .iter()
                .all(|condition| condition.status == ConditionStatus::True)
        {
            return;
        }

        assert!(started.elapsed() < DEADLINE, "{status:#?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn restore(cluster: &Cluster, file: &Path) {
    let key = dujiang_pki::recovery_key_file(cluster.data());
    let args = [
        "store",
        "restore",
        file.to_str().unwrap(),
        "--recovery-key",
        key.to_str().unwrap(),
        "--yes",
    ];

    cluster.down().await.unwrap();
    cluster.dujiang(&args).await.unwrap();
    cluster.up().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: a platform and SeaweedFS"]
async fn records_outlive_a_restore_from_s3() {
    let cluster = Cluster::prepare().unwrap().without_applications().unwrap();
    let file = cluster.manifest().with_file_name("downloaded.store");
    let (_s3, plain) = start_s3(file.parent().unwrap(), "seaweedfs").await;
    let mut spec = locked_bucket(plain).await;
    spec["archive"] = json!({"interval_s": 10});
    cluster
        .edit_manifest("BackupRepository", "archive", spec.clone())
        .unwrap();
    cluster.up().await.unwrap();

    let backup = json_of(&cluster, "store backup").await;
    let object = backup["location"]
        .as_str()
        .unwrap()
        .strip_prefix("s3://")
        .unwrap();
    std::fs::write(&file, curl(&spec, object, &[]).await).unwrap();
    let deletion = open(&spec)
        .delete(object.strip_prefix("locked/dujiang/").unwrap())
        .await;
    assert!(deletion.unwrap_err().is_forbidden());

    let month = Timestamp::now().strftime("%Y-%m").to_string();
    cluster
        .dujiang(&["host", "cordon", "guiyang-1"])
        .await
        .unwrap();
    until_archived(&cluster).await;
    restore(&cluster, &file).await;

    let has_cordon = |operations: Value| operations.to_string().contains("cordon-host");
    assert!(!has_cordon(json_of(&cluster, "get operations -A").await));
    assert!(has_cordon(
        json_of(&cluster, &format!("get operations -A --period {month}")).await
    ));
    assert_eq!(
        json_of(&cluster, "audit list --action hosts.drain").await["object"],
        "hosts/guiyang-1"
    );
    assert_eq!(json_of(&cluster, "audit verify").await["first"], 1);
    cluster.dujiang(&["evidence", "verify"]).await.unwrap();
}
