//! Tests of known PostgreSQL high-availability pitfalls: crashes, failed starts and stalled disks.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dujiang_postgres::Tuning;
use dujiang_postgres::guard::Lease;
use dujiang_service::proc;
use dujiang_unit::agent::Process;
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Uid, chown};
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Client;

use crate::fake_agent::ReplicaRef;
use crate::fixtures::{
    self, GuardHandle, TTL_LONG_MS, TTL_MS, node, node_with, primary, promote, send,
};
use crate::support::{Node, TIMEOUT, set, settings, temp_dir, wait_for};

async fn number(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.unwrap().get(0)
}

/// An open primary `a` that waits for `b`, with an empty table.
async fn pair(dir: &Path) -> (Node, Node, fixtures::Renewal) {
    let (a, lease) = primary(dir, "a", &set(1, &[])).await;
    let b = Node::standby(dir, "b", &a).await;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    a.replica.open_admission().await.unwrap();
    a.connect()
        .await
        .unwrap()
        .batch_execute("CREATE TABLE public.t (n int)")
        .await
        .unwrap();

    (a, b, lease)
}

/// PID of the streaming WAL receiver. A sync set change may have just restarted it.
async fn receiver(node: &Node) -> i32 {
    let client = node.connect_as("dujiang").await.unwrap();
    let sql = "SELECT pid FROM pg_stat_wal_receiver WHERE status = 'streaming'";
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(row) = client.query_opt(sql, &[]).await.unwrap() {
            return row.get(0);
        }
        assert!(Instant::now() < deadline, "no WAL receiver started");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn detects_crash_without_restart() {
    let dir = temp_dir();
    let (a, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    let admin = a.connect_as("dujiang").await.unwrap();
    // After a backend crash, PostgreSQL would by default restart within the same epoch.
    let session = i32::try_from(number(&admin, "SELECT pg_backend_pid()::bigint").await).unwrap();
    let end = a.replica.wait_for_exit();
    send(session, Signal::SIGKILL);
    timeout(TIMEOUT, end).await.expect("the end is not noticed");
    assert_eq!(
        a.replica.observe().await.unwrap(),
        Process::Stopped { sealed: None }
    );
    assert!(a.processes().is_empty());

    // After a postmaster crash, backends would keep running for a while.
    a.replica.start().await.unwrap();
    let _lease = promote(&a, 2, &set(0, &[]), TTL_LONG_MS).await;
    let _admin = a.connect_as("dujiang").await.unwrap();
    let end = a.replica.wait_for_exit();
    let postmaster = GuardHandle::of(&a)
        .client()
        .status()
        .await
        .unwrap()
        .postmaster;
    send(postmaster, Signal::SIGKILL);
    timeout(TIMEOUT, end).await.expect("the end is not noticed");
    assert_eq!(
        a.replica.observe().await.unwrap(),
        Process::Stopped { sealed: None }
    );
    assert!(a.processes().is_empty());
    assert_eq!(
        GuardHandle::of(&a).exit().unwrap().signal,
        Some(Signal::SIGKILL as i32)
    );
}

async fn assert_start_fails(node: &Node, reason: &str) {
    let error = node.replica.start().await.unwrap_err().chain();
    assert!(error.contains(reason), "{error}");
    assert_eq!(
        node.replica.observe().await.unwrap(),
        Process::Stopped { sealed: None }
    );
    assert!(node.processes().is_empty());
}

#[tokio::test]
#[ignore = "engines: needs root to change a directory's owner"]
async fn reports_wrong_ownership() {
    let dir = temp_dir();
    let a = node(dir.path(), "a").await;
    let set_owner = |uid, gid| {
        chown(
            &a.data(),
            Some(Uid::from_raw(uid)),
            Some(Gid::from_raw(gid)),
        )
        .unwrap();
    };

    let original = fs::metadata(a.data()).unwrap();
    set_owner(0, 0);
    assert_start_fails(&a, "wrong ownership").await;

    set_owner(original.uid(), original.gid());
    a.replica.start().await.unwrap();
    a.position().await;
}

#[tokio::test]
async fn reports_startup_errors() {
    let dir = temp_dir();
    let a = node(dir.path(), "a").await;
    let mode = |mode| fs::set_permissions(a.data(), Permissions::from_mode(mode)).unwrap();
    mode(0o777);
    assert_start_fails(&a, "invalid permissions").await;

    mode(0o700);
    let mut broken = ReplicaRef::new(&a, dir.path()).settings();
    broken.tuning = Tuning {
        shared_buffers_mb: 0,
        ..broken.tuning
    };
    assert_start_fails(&Node::with(broken).await, "shared_buffers").await;

    let version = fs::read(a.data().join("PG_VERSION")).unwrap();
    fs::write(a.data().join("PG_VERSION"), "9\n").unwrap();
    assert_start_fails(&a, "incompatible").await;

    fs::write(a.data().join("PG_VERSION"), version).unwrap();
    // The failed starts did no damage.
    a.replica.start().await.unwrap();
    a.position().await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn confirmation_requires_new_flush() {
    let dir = temp_dir();
    let (a, b, _lease) = Box::pin(pair(dir.path())).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();

    // A frozen receiver is still listed as streaming for a while.
    let receiver = receiver(&b).await;
    send(receiver, Signal::SIGSTOP);

    let frozen = a.replica.set_sync(&set(1, &["b"])).await;
    send(receiver, Signal::SIGCONT);
    assert!(
        frozen.is_err(),
        "confirmed by a member that flushes nothing"
    );

    b.wait_for("streaming", |process| {
        matches!(
            process,
            Process::Standby {
                streaming: true,
                ..
            }
        )
    })
    .await;

    let before = a.position().await.flushed;
    a.replica.set_sync(&set(1, &["b"])).await.unwrap();
    assert!(
        b.position().await.flushed > before,
        "there was no later commit"
    );
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn detach_waits_for_receiver_exit() {
    let dir = temp_dir();
    let (a, b, _lease) = Box::pin(pair(dir.path())).await;
    let receiver = receiver(&b).await;
    send(receiver, Signal::SIGSTOP);
    assert!(b.replica.detach().await.is_err());

    let Process::Standby {
        upstream: None,
        receiving: true,
        ..
    } = b.replica.observe().await.unwrap()
    else {
        panic!("neither following nor detached");
    };

    // This write may still arrive, but none after the detach.
    let client = a.connect().await.unwrap();
    let waiting =
        tokio::spawn(async move { client.batch_execute("INSERT INTO t VALUES (1)").await });
    send(receiver, Signal::SIGCONT);
    b.replica.detach().await.unwrap();

    let Process::Standby {
        upstream: None,
        receiving: false,
        ..
    } = b.replica.observe().await.unwrap()
    else {
        panic!("not detached");
    };

    let position = b.position().await;
    let _ = a.replica.write_probe().await;
    assert!(a.position().await.flushed > position.flushed);
    assert_eq!(b.position().await, position);

    waiting.abort();
}

/// A loop-mounted file system that can be frozen. Requires root.
struct Disk {
    at: PathBuf,
}

impl Disk {
    fn mount(dir: &Path) -> Option<Self> {
        let image = dir.join("disk");
        let at = dir.join("a");
        fs::create_dir_all(&at).unwrap();
        fs::File::create(&image)
            .unwrap()
            .set_len(256 << 20)
            .unwrap();

        let mounted = run(Command::new("mkfs.ext4").arg("-q").arg(&image))
            && run(Command::new("mount")
                .args(["-o", "loop"])
                .arg(&image)
                .arg(&at));
        mounted.then_some(Self { at })
    }

    fn freeze(&self) {
        assert!(run(Command::new("fsfreeze").arg("-f").arg(&self.at)));
    }

    fn thaw(&self) -> bool {
        run(Command::new("fsfreeze").arg("-u").arg(&self.at))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.thaw();
        run(Command::new("umount").arg("-l").arg(&self.at));
    }
}

fn run(command: &mut Command) -> bool {
    command
        .stdin(std::process::Stdio::null())
        .output()
        .is_ok_and(|output| output.status.success())
}

/// True if the process has exited or has a pending `SIGKILL`.
fn has_pending_sigkill(pid: i32) -> bool {
    let Ok(status) = procfs::process::Process::new(pid).and_then(|process| process.status()) else {
        return true;
    };
    (status.sigpnd | status.shdpnd) & (1 << (Signal::SIGKILL as i32 - 1)) != 0
}

#[tokio::test]
#[ignore = "engines: needs root to freeze a file system"]
async fn stalled_disk_expires_lease() {
    assert!(Uid::effective().is_root(), "this test needs root");
    let dir = temp_dir();
    let disk = Disk::mount(dir.path()).expect("cannot mount a file system");
    // The guard's log and records must stay writable.
    let mut on_disk = settings(dir.path(), "a");
    on_disk.run = dir.path().join("run");
    on_disk.log = dir.path().join("log");
    fs::set_permissions(&disk.at, Permissions::from_mode(0o755)).unwrap();
    let a = node_with(on_disk).await;
    let lease = promote(&a, 1, &set(0, &[]), TTL_MS).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    a.replica.open_admission().await.unwrap();
    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int)")
        .await
        .unwrap();
    a.replica.write_probe().await.unwrap();
    let guard = GuardHandle::of(&a);

    disk.freeze();
    let hanging =
        tokio::spawn(async move { client.batch_execute("INSERT INTO t VALUES (1)").await });
    let error = a.replica.write_probe().await.unwrap_err();
    assert!(
        error.chain().contains("write to the disk"),
        "{}",
        error.chain()
    );
    // Reads succeed, or block when `pg_stat_statements` writes a new query text.
    let observed = a.replica.observe().await.unwrap();
    assert!(
        matches!(observed, Process::Primary { .. } | Process::Starting),
        "{observed:?}"
    );
    assert!(!hanging.is_finished());
    // After a failed probe the agent stops renewing.
    drop(lease);
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while guard
        .client()
        .status()
        .await
        .is_ok_and(|status| status.lease != Lease::Expired)
    {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the lease did not expire"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    wait_for("SIGKILL for every process", || {
        a.processes().into_iter().all(has_pending_sigkill)
    })
    .await;
    // A process in uninterruptible sleep must not be reported as stopped.
    if a.processes()
        .iter()
        .any(|pid| proc::stat(*pid).is_ok_and(|stat| stat.state == 'D'))
    {
        assert!(!matches!(
            a.replica.observe().await.unwrap(),
            Process::Stopped { .. }
        ));
    }
    assert!(disk.thaw());
    wait_for("the exit of the rest", || {
        a.processes().is_empty() && !guard.is_alive()
    })
    .await;
    assert!(
        hanging.await.unwrap().is_err(),
        "acknowledged after the lease"
    );
    assert!(guard.exit().unwrap().lease_expired);
    a.wait_for("the exit", |process| {
        *process == Process::Stopped { sealed: None }
    })
    .await;
    a.replica.start().await.unwrap();
    a.position().await;
}

#[tokio::test]
#[ignore = "extended: waits for a stall"]
async fn observations_replace_their_session_only_after_a_long_stall() {
    const NEWEST_OBSERVER: &str = "SELECT pid::bigint FROM pg_stat_activity WHERE query LIKE 'EXECUTE q%' \
        ORDER BY query_start DESC LIMIT 1";

    let dir = temp_dir();
    let node = Node::primary(dir.path(), "a", &set(0, &[])).await;
    let admin = node.connect_as("dujiang").await.unwrap();
    let observer = async || {
        let is_primary = |process: &Process| matches!(process, Process::Primary { .. });
        node.wait_for("an answer", is_primary).await;
        i32::try_from(number(&admin, NEWEST_OBSERVER).await).unwrap()
    };
    let first = observer().await;

    send(first, Signal::SIGSTOP);
    let stalled = node.replica.observe().await;
    send(first, Signal::SIGCONT);
    assert_eq!(stalled.unwrap(), Process::Starting);
    assert_eq!(observer().await, first);

    send(first, Signal::SIGSTOP);
    let second = observer().await;
    send(first, Signal::SIGCONT);
    assert_ne!(second, first);
}
