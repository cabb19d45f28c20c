//! Tests that a former primary of a busy database rejoins by a rewind, wherever the required WAL is stored.

use std::path::Path;
use std::sync::Arc;

use dujiang_api::postgres::health::RepairStep;
use dujiang_postgres::backup::{Archiver, Repository};
use dujiang_postgres::{PostgresError, ROLE_AGENT, Replica, Rewind};
use dujiang_unit::agent::Data;
use nix::sys::signal::Signal;
use serde_json::{from_value, json};
use tokio_postgres::Client;

use crate::fixtures::{Renewal, TTL_LONG_MS, primary, promote, send};
use crate::support::{Node, dc, set, settings, temp_dir};

/// More segments than the tests' `wal_keep_size` of 32 MiB retains.
const BEYOND_WAL_KEEP: usize = 12;
/// More segments than the tests' `max_slot_wal_keep_size` of 64 MiB retains.
const BEYOND_SLOT_KEEP: usize = 24;

/// What happens around the failover from `a` to `b`.
#[derive(Clone, Copy, Default)]
struct Scenario {
    /// Whether `b` retains WAL for `a`, in a slot with a generous limit.
    reserves_wal: bool,
    /// Whether `a` completes a checkpoint after the fork.
    checkpoints_after_fork: bool,
}

struct Failover {
    a: Node,
    b: Node,
    /// The superuser's session on `b`.
    admin: Client,
    /// The segment in which the last common checkpoint began.
    redo_segment: String,
    _lease: Renewal,
}

/// Commits one row in each of `count` segments.
async fn write_segments(client: &Client, count: usize) {
    for _ in 0..count {
        for sql in ["INSERT INTO t VALUES ('kept')", "SELECT pg_switch_wal()"] {
            client.batch_execute(sql).await.unwrap();
        }
    }
}

/// Fails over long after the last checkpoint, as under sustained load.
async fn fail_over(dir: &Path, scenario: Scenario) -> Failover {
    let (a, a_lease) = primary(dir, "a", &set(0, &[])).await;
    let mut standby = settings(dir, "b");
    if scenario.reserves_wal {
        standby.tuning.slot_keep_mb = 1024;
    }
    let b = Node::with(standby).await;
    b.replica.copy_from(&a.upstream()).await.unwrap();
    b.replica.start().await.unwrap();
    b.follow(&a).await;

    let client = a.connect_as(ROLE_AGENT).await.unwrap();
    client
        .batch_execute("CREATE TABLE t (note text); CHECKPOINT")
        .await
        .unwrap();
    let redo = "SELECT redo_wal_file FROM pg_control_checkpoint()";
    let redo_segment = client.query_one(redo, &[]).await.unwrap().get(0);

    write_segments(&client, BEYOND_WAL_KEEP).await;
    client
        .batch_execute("INSERT INTO t VALUES ('kept')")
        .await
        .unwrap();
    b.wait_for_replay(a.position().await.flushed).await;
    b.replica.detach().await.unwrap();

    client
        .batch_execute("INSERT INTO t VALUES ('lost')")
        .await
        .unwrap();
    if scenario.checkpoints_after_fork {
        a.replica.checkpoint().await.unwrap();
    }
    drop(a_lease);
    a.replica.stop_now().await.unwrap();

    if scenario.reserves_wal {
        b.replica.reserve_wal(&[dc("a")]).await.unwrap();
    }
    let lease = promote(&b, 2, &set(0, &[]), TTL_LONG_MS).await;
    let admin = b.connect_as(ROLE_AGENT).await.unwrap();

    Failover {
        a,
        b,
        admin,
        redo_segment,
        _lease: lease,
    }
}

impl Failover {
    fn has_redo_segment(&self, node: &Node) -> bool {
        node.data().join("pg_wal").join(&self.redo_segment).exists()
    }

    /// Checks that `a` streams from `b`, and has the same rows.
    async fn assert_rejoins(&self) {
        assert_eq!(self.a.replica.data(), Data::Present);
        self.a.replica.start().await.unwrap();
        self.a.follow(&self.b).await;
        self.a
            .wait_for_replay(self.b.position().await.flushed)
            .await;

        let notes = "SELECT array_agg(note) FROM t";
        let standby = self.a.connect_as(ROLE_AGENT).await.unwrap();
        let actual: Vec<String> = standby.query_one(notes, &[]).await.unwrap().get(0);
        let expected: Vec<String> = self.admin.query_one(notes, &[]).await.unwrap().get(0);
        assert_eq!(actual, expected);
        assert!(!self.a.replica.settings().dir.join("fetched-wal").exists());
    }
}

