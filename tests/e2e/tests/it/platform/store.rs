//! Restores the control store from a stale backup, and recovers it after quorum loss, without reverting any
//! unit.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use dujiang_api::operation::Failover;
use dujiang_api::{DcId, Epoch, UnitId};
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::ClientExt as _;
use dujiang_drill::processes::Kind;
use dujiang_e2e::cluster::{Cluster, DATA_CENTERS, TIMEOUT};

use super::support::{RATE, assert_clean, cluster, dc, set_region_power, unit};

/// Enough payments per step to reveal data loss.
const PAYMENTS: u64 = 200;

/// Moves a unit, retrying if a slow drain aborts the move.
async fn move_unit(cluster: &Cluster, unit: &UnitId, to: &DcId) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while let Err(error) = cluster
        .dujiang(&["move", unit.as_str(), "--to", to.as_str()])
        .await
    {
        let error = error.to_string();
        assert!(
            error.contains("aborted") && tokio::time::Instant::now() < deadline,
            "{error}"
        );
    }
}

/// The highest epoch and the last primary that a unit's agents have persisted.
fn persisted_state(cluster: &Cluster, unit: &UnitId) -> (Epoch, DcId) {
    let replica = |number| {
        let file = format!("dc/{}/units/{unit}/replica.json", dc(number));
        let state = std::fs::read(cluster.data().join(file)).unwrap();
        let state: serde_json::Value = serde_json::from_slice(&state).unwrap();
        (
            state["epoch_seen"].as_u64().unwrap(),
            state["primary_epoch"].as_u64(),
            dc(number),
        )
    };

    let replicas: Vec<_> = (0..DATA_CENTERS.len()).map(replica).collect();
    let seen = replicas.iter().map(|(seen, ..)| *seen).max().unwrap();
    let (_, _, leader) = replicas
        .into_iter()
        .max_by_key(|(_, last_primary, _)| *last_primary)
        .unwrap();
    (Epoch(seen), leader)
}

