//! Tests that each promotion has a unique timeline, and that standbys follow every kind of timeline switch.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dujiang_postgres::{Rewind, WalCompatibility, wal};
use dujiang_types::Position;
use dujiang_unit::agent::Process;
use tokio::time::{Instant, sleep};

use crate::fixtures::{Renewal, TTL_LONG_MS, primary, promote};
use crate::support::{Node, TIMEOUT, set, temp_dir};

async fn write(node: &Node, sql: &str) {
    node.connect_as("dujiang")
        .await
        .unwrap()
        .batch_execute(sql)
        .await
        .unwrap();
}

async fn rows(node: &Node) -> Vec<String> {
    let client = node.connect_as("dujiang").await.unwrap();
    let rows = client
        .query("SELECT note FROM t ORDER BY note", &[])
        .await
        .unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// Promotes under `epoch` without synchronous standbys.
async fn promote_async(node: &Node, epoch: u64) -> Renewal {
    let lease = promote(node, epoch, &set(0, &[]), TTL_LONG_MS).await;
    node.replica.set_sync(&set(0, &[])).await.unwrap();
    lease
}

/// Shuts a primary down cleanly and detaches the standbys once they have all its WAL.
async fn seal(from: &Node, standbys: &[&Node]) {
    // A WAL receiver shows `streaming` before it has sent START_REPLICATION, which a stopping primary rejects.
    for standby in standbys {
        let member = &standby.replica.settings().member;
        from.wait_for(
            "the standby's first reply",
            |process| matches!(process, Process::Primary { standbys, .. } if standbys.contains_key(member)),
        )
        .await;
    }

    from.replica.stop_gracefully(TIMEOUT).await.unwrap();
    let Process::Stopped {
        sealed: Some(sealed),
    } = from.replica.observe().await.unwrap()
    else {
        panic!("not sealed");
    };

    for standby in standbys {
        standby.wait_for(
            "replay past the seal",
            |process| matches!(process, Process::Standby { replayed: Some(at), .. } if *at > sealed.flushed),
        )
        .await;
        standby.replica.detach().await.unwrap();
    }
}

/// Moves the primary role from `from` to `to`.
async fn switch_over(from: &Node, to: &Node, epoch: u64) -> Renewal {
    seal(from, &[to]).await;
    let lease = promote_async(to, epoch).await;
    from.replica.start().await.unwrap();
    from.follow(to).await;
    lease
}

/// Two detached standbys with all the WAL of a stopped primary.
async fn detached_standbys(dir: &Path) -> (Node, Node) {
    let (a, _lease) = primary(dir, "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('common')",
    )
    .await;

    let b = Node::standby(dir, "b", &a).await;
    let c = Node::standby(dir, "c", &a).await;
    seal(&a, &[&b, &c]).await;
    (b, c)
}

/// Asserts that a new write on `to` reaches the standby.
async fn assert_replicates(standby: &Node, to: &Node) {
    write(to, "INSERT INTO t VALUES ('later')").await;
    standby.wait_for_replay(to.position().await.flushed).await;
    assert_eq!(rows(standby).await, ["common", "later"]);
}

/// Each replication slot, and whether it is active.
async fn slots(node: &Node) -> Vec<(String, bool)> {
    let client = node.connect_as("dujiang").await.unwrap();
    let sql = "SELECT slot_name::text, active FROM pg_replication_slots ORDER BY 1";
    client
        .query(sql, &[])
        .await
        .unwrap()
        .iter()
        .map(|row| (row.get(0), row.get(1)))
        .collect()
}

async fn wait_for_slots(node: &Node, expected: impl Fn(&str, bool) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let slots = slots(node).await;
        if slots.iter().all(|(name, held)| expected(name, *held)) {
            return;
        }
        assert!(Instant::now() < deadline, "still {slots:?}");
        sleep(Duration::from_millis(10)).await;
    }
}

fn histories(data: &Path) -> Vec<String> {
    let names = fs::read_dir(data.join("pg_wal")).unwrap().flatten();
    let mut names: Vec<String> = names
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.retain(|name| name.ends_with(".history"));
    names.sort();
    names
}

