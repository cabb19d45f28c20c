//! Tests of the replica lifecycle: initialization, cloning, streaming, promotion and sealing.

use std::time::Duration;

use dujiang_postgres::Replica;
use dujiang_types::units_file::WARMED_UP;
use dujiang_types::{Epoch, Position};
use dujiang_unit::agent::{Data, Process};
use tokio_postgres::error::SqlState;

use crate::support::{Node, TIMEOUT, dc, set, settings, temp_dir};

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn serves_only_after_sync_set_is_confirmed() {
    let dir = temp_dir();
    let empty_set = set(1, &[]);
    let a = Node::primary(dir.path(), "a", &empty_set).await;
    let Process::Primary {
        epoch,
        open,
        applied,
        position,
        ..
    } = a.replica.observe().await.unwrap()
    else {
        panic!("not a primary");
    };
    assert_eq!((epoch, open, applied), (Epoch(1), false, Some(empty_set)));
    assert_eq!(position.unwrap().timeline, 2, "timelines follow epochs");
    let rejected = a.connect().await.unwrap_err();
    assert_eq!(
        rejected.code(),
        Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION),
        "closed"
    );

    let b = Node::standby(dir.path(), "b", &a).await;
    assert!(
        a.replica.set_sync(&set(1, &["c"])).await.is_err(),
        "c is not there to confirm"
    );
    let expected = set(1, &["b"]);
    a.replica.set_sync(&expected).await.unwrap();
    a.replica.open_admission().await.unwrap();
    let Process::Primary {
        open: true,
        applied,
        standbys,
        ..
    } = a.replica.observe().await.unwrap()
    else {
        panic!("not open");
    };
    assert_eq!(applied, Some(expected));
    assert!(standbys[&dc("b")].streaming);

    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        .await
        .unwrap();
    client
        .batch_execute("SELECT dujiang.enter(1)")
        .await
        .unwrap();
    let stale = client
        .batch_execute("SELECT dujiang.enter(2)")
        .await
        .unwrap_err();
    assert_eq!(stale.code().unwrap().code(), "DJ001");
    let weak = client
        .batch_execute("SET synchronous_commit = local; SELECT dujiang.enter(1)")
        .await
        .unwrap_err();
    assert_eq!(weak.code().unwrap().code(), "DJ002");
    for forbidden in ["UPDATE dujiang.fence SET epoch = 9", "SELECT pg_promote()"] {
        let denied = client.batch_execute(forbidden).await.unwrap_err();
        assert_eq!(
            denied.code(),
            Some(&SqlState::INSUFFICIENT_PRIVILEGE),
            "{forbidden}"
        );
    }
    a.replica.write_probe().await.unwrap();
    b.wait_for_replay(a.position().await.flushed).await;
    let on_standby = b.connect_as("dujiang").await.unwrap();
    let stale = on_standby
        .batch_execute("SELECT dujiang.enter(1)")
        .await
        .unwrap_err();
    assert_eq!(
        stale.code().unwrap().code(),
        "DJ001",
        "the fence rejects a standby"
    );
}

#[tokio::test]
async fn commit_waits_for_sync_set() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    a.replica.open_admission().await.unwrap();
    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int)")
        .await
        .unwrap();
    assert!(
        a.replica.set_sync(&set(1, &["b"])).await.is_err(),
        "b is not there"
    );

    let waiting =
        tokio::spawn(async move { client.batch_execute("INSERT INTO t VALUES (1)").await });
    let admin = a.connect_as("dujiang").await.unwrap();
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while admin.query_one(waits, &[]).await.unwrap().get::<_, i64>(0) == 0 {
        assert!(
            !waiting.is_finished(),
            "acknowledged though no member has it"
        );
        assert!(
            tokio::time::Instant::now() < deadline,
            "the commit does not wait"
        );
    }

    a.replica.set_sync(&set(0, &[])).await.unwrap();
    waiting.await.unwrap().unwrap();
}

/// Opens a session on a standby as an instance does before a move.
async fn warm_session(standby: &Node) -> tokio_postgres::Client {
    let mut opened = None;
    for _ in 0..10 {
        let open = async {
            for _ in 0..50 {
                if let Ok(client) = standby.connect().await {
                    client.batch_execute(WARMED_UP).await.unwrap();
                    return Some(client);
                }
            }
            None
        };

        // On a busy machine, the attempts can miss the time in which the standby admits them.
        opened = tokio::join!(standby.replica.prepare_for_promotion(1), open).1;
        if opened.is_some() {
            break;
        }
    }

    assert!(standby.connect().await.is_err(), "the preparation is over");
    let client = opened.unwrap();
    assert!(
        client
            .batch_execute("SELECT dujiang.enter(1)")
            .await
            .is_err()
    );
    client
}