/// Takes a backup, moves units under load, restores the backup and resumes the load.
async fn backup_and_restore(cluster: &Cluster) {
    let file = cluster.journal().with_file_name("records.store");
    let file = file.to_string_lossy().into_owned();
    cluster.dujiang(&["store", "backup", &file]).await.unwrap();
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let load = cluster.load(RATE, Mix::default(), 21).await.unwrap();
    move_unit(cluster, &unit(1), &dc(1)).await;
    cluster.wait_healthy().await.unwrap();
    move_unit(cluster, &unit(2), &dc(2)).await;
    cluster.wait_healthy().await.unwrap();
    move_unit(cluster, &unit(2), &dc(1)).await;
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while load.progress().acknowledged < PAYMENTS {
        assert!(tokio::time::Instant::now() < deadline, "no payments");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    load.stop().await.unwrap();
    let before = cluster.wait_healthy().await.unwrap();

    let rejected = cluster
        .dujiang(&["store", "restore", &file, "--yes"])
        .await
        .unwrap_err()
        .to_string();
    assert!(rejected.contains("the platform is running"), "{rejected}");
    cluster.down().await.unwrap();
    let last_primary = before
        .units
        .keys()
        .map(|unit| (unit.clone(), persisted_state(cluster, unit)));
    let last_primary: BTreeMap<UnitId, (Epoch, DcId)> = last_primary.collect();
    let output = cluster
        .dujiang(&["store", "restore", &file, "--yes", "-o", "json"])
        .await
        .unwrap();
    let result: serde_json::Value = serde_json::from_str(&output).unwrap();
    for path in result["replaced"].as_array().unwrap() {
        assert!(
            std::path::Path::new(path.as_str().unwrap()).exists(),
            "{path} is kept"
        );
    }
    cluster.up().await.unwrap();
    let after = cluster.wait_healthy().await.unwrap();
    for (name, view) in &after.units {
        // The election starts from the replicas' state, not the backup's. Any replica with all commits may
        // win it.
        let (seen, leader) = &last_primary[name];
        let first = seen.next().next();
        let election = cluster
            .control()
            .unwrap()
            .operation(&format!("failover-{name}-{first}"))
            .await;

        let expected = Failover {
            unit: name.clone(),
            from: leader.clone(),
        };
        assert_eq!(election.unwrap().spec.parse(), Some(expected), "{name}");
        assert!(
            view.unit.status.epoch >= first,
            "{name}: {} after {seen}",
            view.unit.status.epoch
        );
        assert!(
            view.unit.metadata.revision > before.units[name].unit.metadata.revision,
            "{name}"
        );
    }
    let operations = cluster.dujiang(&["get", "operations"]).await.unwrap();
    assert!(operations.contains("restore-store-"), "{operations}");

    let load = cluster.load(RATE, Mix::default(), 22).await.unwrap();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while load.progress().acknowledged < PAYMENTS {
        assert!(
            tokio::time::Instant::now() < deadline,
            "no payments after the restore"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Another move would reuse an epoch if the restore had reverted it.
    move_unit(cluster, &unit(1), &dc(0)).await;
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 2 * PAYMENTS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn redb_restore_reverts_no_unit() {
    let cluster = cluster().await;
    backup_and_restore(&cluster).await;
    cluster.dujiang(&["store", "compact"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn etcd_restore_reverts_no_unit() {
    let cluster = Cluster::start_ha().await.unwrap();
    backup_and_restore(&cluster).await;
    cluster.dujiang(&["store", "compact"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn two_operators_recover_lost_quorum() {
    let cluster = Cluster::start_ha().await.unwrap();
    let load = cluster.load(RATE, Mix::default(), 31).await.unwrap();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while load.progress().acknowledged < PAYMENTS {
        assert!(tokio::time::Instant::now() < deadline, "no payments");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let last = dc(2);
    let reason = ["--reason", "chengdu is lost", "--request", "-o", "json"];
    let request_args = [&["store", "recover", "--from", last.as_str()][..], &reason].concat();
    let rejected = cluster
        .dujiang(&request_args)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        rejected.contains("the control plane is healthy"),
        "{rejected}"
    );
    // Lose the region under load.
    set_region_power(&cluster, false);
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while cluster
        .control()
        .unwrap()
        .status()
        .await
        .is_ok_and(|status| !status.leader.is_empty())
    {
        assert!(
            tokio::time::Instant::now() < deadline,
            "there is a leader without a quorum"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    let output = cluster.dujiang(&request_args).await.unwrap();
    let request: serde_json::Value = serde_json::from_str(&output).unwrap();
    let id = request["id"].as_str().unwrap();
    let approve = ["store", "recover", "--approve", id];
    let rejected = cluster.dujiang(&approve).await.unwrap_err().to_string();
    assert!(rejected.contains("the platform is running"), "{rejected}");
    cluster.down().await.unwrap();
    let rejected = cluster.dujiang(&approve).await.unwrap_err().to_string();
    assert!(
        rejected.contains("another operator must approve"),
        "{rejected}"
    );
    let bob = cluster
        .journal()
        .with_file_name("bob.pem")
        .to_string_lossy()
        .into_owned();
    let as_bob = [&approve[..], &["--identity", &bob]].concat();
    std::fs::write(&bob, "").unwrap();
    let rejected = cluster.dujiang(&as_bob).await.unwrap_err().to_string();
    assert!(rejected.contains("cannot load the identity"), "{rejected}");
    let agent = cluster
        .data()
        .join("dc")
        .join(last.as_str())
        .join("identity/agent.pem");
    let agent = [&approve[..], &["--identity", agent.to_str().unwrap()]].concat();
    let rejected = cluster.dujiang(&agent).await.unwrap_err().to_string();
    assert!(rejected.contains("not that of an operator"), "{rejected}");
    std::fs::remove_file(&bob).unwrap();
    cluster
        .dujiang(&["operator", "create", "bob", "--out", &bob])
        .await
        .unwrap();
    cluster.dujiang(&as_bob).await.unwrap();

    // The region returns; its stale etcd members must not restart.
    set_region_power(&cluster, true);
    cluster.up().await.unwrap();
    load.stop().await.unwrap();
    let status = cluster.wait_healthy().await.unwrap();
    assert_eq!(status.leader, dc(2).as_str());
    assert_eq!(cluster.processes(&Kind::Etcd, None).unwrap().len(), 1);
    let operations = cluster
        .dujiang(&["get", "operations", "-o", "json"])
        .await
        .unwrap();
    for word in ["recover-store-", "chengdu is lost", "approved by bob"] {
        assert!(operations.contains(word), "{word}: {operations}");
    }
    assert_clean(&cluster.verify().await.unwrap(), PAYMENTS);

    // A backup and a restore give every data center a member again.
    let file = cluster
        .journal()
        .with_file_name("records.store")
        .to_string_lossy()
        .into_owned();
    cluster.dujiang(&["store", "backup", &file]).await.unwrap();
    cluster.down().await.unwrap();
    cluster
        .dujiang(&["store", "restore", &file, "--yes"])
        .await
        .unwrap();
    cluster.up().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    assert_eq!(cluster.processes(&Kind::Etcd, None).unwrap().len(), 3);
    assert_clean(&cluster.verify().await.unwrap(), PAYMENTS);
}
