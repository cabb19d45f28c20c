//! Replica rebuilds and paused WAL replay under load.

use std::fs;

use dujiang_api::postgres::health::{ReplayMode, ReplicaHealth};
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::status::Status;
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::ClientExt as _;
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use dujiang_platform::sharing::Fixture;
use dujiang_types::Lsn;
use serde_json::Value;

use super::support::{RATE, assert_clean, dc, superuser, unit, until_acknowledged};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: three rebuilds and a failover under load"]
async fn rebuilds_replicas_and_tolerates_paused_replay() {
    let cluster = Cluster::shared(Fixture::Patient).await.unwrap();
    let load = cluster.load(RATE, Mix::default(), 9).await.unwrap();

    damage_and_await_rebuild(&cluster, 1).await;
    let status = cluster.dujiang(&["status"]).await.unwrap();
    assert!(
        status.contains("rebuilt unit-1 in chengdu-2") && status.contains("pg_control"),
        "{status}"
    );

    assert_rejected(
        &cluster,
        &["db", "rebuild", "unit-1", "--dc", "chengdu-1"],
        "is the primary",
    )
    .await;
    let output = cluster
        .dujiang(&["db", "rebuild", "unit-1", "--dc", "guiyang-1", "-o", "json"])
        .await
        .unwrap();
    let output: Value = serde_json::from_str(&output).unwrap();
    assert!(
        fs::metadata(output["quarantine"]["path"].as_str().unwrap())
            .unwrap()
            .is_dir()
    );
    assert!(
        cluster
            .dujiang(&["audit", "list"])
            .await
            .unwrap()
            .contains("units.rebuild")
    );
    cluster.wait_healthy().await.unwrap();

    for standby in [1, 2] {
        pause_replay(&cluster, standby).await;
    }
    assert!(
        cluster
            .dujiang(&["status"])
            .await
            .unwrap()
            .contains("replay paused unit-1 in chengdu-2")
    );
    assert_rejected(
        &cluster,
        &["move", "unit-1", "--to", "chengdu-2"],
        "is paused",
    )
    .await;
    // The failover has to promote a paused standby.
    damage_and_await_rebuild(&cluster, 0).await;
    for standby in [1, 2] {
        until_health(&cluster, standby, |health| {
            health
                .replay
                .is_none_or(|replay| replay.mode == ReplayMode::Running)
        })
        .await;
    }
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 60);
    cluster.hand_over().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: two clones under load"]
async fn unit_heals_after_its_primarys_wal_was_deleted() {
    let cluster = Cluster::shared(Fixture::Patient).await.unwrap();
    let load = cluster.load(RATE, Mix::default(), 10).await.unwrap();
    until_acknowledged(&load, 20).await;

    let status = cluster.wait_healthy().await.unwrap();
    let home = &status.units[&unit(1)].unit.status.home;
    let pg_wal = format!("dc/{home}/units/unit-1/pgdata/pg_wal");
    for entry in fs::read_dir(cluster.data().join(pg_wal)).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            fs::remove_file(path).unwrap();
        }
    }

    // A new session writes to a new file of the same name. Only a clone gets a standby past the hole.
    let number = (0..3).find(|number| dc(*number) == *home).unwrap();
    let write = "SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'test', '')";
    let primary = superuser(&cluster, number).await;
    primary.batch_execute(write).await.unwrap();
    let row = primary.query_one("SELECT pg_current_wal_lsn()::text", &[]);
    let written: Lsn = row.await.unwrap().get::<_, &str>(0).parse().unwrap();
    let is_behind = |status: &Status| {
        let replicas = status.units[&unit(1)].replicas.iter();
        let mut standbys = replicas.filter(|(dc, _)| *dc != home);
        let behind = standbys.find(|(_, replica)| {
            replica.report.as_ref().and_then(|report| report.replayed) < Some(written)
        });
        behind.map(|replica| format!("{replica:?}"))
    };
    let control = cluster.control().unwrap();
    control.wait_for(TIMEOUT, is_behind).await.unwrap();
    cluster.wait_healthy().await.unwrap();

    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 20);

    // The archive has a gap, after which a backup can be restored again.
    cluster.dujiang(&["db", "backup", "unit-1"]).await.unwrap();
    let restore = ["db", "restore", "unit-1", "--name", "healed"];
    cluster.dujiang(&restore).await.unwrap();
}

async fn until_health(
    cluster: &Cluster,
    number: usize,
    condition: impl Fn(&ReplicaHealth) -> bool,
) {
    let missing = |status: &Status| {
        let report = status.units[&unit(1)].replicas[&dc(number)].report.as_ref();
        (!report.is_some_and(|report| condition(&report.health))).then(|| format!("{report:?}"))
    };
    cluster
        .control()
        .unwrap()
        .wait_for(TIMEOUT, missing)
        .await
        .unwrap();
}

async fn damage_and_await_rebuild(cluster: &Cluster, number: usize) {
    let dir = cluster
        .data()
        .join(format!("dc/{}/units/unit-1", dc(number)));
    let postmaster = cluster.postmaster(&dc(number), &unit(1)).unwrap().unwrap();
    fs::write(dir.join("pgdata/global/pg_control"), "").unwrap();
    postmaster.kill().unwrap();
    until_health(cluster, number, |health| health.recent_rebuilds == 1).await;
    assert_eq!(
        fs::read(dir.join("quarantine/global/pg_control")).unwrap(),
        b""
    );

    until_primary_sees_new_copy(cluster, number).await;
    cluster.wait_healthy().await.unwrap();
}

/// Waits until the primary reports that a rebuilt replica streams.
///
/// A small replica is rebuilt between two reports of the primary, so the last report can still describe the old copy.
/// A base backup ends with a switch to a new WAL segment, so only the new copy can have flushed what the new copy replays.
async fn until_primary_sees_new_copy(cluster: &Cluster, number: usize) {
    let control = cluster.control().unwrap();
    let replayed = |status: &Status| {
        let replica = &status.units[&unit(1)].replicas[&dc(number)];
        let report = replica.report.as_ref()?;
        match report.state {
            ReplicaState::Following { .. } => report.replayed,
            _ => None,
        }
    };
    let no_replay = |status: &Status| {
        let is_missing = replayed(status).is_none();
        is_missing.then(|| "the new copy replays no WAL".to_owned())
    };
    let new_position = replayed(&control.wait_for(TIMEOUT, no_replay).await.unwrap()).unwrap();

    let unseen = |status: &Status| {
        let view = &status.units[&unit(1)];
        let home = view.replicas[&view.unit.status.home].report.as_ref();
        let is_seen = match home.map(|report| &report.state) {
            Some(ReplicaState::Primary { standbys, .. }) => standbys
                .get(&dc(number))
                .is_some_and(|standby| standby.streaming && standby.flushed >= new_position),
            _ => false,
        };
        (!is_seen).then(|| format!("the primary does not report the new copy: {home:?}"))
    };
    control.wait_for(TIMEOUT, unseen).await.unwrap();
}

async fn pause_replay(cluster: &Cluster, number: usize) {
    superuser(cluster, number)
        .await
        .batch_execute("SELECT pg_wal_replay_pause()")
        .await
        .unwrap();
    until_health(cluster, number, |health| {
        health
            .replay
            .is_some_and(|replay| replay.mode == ReplayMode::Paused && replay.lag_bytes > 0)
    })
    .await;
}

async fn assert_rejected(cluster: &Cluster, args: &[&str], expected: &str) {
    let output = cluster.try_dujiang(args).await.unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(3) && message.contains(expected),
        "{}: {message}",
        output.status
    );
}
