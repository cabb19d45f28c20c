//! Tests of how diverged, outdated and partially copied replicas rejoin their unit.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dujiang_postgres::wal::{DivergedWal, SEGMENT_MB};
use dujiang_postgres::{Installation, Replica, Rewind, WalCompatibility};
use dujiang_types::Epoch;
use dujiang_types::loss::{LOSSES_FILE, LossManifest};
use dujiang_unit::agent::{Data, Process};
use tokio::time::{Instant, timeout};

use crate::fixtures::{Renewal, TTL_LONG_MS, primary, promote};
use crate::support::{Node, TIMEOUT, set, settings, temp_dir};

/// A sample schema with one transaction, and its loss column declaration.
const SCHEMA: &str = "
    CREATE TABLE orders (id text PRIMARY KEY, total bigint, note text, undeclared text);
    CREATE TABLE items (id text, quantity bigint, region text) PARTITION BY LIST (region);
    CREATE TABLE items_west PARTITION OF items FOR VALUES IN ('west');
    INSERT INTO orders VALUES ('o0', 900, 'replicated', 'x');
    INSERT INTO items VALUES ('o0', 9, 'west');
    CREATE TABLE dujiang_loss_columns (relation name, column_name name);
    INSERT INTO dujiang_loss_columns VALUES
        ('orders', 'id'), ('orders', 'total'), ('orders', 'note'), ('items', 'id'), ('items', 'quantity')";
/// The transaction that gets lost.
const LOST_WRITE: &str = "
    INSERT INTO orders VALUES ('o1', 250, NULL, 'x');
    INSERT INTO items VALUES ('o1', -2, 'west'), ('o1', 5, 'west')";

/// An old home `a` with a commit that no other replica has, and the new home `b` of epoch 2.
struct Diverged {
    a: Node,
    b: Node,
    /// ID of the lost transaction.
    lost: i64,
    _lease: Renewal,
}

async fn diverged(dir: &Path) -> Diverged {
    Box::pin(diverged_with(dir, SCHEMA)).await
}

