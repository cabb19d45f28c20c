//! Test support: waits, signals and orphaned processes.

use std::process::Command;
use std::time::Duration;

use dujiang_service::process::{Process, Spec};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};

/// Timeout of every wait; generous, because the machine may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
const ENV_SPEC: &str = "DUJIANG_TEST_SPEC";

pub(crate) fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

pub(crate) async fn wait_for(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) fn send(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).unwrap();
}

#[expect(deprecated, reason = "ring is the only provider")]
pub(crate) fn client() -> reqwest::Client {
    let tls =
        rustls::ClientConfig::builder().with_root_certificates(rustls::RootCertStore::empty());
    reqwest::Client::builder()
        .no_proxy()
        .tls_backend_preconfigured(tls.with_no_client_auth())
        .build()
        .unwrap()
}

/// Starts a process from a parent that then exits.
pub(crate) fn start_orphan(spec: &Spec) {
    let mut parent = Command::new(std::env::current_exe().unwrap());
    parent.args(["--exact", "support::start_and_exit", "--ignored"]);

    let output = parent
        .env(ENV_SPEC, serde_json::to_string(spec).unwrap())
        .output()
        .unwrap();
    assert!(
        output.status.success() && spec.record.exists(),
        "{output:?}"
    );
}

#[tokio::test]
#[ignore = "subprocess: start_orphan runs it"]
async fn start_and_exit() {
    Process::start(&serde_json::from_str(&std::env::var(ENV_SPEC).unwrap()).unwrap()).unwrap();
}
