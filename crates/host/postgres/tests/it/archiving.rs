//! WAL is archived in batches, and a segment that fails is never skipped.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use dujiang_postgres::backup::{Archiver, Repository};
use dujiang_postgres::{ROLE_AGENT, Replica};
use serde_json::{from_value, json};

use crate::fixtures::primary;
use crate::support::{set, temp_dir};

/// Whether a file below `dir` has a name that starts with `prefix`.
fn contains(dir: &Path, prefix: &str) -> bool {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| {
            entry.file_name().to_string_lossy().starts_with(prefix)
                || contains(&entry.path(), prefix)
        })
}

#[tokio::test]
#[ignore = "full: waits for two batches to time out"]
async fn batch_stops_at_an_unreadable_segment() {
    let dir = temp_dir();
    let repository = temp_dir();
    let (node, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    let replica = Replica::open(node.replica.settings().clone())
        .await
        .unwrap();
    let spec = from_value(json!({"path": repository.path()})).unwrap();
    let archiver = Archiver::new(Repository::new(Arc::new(replica), spec));
    Box::pin(archiver.archive(true)).await.unwrap();

    let admin = node.connect_as(ROLE_AGENT).await.unwrap();
    let mut segments: Vec<String> = Vec::new();
    for _ in 0..4 {
        let switch = "SELECT pg_walfile_name(pg_switch_wal()) FROM pg_logical_emit_message(false, 'test', '')";
        segments.push(admin.query_one(switch, &[]).await.unwrap().get(0));
    }
    let present = || -> Vec<bool> {
        segments
            .iter()
            .map(|name| contains(repository.path(), name))
            .collect()
    };

    let third = node.data().join("pg_wal").join(&segments[2]);
    fs::set_permissions(&third, Permissions::from_mode(0o000)).unwrap();
    let error = Box::pin(archiver.archive(true)).await.unwrap_err().chain();
    assert!(error.contains(&segments[2]), "{error}");
    assert_eq!(present(), [true, true, false, false]);

    fs::set_permissions(&third, Permissions::from_mode(0o600)).unwrap();
    Box::pin(archiver.archive(true)).await.unwrap();
    assert_eq!(present(), [true; 4]);
    assert!(
        contains(dir.path(), &format!("{}.ok", segments[3])),
        "it was pushed in a batch"
    );
}