/// Tests that a standby with the switch segment of an abandoned timeline is cloned. PostgreSQL would exit at every
/// start once it sees a conflicting history.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn abandoned_timeline_requires_clone() {
    let dir = temp_dir();
    let (b, c) = Box::pin(detached_standbys(dir.path())).await;

    // Simulates `b` dying during its promotion under epoch 2: `c` has the switch segment and the history.
    let end = c.position().await;
    c.replica.stop_gracefully(TIMEOUT).await.unwrap();
    let pg_wal = c.data().join("pg_wal");
    let segment = wal::segment(dujiang_types::Lsn(end.flushed.0 - 1));
    let named = |timeline: u32| pg_wal.join(format!("{timeline:08X}{segment}"));
    fs::copy(named(end.timeline), named(3)).unwrap();
    let mut history =
        fs::read_to_string(pg_wal.join(format!("{:08X}.history", end.timeline))).unwrap();
    let line = format!(
        "{}\t{}\tno recovery target specified\n",
        end.timeline, end.flushed
    );
    history.push_str(&line);
    fs::write(pg_wal.join("00000003.history"), history).unwrap();
    for path in [named(3), pg_wal.join("00000003.history")] {
        c.replica.settings().installation.chown(&path).unwrap();
    }
    c.replica.start().await.unwrap();
    assert_eq!(c.position().await, end, "the WAL is unchanged");

    let _lease = promote_async(&b, 3).await;
    assert_eq!(c.try_follow(&b).await, WalCompatibility::NeedsClone);
    c.replica.copy_from(&b.upstream()).await.unwrap();
    c.replica.start().await.unwrap();
    c.follow(&b).await;
    assert_replicates(&c, &b).await;
}

/// Tests that a standby follows a new timeline past a torn record. A primary that dies during a long record has sent
/// only the record's full pages, and a clone would prolong the outage.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn follows_past_torn_record() {
    for _ in 0..5 {
        if Box::pin(follow_past_torn_record()).await {
            return;
        }
    }
    panic!("no record was cut off");
}

/// Runs one attempt of the torn record test. Returns false if the primary flushed the rest of the record before it was
/// stopped, so that no record was torn.
async fn follow_past_torn_record() -> bool {
    let dir = temp_dir();
    let (a, lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('common')",
    )
    .await;
    let b = Node::standby(dir.path(), "b", &a).await;
    let c = Node::standby(dir.path(), "c", &a).await;
    // The pages that are full are flushed at once, the last one after ten seconds.
    let client = a.connect_as("dujiang").await.unwrap();
    for sql in [
        "ALTER SYSTEM SET wal_writer_delay = '10s'",
        "ALTER SYSTEM SET wal_writer_flush_after = 0",
        "SELECT pg_reload_conf()",
    ] {
        client.batch_execute(sql).await.unwrap();
    }
    let mut torn = false;
    for _ in 0..20 {
        client
            .batch_execute("SELECT pg_logical_emit_message(false, 'long', repeat('x', 20000))")
            .await
            .unwrap();

        let end = a.position().await.flushed;
        b.wait_for_flush(end).await;
        c.wait_for_flush(end).await;

        // A record torn at a segment boundary does require a clone.
        let in_segment = !end.0.is_multiple_of(wal::SEGMENT_BYTES);
        torn = a.position().await.flushed == end && end.0.is_multiple_of(8192) && in_segment;
        if torn {
            break;
        }

        // The setting may not have arrived yet.
        sleep(Duration::from_millis(100)).await;
    }
    assert!(torn, "the WAL never ended at a page boundary");
    a.replica.stop_now().await.unwrap();
    drop(lease);
    b.replica.detach().await.unwrap();
    c.replica.detach().await.unwrap();
    let end = c.position().await;

    let _lease = promote_async(&b, 2).await;
    let history = wal::read_history(&b.data().join("pg_wal"), 3).unwrap();
    let (_, switchpoint) = *history.ancestors.last().unwrap();
    if switchpoint >= end.flushed {
        return false;
    }
    c.follow(&b).await;
    assert_replicates(&c, &b).await;
    true
}

/// SQL that writes more WAL than the one page that [`write_partial_segment`] removes.
const FILL_WAL: &str = "CREATE TABLE filler AS SELECT generate_series(1, 1000)";

/// Simulates an interrupted timeline switch: writes the history, and the switch segment without its last
/// page.
fn write_partial_segment(node: &Node, end: Position, timeline: u32) {
    let pg_wal = node.data().join("pg_wal");
    let last = end.flushed.0 - 1;
    let segment = wal::segment(dujiang_types::Lsn(last));
    let named = |timeline: u32| pg_wal.join(format!("{timeline:08X}{segment}"));
    let mut text = fs::read(named(end.timeline)).unwrap();
    let received = usize::try_from(last % wal::SEGMENT_BYTES / 8192 * 8192).unwrap();
    assert!(
        received > 0,
        "the WAL must extend past the segment's first page"
    );

    text[received..].fill(0);
    fs::write(named(timeline), text).unwrap();
    node.replica
        .settings()
        .installation
        .chown(&named(timeline))
        .unwrap();
    write_history(node, end, timeline);
}

