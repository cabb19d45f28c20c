//! Tests of the platform under network faults, with each data center in its own network namespace.

mod faults;
mod partition;
mod regions;
mod remedies;
mod router;
mod sequences;

use std::env;
use std::future::Future;
use std::process::Command;
use std::time::Duration;

use dujiang_bank_tools::load::Load;
use dujiang_bank_tools::request::Request;
use dujiang_lab::clients::Loads;
use dujiang_lab::topology::Lab;
use dujiang_platform::cluster::{TIMEOUT, exclusive_lock};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Re-executes the test `name` inside a lab.
fn lab<F: Future<Output = ()>>(name: &str, body: impl FnOnce(Lab) -> F) {
    dujiang_lab::namespaces::test(name, || {
        let _turn = exclusive_lock().unwrap();
        let lab = Lab::set_up(1).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(body(lab));
    });
}

/// Waits until the bank has acknowledged `count` operations of `load` in total.
async fn wait_for_acknowledgements(load: &Load<Request>, count: u64) {
    let acknowledged = timeout(TIMEOUT, async {
        while load.progress().acknowledged < count {
            sleep(POLL_INTERVAL).await;
        }
    });
    acknowledged.await.unwrap();
}

/// Like [`wait_for_acknowledgements`], for the loads of a testbed.
async fn wait_for_payments(load: &Loads, count: u64) {
    let acknowledged = timeout(TIMEOUT, async {
        while load.acknowledged() < count {
            sleep(POLL_INTERVAL).await;
        }
    });
    acknowledged.await.unwrap();
}

#[test]
fn fails_without_namespace_support() {
    let mut test = Command::new(env::current_exe().unwrap());
    test.args([
        "router::applies_latency_and_one_way_cuts",
        "--exact",
        "--ignored",
        "--nocapture",
    ]);

    let output = test.env("PATH", "/nonexistent").output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains("cannot run unshare"),
        "{stderr}"
    );
}

#[test]
#[should_panic(expected = "did not run")]
#[ignore = "engines: needs network namespaces"]
fn fails_if_name_selects_no_test() {
    dujiang_lab::namespaces::test("renamed::test", || {});
}
