//! Tests of damage detection, rebuilds and paused WAL replay.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use dujiang_api::postgres::health::{ReplayMode, ReplicaHealth};
use dujiang_postgres::{Replica, WalCompatibility, wal};
use dujiang_unit::agent::{Data, Process};
use dujiang_unit::damage::FAILURES_MAX;
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use crate::fixtures::{Renewal, primary};
use crate::support::{Node, TIMEOUT, set, temp_dir};

/// A primary with a table `t`, and a standby.
async fn pair(dir: &Path) -> (Node, Node, Renewal) {
    let (a, lease) = Box::pin(primary(dir, "a", &set(0, &[]))).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    execute(&a, "CREATE TABLE public.t AS SELECT 1 AS n").await;
    let b = Box::pin(Node::standby(dir, "b", &a)).await;
    (a, b, lease)
}

async fn execute(node: &Node, sql: &str) {
    node.connect_as("dujiang")
        .await
        .unwrap()
        .batch_execute(sql)
        .await
        .unwrap();
}

async fn file_of(node: &Node, relation: &str) -> String {
    let sql = format!("SELECT pg_relation_filepath('{relation}')");
    node.connect_as("dujiang")
        .await
        .unwrap()
        .query_one(&sql, &[])
        .await
        .unwrap()
        .get(0)
}

fn overwrite(path: &Path, offset: u64) {
    fs::File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(&[0x55; 32], offset)
        .unwrap();
}

/// Inspects and restarts the replica as the agent does, until its health satisfies `condition`.
async fn wait_for_health(
    node: &Node,
    what: &str,
    condition: impl Fn(&ReplicaHealth) -> bool,
) -> ReplicaHealth {
    let deadline = Instant::now() + TIMEOUT;
    let mut started = Ok(());
    loop {
        let process = node.replica.inspect().await.unwrap();
        let health = node.replica.health();
        if condition(&health) {
            return health;
        }

        assert!(
            Instant::now() < deadline,
            "{what}: {process:?} {health:?} {started:?}"
        );

        if matches!(process, Process::Stopped { .. }) {
            started = node.replica.start().await;
        }

        sleep(Duration::from_millis(20)).await;
    }
}

