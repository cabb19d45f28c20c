//! Tests of starting, adopting and stopping processes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_service::files;
use dujiang_service::ports::free_address;
use dujiang_service::proc::{self, is_alive};
use dujiang_service::process::{ENV_RECORD, Priority, Process, ProcessSupervisor, Record, Spec};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};
use rustix::process::{Resource, Rlimit, getpriority_process, getrlimit, setrlimit};

use crate::support::{TIMEOUT, client, temp_dir, wait_for};

fn spec(dir: &Path, shell: &str) -> Spec {
    Spec {
        name: "thing".to_owned(),
        program: PathBuf::from("/bin/sh"),
        args: vec!["-c".to_owned(), shell.to_owned()],
        env: BTreeMap::new(),
        dir: dir.to_owned(),
        log: dir.join("log/thing.log"),
        record: dir.join("run/thing.json"),
        ready: None,
        priority: Priority::Serving,
    }
}

#[tokio::test]
async fn captures_exit_status_and_output() {
    let dir = temp_dir();
    let spec = spec(dir.path(), "echo out; echo err >&2; exit 3");
    let exit = Process::start(&spec).unwrap().wait().await;
    assert_eq!((exit.status, exit.signal), (Some(3), None));
    assert_eq!(std::fs::read_to_string(&spec.log).unwrap(), "out\nerr\n");

    let missing = Spec {
        program: PathBuf::from("/nowhere/thing"),
        ..spec
    };
    let error = Process::start(&missing).unwrap_err();
    assert!(error.to_string().contains("/nowhere/thing"), "{error}");
}

/// Linux divides a busy CPU among sessions, so a collector in its agent's session would share one part with every backup.
#[tokio::test]
async fn telemetry_has_its_own_session_and_the_priority_to_answer() {
    let dir = temp_dir();
    let spec = Spec {
        priority: Priority::Telemetry,
        ..spec(dir.path(), "exec sleep 1000")
    };
    let process = Process::start(&spec).unwrap();
    let pid = Pid::from_raw(process.pid());

    wait_for("the new session", || getsid(Some(pid)) == Ok(pid)).await;
    let nice = getpriority_process(rustix::process::Pid::from_raw(process.pid())).unwrap();
    assert!(nice <= getpriority_process(None).unwrap() + Priority::Bulk as i32);
    process.stop(Duration::ZERO).await.unwrap();
}

#[tokio::test]
async fn applies_priority_to_group() {
    let nice_of = |pid| getpriority_process(rustix::process::Pid::from_raw(pid)).unwrap();
    let own = getpriority_process(None).unwrap();
    for (priority, more) in [
        (Priority::Critical, 0),
        (Priority::Serving, 5),
        (Priority::Bulk, 10),
    ] {
        let dir = temp_dir();
        // A fork that overlaps the change of priority keeps the old one.
        let script = "until [ -e go ]; do :; done; sleep 1000 & echo $! > child; wait";
        let process = Process::start(&Spec {
            priority,
            ..spec(dir.path(), script)
        })
        .unwrap();
        std::fs::write(dir.path().join("go"), "").unwrap();

        let child = dir.path().join("child");
        wait_for("the child", || {
            std::fs::read_to_string(&child).is_ok_and(|text| text.ends_with('\n'))
        })
        .await;

        let child: i32 = std::fs::read_to_string(&child)
            .unwrap()
            .trim()
            .parse()
            .unwrap();
        assert_eq!([process.pid(), child].map(nice_of), [own + more; 2]);

        process.stop(Duration::from_millis(100)).await.unwrap();
    }
}

#[tokio::test]
async fn raises_open_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: Some(512),
            maximum,
        },
    )
    .unwrap();

    let dir = temp_dir();
    let process = Process::start(&spec(dir.path(), "sleep 1000")).unwrap();
    let limit = procfs::process::Process::new(process.pid())
        .unwrap()
        .limits()
        .unwrap()
        .max_open_files;
    assert_eq!(
        format!("{:?}", limit.soft_limit),
        format!("{:?}", limit.hard_limit)
    );
    assert!(!matches!(
        limit.soft_limit,
        procfs::process::LimitValue::Value(512)
    ));

    process.stop(Duration::from_millis(100)).await.unwrap();
}

#[tokio::test]
async fn stop_kills_process_group() {
    let dir = temp_dir();
    let process = Process::start(&spec(
        dir.path(),
        "trap '' TERM; sleep 1000 & echo $! > child; wait; wait",
    ))
    .unwrap();
    let child = dir.path().join("child");
    wait_for("the child", || {
        std::fs::read_to_string(&child).is_ok_and(|text| text.ends_with('\n'))
    })
    .await;

    let child: i32 = std::fs::read_to_string(&child)
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    let exit = process.stop(Duration::from_millis(100)).await.unwrap();
    assert_eq!(
        exit.signal,
        Some(Signal::SIGKILL as i32),
        "the process ignores SIGTERM"
    );

    wait_for("the end of the child", || !is_alive(child)).await;
}

