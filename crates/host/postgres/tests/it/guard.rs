//! Tests that a primary never outlives its lease, whichever process dies or freezes.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use dujiang_postgres::guard::client::Client;
use dujiang_postgres::guard::{self, Exit, LEASE_MS_MAX, Lease, ShutdownMode, Spec, Status};
use dujiang_service::clock::boottime_ms;
use dujiang_service::files;
use dujiang_service::proc::{self, is_alive};
use dujiang_types::Epoch;
use dujiang_unit::agent::Process;
use nix::sys::signal::Signal;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::fake_agent::{FakeAgent, ReplicaRef};
use crate::fixtures::{self, GuardHandle, TTL_LONG_MS, TTL_MS, promote, send};
use crate::support::{Node, TIMEOUT, guard_program, set, temp_dir, wait_for};

/// A guard that runs an arbitrary program instead of PostgreSQL.
struct TestGuard {
    dir: TempDir,
    child: Child,
    spec: Spec,
}

impl TestGuard {
    fn start(program: &str, args: &[&str]) -> Self {
        let dir = temp_dir();
        let spec = Spec {
            token: uuid::Uuid::new_v4().simple().to_string(),
            program: program.into(),
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            user: None,
            lock: dir.path().join("lock"),
            exit: dir.path().join("exit.json"),
            budget: None,
            memory: None,
        };

        let child = Self::launch(&dir, &spec);
        Self { dir, child, spec }
    }

    fn launch(dir: &TempDir, spec: &Spec) -> Child {
        let file = dir.path().join(format!("{}.json", spec.token));
        files::write_json(&file, spec).unwrap();

        let log = File::options()
            .create(true)
            .append(true)
            .open(dir.path().join("log"))
            .unwrap();
        let mut command = Command::new(guard_program());
        command
            .arg("guard")
            .arg("--spec")
            .arg(file)
            .stdin(Stdio::null());

        command
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    fn pid(&self) -> i32 {
        i32::try_from(self.child.id()).unwrap()
    }

    fn client(&self) -> Client {
        Client::new(&self.spec.token)
    }

    /// Polls until the guard returns its status.
    async fn status(&self) -> Status {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.client().status().await {
                Ok(status) => return status,
                Err(error) => assert!(Instant::now() < deadline, "no response: {error}"),
            }
            sleep(std::time::Duration::from_millis(10)).await;
        }
    }

