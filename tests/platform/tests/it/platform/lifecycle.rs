//! Restarts a platform after a graceful stop and after a crash, then purges it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_bank_tools::verify::Report;
use dujiang_bank_tools::workload::Mix;
use dujiang_local::processes;

use super::support::{RATE, assert_clean, cluster, dc, expire_certificates};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn data_survives_stop_and_kill() {
    let cluster = cluster().await;
    let load = cluster.load(RATE, Mix::default(), 1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(9)).await;
    let summary = load.stop().await.unwrap();
    assert_eq!(
        (summary.total.unknown, summary.total.failed_requests),
        (0, 0),
        "{summary:#?}"
    );
    let before = cluster.verify().await.unwrap();
    assert_clean(&before, 100);

    // `up` is idempotent on a running platform.
    cluster.up().await.unwrap();
    cluster.down().await.unwrap();
    assert!(processes::find(cluster.data(), None).unwrap().is_empty());
    for number in 0..3 {
        expire_certificates(&cluster, &dc(number));
    }
    cluster.up().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    let after = cluster.verify().await.unwrap();
    assert_clean(&after, 100);
    let postings = |report: &Report| {
        report
            .units
            .values()
            .map(|unit| unit.postings)
            .sum::<usize>()
    };
    assert!(postings(&after) >= postings(&before));

    // Kill only the supervisor, whose children keep running, and then every process.
    for supervisor in cluster
        .processes(&processes::Kind::Supervisor, None)
        .unwrap()
    {
        supervisor.kill().unwrap();
    }
    cluster.up().await.unwrap();
    cluster.wait_serving().await.unwrap();
    processes::kill_all(cluster.data(), None).unwrap();
    cluster.up().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    let load = cluster.load(RATE, Mix::default(), 2).await.unwrap();
    tokio::time::sleep(Duration::from_secs(6)).await;
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 200);
    // Purging a crashed platform must release PostgreSQL's shared memory.
    let segments = segments(cluster.data());
    assert_eq!(segments.len(), 9, "three replicas of three units");
    processes::kill_all(cluster.data(), None).unwrap();
    cluster
        .dujiang(&["down", "--purge", "--yes"])
        .await
        .unwrap();
    assert!(!cluster.data().exists());
    let list = fs::read_to_string("/proc/sysvipc/shm").unwrap();
    let left: Vec<&str> = list
        .lines()
        .filter(|line| segments.contains(&key_and_id(line)))
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

/// Key and ID of each System V shared memory segment, from `postmaster.pid`.
fn segments(data: &Path) -> BTreeSet<Vec<String>> {
    let dirs = |path: PathBuf| {
        fs::read_dir(path)
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    let units = dirs(data.join("dc")).flat_map(|dc| dirs(dc.join("units")));
    let texts = units.map(|unit| fs::read_to_string(unit.join("pgdata/postmaster.pid")).unwrap());

    texts
        .map(|text| key_and_id(text.lines().nth(6).unwrap()))
        .collect()
}

fn key_and_id(line: &str) -> Vec<String> {
    line.split_ascii_whitespace()
        .take(2)
        .map(str::to_owned)
        .collect()
}