/// Tests that a start removes a partial WAL segment. PostgreSQL reads the newest file even if it is partial, and would
/// report less WAL than it flushed.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn start_removes_partial_segment() {
    let dir = temp_dir();
    let (a, lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('kept')",
    )
    .await;

    let b = Node::standby(dir.path(), "b", &a).await;
    write(&a, FILL_WAL).await;
    seal(&a, &[&b]).await;
    drop(lease);

    let end = b.position().await;
    b.replica.stop_now().await.unwrap();
    write_partial_segment(&b, end, 3);

    // A later timeline has only a history file.
    write_history(
        &b,
        Position {
            timeline: 3,
            flushed: dujiang_types::Lsn(end.flushed.0 + 64),
        },
        4,
    );
    b.replica.start().await.unwrap();
    assert_eq!(b.position().await, end);

    let segment = wal::segment(dujiang_types::Lsn(end.flushed.0 - 1));
    assert!(
        !b.data().join(format!("pg_wal/00000003{segment}")).exists(),
        "the partial segment remains"
    );

    let _lease = promote_async(&b, 4).await;
    assert_eq!(rows(&b).await, ["kept"]);
}

/// Tests that a standby with a partial WAL segment is restarted when it detaches. A promotion would otherwise panic
/// when it rereads the last record.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn detach_restarts_on_partial_segment() {
    let dir = temp_dir();
    let (a, lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('kept')",
    )
    .await;

    let b = Node::standby(dir.path(), "b", &a).await;
    write(&a, FILL_WAL).await;
    seal(&a, &[&b]).await;
    drop(lease);

    let end = b.position().await;
    write_partial_segment(&b, end, 3);
    b.replica.detach().await.unwrap();
    assert!(
        matches!(b.replica.observe().await.unwrap(), Process::Stopped { .. }),
        "it was stopped"
    );

    b.replica.start().await.unwrap();
    assert_eq!(b.position().await, end);

    b.replica.detach().await.unwrap();
    let _lease = promote_async(&b, 3).await;
    assert_eq!(rows(&b).await, ["kept"]);
}

/// Writes the history of a timeline that forks at `end`, without any of its WAL.
fn write_history(node: &Node, end: Position, timeline: u32) {
    let pg_wal = node.data().join("pg_wal");
    let history = pg_wal.join(format!("{timeline:08X}.history"));
    let before = fs::read_to_string(pg_wal.join(format!("{:08X}.history", end.timeline)))
        .unwrap_or_default();
    fs::write(
        &history,
        format!(
            "{before}{}\t{}\tno recovery target specified\n",
            end.timeline, end.flushed
        ),
    )
    .unwrap();
    node.replica
        .settings()
        .installation
        .chown(&history)
        .unwrap();
}

/// Tests that a promotion skips a timeline that has a history file but no WAL. By default PostgreSQL would name that
/// timeline as its parent, and lagging standbys would wait forever.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn promotion_skips_timeline_without_wal() {
    let dir = temp_dir();
    let (a, lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('common')",
    )
    .await;
    let b = Node::standby(dir.path(), "b", &a).await;
    let c = Node::standby(dir.path(), "c", &a).await;
    c.wait_for_replay(a.position().await.flushed).await;
    c.replica.detach().await.unwrap();
    write(&a, "INSERT INTO t VALUES ('only b')").await;
    seal(&a, &[&b]).await;
    drop(lease);
    let end = b.position().await;
    // The timeline forked later, in WAL that only the crashed primary had.
    let begins = Position {
        flushed: dujiang_types::Lsn(end.flushed.0 + 64),
        ..end
    };
    write_history(&b, begins, 3);
    b.replica.detach().await.unwrap();
    assert!(
        matches!(b.replica.observe().await.unwrap(), Process::Stopped { .. }),
        "it was stopped"
    );
    b.replica.start().await.unwrap();
    assert_eq!(b.position().await, end);
    b.replica.detach().await.unwrap();
    assert_eq!(b.position().await, end, "once is enough");

    let _lease = promote_async(&b, 3).await;
    assert_eq!(b.position().await.timeline, 4);
    let history = wal::read_history(&b.data().join("pg_wal"), 4).unwrap();
    assert_eq!(history.ancestors.last(), Some(&(end.timeline, end.flushed)));
    c.follow(&b).await;
    c.wait_for_replay(b.position().await.flushed).await;
    assert_eq!(rows(&c).await, ["common", "only b"]);
}

