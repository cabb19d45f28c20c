//! Tests that a test promotion leaves the real replicas unchanged and cleans up after itself.

use std::collections::BTreeMap;
use std::fs;
use std::future::pending;
use std::path::PathBuf;

use dujiang_postgres::shared_memory::Segment;
use dujiang_postgres::test_promotion::{clean_up, promote_copy};
use dujiang_postgres::{PostgresError, State};
use dujiang_service::proc::{self, is_alive};
use dujiang_types::Epoch;
use dujiang_unit::agent::Process;

use crate::fake_agent::{FakeAgent, ReplicaRef, Scenario};
use crate::fixtures::{Renewal, primary};
use crate::support::{Node, set, temp_dir, wait_for};

/// A primary that waits for its standby, with a row, and its lease.
async fn pair(dir: &tempfile::TempDir) -> (Node, Node, Renewal) {
    let (a, lease) = primary(dir.path(), "a", &set(1, &[])).await;
    let b = Node::standby(dir.path(), "b", &a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    a.replica.open_admission().await.unwrap();

    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        .await
        .unwrap();
    (a, b, lease)
}

fn copy_dir(node: &Node) -> PathBuf {
    node.replica.settings().dir.join("test-promotion")
}

/// The state that a test promotion must not change.
#[derive(Debug, PartialEq)]
struct Snapshot {
    state: State,
    processes: Vec<i32>,
    slots: Vec<String>,
    histories: Vec<String>,
    configuration: Vec<(String, Vec<u8>)>,
}

impl Snapshot {
    async fn of(node: &Node) -> Self {
        let names = |dir: PathBuf| {
            let entries = fs::read_dir(dir).unwrap().flatten();
            let mut names: Vec<String> = entries
                .map(|entry| entry.file_name().into_string().unwrap())
                .collect();
            names.sort();
            names
        };
        let conf = node.replica.settings().dir.join("conf");
        let admin = node.connect_as("dujiang").await.unwrap();
        let slots = "SELECT slot_name::text FROM pg_replication_slots ORDER BY 1";
        let slots = admin.query(slots, &[]).await.unwrap();

        drop(admin);
        let main = "SELECT pid FROM pg_stat_activity WHERE backend_type IN ('walreceiver', 'startup', 'walsender') \
                    ORDER BY pid";
        let admin = node.connect_as("dujiang").await.unwrap();
        let processes = admin.query(main, &[]).await.unwrap();
        Self {
            state: node.replica.state(),
            processes: processes.iter().map(|row| row.get(0)).collect(),
            slots: slots.iter().map(|row| row.get(0)).collect(),
            histories: names(node.data().join("pg_wal"))
                .into_iter()
                .filter(|name| name.ends_with(".history"))
                .collect(),
            configuration: names(conf.clone())
                .into_iter()
                .map(|name| (name.clone(), fs::read(conf.join(name)).unwrap()))
                .collect(),
        }
    }
}

#[tokio::test]
async fn promotes_copy_without_side_effects() {
    let dir = temp_dir();
    let (a, b, _lease) = Box::pin(pair(&dir)).await;
    let a_before = Snapshot::of(&a).await;
    let b_before = Snapshot::of(&b).await;
    // The primary keeps committing throughout.
    let client = a.connect().await.unwrap();
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let writer = tokio::spawn(async move {
        let mut count = 0_i64;
        while stopped.try_recv().is_err() {
            client
                .batch_execute("INSERT INTO t VALUES (2)")
                .await
                .unwrap();
            count += 1;
        }

        count
    });
    let steps = std::sync::Mutex::new(Vec::new());
    let progress = |what: &str| steps.lock().unwrap().push(what.to_owned());
    let promoted = promote_copy(b.replica.settings(), Epoch(4), pending(), progress)
        .await
        .unwrap();
    stop.send(()).unwrap();
    let acknowledged = writer.await.unwrap();
    assert!(acknowledged > 0);
    assert_eq!(promoted.timeline, 5, "the timeline follows the epoch");
    assert!(promoted.bytes > 1 << 20, "{promoted:?}");
    assert_eq!(steps.into_inner().unwrap().len(), 4);
    assert!(!copy_dir(&b).exists());

    assert_eq!(
        (Snapshot::of(&a).await, Snapshot::of(&b).await),
        (a_before, b_before)
    );
    let Process::Standby {
        streaming: true, ..
    } = b.replica.observe().await.unwrap()
    else {
        panic!("it does not stream any more")
    };
    b.wait_for_replay(a.position().await.flushed).await;
    let count = "SELECT count(*) FROM t WHERE n = 2";
    let row = b
        .connect_as("dujiang")
        .await
        .unwrap()
        .query_one(count, &[])
        .await
        .unwrap();
    assert_eq!(row.get::<_, i64>(0), acknowledged);
    let fence = "SELECT epoch FROM dujiang.fence";
    let fence = b
        .connect_as("dujiang")
        .await
        .unwrap()
        .query_one(fence, &[])
        .await
        .unwrap();
    assert_eq!(fence.get::<_, i64>(0), 1, "only the copy's fence changed");
    // The test is repeatable.
    promote_copy(b.replica.settings(), Epoch(2), pending(), |_| {})
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn cancellation_removes_copy() {
    let dir = temp_dir();
    let (_a, b, _lease) = Box::pin(pair(&dir)).await;
    let before = Snapshot::of(&b).await;
    let triggers = [
        ("pgdata.new", true),
        // On a fast disk these files may disappear before they are seen.
        ("pgdata.new/PG_VERSION", false),
        ("pgdata/postmaster.pid", true),
        ("pgdata/pg_wal/00000003.history", false),
    ];

    for (trigger, lasts) in triggers {
        let path = copy_dir(&b).join(trigger);
        let cancelled = async {
            wait_for("that moment", || path.exists()).await;
            "enough".to_owned()
        };
        let outcome = promote_copy(b.replica.settings(), Epoch(2), cancelled, |_| {}).await;
        let ended = matches!(&outcome, Err(PostgresError::Cancelled(reason)) if reason == "enough");
        assert!(ended || !lasts, "{trigger}: {outcome:?}");
        assert!(!copy_dir(&b).exists(), "{trigger}");
    }

    assert_eq!(Snapshot::of(&b).await, before);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn next_agent_removes_orphaned_copy() {
    let dir = temp_dir();
    let (a, b, _lease) = Box::pin(pair(&dir)).await;
    let before = Snapshot::of(&b).await;
    for trigger in ["pgdata.new", "pgdata/.s.PGSQL"] {
        let scenario = Scenario::TestPromotion {
            replica: ReplicaRef::new(&b, dir.path()),
        };
        let mut agent = FakeAgent::spawn(
            &scenario,
            &dir.path().join("fake-agent.log"),
            &BTreeMap::new(),
        );
        let socket = format!("{trigger}.{}", b.replica.settings().address.port());
        let path = copy_dir(&b);
        wait_for("the middle", || {
            path.join(trigger).exists() || path.join(&socket).exists()
        })
        .await;
        agent.kill();
        let memory = Segment::of(&path.join("pgdata"));
        let remaining: Vec<i32> = proc::processes_in(&path.join("pgdata")).unwrap();
        assert_eq!(
            remaining.is_empty(),
            trigger.starts_with("pgdata.new"),
            "{trigger}: {remaining:?}"
        );
        assert_eq!(remaining.is_empty(), memory.is_none(), "{trigger}");

        clean_up(b.replica.settings()).await.unwrap();
        assert!(!path.exists());
        assert_eq!(
            memory.and_then(|segment| segment.attachments().unwrap()),
            None,
            "shared memory is left over"
        );
        wait_for("the exit of the copy", || {
            remaining.iter().all(|pid| !is_alive(*pid))
        })
        .await;
        let marker = format!("DUJIANG_RECORD={}", path.join("tool").display());
        let orphans = || {
            proc::pids()
                .unwrap()
                .into_iter()
                .filter(|pid| proc::has_env(*pid, &marker))
                .count()
        };
        wait_for("the exit of pg_basebackup", || orphans() == 0).await;
    }

    assert_eq!(Snapshot::of(&b).await, before);
    b.wait_for_replay(a.position().await.flushed).await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn fails_if_standby_is_stopped() {
    let dir = temp_dir();
    let (_a, b, _lease) = Box::pin(pair(&dir)).await;
    b.replica.stop_now().await.unwrap();

    let failed = promote_copy(b.replica.settings(), Epoch(2), pending(), |_| {})
        .await
        .unwrap_err();
    assert!(
        failed.chain().contains("pg_basebackup"),
        "{}",
        failed.chain()
    );
    assert!(!copy_dir(&b).exists());
}