async fn diverged_with(dir: &Path, schema: &str) -> Diverged {
    let (a, a_lease) = primary(dir, "a", &set(1, &[])).await;
    let b = Node::standby(dir, "b", &a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    a.replica.open_admission().await.unwrap();

    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (note text); INSERT INTO t VALUES ('on both')")
        .await
        .unwrap();
    client.batch_execute(schema).await.unwrap();
    b.wait_for_replay(a.position().await.flushed).await;
    b.replica.detach().await.unwrap();

    // An unacknowledged commit that writes in a subtransaction, as the SDK does.
    client
        .batch_execute("BEGIN; INSERT INTO t VALUES ('only here'); SAVEPOINT work")
        .await
        .unwrap();
    client.batch_execute(LOST_WRITE).await.unwrap();

    let xid = "SELECT pg_current_xact_id()::text::bigint";
    let lost = client.query_one(xid, &[]).await.unwrap().get(0);
    let waiting = tokio::spawn(async move { client.batch_execute("COMMIT").await });
    let admin = a.connect_as("dujiang").await.unwrap();
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let deadline = Instant::now() + TIMEOUT;
    while admin.query_one(waits, &[]).await.unwrap().get::<_, i64>(0) == 0 {
        assert!(!waiting.is_finished(), "acknowledged without b");
        assert!(Instant::now() < deadline, "the commit does not wait");
    }

    drop(a_lease);
    a.replica.stop_now().await.unwrap();
    assert!(waiting.await.unwrap().is_err(), "acknowledged without b");

    let lease = promote(&b, 2, &set(0, &[]), TTL_LONG_MS).await;
    b.replica.set_sync(&set(0, &[])).await.unwrap();
    b.replica.open_admission().await.unwrap();

    let client = b.connect().await.unwrap();
    client
        .batch_execute("INSERT INTO t VALUES ('after the failover')")
        .await
        .unwrap();
    Diverged {
        a,
        b,
        lost,
        _lease: lease,
    }
}

fn archives(node: &Node) -> Vec<PathBuf> {
    let entries = fs::read_dir(node.replica.settings().dir.join("diverged-wal"))
        .into_iter()
        .flatten()
        .flatten();
    entries.map(|entry| entry.path()).collect()
}

/// The output of `pg_waldump` for an archive.
fn waldump(dir: &Path, archive: &DivergedWal) -> String {
    let program = Installation::find().unwrap().path("pg_waldump");
    let from = archive.fork.to_string();
    let timeline = archive.end.timeline.to_string();
    let output = Command::new(program)
        .arg("-p")
        .arg(dir)
        .args(["-t", &timeline, "-s", &from])
        .output()
        .unwrap();

    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn notes(node: &Node) -> Vec<String> {
    let rows = node
        .connect_as("dujiang")
        .await
        .unwrap()
        .query("SELECT note FROM public.t ORDER BY 1", &[])
        .await
        .unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[tokio::test]
async fn rewind_archives_diverged_wal() {
    let dir = temp_dir();
    let Diverged { a, b, lost, _lease } = Box::pin(diverged(dir.path())).await;
    a.replica.start().await.unwrap();
    a.position().await;
    // A diverged replica must not connect: its LSNs denote different records on the primary.
    assert_eq!(a.try_follow(&b).await, WalCompatibility::Diverged);
    assert_eq!(a.replica.state().upstream, None);
    let Process::Primary { standbys, .. } = b.replica.observe().await.unwrap() else {
        panic!()
    };
    assert!(standbys.is_empty());

    let end = a.position().await;
    Rewind::new(&a.replica, None)
        .run(&b.upstream())
        .await
        .unwrap();
    assert_eq!(
        (a.replica.data(), a.replica.state().primary_epoch),
        (Data::Present, None)
    );
    a.replica.start().await.unwrap();
    a.follow(&b).await;
    a.wait_for_replay(b.position().await.flushed).await;
    assert_eq!(notes(&a).await, ["after the failover", "on both"]);
    assert_eq!(a.position().await.timeline, 3);

    let dirs = archives(&a);
    assert_eq!(dirs.len(), 1);
    let archive: DivergedWal =
        serde_json::from_slice(&fs::read(dirs[0].join("metadata.json")).unwrap()).unwrap();
    assert_eq!((archive.end, archive.primary_epoch), (end, Some(Epoch(1))));
    assert!(archive.fork < archive.end.flushed);
    let records = waldump(&dirs[0], &archive);
    let has = |what: &str| {
        let tx = format!(" {lost},");
        records
            .lines()
            .any(|line| line.contains(&tx) && line.contains(what))
    };
    assert!(
        has("INSERT") && has("COMMIT"),
        "the lost transaction {lost} is not in:\n{records}"
    );

    let losses: LossManifest =
        serde_json::from_slice(&fs::read(dirs[0].join(LOSSES_FILE)).unwrap()).unwrap();
    assert_eq!(
        (losses.incomplete, losses.epoch, losses.fork),
        (None, Some(Epoch(1)), archive.fork)
    );
    let expected = serde_json::json!({
        "orders": [{"id": "o1", "total": "250"}],
        "items": [{"id": "o1", "quantity": "-2"}, {"id": "o1", "quantity": "5"}],
    });
    assert_eq!(serde_json::json!(losses.rows), expected);
    let commit = losses
        .commits
        .iter()
        .find(|commit| i64::from(commit.xid) == lost)
        .unwrap();
    assert!(
        commit.has_rows && commit.tables.contains("public.t"),
        "{commit:?}"
    );
    assert!(
        !dirs[0].join("pgdata").exists(),
        "a complete manifest needs no copy of the data"
    );

    // The rewound replica can join the sync set.
    b.replica.set_sync(&set(1, &["a"])).await.unwrap();
    b.connect()
        .await
        .unwrap()
        .batch_execute("INSERT INTO t VALUES ('with a second copy')")
        .await
        .unwrap();
}

/// Tests that a rewind during writes yields consistent data. `pg_rewind` copies WAL while the source appends to that
/// WAL, so the copy is incomplete.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn rewind_under_load_is_consistent() {
    let dir = temp_dir();
    let Diverged { a, b, _lease, .. } = Box::pin(diverged(dir.path())).await;
    let admin = b.connect_as("dujiang").await.unwrap();
    let writing = tokio::spawn(async move {
        loop {
            admin
                .batch_execute("UPDATE dujiang.probe SET written_at = now()")
                .await
                .unwrap();
        }
    });
    a.replica.start().await.unwrap();
    a.position().await;
    Rewind::new(&a.replica, None)
        .run(&b.upstream())
        .await
        .unwrap();
    assert!(!writing.is_finished());

    a.replica.start().await.unwrap();
    a.follow(&b).await;
    writing.abort();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn failed_rewind_marks_data_broken() {
    let dir = temp_dir();
    let Diverged { a, b, _lease, .. } = Box::pin(diverged(dir.path())).await;
    a.replica.start().await.unwrap();
    a.position().await;

    // The forged history has a fork point whose WAL does not exist.
    let history = a.data().join("pg_wal/00000002.history");
    fs::write(&history, "1\t0/100\tnot true\n").unwrap();

    let error = Rewind::new(&a.replica, None)
        .run(&b.upstream())
        .await
        .unwrap_err();
    assert!(error.chain().contains("pg_rewind"), "{}", error.chain());
    assert_eq!(a.replica.data(), Data::Broken);
    assert_eq!(archives(&a).len(), 1, "archived before the rewind");

    a.replica.copy_from(&b.upstream()).await.unwrap();
    assert_eq!(a.replica.data(), Data::Present);

    a.replica.start().await.unwrap();
    a.follow(&b).await;
}

#[tokio::test]
async fn clone_archives_diverged_wal() {
    let dir = temp_dir();
    let Diverged { a, b, _lease, .. } = Box::pin(diverged(dir.path())).await;
    a.replica.copy_from(&b.upstream()).await.unwrap();
    assert_eq!(archives(&a).len(), 1);

    a.replica.start().await.unwrap();
    a.follow(&b).await;
    a.wait_for_replay(b.position().await.flushed).await;
    assert_eq!(notes(&a).await, ["after the failover", "on both"]);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn clone_archives_unusable_data() {
    let dir = temp_dir();
    let Diverged { a, b, _lease, .. } = Box::pin(diverged(dir.path())).await;
    fs::write(a.data().join("global/pg_control"), vec![0; 8192]).unwrap();

    let error = a.replica.start().await.unwrap_err();
    assert!(
        error.chain().contains("PG_CONTROL_VERSION"),
        "{}",
        error.chain()
    );
    assert_eq!(
        a.replica.observe().await.unwrap(),
        Process::Stopped { sealed: None }
    );

    a.replica.copy_from(&b.upstream()).await.unwrap();
    let archive = archives(&a);
    assert!(
        fs::read_dir(&archive[0]).unwrap().count() > 1,
        "the WAL was archived"
    );

    a.replica.start().await.unwrap();
    a.follow(&b).await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn invalidated_slot_requires_clone() {
    let dir = temp_dir();
    let (a, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    let b = Node::standby(dir.path(), "b", &a).await;
    b.replica.stop_gracefully(TIMEOUT).await.unwrap();
    a.replica.set_sync(&set(0, &[])).await.unwrap();

    let admin = a.connect_as("dujiang").await.unwrap();
    admin.batch_execute("CREATE TABLE t (n int)").await.unwrap();

    // Twice the slot's retention limit, so that the old segments are recycled.
    for round in 0..2 * u64::from(a.replica.settings().tuning.slot_keep_mb) / SEGMENT_MB {
        admin
            .batch_execute(&format!("INSERT INTO t VALUES ({round})"))
            .await
            .unwrap();
        admin.batch_execute("SELECT pg_switch_wal()").await.unwrap();
    }

    a.replica.checkpoint().await.unwrap();
    let status = admin
        .query_one(
            "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'b'",
            &[],
        )
        .await
        .unwrap();
    assert_eq!(status.get::<_, String>(0), "lost");

    b.replica.start().await.unwrap();
    b.position().await;
    assert_eq!(b.try_follow(&a).await, WalCompatibility::NeedsClone);
    assert_eq!(
        b.try_follow(&a).await,
        WalCompatibility::NeedsClone,
        "and again"
    );

    b.replica.copy_from(&a.upstream()).await.unwrap();
    assert!(archives(&b).is_empty(), "nothing had diverged");

    b.replica.start().await.unwrap();
    b.follow(&a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn partial_copy_is_never_used() {
    let dir = temp_dir();
    let (a, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    let b = Node::new(dir.path(), "b").await;
    // A cancelled copy leaves neither a data directory nor a running tool.
    for limit_ms in [0, 50, 200, 400] {
        let from = a.upstream();
        let copy = b.replica.copy_from(&from);
        if timeout(Duration::from_millis(limit_ms), copy)
            .await
            .is_err()
        {
            assert_eq!(b.replica.data(), Data::Absent, "after {limit_ms} ms");
        }
    }
    fs::create_dir_all(b.data()).unwrap();
    fs::write(b.data().join("PG_VERSION"), "15\n").unwrap();
    if b.replica.data() != Data::Present {
        assert_eq!(b.replica.data(), Data::Broken);
    }
    b.replica.copy_from(&a.upstream()).await.unwrap();
    assert_eq!(b.replica.data(), Data::Present);
    b.replica.start().await.unwrap();
    b.follow(&a).await;

    // A crash during a rewind or swap leaves the `broken` flag set.
    b.replica.stop_gracefully(TIMEOUT).await.unwrap();
    let state = b.replica.settings().dir.join("replica.json");
    let text = fs::read_to_string(&state)
        .unwrap()
        .replace("\"broken\": false", "\"broken\": true");
    fs::write(&state, text).unwrap();
    let mut same = settings(dir.path(), "b");
    same.address = b.replica.settings().address;
    let again = Replica::open(same).await.unwrap();
    assert_eq!(again.data(), Data::Broken);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn manifest_without_loss_columns_has_only_primary_keys() {
    let dir = temp_dir();
    let schema = "CREATE TABLE orders (id text, total bigint, note text, undeclared text, PRIMARY KEY (id) INCLUDE (total));
        CREATE TABLE items (id text, quantity bigint, region text)";
    let Diverged { a, b, lost, _lease } = Box::pin(diverged_with(dir.path(), schema)).await;
    a.replica.start().await.unwrap();
    a.position().await;
    Rewind::new(&a.replica, None)
        .run(&b.upstream())
        .await
        .unwrap();

    let file = archives(&a).remove(0).join(LOSSES_FILE);
    let losses: LossManifest = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let expected = serde_json::json!({"public.orders": [{"id": "o1", "xmin": lost.to_string()}]});
    assert_eq!(serde_json::json!(losses.rows), expected);
}