/// Tests that following an upstream clears a pinned recovery target, when the newer timeline turns out to be in use.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn follow_clears_recovery_target() {
    let dir = temp_dir();
    let (b, c) = Box::pin(detached_standbys(dir.path())).await;
    let end = c.position().await;
    let _lease = promote_async(&b, 2).await;
    write_history(&c, end, 3);
    c.replica.detach().await.unwrap();
    c.replica.start().await.unwrap();
    assert_eq!(
        (c.position().await, c.replica.state().target_timeline),
        (end, Some(end.timeline))
    );

    c.follow(&b).await;
    assert_replicates(&c, &b).await;
    assert_eq!(
        (
            c.position().await.timeline,
            c.replica.state().target_timeline
        ),
        (3, None)
    );
}

/// Tests that following an upstream removes the history file of an abandoned timeline. PostgreSQL would otherwise
/// request that timeline's WAL from the new primary forever.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn follow_removes_abandoned_history() {
    let dir = temp_dir();
    let (b, c) = Box::pin(detached_standbys(dir.path())).await;
    let end = c.position().await;
    write_history(&c, end, 3);
    c.replica.detach().await.unwrap();
    c.replica.start().await.unwrap();
    assert_eq!(
        (c.position().await, c.replica.state().target_timeline),
        (end, Some(end.timeline))
    );

    let _lease = promote_async(&b, 3).await;
    assert_eq!(b.position().await.timeline, 4);

    c.follow(&b).await;
    assert_replicates(&c, &b).await;
    assert_eq!(c.position().await.timeline, 4);
}