async fn detect_and_rebuild(a: &Node, b: &Node, expected: &str) {
    let cause = wait_for_health(b, expected, |health| health.damage.is_some())
        .await
        .damage
        .unwrap();
    assert!(cause.contains(expected), "{expected}: {cause}");

    fs::write(b.data().join("marker"), &cause).unwrap();
    b.replica.rebuild(&a.upstream(), None).await.unwrap();

    let quarantine = b.replica.health().quarantine.unwrap();
    assert_eq!(
        fs::read_to_string(Path::new(&quarantine.path).join("marker")).unwrap(),
        quarantine.cause
    );

    b.replica.start().await.unwrap();
    b.follow(a).await;
    execute(b, "SELECT * FROM public.t").await;
    b.replica.inspect().await.unwrap();
    assert_eq!(b.replica.health().damage, None);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn rebuilds_after_file_damage() {
    let dir = temp_dir();
    let (a, mut b, _lease) = Box::pin(pair(dir.path())).await;
    let catalog = file_of(&a, "pg_authid").await;
    for (name, content, expected) in [
        ("global/pg_control", Some(""), "pg_control"),
        ("PG_VERSION", None, "PG_VERSION is missing"),
        (catalog.as_str(), Some(""), "authentication failed"),
        ("pg_wal/00000002.history", Some("garbage"), "history"),
        ("../replica.json", Some("{"), "replica.json is invalid"),
        ("../replica.json", None, "replica.json is missing"),
    ] {
        b.replica.stop_gracefully(TIMEOUT).await.unwrap();
        let path = b.data().join(name);
        content
            .map_or_else(
                || fs::remove_file(&path),
                |content| fs::write(&path, content),
            )
            .unwrap();
        b.replica = Replica::open(b.replica.settings().clone()).await.unwrap();
        detect_and_rebuild(&a, &b, expected).await;
    }

    overwrite(
        &b.data()
            .join(file_of(&a, "information_schema.sql_parts").await),
        4096,
    );

    let client = b.connect_as("dujiang").await.unwrap();
    client
        .batch_execute("TABLE information_schema.sql_parts")
        .await
        .unwrap_err();
    detect_and_rebuild(&a, &b, "checksum failures").await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn detects_damaged_wal() {
    let dir = temp_dir();
    let (a, mut b, _lease) = Box::pin(pair(dir.path())).await;

    // A graceful stop advances the minimum recovery point past the damaged record; a crash does not.
    for (graceful, expected) in [
        (false, "was flushed up to"),
        (true, "consistent recovery point"),
    ] {
        execute(&a, "INSERT INTO public.t VALUES (2)").await;
        let record = a.position().await.flushed;
        if !graceful {
            execute(&b, "SELECT pg_wal_replay_pause()").await;
        }

        for _ in 0..2 {
            execute(&a, "INSERT INTO public.t VALUES (3)").await;
            b.wait_for_flush(a.position().await.flushed).await;
            b.replica.inspect().await.unwrap();
        }

        b.replica.save_flushed().await.unwrap();
        if graceful {
            b.wait_for_replay(a.position().await.flushed).await;
            b.replica.stop_gracefully(TIMEOUT).await.unwrap();
        }

        b.replica.stop_now().await.unwrap();
        let segment = b.data().join(format!(
            "pg_wal/00000002{:016X}",
            record.0 / wal::SEGMENT_BYTES
        ));
        overwrite(&segment, record.0 % wal::SEGMENT_BYTES);
        b.replica = Replica::open(b.replica.settings().clone()).await.unwrap();
        detect_and_rebuild(&a, &b, expected).await;
    }
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn port_conflict_and_failed_copy_keep_data() {
    let dir = temp_dir();
    let (a, b, _lease) = Box::pin(pair(dir.path())).await;
    overwrite(
        &a.data()
            .join(file_of(&a, "information_schema.sql_parts").await),
        4096,
    );
    b.replica
        .rebuild(&a.upstream(), Some(Timestamp::now()))
        .await
        .unwrap_err();
    assert!(
        b.replica
            .health()
            .last_request
            .unwrap()
            .error
            .unwrap()
            .contains("checksum")
    );
    assert_eq!(
        (b.replica.data(), b.replica.health().quarantine),
        (Data::Present, None)
    );
    a.connect_as("dujiang")
        .await
        .unwrap()
        .batch_execute("TABLE information_schema.sql_parts")
        .await
        .unwrap_err();
    wait_for_health(&a, "the primary's damage", |health| health.damage.is_some()).await;

    let taken = TcpListener::bind(b.replica.settings().address).unwrap();
    for _ in 0..=FAILURES_MAX {
        b.replica.start().await.unwrap_err();
        b.replica.inspect().await.unwrap();
    }
    drop(taken);
    for name in [
        "postgresql.auto.conf",
        "../conf/postgresql.conf",
        "../conf/pg_hba.conf",
    ] {
        fs::write(b.data().join(name), "' garbage").unwrap();
    }
    b.replica.start().await.unwrap();
    b.follow(&a).await;
    assert_eq!(b.replica.health().damage, None);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn measures_and_resumes_paused_replay() {
    let dir = temp_dir();
    let (a, b, _lease) = Box::pin(pair(dir.path())).await;
    for (sql, mode) in [
        ("SELECT pg_wal_replay_pause()", ReplayMode::Paused),
        (
            "ALTER SYSTEM SET recovery_min_apply_delay = '1h'",
            ReplayMode::Delayed,
        ),
    ] {
        execute(&b, sql).await;
        execute(&b, "SELECT pg_reload_conf()").await;
        wait_for_health(&b, sql, |health| {
            health.replay.is_some_and(|replay| replay.mode == mode)
        })
        .await;
        execute(&a, "INSERT INTO public.t VALUES (2)").await;
        wait_for_health(&b, "lag", |health| {
            health
                .replay
                .is_some_and(|replay| replay.lag_bytes > 0 && replay.lag_ms > 0)
        })
        .await;
        b.replica.resume_replay().await.unwrap();
        b.wait_for_replay(a.position().await.flushed).await;
    }
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn standby_clones_a_primary_whose_wal_was_deleted() {
    let dir = temp_dir();
    let (a, b, _lease) = pair(dir.path()).await;
    a.replica.enforce_configuration().await.unwrap();
    let old = a.connect_as("dujiang").await.unwrap();
    let insert = "INSERT INTO public.t SELECT generate_series(1, 1000)";
    old.batch_execute(insert).await.unwrap();

    for entry in fs::read_dir(a.data().join("pg_wal")).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            fs::remove_file(path).unwrap();
        }
    }
    a.replica.enforce_configuration().await.unwrap();

    // A new session creates the segment again, while the old session and the WAL sender keep the deleted file.
    execute(&a, insert).await;
    old.batch_execute(insert).await.unwrap();
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let outcome = b.replica.resume_following(&a.upstream()).await;
        if matches!(outcome, Ok(WalCompatibility::NeedsClone)) {
            break;
        }
        assert!(Instant::now() < deadline, "{outcome:?}");
    }

    b.replica.stop_now().await.unwrap();
    b.replica.copy_from(&a.upstream()).await.unwrap();
    b.replica.start().await.unwrap();
    b.follow(&a).await;
    let admin = b.connect_as("dujiang").await.unwrap();
    crate::logical::assert_holds(&admin, "count(*) = 3001 FROM public.t").await;
}
