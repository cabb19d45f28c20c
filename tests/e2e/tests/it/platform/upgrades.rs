//! Rolling minor upgrades under load.

use std::{env, fs};

use dujiang_api::status::Status;
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::ClientExt as _;
use dujiang_e2e::cluster::{Cluster, TIMEOUT};

use super::support::{RATE, assert_clean, dc, failure, json_of, tool, unit};

async fn versions(cluster: &Cluster, unit: &str) -> Vec<String> {
    let all = json_of(cluster, "db list").await;
    all[unit]["replicas"]
        .as_object()
        .unwrap()
        .values()
        .map(|it| it["version"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: three units on two releases of PostgreSQL"]
async fn upgrades_minor_version_without_failed_request() {
    let cluster = Cluster::prepare().unwrap();
    let manifest = fs::read_to_string(cluster.manifest()).unwrap();
    fs::write(
        cluster.manifest(),
        manifest.replace("    durability:", "    version: \"18.4\"\n    durability:"),
    )
    .unwrap();
    let mut up = cluster.command(&["up", "--detach", "-f", cluster.manifest().to_str().unwrap()]);
    up.env("DUJIANG_PG_PATH", env::join_paths(["postgresql-18.4", "postgresql-18.6"].map(tool)).unwrap());
    assert!(up.status().await.unwrap().success());
    let before = cluster.wait_healthy().await.unwrap();
    assert_eq!(versions(&cluster, "unit-1").await, ["18.4"; 3]);
    assert!(failure(&cluster, "db upgrade --all --to 18.99").await.contains("lacks PostgreSQL 18.99"));
    assert!(
        failure(&cluster, "db upgrade unit-1 --to 19.0").await.contains("major upgrades are not supported")
    );

    let load = cluster.load(RATE, Mix::default(), 7).await.unwrap();
    cluster.dujiang(&["db", "upgrade", "--all", "--to", "18.6", "--wave-size", "1"]).await.unwrap();
    let total = load.stop().await.unwrap().total;
    assert_eq!((total.unknown, total.failed_requests), (0, 0), "{total:?}");
    for (name, view) in cluster.wait_healthy().await.unwrap().units {
        assert_eq!(versions(&cluster, name.as_str()).await, ["18.6"; 3]);
        assert_eq!(view.unit.status.home, before.units[&name].unit.status.home);
    }

    // The primary's data center fails while the unit returns to the earlier release.
    let load = cluster.load(RATE, Mix::default(), 8).await.unwrap();
    let operation = json_of(&cluster, "db upgrade unit-1 --to 18.4 --no-wait").await;
    let control = cluster.control().unwrap();
    let is_unchanged =
        |status: &Status| (status.units[&unit(1)].unit.version() != Some("18.4")).then(String::new);
    control.wait_for(TIMEOUT, is_unchanged).await.unwrap();
    cluster.set_power(&dc(0), false).unwrap();
    let is_at_home = |status: &Status| (status.units[&unit(1)].unit.status.home == dc(0)).then(String::new);
    control.wait_for(TIMEOUT, is_at_home).await.unwrap();
    cluster.set_power(&dc(0), true).unwrap();
    cluster.dujiang(&["operation", "watch", operation["metadata"]["name"].as_str().unwrap()]).await.unwrap();
    load.stop().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    assert_eq!(versions(&cluster, "unit-1").await, ["18.4"; 3]);
    assert_clean(&cluster.verify().await.unwrap(), 60);
}
