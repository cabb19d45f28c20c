//! Backup repositories: their identity, their deletion, and the usage of applications' files.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dujiang_harness::fake_hosts;
use dujiang_harness::fleet::UNIT;
use dujiang_harness::server::{TestServer, problem};
use reqwest::Method;
use serde_json::{Value, json};

use crate::apiserver::deletion::delete;

const PATH: &str = "/v1/backuprepositories/share";

/// Writes the repository's spec, and returns the identity that the repository has once the controllers are idle.
async fn apply(server: &TestServer, spec: Value) -> String {
    server.put(PATH, &json!({"spec": spec})).await;
    server.settle().await;

    let stored = server.get(PATH).await;
    stored["spec"]["identity"].as_str().unwrap().to_owned()
}

fn marked(dir: &Path) -> Option<String> {
    let text = fs::read_to_string(dir.join("_identity")).ok();
    text.map(|text| text.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn identity_changes_only_on_request() {
    let server = TestServer::paused().await;
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("share");
    let away = parent.path().join("away");
    fs::create_dir(&dir).unwrap();

    let first = apply(&server, json!({"path": dir})).await;
    assert_eq!(marked(&dir).as_ref(), Some(&first));

    // Applying the manifest again does not accept the mount point.
    fs::rename(&dir, &away).unwrap();
    fs::create_dir(&dir).unwrap();
    assert_eq!(apply(&server, json!({"path": dir})).await, first);
    assert_eq!(marked(&dir), None);

    let second = apply(&server, json!({"path": dir, "identity": "new"})).await;
    assert_ne!(second, first);
    assert_eq!(marked(&dir).as_ref(), Some(&second));

    // A move must state the identity, and does not mark an empty directory.
    let empty = parent.path().join("empty");
    fs::create_dir(&empty).unwrap();
    let unstated = json!({"spec": {"path": empty}});
    let refusal = problem(server.try_put(PATH, &unstated).await).await;
    assert!(refusal.detail.contains(&second), "{refusal}");
    let stated = json!({"path": empty, "identity": second});
    assert_eq!(apply(&server, stated).await, second);
    assert_eq!(marked(&empty), None);

    let adopted = apply(&server, json!({"path": away, "identity": "new"})).await;
    assert_eq!(adopted, first);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn added_archive_must_say_what_happens_to_the_archived_objects() {
    const DEFAULT: &str = "/v1/backuprepositories/default";
    const ARCHIVE: &str = "/v1/backuprepositories/archive";

    for is_copy in [true, false] {
        let server = TestServer::paused().await;
        let old = tempfile::tempdir().unwrap();
        let new = tempfile::tempdir().unwrap();
        server
            .put(DEFAULT, &json!({"spec": {"path": old.path()}}))
            .await;
        server.settle().await;
        server.advance(Duration::from_secs(60)).await;

        let archive = |identity: &str| json!({"spec": {"path": new.path(), "identity": identity}});
        for unsafe_spec in [json!({"spec": {"path": new.path()}}), archive("another")] {
            let refusal = problem(server.try_put(ARCHIVE, &unsafe_spec).await).await;
            assert!(refusal.detail.contains("would hide"), "{refusal}");
        }

        let known = marked(old.path()).unwrap();
        let identity = if is_copy { known.as_str() } else { "new" };
        server.put(ARCHIVE, &archive(identity)).await;
        server.settle().await;

        // Only `new` accepts a location to which nothing was copied.
        assert_eq!(marked(new.path()).is_none(), is_copy);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn only_an_unused_repository_can_be_deleted() {
    let server = TestServer::paused().await;
    let _hosts = fake_hosts::with_unit(&server).await;
    let (status, body) = delete(&server, "/v1/backuprepositories/default").await;
    assert!(
        status == 409 && body.contains(&format!("units/{UNIT}")),
        "{body}"
    );

    let archive = "/v1/backuprepositories/archive";
    let dir = tempfile::tempdir().unwrap();
    server
        .put(archive, &json!({"spec": {"path": dir.path()}}))
        .await;
    server.advance(Duration::from_secs(1)).await;
    let (status, body) = delete(&server, archive).await;
    assert!(status == 409 && body.contains("store backups"), "{body}");

    apply(&server, json!({"path": dir.path()})).await;
    assert_eq!(delete(&server, PATH).await.0, 204);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn usage_of_files_is_exported_with_its_quota() {
    let server = TestServer::paused().await;
    let dir = tempfile::tempdir().unwrap();
    let records = dir.path().join("file-usage/shop");
    fs::create_dir_all(&records).unwrap();
    for name in ["10-0-0-7_100", "10-0-0-7_300", "10-0-0-8_50"] {
        fs::write(records.join(name), "").unwrap();
    }

    let files = json!({"region": "east", "applications": ["shop"]});
    apply(&server, json!({"path": dir.path(), "files": files})).await;
    let response = server.request(Method::GET, "/metrics").send().await;
    let metrics = response.unwrap().text().await.unwrap();
    for sample in [
        r#"application_files_used_bytes{application="shop"} 350"#,
        r#"application_files_quota_bytes{application="shop"} 10737418240"#,
    ] {
        assert!(metrics.contains(sample), "{metrics}");
    }

    let (status, body) = delete(&server, PATH).await;
    assert!(
        status == 409 && body.contains("applications/shop"),
        "{body}"
    );
}
