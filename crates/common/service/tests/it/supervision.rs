//! Tests of adoption, restarts, log rotation and readiness probes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener as StdListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dujiang_service::files;
use dujiang_service::ports::free_address;
use dujiang_service::proc::{self, is_alive};
use dujiang_service::process::{
    self, Exit, Priority, Process, ProcessSupervisor, Record, Spec, Status,
};
use nix::sys::signal::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};

use crate::support::{TIMEOUT, client, send, start_orphan, temp_dir, wait_for};

/// Enough for a graceful exit on a busy machine.
const GRACE: Duration = Duration::from_secs(30);
/// For processes that ignore `SIGTERM`.
const GRACE_SHORT: Duration = Duration::from_millis(100);

/// Runs a shell script with `$D` set to the directory.
fn script(dir: &Path, text: &str) -> Spec {
    Spec {
        name: "thing".to_owned(),
        program: "/bin/sh".into(),
        args: vec!["-c".to_owned(), text.to_owned()],
        env: BTreeMap::from([("D".to_owned(), dir.display().to_string())]),
        dir: dir.to_owned(),
        log: dir.join("log/thing.log"),
        record: dir.join("run/thing.json"),
        ready: None,
        priority: Priority::Serving,
    }
}

/// A temporary directory whose processes are killed on drop.
struct Sandbox(TempDir);