    /// A raw connection to the guard's socket.
    fn connect(&self) -> UnixStream {
        let stream = UnixStream::connect_addr(&guard::address(&self.spec.token).unwrap()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// Waits for the guard to exit and reads its exit record.
    fn wait_for_exit(mut self) -> Exit {
        assert!(self.child.wait().unwrap().success());
        let exit: Exit = files::read_json(&self.spec.exit).unwrap().unwrap();
        assert_eq!(exit.token, self.spec.token);
        exit
    }
}

impl Drop for TestGuard {
    fn drop(&mut self) {
        // The parent-death signal stops the child.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test]
async fn rejects_invalid_leases() {
    let guard = TestGuard::start("/bin/sleep", &["1000"]);
    let status = guard.status().await;
    assert_eq!((status.running, status.lease), (true, Lease::None));

    let client = guard.client();
    let too_long = client
        .lease(boottime_ms() + LEASE_MS_MAX + 10_000)
        .await
        .unwrap();
    assert!(too_long.rejected.is_some());

    let past = client.lease(boottime_ms() - 1).await.unwrap();
    assert!(past.rejected.is_some());
    assert_eq!(past.lease, Lease::None);
    assert_eq!(
        client
            .lease(boottime_ms() + LEASE_MS_MAX - 1)
            .await
            .unwrap()
            .rejected,
        None
    );

    // A delayed older grant does not shorten the lease.
    let late = client.lease(boottime_ms() + 1).await.unwrap();
    assert_eq!(late.rejected, None);
    assert!(
        matches!(late.lease, Lease::Held { remaining_ms: left_ms } if left_ms > 1),
        "{late:?}"
    );
}

#[tokio::test]
async fn survives_invalid_input_and_terminal_signals() {
    // If a script runs the tests in the background, their child processes ignore SIGQUIT unless they reset that signal.
    let guard = TestGuard::start("/usr/bin/env", &["--default-signal=QUIT", "sleep", "1000"]);
    let postmaster = guard.status().await.postmaster;
    wait_for("the reset of SIGQUIT", || {
        proc::name(postmaster).is_some_and(|name| name == "sleep")
    })
    .await;

    let long = "x".repeat(5000);
    for invalid in [
        "hello\n",
        "{\"lease\":{\"until_ms\":-1}}\n",
        "{}\n",
        long.as_str(),
    ] {
        let mut stream = guard.connect();
        stream.write_all(invalid.as_bytes()).unwrap();

        let closed = stream.read(&mut [0; 8]);
        // Closing with unread data causes a reset.
        assert!(
            matches!(&closed, Ok(0))
                || closed
                    .as_ref()
                    .is_err_and(|error| error.kind() == ErrorKind::ConnectionReset),
            "{closed:?}"
        );
    }
    let idle: Vec<UnixStream> = (0..50).map(|_| guard.connect()).collect();
    assert_eq!(guard.status().await.postmaster, postmaster);
    drop(idle);
    // Signals that a terminal sends to its process group.
    send(guard.pid(), Signal::SIGHUP);
    send(guard.pid(), Signal::SIGINT);

    let second = Spec {
        token: "second".to_owned() + &guard.spec.token,
        ..guard.spec.clone()
    };
    let rejected = TestGuard::launch(&guard.dir, &second).wait().unwrap();
    assert!(!rejected.success());
    let output = fs::read_to_string(guard.dir.path().join("log")).unwrap();
    assert!(output.contains("another guard holds"), "{output}");
    assert!(guard.status().await.running && is_alive(postmaster));

    send(guard.pid(), Signal::SIGTERM);
    let exit = guard.wait_for_exit();
    assert_eq!(
        (exit.signal, exit.lease_expired),
        (Some(Signal::SIGQUIT as i32), false)
    );
    assert!(!is_alive(postmaster));
}

#[tokio::test]
async fn exits_only_after_all_descendants() {
    // The "postmaster" exits and leaves grandchildren that ignore signals.
    let script =
        "trap '' INT QUIT TERM; (sh -c 'sleep 1000 & sleep 1000' & echo $! >\"$0\"); exit 7";
    let dir = temp_dir();
    let marker = dir.path().join("left");
    let guard = TestGuard::start("/bin/sh", &["-c", script, marker.to_str().unwrap()]);
    let exit = guard.wait_for_exit();
    assert_eq!(
        (exit.status, exit.signal, exit.lease_expired),
        (Some(7), None, false)
    );

    let orphan: i32 = fs::read_to_string(marker).unwrap().trim().parse().unwrap();
    assert!(!is_alive(orphan));
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn rejects_extension_after_freeze() {
    let guard = TestGuard::start("/bin/sleep", &["1000"]);
    guard.status().await;

    let deadline_ms = boottime_ms() + 3_000;
    assert_eq!(
        guard.client().lease(deadline_ms).await.unwrap().rejected,
        None
    );

    let mut stream = guard.connect();
    send(guard.pid(), Signal::SIGSTOP);
    wait_for("the deadline", || boottime_ms() > deadline_ms).await;

    // The guard reads this extension as soon as it resumes.
    let until_ms = boottime_ms() + TTL_LONG_MS;
    writeln!(stream, "{{\"lease\":{{\"until_ms\":{until_ms}}}}}").unwrap();
    send(guard.pid(), Signal::SIGCONT);

    let mut response = String::new();
    // The guard may exit before it responds.
    if BufReader::new(stream)
        .read_line(&mut response)
        .is_ok_and(|count| count > 0)
    {
        let response: Status = serde_json::from_str(&response).unwrap();
        assert_eq!(response.lease, Lease::Expired);
        assert!(response.rejected.is_some());
    }

    let exit = guard.wait_for_exit();
    assert!(exit.lease_expired);
}

/// A primary that is open, under a short lease.
async fn serving(dir: &TempDir) -> (Node, fixtures::Renewal) {
    let a = fixtures::node(dir.path(), "a").await;
    let renewal = promote(&a, 1, &set(0, &[]), TTL_MS).await;
    a.replica.set_sync(&set(0, &[])).await.unwrap();
    a.replica.open_admission().await.unwrap();
    (a, renewal)
}

/// Waits for all processes to exit without the agent's involvement.
async fn wait_until_stopped(node: &Node, guard: &GuardHandle) {
    wait_for("the exit of every process", || node.processes().is_empty()).await;
    wait_for("the exit of the guard", || !guard.is_alive()).await;
}

#[tokio::test]
async fn lease_expiry_stops_every_process() {
    let dir = temp_dir();
    let (a, renewal) = serving(&dir).await;
    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        .await
        .unwrap();
    let guard = GuardHandle::of(&a);
    let before = a.processes();
    assert!(before.len() > 5);
    // Sessions are busy to the last moment.
    let busy = tokio::spawn(async move {
        while client
            .batch_execute("INSERT INTO t VALUES (2)")
            .await
            .is_ok()
        {}
    });
    drop(renewal);
    wait_until_stopped(&a, &guard).await;
    busy.await.unwrap();
    assert!(before.into_iter().all(|pid| !is_alive(pid)));
    let exit = guard.exit().unwrap();
    assert!(exit.lease_expired);
    assert!(
        guard.client().lease(boottime_ms() + TTL_MS).await.is_err(),
        "the guard has exited"
    );
    assert_eq!(
        a.replica.lease_lost(),
        None,
        "the exit was not observed yet"
    );
    a.wait_for("the exit", |process| {
        matches!(process, Process::Stopped { sealed: None })
    })
    .await;
    let lost = a.replica.lease_lost().unwrap();
    assert!(a.replica.lease(boottime_ms() + TTL_MS).await.is_err());

    // A restarted server is a standby without a lease, and cannot reuse the epoch.
    a.replica.start().await.unwrap();
    a.position().await;
    assert_ne!(GuardHandle::of(&a).token(), guard.token());
    assert_eq!(
        GuardHandle::of(&a).client().status().await.unwrap().lease,
        Lease::None
    );
    a.replica.lease(boottime_ms() + TTL_LONG_MS).await.unwrap();
    assert!(
        a.replica.promote(Epoch(1), &set(0, &[])).await.is_err(),
        "an epoch allows one promotion"
    );
    assert_eq!(a.replica.lease_lost(), Some(lost));
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn primary_stops_when_agent_dies() {
    let dir = temp_dir();
    let a = fixtures::node(dir.path(), "a").await;
    let mut agent = FakeAgent::serve(&a, dir.path(), TTL_MS).await;
    a.connect()
        .await
        .unwrap()
        .batch_execute("CREATE TABLE t (n int)")
        .await
        .unwrap();

    let guard = GuardHandle::of(&a);
    agent.kill();
    wait_until_stopped(&a, &guard).await;
    assert!(guard.exit().unwrap().lease_expired);

    // The next agent reads the exit record.
    assert!(
        ReplicaRef::new(&a, dir.path())
            .open()
            .await
            .replica
            .lease_lost()
            .is_some()
    );
}

#[tokio::test]
async fn primary_stops_when_agent_freezes() {
    let dir = temp_dir();
    let a = fixtures::node(dir.path(), "a").await;
    let agent = FakeAgent::serve(&a, dir.path(), TTL_MS).await;
    let guard = GuardHandle::of(&a);

    // An existing session keeps committing until it is terminated.
    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int)")
        .await
        .unwrap();

    let commits = tokio::spawn(async move {
        while client
            .batch_execute("INSERT INTO t VALUES (1)")
            .await
            .is_ok()
        {}
    });
    agent.signal(Signal::SIGSTOP);
    wait_until_stopped(&a, &guard).await;
    commits.await.unwrap();
    assert!(a.connect().await.is_err());
    assert!(guard.exit().unwrap().lease_expired);

    // The resumed agent cannot renew the expired lease.
    agent.signal(Signal::SIGCONT);

    let observed = FakeAgent::last_renewal(dir.path()).await;
    assert!(observed.starts_with("Err"), "{observed}");
    assert!(a.processes().is_empty());
}

#[tokio::test]
async fn primary_stops_when_guard_is_killed() {
    let dir = temp_dir();
    let (a, _renewal) = serving(&dir).await;
    let guard = GuardHandle::of(&a);
    let before = a.processes();
    guard.signal(Signal::SIGKILL);

    // No replica method is called, so only the kernel acts. An exiting process loses its working directory, by which
    // `processes` finds the process, before it becomes a zombie. The test therefore waits for both events.
    wait_for("the exit of every process", || {
        a.processes().is_empty() && before.iter().all(|&pid| !is_alive(pid))
    })
    .await;
    assert_eq!(guard.exit(), None, "a killed guard writes no exit record");

    a.wait_for("the exit", |process| {
        matches!(process, Process::Stopped { sealed: None })
    })
    .await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn agent_stops_primary_when_guard_freezes() {
    let dir = temp_dir();
    let (a, renewal) = serving(&dir).await;
    let guard = GuardHandle::of(&a);
    a.replica.lease(boottime_ms() + TTL_MS).await.unwrap();
    guard.signal(Signal::SIGSTOP);
    assert!(
        a.replica.lease(boottime_ms() + TTL_MS).await.is_err(),
        "a frozen guard cannot accept a lease"
    );

    a.replica.stop_now().await.unwrap();
    assert!(a.processes().is_empty() && !guard.is_alive());
    assert!(matches!(
        a.replica.observe().await.unwrap(),
        Process::Stopped { sealed: None }
    ));

    drop(renewal);
    a.replica.start().await.unwrap();
    a.position().await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn primary_survives_agent_restart() {
    const TTL_BACK_MS: u64 = 12_000;
    let dir = temp_dir();
    let a = fixtures::node(dir.path(), "a").await;
    let mut agent = FakeAgent::serve(&a, dir.path(), TTL_BACK_MS).await;
    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int)")
        .await
        .unwrap();
    let guard = GuardHandle::of(&a);
    let postmaster = guard.client().status().await.unwrap().postmaster;
    agent.kill();
    let deadline_ms = boottime_ms() + TTL_BACK_MS;
    client
        .batch_execute("INSERT INTO t VALUES (1)")
        .await
        .unwrap();

    let restarted = ReplicaRef::new(&a, dir.path()).open().await;
    assert_eq!(GuardHandle::of(&restarted).pid(), guard.pid(), "adopted");
    restarted
        .replica
        .lease(boottime_ms() + TTL_LONG_MS)
        .await
        .unwrap();
    let Process::Primary {
        epoch: Epoch(1),
        open: true,
        ..
    } = restarted.replica.observe().await.unwrap()
    else {
        panic!("not adopted as a primary");
    };
    while boottime_ms() <= deadline_ms {
        client
            .batch_execute("INSERT INTO t VALUES (2)")
            .await
            .unwrap();
        sleep(std::time::Duration::from_millis(20)).await;
    }
    let status = guard.client().status().await.unwrap();
    assert_eq!(status.postmaster, postmaster);
    assert!(matches!(status.lease, Lease::Held { .. }));
    client
        .batch_execute("INSERT INTO t VALUES (3)")
        .await
        .unwrap();
    // The new agent detects the exit of an adopted server.
    guard.client().stop(ShutdownMode::Kill).await.unwrap();
    restarted
        .wait_for("the exit", |process| {
            matches!(process, Process::Stopped { sealed: None })
        })
        .await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn lease_expiry_kills_frozen_processes() {
    let dir = temp_dir();
    let (a, renewal) = serving(&dir).await;
    let _client = a.connect().await.unwrap();
    let guard = GuardHandle::of(&a);

    // The postmaster is frozen first, so that it forks no more.
    let postmaster = guard.client().status().await.unwrap().postmaster;
    send(postmaster, Signal::SIGSTOP);
    for pid in a.processes() {
        // Some processes may have exited already.
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), Signal::SIGSTOP);
    }

    let is_frozen = |pid: &i32| proc::stat(*pid).is_ok_and(|stat| stat.state == 'T');
    wait_for("the freeze", || a.processes().iter().all(is_frozen)).await;

    let frozen = a.processes();
    assert!(frozen.len() > 5);
    assert!(
        !matches!(a.replica.observe().await.unwrap(), Process::Stopped { .. }),
        "frozen is not stopped"
    );

    drop(renewal);
    wait_until_stopped(&a, &guard).await;
    assert!(frozen.into_iter().all(|pid| !is_alive(pid)));

    let exit = guard.exit().unwrap();
    assert_eq!(
        (exit.signal, exit.lease_expired),
        (Some(Signal::SIGKILL as i32), true)
    );
}