#[tokio::test]
async fn switchover_loses_nothing() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(1, &[])).await;
    let b = Node::standby(dir.path(), "b", &a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    a.replica.open_admission().await.unwrap();
    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int); INSERT INTO t SELECT generate_series(1, 1000)")
        .await
        .unwrap();
    a.replica.checkpoint().await.unwrap();

    // An election would end the first session. The move keeps the second.
    let ended = warm_session(&b).await;
    b.replica.end_warm_sessions().await.unwrap();
    assert!(ended.batch_execute("SELECT 1").await.is_err());
    let warm = warm_session(&b).await;
    a.replica.prepare_to_follow(&b.upstream()).await.unwrap();

    a.replica.stop_gracefully(TIMEOUT).await.unwrap();
    assert!(
        client.batch_execute("SELECT 1").await.is_err(),
        "no session survives"
    );
    let Process::Stopped {
        sealed: Some(sealed),
    } = a.replica.observe().await.unwrap()
    else {
        panic!("not sealed");
    };
    assert_eq!(sealed.timeline, 2);
    // Past the start of the shutdown checkpoint: the target has everything.
    b.wait_for(
        "replay past the seal",
        |process| matches!(process, Process::Standby { replayed: Some(at), .. } if *at > sealed.flushed),
    )
    .await;

    b.replica.detach().await.unwrap();
    b.promote(2, &set(1, &["a"])).await;
    assert!(b.connect().await.is_err(), "the sync set is not confirmed");
    assert!(warm.batch_execute("SELECT dujiang.enter(1)").await.is_err());
    // The old primary follows without a rewind.
    a.replica.start().await.unwrap();
    assert_eq!(a.replica.state().primary_epoch, Some(Epoch(1)));
    a.follow(&b).await;
    b.replica.set_sync(&set(1, &["a"])).await.unwrap();
    b.replica.open_admission().await.unwrap();
    let client = b.connect().await.unwrap();
    let count: i64 = client
        .query_one("SELECT count(*) FROM t", &[])
        .await
        .unwrap()
        .get(0);
    assert_eq!(count, 1000);
    client
        .batch_execute("INSERT INTO t VALUES (0)")
        .await
        .unwrap();
    warm.batch_execute("SELECT dujiang.enter(2); UPDATE t SET n = n WHERE n = 0")
        .await
        .unwrap();
    assert_eq!(b.position().await.timeline, 3);

    // Switch back with a gap in the epochs: the standby needs a history file for every skipped timeline.
    b.replica.stop_gracefully(TIMEOUT).await.unwrap();
    a.replica.detach().await.unwrap();
    a.promote(7, &set(1, &["b"])).await;
    assert_eq!(a.position().await.timeline, 8);
    b.replica.start().await.unwrap();
    b.follow(&a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    let at = a.position().await;
    b.wait_for_replay(at.flushed).await;
    assert_eq!(b.position().await.timeline, 8);
    // The standby also restarts with the placeholder histories.
    b.replica.stop_gracefully(TIMEOUT).await.unwrap();
    b.replica.start().await.unwrap();
    b.follow(&a).await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn detached_standby_reports_flush_position() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(1, &[])).await;
    let b = Node::standby(dir.path(), "b", &a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    a.replica.open_admission().await.unwrap();

    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int)")
        .await
        .unwrap();
    b.wait_for_replay(a.position().await.flushed).await;

    let admin = b.connect_as("dujiang").await.unwrap();
    admin
        .batch_execute("SELECT pg_wal_replay_pause()")
        .await
        .unwrap();

    // Acknowledged means flushed on b, which cannot replay it.
    client
        .batch_execute("INSERT INTO t SELECT generate_series(1, 1000)")
        .await
        .unwrap();

    let committed = a.position().await;
    b.replica.detach().await.unwrap();

    let Process::Standby {
        upstream: None,
        receiving: false,
        position: Some(position),
        replayed,
        ..
    } = b.replica.observe().await.unwrap()
    else {
        panic!("not detached");
    };

    assert_eq!(position.timeline, committed.timeline);
    assert!(replayed.unwrap() < position.flushed, "replay is paused");

    // Nothing arrives any more, whatever the primary writes.
    let _ = tokio::time::timeout(
        Duration::from_secs(1),
        client.batch_execute("INSERT INTO t VALUES (0)"),
    )
    .await;
    assert!(a.position().await.flushed > position.flushed);

    let later: Position = b.position().await;
    assert_eq!(later, position);

    admin
        .batch_execute("SELECT pg_wal_replay_resume()")
        .await
        .unwrap();
    b.wait_for_replay(position.flushed).await;
    b.promote(2, &set(0, &[])).await;

    let count = b
        .connect_as("dujiang")
        .await
        .unwrap()
        .query_one("SELECT count(*) FROM t", &[])
        .await
        .unwrap();
    assert_eq!(count.get::<_, i64>(0), 1000, "acknowledged rows survive");
}

#[tokio::test]
async fn adopts_running_primary() {
    let dir = temp_dir();
    let a = Node::primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    a.replica.open_admission().await.unwrap();
    a.replica.persist_epoch(Epoch(1), None).await.unwrap();

    let before = a.processes();
    let mut same = settings(dir.path(), "a");
    same.address = a.replica.settings().address;

    let again = Replica::open(same).await.unwrap();
    assert_eq!(
        a.processes().first(),
        before.first(),
        "the server keeps running"
    );

    let Process::Primary {
        epoch: Epoch(1),
        open: true,
        ..
    } = again.observe().await.unwrap()
    else {
        panic!("not adopted");
    };

    assert_eq!(
        (again.state().epoch_seen, again.state().primary_epoch),
        (Epoch(1), Some(Epoch(1)))
    );
    assert!(
        again.promote(Epoch(1), &set(0, &[])).await.is_err(),
        "an epoch allows one promotion"
    );

    again.stop_now().await.unwrap();
    assert!(matches!(
        again.observe().await.unwrap(),
        Process::Stopped { sealed: None }
    ));
    assert!(a.processes().is_empty());

    a.wait_for("the exit", |process| {
        matches!(process, Process::Stopped { sealed: None })
    })
    .await;
}

#[tokio::test]
async fn promotion_requires_lease() {
    let dir = temp_dir();
    let a = Node::new(dir.path(), "a").await;
    assert_eq!(a.replica.data(), Data::Absent);

    a.replica.init().await.unwrap();
    assert_eq!(a.replica.data(), Data::Present);

    a.replica.start().await.unwrap();
    a.position().await;
    assert!(a.replica.promote(Epoch(1), &set(0, &[])).await.is_err());
    assert_eq!(a.replica.state().primary_epoch, None);
}