impl Sandbox {
    fn new() -> Self {
        Self(temp_dir())
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Waits for the PID that a script writes to `file`.
    async fn pid(&self, file: &str) -> i32 {
        let path = self.path().join(file);
        let read = || fs::read_to_string(&path).ok()?.trim().parse::<i32>().ok();
        wait_for("a process id", || read().is_some()).await;
        read().unwrap()
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        let marker = format!("D={}", self.path().display());
        for pid in proc::pids().unwrap_or_default() {
            if proc::has_env(pid, &marker) {
                let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
}

async fn wait_for_exit(process: &Process) -> Exit {
    timeout(TIMEOUT, process.wait())
        .await
        .expect("the exit was not detected")
}

async fn status(
    supervisor: &ProcessSupervisor,
    what: &str,
    expected: impl Fn(&Status) -> bool,
) -> Status {
    let mut watch = supervisor.watch();
    let found = timeout(TIMEOUT, watch.wait_for(|status| expected(status))).await;
    let Ok(found) = found else {
        panic!("timed out waiting for {what}: {:?}", supervisor.status())
    };
    found.unwrap().clone()
}

#[tokio::test]
async fn adopts_orphaned_process() {
    let dir = Sandbox::new();
    let spec = script(dir.path(), "exec sleep 1000");
    start_orphan(&spec);
    let record: Record = files::read_json(&spec.record).unwrap().unwrap();
    assert_ne!(
        proc::stat(record.pid).unwrap().parent,
        i32::try_from(std::process::id()).unwrap()
    );

    let process = Process::adopt(&spec.record).unwrap().expect("it runs");
    assert_eq!(
        (process.pid(), process.fingerprint()),
        (record.pid, spec.fingerprint().as_str())
    );
    assert_eq!(process.exited(), None);
    send(record.pid, Signal::SIGKILL);
    // Only the parent can read the exit status.
    assert_eq!(
        wait_for_exit(&process).await,
        Exit {
            status: None,
            signal: None
        }
    );
    assert!(Process::adopt(&spec.record).unwrap().is_none());
    assert!(!spec.record.exists(), "the stale record was removed");
}

#[tokio::test]
async fn signalling_exited_process_is_noop() {
    let dir = Sandbox::new();
    let process = Process::start(&script(dir.path(), "exec sleep 1000")).unwrap();
    assert_eq!(process.exited(), None);

    process.signal(Signal::SIGKILL).unwrap();
    let exit = wait_for_exit(&process).await;
    assert_eq!(
        (exit.signal, process.exited()),
        (Some(Signal::SIGKILL as i32), Some(exit))
    );

    process.signal(Signal::SIGKILL).unwrap();
    assert_eq!(process.stop(GRACE_SHORT).await.unwrap(), exit);
}

#[tokio::test]
async fn ignores_stale_and_invalid_records() {
    let dir = Sandbox::new();
    let spec = script(dir.path(), "exec sleep 1000");
    let other = Process::start(&Spec {
        record: dir.path().join("run/other.json"),
        ..spec.clone()
    })
    .unwrap();
    let start_ticks = proc::stat(other.pid()).unwrap().start_ticks;
    let record = Record {
        name: spec.name.clone(),
        pid: other.pid(),
        start_ticks: start_ticks - 1,
        fingerprint: spec.fingerprint(),
    };

    files::write_json(&spec.record, &record).unwrap();
    assert!(Process::adopt(&spec.record).unwrap().is_none());

    // An impossible PID.
    files::write_json(
        &spec.record,
        &Record {
            pid: i32::MAX,
            ..record.clone()
        },
    )
    .unwrap();
    assert!(Process::adopt(&spec.record).unwrap().is_none());

    for invalid in ["", "{}", "{\"pid\": \"x\"}"] {
        fs::write(&spec.record, invalid).unwrap();
        assert!(Process::adopt(&spec.record).is_err(), "{invalid}");
    }

    assert_eq!(other.exited(), None, "left alone");
    assert!(is_alive(other.pid()));
}

#[tokio::test]
async fn stops_children_and_frozen_processes() {
    let dir = Sandbox::new();
    let text = "trap 'echo orderly; exit 0' TERM; sleep 1000 & echo $! > $D/child; while :; do sleep 0.05; done";
    let spec = script(dir.path(), text);
    let process = Process::start(&spec).unwrap();
    let child = dir.pid("child").await;
    let exit = process.stop(GRACE).await.unwrap();
    assert_eq!((exit.status, exit.signal), (Some(0), None));
    assert_eq!(fs::read_to_string(&spec.log).unwrap(), "orderly\n");
    wait_for("the end of its child", || !is_alive(child)).await;

    // Only `SIGKILL` terminates a stopped process.
    let process = Process::start(&script(dir.path(), "exec sleep 1000")).unwrap();
    process.signal(Signal::SIGSTOP).unwrap();
    wait_for("the freeze", || {
        proc::stat(process.pid()).is_ok_and(|stat| stat.state == 'T')
    })
    .await;
    assert_eq!(
        process.stop(GRACE_SHORT).await.unwrap().signal,
        Some(Signal::SIGKILL as i32)
    );
}

#[tokio::test]
async fn restarts_with_backoff() {
    let dir = Sandbox::new();
    let started = Instant::now();
    let supervisor =
        ProcessSupervisor::start(script(dir.path(), "echo x >> $D/starts; exit 9"), client());
    status(&supervisor, "a fifth start", |status| status.starts >= 5).await;

    // The delays are at least 100 + 200 + 400 + 800 ms.
    assert!(started.elapsed() >= Duration::from_millis(1500));

    let observed = status(&supervisor, "an end", |status| status.pid.is_none()).await;
    assert_eq!(
        (observed.ready, observed.note.as_str()),
        (false, "exited with status 9")
    );

    supervisor.stop(GRACE).await;
    assert!(
        fs::read_to_string(dir.path().join("starts"))
            .unwrap()
            .lines()
            .count()
            >= 4
    );
}

#[tokio::test]
async fn retries_missing_executable() {
    let dir = Sandbox::new();
    let program = dir.path().join("late");
    let spec = Spec {
        program: program.clone(),
        args: vec!["1000".to_owned()],
        ..script(dir.path(), "")
    };
    let supervisor = ProcessSupervisor::start(spec, client());
    let observed = status(&supervisor, "a reason", |status| {
        status.note.contains("cannot start")
    })
    .await;

    assert_eq!(
        (observed.pid, observed.ready, observed.starts),
        (None, false, 0)
    );

    std::os::unix::fs::symlink("/bin/sleep", program).unwrap();
    status(&supervisor, "a start", |status| {
        status.ready && status.starts == 1
    })
    .await;
    supervisor.stop(GRACE).await;
}

#[tokio::test]
async fn restarts_adopted_process() {
    let dir = Sandbox::new();
    let spec = script(dir.path(), "exec sleep 1000");
    start_orphan(&spec);

    let supervisor = ProcessSupervisor::start(spec, client());
    let adopted = status(&supervisor, "an adoption", |status| status.ready).await;
    assert_eq!(adopted.starts, 0);

    send(adopted.pid.unwrap(), Signal::SIGKILL);
    let started = status(&supervisor, "a start", |status| {
        status.ready && status.starts == 1
    })
    .await;
    assert_ne!(started.pid, adopted.pid);

    supervisor.stop(GRACE).await;
    assert!(!dir.path().join("run/thing.json").exists());
}

#[tokio::test]
#[ignore = "extended: waits until a process counts as hung"]
async fn restarts_a_process_whose_child_is_stopped() {
    let dir = Sandbox::new();
    let supervisor = ProcessSupervisor::start(script(dir.path(), "sleep 1000; exit 1"), client());
    let first = status(&supervisor, "a start", |status| status.ready).await;

    let parent = first.pid.unwrap();
    wait_for("the child", || !process::children_of(parent).is_empty()).await;
    let child = process::children_of(parent)[0];
    send(child, Signal::SIGSTOP);

    status(&supervisor, "a restart", |status| status.starts == 2).await;
    wait_for("the end of the child", || !is_alive(child)).await;
    supervisor.stop(GRACE).await;
}

#[tokio::test]
async fn rotates_log_of_running_process() {
    const MIB: u64 = 1 << 20;
    let dir = Sandbox::new();
    let spec = script(
        dir.path(),
        "while :; do head -c 100000 /dev/zero; sleep 0.1; done",
    );
    fs::create_dir_all(files::parent(&spec.log)).unwrap();
    File::create(&spec.log).unwrap().set_len(17 * MIB).unwrap();

    let supervisor = ProcessSupervisor::start(spec.clone(), client());
    let rotated = PathBuf::from(format!("{}.1", spec.log.display()));
    wait_for("the rotation", || rotated.exists()).await;
    wait_for("new output", || {
        spec.log
            .metadata()
            .is_ok_and(|log| (1..17 * MIB).contains(&log.len()))
    })
    .await;
    supervisor.stop(GRACE).await;

    // A second rotation replaces the first file.
    File::options()
        .write(true)
        .open(&spec.log)
        .unwrap()
        .set_len(20 * MIB)
        .unwrap();
    process::rotate(&spec.log).unwrap();
    assert_eq!(rotated.metadata().unwrap().len(), 20 * MIB);
    assert_eq!(spec.log.metadata().unwrap().len(), 0);
    assert_eq!(fs::read_dir(files::parent(&spec.log)).unwrap().count(), 2);
}

/// Serves HTTP according to `mode`: 0 closes, 1 stalls, and any other value is the status code.
async fn serve_probe(listener: TcpListener, mode: Arc<AtomicUsize>) {
    let mut open = Vec::new();
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            return;
        };

        let _ = stream.read(&mut [0; 4096]).await;
        match mode.load(Ordering::SeqCst) {
            0 => {}
            1 => open.push(stream),
            status => {
                let text = format!(
                    "HTTP/1.1 {status} x\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
                );
                let _ = stream.write_all(text.as_bytes()).await;
            }
        }
    }
}

#[tokio::test]
#[ignore = "extended: waits until a process counts as hung"]
async fn restarts_a_stopped_process_whose_probe_succeeds() {
    // The test answers the probes, as a sidecar does for its program.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/readyz", listener.local_addr().unwrap());
    let serving = tokio::spawn(serve_probe(listener, Arc::new(AtomicUsize::new(200))));

    let dir = Sandbox::new();
    let spec = Spec {
        ready: Some(url),
        ..script(dir.path(), "exec sleep 1000")
    };
    let supervisor = ProcessSupervisor::start(spec, client());
    let first = status(&supervisor, "a start", |status| status.ready).await;
    send(first.pid.unwrap(), Signal::SIGSTOP);

    let stopped = status(&supervisor, "the stop", |status| {
        status.note == "a signal has stopped the process"
    })
    .await;
    assert!(!stopped.ready);

    status(&supervisor, "a restart", |status| {
        status.ready && status.starts == 2
    })
    .await;
    supervisor.stop(GRACE).await;
    serving.abort();
}

#[tokio::test]
#[ignore = "extended: waits for the next probe of a telemetry process"]
async fn collector_stays_ready_while_its_child_is_stopped() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/readyz", listener.local_addr().unwrap());
    let mode = Arc::new(AtomicUsize::new(200));
    let serving = tokio::spawn(serve_probe(listener, Arc::clone(&mode)));

    let dir = Sandbox::new();
    let spec = Spec {
        ready: Some(url),
        priority: Priority::Telemetry,
        ..script(dir.path(), "sleep 1000 & echo $! > $D/child; wait")
    };
    let supervisor = ProcessSupervisor::start(spec, client());
    let first = status(&supervisor, "a start", |status| status.ready).await;
    send(dir.pid("child").await, Signal::SIGSTOP);

    // After one failed probe, the process becomes ready again only through a new sample.
    mode.store(503, Ordering::SeqCst);
    status(&supervisor, "a failed probe", |status| !status.ready).await;
    mode.store(200, Ordering::SeqCst);

    let later = status(&supervisor, "readiness", |status| status.ready).await;
    assert_eq!(later.pid, first.pid);

    supervisor.stop(GRACE).await;
    serving.abort();
}

#[tokio::test]
async fn brief_probe_failures_do_not_restart() {
    let dir = Sandbox::new();
    let address = free_address();
    let url = format!("http://{address}/readyz");
    let spec = Spec {
        ready: Some(url),
        ..script(dir.path(), "exec sleep 1000")
    };
    let supervisor = ProcessSupervisor::start(spec, client());
    let note =
        |text: &'static str| move |status: &Status| !status.ready && status.note.ends_with(text);
    status(&supervisor, "no connection", note("cannot be reached")).await;

    let listener = StdListener::bind(address).unwrap();
    listener.set_nonblocking(true).unwrap();
    let mode = Arc::new(AtomicUsize::new(503));
    let serving = tokio::spawn(serve_probe(
        TcpListener::from_std(listener).unwrap(),
        mode.clone(),
    ));
    status(
        &supervisor,
        "an error status",
        note("returned 503 Service Unavailable"),
    )
    .await;
    mode.store(200, Ordering::SeqCst);
    status(&supervisor, "readiness", |status| {
        status.ready && status.note == "ready"
    })
    .await;
    mode.store(1, Ordering::SeqCst);
    status(&supervisor, "a timeout", note("timed out")).await;
    mode.store(200, Ordering::SeqCst);
    status(&supervisor, "readiness again", |status| status.ready).await;
    mode.store(0, Ordering::SeqCst);
    status(
        &supervisor,
        "a closed connection",
        note("cannot be reached"),
    )
    .await;
    mode.store(200, Ordering::SeqCst);
    let ready = status(&supervisor, "readiness once more", |status| status.ready).await;
    assert_eq!(ready.starts, 1);
    // An exited process is not ready, even if its URL responds.
    send(ready.pid.unwrap(), Signal::SIGKILL);
    status(&supervisor, "the end", |status| {
        !status.ready && status.pid.is_none()
    })
    .await;
    serving.abort();
    supervisor.stop(GRACE).await;
}

#[tokio::test]
async fn crash_loop_quotes_the_exception_and_ends_with_a_good_run() {
    let dir = Sandbox::new();
    let program =
        "import os, time\nif os.path.exists('fixed'): time.sleep(1000)\nimport missing_library";
    fs::write(dir.path().join("work.py"), program).unwrap();
    let spec = script(dir.path(), "test -e quiet && exit 3; exec python3 work.py");
    let supervisor = ProcessSupervisor::with_min_ready(spec, client(), Duration::from_secs(2));

    let looping = status(&supervisor, "a loop", |status| status.crash_loop.is_some()).await;
    assert!(looping.starts >= 3, "{looping:?}");
    assert_eq!(
        looping.exception.unwrap(),
        "ModuleNotFoundError: No module named 'missing_library'"
    );

    // The log still ends with the traceback of an earlier run.
    fs::write(dir.path().join("quiet"), "").unwrap();
    let is_quiet = |status: &Status| status.crash_loop.as_deref() == Some("exited with status 3");
    assert_eq!(
        status(&supervisor, "another exit", is_quiet)
            .await
            .exception,
        None
    );

    fs::write(dir.path().join("fixed"), "").unwrap();
    fs::remove_file(dir.path().join("quiet")).unwrap();
    status(&supervisor, "recovery", |status| {
        status.ready && status.crash_loop.is_none()
    })
    .await;
    supervisor.stop(GRACE).await;
}