async fn repository(node: &Node, path: &Path) -> Repository {
    let replica = Replica::open(node.replica.settings().clone())
        .await
        .unwrap();
    Repository::new(
        Arc::new(replica),
        from_value(json!({"path": path})).unwrap(),
    )
}

#[tokio::test]
#[ignore = "extended: writes 50 MB of WAL"]
async fn replays_own_wal_that_the_new_primary_has_removed() {
    let dir = temp_dir();
    let failover = Box::pin(fail_over(dir.path(), Scenario::default())).await;
    failover.b.replica.checkpoint().await.unwrap();
    assert!(!failover.has_redo_segment(&failover.b));

    Rewind::new(&failover.a.replica, None)
        .run(&failover.b.upstream())
        .await
        .unwrap();
    failover.assert_rejoins().await;
}

#[tokio::test]
#[ignore = "extended: writes 150 MB of WAL"]
async fn new_primary_retains_the_wal() {
    let dir = temp_dir();
    let scenario = Scenario {
        reserves_wal: true,
        checkpoints_after_fork: true,
    };
    let failover = Box::pin(fail_over(dir.path(), scenario)).await;
    write_segments(&failover.admin, BEYOND_SLOT_KEEP).await;
    failover.b.replica.checkpoint().await.unwrap();
    assert!(!failover.has_redo_segment(&failover.a));

    Rewind::new(&failover.a.replica, None)
        .run(&failover.b.upstream())
        .await
        .unwrap();
    failover.assert_rejoins().await;
}

#[tokio::test]
#[ignore = "extended: archives 100 MB of WAL"]
async fn fetches_removed_wal_from_the_archive() {
    let dir = temp_dir();
    let path = temp_dir();
    let failover = Box::pin(fail_over(dir.path(), Scenario::default())).await;
    let archiver = Archiver::new(Box::pin(repository(&failover.b, path.path())).await);
    Box::pin(archiver.archive(true)).await.unwrap();
    let fork_segment = "SELECT min(name) FROM pg_ls_waldir() WHERE name ~ '^00000003.{16}$'";
    let before: String = failover
        .admin
        .query_one(fork_segment, &[])
        .await
        .unwrap()
        .get(0);

    for _ in 0..2 {
        write_segments(&failover.admin, BEYOND_SLOT_KEEP / 2).await;
        Box::pin(archiver.archive(true)).await.unwrap();
        failover.b.replica.checkpoint().await.unwrap();
    }
    assert!(!failover.b.data().join("pg_wal").join(before).exists());

    let archive = Box::pin(repository(&failover.a, path.path())).await;
    let upstream = failover.b.upstream();
    let rewind = Rewind::new(&failover.a.replica, Some(&archive)).run(&upstream);
    Box::pin(rewind).await.unwrap();
    failover.assert_rejoins().await;
}

#[tokio::test]
#[ignore = "extended: writes 150 MB of WAL"]
async fn gives_up_before_rewinding_if_the_wal_is_gone() {
    let dir = temp_dir();
    let failover = Box::pin(fail_over(dir.path(), Scenario::default())).await;
    write_segments(&failover.admin, BEYOND_SLOT_KEEP).await;
    failover.b.replica.checkpoint().await.unwrap();

    let replica = &failover.a.replica;
    let error = Rewind::new(replica, None)
        .run(&failover.b.upstream())
        .await
        .unwrap_err();
    assert!(
        matches!(error, PostgresError::WalRemoved(_)),
        "{}",
        error.chain()
    );
    assert_eq!(replica.repair().step, RepairStep::FetchWal);
    assert_eq!(
        replica.data(),
        Data::Broken,
        "which makes the agent clone it"
    );

    replica.copy_from(&failover.b.upstream()).await.unwrap();
    failover.assert_rejoins().await;
}

#[tokio::test]
#[ignore = "extended: waits for a stall"]
async fn clone_without_progress_is_abandoned() {
    let dir = temp_dir();
    let (a, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    let mut impatient = settings(dir.path(), "b");
    impatient.tuning.repair_stall_s = 1;
    let b = Node::with(impatient).await;

    // A base backup begins with a checkpoint.
    let admin = a.connect_as(ROLE_AGENT).await.unwrap();
    let checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    send(
        admin.query_one(checkpointer, &[]).await.unwrap().get(0),
        Signal::SIGSTOP,
    );

    b.replica.begin_repair("no data yet");
    let error = b.replica.copy_from(&a.upstream()).await.unwrap_err();
    assert_eq!(error.chain(), "the step copy made no progress for 1 s");
    assert_eq!(b.replica.repair().cause, "no data yet");
    assert_eq!(b.replica.data(), Data::Absent);
}