#[tokio::test]
async fn independent_promotions_have_distinct_timelines() {
    let dir = temp_dir();
    let (a, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('common')",
    )
    .await;
    let b = Node::standby(dir.path(), "b", &a).await;
    let c = Node::standby(dir.path(), "c", &a).await;
    // A clean shutdown is needed: even reads write WAL (hint bits with checksums), which an immediate stop
    // may leave unsent.
    seal(&a, &[&b, &c]).await;
    // By default both promotions would select timeline 3.
    let b_lease = promote_async(&b, 2).await;
    let c_lease = promote_async(&c, 5).await;
    write(&b, "INSERT INTO t VALUES ('only b')").await;
    write(&c, "INSERT INTO t VALUES ('only c')").await;
    assert_eq!(b.position().await.timeline, 3);
    assert_eq!(c.position().await.timeline, 6);
    assert_eq!(histories(&c.data()).last().unwrap(), "00000006.history");

    // Divergence is detected whichever WAL is longer. The checkpoint is needed because `pg_rewind` 15 reads
    // the timeline from the control file.
    b.replica.checkpoint().await.unwrap();
    drop(b_lease);
    b.replica.stop_now().await.unwrap();
    b.replica.start().await.unwrap();
    b.position().await;
    assert_eq!(
        b.replica.check_upstream(&c.upstream()).await.unwrap(),
        WalCompatibility::Diverged
    );
    Rewind::new(&b.replica, None)
        .run(&c.upstream())
        .await
        .unwrap();
    b.replica.start().await.unwrap();
    b.follow(&c).await;
    // The old primary has not diverged.
    a.replica.start().await.unwrap();
    a.follow(&c).await;
    for node in [&a, &b] {
        node.wait_for_replay(c.position().await.flushed).await;
        assert_eq!(rows(node).await, ["common", "only c"]);
        assert_eq!(node.position().await.timeline, 6);
    }
    // `b` can be promoted again without reusing its abandoned timeline.
    drop(c_lease);
    let _lease = switch_over(&c, &b, 6).await;
    assert_eq!(b.position().await.timeline, 7);
    write(&b, "INSERT INTO t VALUES ('later')").await;
    c.wait_for_replay(b.position().await.flushed).await;
    assert_eq!(rows(&c).await, ["common", "later", "only c"]);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn follows_through_three_missed_epochs() {
    let dir = temp_dir();
    let (a, a_lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('epoch 1')",
    )
    .await;
    let b = Node::standby(dir.path(), "b", &a).await;
    let c = Node::standby(dir.path(), "c", &a).await;
    c.wait_for_replay(a.position().await.flushed).await;
    // The crash makes the standby find its end of WAL by recovery.
    c.replica.stop_now().await.unwrap();

    drop(a_lease);
    let b_lease = switch_over(&a, &b, 2).await;
    write(&b, "INSERT INTO t VALUES ('epoch 2')").await;
    drop(b_lease);
    let a_lease = switch_over(&b, &a, 4).await;
    write(&a, "INSERT INTO t VALUES ('epoch 4')").await;
    drop(a_lease);
    let _lease = switch_over(&a, &b, 5).await;
    write(&b, "INSERT INTO t VALUES ('epoch 5')").await;

    c.replica.start().await.unwrap();
    assert_eq!(c.position().await.timeline, 2);
    c.follow(&b).await;
    let end = b.position().await;
    c.wait_for_replay(end.flushed).await;
    assert_eq!(rows(&c).await, ["epoch 1", "epoch 2", "epoch 4", "epoch 5"]);
    let Position { timeline, .. } = c.position().await;
    assert_eq!(timeline, 6);
    b.replica.set_sync(&set(1, &["c"])).await.unwrap();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn start_removes_unused_placeholders() {
    let dir = temp_dir();
    let (a, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('kept')",
    )
    .await;

    let b = Node::standby(dir.path(), "b", &a).await;
    b.wait_for_replay(a.position().await.flushed).await;
    b.replica.detach().await.unwrap();

    // Simulates an agent crash just before the promotion under epoch 6.
    wal::write_placeholders(&b.data().join("pg_wal"), 7).unwrap();
    assert_eq!(histories(&b.data()).last().unwrap(), "00000006.history");

    b.replica.stop_now().await.unwrap();
    b.replica.start().await.unwrap();
    b.position().await;
    assert_eq!(histories(&b.data()), ["00000002.history"]);

    // A later promotion still gets the timeline of its own epoch.
    b.follow(&a).await;

    let _other = switch_over(&a, &b, 3).await;
    assert_eq!(b.position().await.timeline, 4);
    assert_eq!(rows(&a).await, ["kept"]);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn active_slot_does_not_block_follow() {
    let dir = temp_dir();
    let (a, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('epoch 1')",
    )
    .await;

    let b = Node::standby(dir.path(), "b", &a).await;
    let c = Node::standby(dir.path(), "c", &a).await;
    seal(&a, &[&b]).await;

    let _lease = promote_async(&b, 2).await;
    // `c` still has `a` as its upstream and reconnects as soon as `a` starts.
    a.replica.start().await.unwrap();
    wait_for_slots(&a, |name, held| held == (name == "c")).await;
    a.follow(&b).await;
    assert!(slots(&a).await.iter().all(|(name, _)| name == "c"));

    write(&b, "INSERT INTO t VALUES ('epoch 2')").await;
    a.wait_for_replay(b.position().await.flushed).await;
    assert_eq!(rows(&a).await, ["epoch 1", "epoch 2"]);

    // The next follow drops the remaining slot.
    c.follow(&b).await;
    wait_for_slots(&a, |_, held| !held).await;
    a.follow(&b).await;
    assert_eq!(slots(&a).await, []);
}

/// Tests that a follow is completed if it was interrupted between persisting the state and the reload. The standby
/// would otherwise never stream.
#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn resumes_interrupted_follow() {
    let dir = temp_dir();
    let (a, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    write(
        &a,
        "CREATE TABLE t (note text); INSERT INTO t VALUES ('before')",
    )
    .await;
    let b = Node::standby(dir.path(), "b", &a).await;
    let conf = b.replica.settings().dir.join("conf/postgresql.conf");
    let text = fs::read_to_string(&conf).unwrap();
    let without = text
        .lines()
        .filter(|line| !line.starts_with("primary_conninfo"));
    fs::write(&conf, without.collect::<Vec<_>>().join("\n")).unwrap();
    write(&b, "SELECT pg_reload_conf()").await;
    b.wait_for("the end of streaming", |process| {
        matches!(
            process,
            Process::Standby {
                streaming: false,
                receiving: false,
                ..
            }
        )
    })
    .await;
    write(&a, "INSERT INTO t VALUES ('later')").await;

    assert_eq!(
        b.replica.resume_following(&a.upstream()).await.unwrap(),
        WalCompatibility::Compatible
    );
    b.wait_for_replay(a.position().await.flushed).await;
    assert_eq!(rows(&b).await, ["before", "later"]);
}
