//! Tests that the shared memory of a killed server is released.

use std::collections::BTreeSet;
use std::path::Path;

use dujiang_postgres::shared_memory::{Segment, release};
use dujiang_unit::agent::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::fixtures;
use crate::support::{Node, temp_dir, wait_for};

/// Files in `/dev/shm` that a server's processes have mapped.
fn mapped(node: &Node) -> BTreeSet<String> {
    let maps = node
        .processes()
        .into_iter()
        .filter_map(|pid| procfs::process::Process::new(pid).ok()?.maps().ok());
    let paths = maps.flatten().filter_map(|map| match map.pathname {
        procfs::process::MMapPath::Path(path) => Some(path.display().to_string()),
        _ => None,
    });

    paths
        .filter(|path| path.starts_with("/dev/shm/PostgreSQL."))
        .collect()
}

async fn kill_server(node: &Node) {
    for pid in node.processes() {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }

    wait_for("the exit of the server", || node.processes().is_empty()).await;
    node.wait_for("the exit of its guard", |process| {
        matches!(process, Process::Stopped { .. })
    })
    .await;
}

#[tokio::test]
async fn releases_memory_of_killed_server() {
    let dir = temp_dir();
    let node = fixtures::node(dir.path(), "a").await;
    let installation = node.replica.settings().installation.clone();
    node.replica.start().await.unwrap();
    node.position().await;
    let first = Segment::of(&node.data()).unwrap();
    release(&installation, &node.data());
    assert!(first.attachments().unwrap() > Some(0), "it is in use");
    node.position().await;

    kill_server(&node).await;
    assert_eq!(
        first.attachments().unwrap(),
        Some(0),
        "the segment has leaked"
    );
    // A restart in the same directory releases it.
    node.replica.start().await.unwrap();
    node.position().await;
    assert_eq!(first.attachments().unwrap(), None);
    let second = Segment::of(&node.data()).unwrap();
    let files = mapped(&node);
    assert!(!files.is_empty());
    kill_server(&node).await;
    assert!(files.iter().any(|file| Path::new(file).exists()));
    release(&installation, &node.data());
    assert_eq!(second.attachments().unwrap(), None);
    let left: Vec<&String> = files
        .iter()
        .filter(|file| Path::new(file).exists())
        .collect();
    assert!(left.is_empty(), "{left:?}");

    // The data is intact.
    node.replica.start().await.unwrap();
    node.position().await;
}
