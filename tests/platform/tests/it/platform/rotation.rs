//! The rotation of all keys under payments and an ordinary application.

use dujiang_bank_tools::workload::Mix;
use dujiang_platform::cluster::Cluster;
use dujiang_platform::sharing::Fixture;
use jiff::Timestamp;

use super::runtimes::run_suite;
use super::support::{
    RATE, assert_clean, json_of, query, stop_without_failure, until_acknowledged,
};

const ENTRIES: &str = "SELECT count(*) FROM entries";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn rotates_all_keys_under_load() {
    let cluster = Cluster::shared(Fixture::Replicated).await.unwrap();
    cluster.wait_healthy().await.unwrap();
    json_of(&cluster, "db backup --all").await;
    let entries = query(&cluster, "unit-1", ENTRIES).await;
    let before = Timestamp::now();
    let old_key = json_of(&cluster, "evidence key").await;

    let load = cluster.load(RATE, Mix::default(), 17).await.unwrap();
    until_acknowledged(&load, 20).await;
    run_suite(&cluster, "Rotation", None);

    // After a move, every standby and instance has logged in with the new credentials.
    cluster
        .dujiang(&["move", "unit-1", "--to", "chengdu-2"])
        .await
        .unwrap();
    cluster.wait_healthy().await.unwrap();
    stop_without_failure(load).await;
    assert_clean(&cluster.verify().await.unwrap(), 20);

    json_of(
        &cluster,
        &format!("db restore unit-1 --to {before} --name old"),
    )
    .await;
    assert_eq!(query(&cluster, "unit-1 --copy old", ENTRIES).await, entries);
    json_of(&cluster, "db verify unit-1").await;

    assert_ne!(json_of(&cluster, "evidence key").await, old_key);
    cluster.dujiang(&["evidence", "verify"]).await.unwrap();
}