#[tokio::test]
async fn adoption_checks_start_time() {
    let dir = temp_dir();
    let spec = spec(dir.path(), "sleep 1000");
    let process = Process::start(&spec).unwrap();
    let adopted = Process::adopt(&spec.record).unwrap().unwrap();
    assert_eq!(
        (adopted.pid(), adopted.fingerprint()),
        (process.pid(), spec.fingerprint().as_str())
    );

    // Simulates PID reuse.
    let mut record: Record = files::read_json(&spec.record).unwrap().unwrap();
    record.start_ticks += 1;

    let other = dir.path().join("run/other.json");
    files::write_json(&other, &record).unwrap();
    assert!(Process::adopt(&other).unwrap().is_none());
    assert!(!other.exists() && is_alive(process.pid()));

    adopted.stop(TIMEOUT).await.unwrap();
    process.wait().await;
    assert!(Process::adopt(&spec.record).unwrap().is_none());
}

#[tokio::test]
async fn kills_unrecorded_process() {
    let dir = temp_dir();
    let spec = spec(dir.path(), "touch started; sleep 1000; exit");
    let process = Process::start(&spec).unwrap();

    // Until `setsid` has executed the shell, the process may lead no group, or show no environment.
    wait_for("the shell", || spec.dir.join("started").exists()).await;

    // Simulates a crash between the spawn and writing the record.
    std::fs::remove_file(&spec.record).unwrap();
    assert!(proc::has_env(
        process.pid(),
        &format!("{ENV_RECORD}={}", spec.record.display())
    ));
    assert!(Process::adopt(&spec.record).unwrap().is_none());
    assert_eq!(process.wait().await.signal, Some(Signal::SIGKILL as i32));
}

#[tokio::test]
async fn supervisor_restarts_adopts_and_replaces() {
    let dir = temp_dir();
    let spec = spec(dir.path(), "sleep 1000");
    let client = client();
    let supervisor = ProcessSupervisor::start(spec.clone(), client.clone());
    wait_for("the start", || supervisor.status().ready).await;
    let first = supervisor.status();
    assert_eq!(first.starts, 1);
    kill(Pid::from_raw(first.pid.unwrap()), Signal::SIGKILL).unwrap();
    wait_for("the second start", || {
        supervisor.status().starts == 2 && supervisor.status().ready
    })
    .await;
    let second = supervisor.status().pid.unwrap();
    drop(supervisor);
    assert!(is_alive(second));

    let supervisor = ProcessSupervisor::start(spec.clone(), client.clone());
    wait_for("the adoption", || supervisor.status().ready).await;
    assert_eq!(
        (supervisor.status().pid, supervisor.status().starts),
        (Some(second), 0)
    );
    drop(supervisor);
    // A changed spec replaces the process.
    let changed = Spec {
        args: vec!["-c".to_owned(), "sleep 2000".to_owned()],
        ..spec
    };
    let supervisor = ProcessSupervisor::start(changed, client);
    wait_for("the replacement", || {
        supervisor.status().starts == 1 && supervisor.status().ready
    })
    .await;
    assert!(!is_alive(second));
    let third = supervisor.status().pid.unwrap();
    supervisor.stop(TIMEOUT).await;
    assert!(!is_alive(third));
}

#[tokio::test]
async fn probes_readiness_url() {
    let dir = temp_dir();
    let address = free_address();
    let mut spec = spec(dir.path(), "sleep 1000");
    spec.ready = Some(format!("http://{address}/readyz"));

    let supervisor = ProcessSupervisor::start(spec, client());
    wait_for("a note", || {
        supervisor.status().note.contains("cannot be reached")
    })
    .await;
    assert!(!supervisor.status().ready && supervisor.status().pid.is_some());

    let listener = tokio::net::TcpListener::bind(address).await.unwrap();
    let router = axum::Router::new().route("/readyz", axum::routing::get(|| async { "ok" }));
    tokio::spawn(async move { axum::serve(listener, router).await });
    wait_for("readiness", || supervisor.status().ready).await;
    supervisor.stop(TIMEOUT).await;
}

/// Linux 4.19 answers `pidfd_open` with `ENOSYS`. A seccomp filter does the same for this test's thread.
#[tokio::test]
async fn supervises_without_pidfds() {
    use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

    let filter = SeccompFilter::new(
        [(nix::libc::SYS_pidfd_open, Vec::new())].into(),
        SeccompAction::Allow,
        SeccompAction::Errno(nix::libc::ENOSYS.cast_unsigned()),
        std::env::consts::ARCH.try_into().unwrap(),
    );
    seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
    let own = rustix::process::getpid();
    assert!(rustix::process::pidfd_open(own, rustix::process::PidfdFlags::empty()).is_err());

    let dir = temp_dir();
    let failing = Process::start(&spec(dir.path(), "exit 3")).unwrap();
    assert_eq!(failing.wait().await.status, Some(3));

    let sleeping = spec(dir.path(), "exec sleep 600");
    let started = Process::start(&sleeping).unwrap();
    let adopted = Process::adopt(&sleeping.record).unwrap().unwrap();
    assert_eq!(adopted.exited(), None);

    adopted.stop(TIMEOUT).await.unwrap();
    started.wait().await;
    assert!(!is_alive(started.pid()));
}
