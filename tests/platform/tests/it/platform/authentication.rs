//! TLS and access tokens with stock clients, with and without the control plane.

use std::path::Path;
use std::time::{Duration, Instant};

use dujiang_bank_tools::workload::Mix;
use dujiang_local::processes::Kind;
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::process::Command;

use super::support::{RATE, dc};

const GUIDE: &str = include_str!("../../../../../docs/applications/routes.md");

/// Runs a script that must succeed, with `dujiang` on the path, and returns its output.
async fn shell(cluster: &Cluster, script: &str) -> String {
    let dujiang = cluster.command(&[]);
    let bin_dir = Path::new(dujiang.as_std().get_program())
        .parent()
        .unwrap()
        .display();
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", script])
        .env("DUJIANG_DATA", cluster.data())
        .env("no_proxy", "*");

    let output = bash
        .env(
            "PATH",
            format!("{bin_dir}:{}", std::env::var("PATH").unwrap()),
        )
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{script}\n{output:?}");

    String::from_utf8(output.stdout).unwrap()
}

/// Runs the commands of the authentication guide, and checks that tokens work while the control plane is down.
/// `summary` is the JSON output of `dujiang up`. Leaves the control plane frozen.
pub(super) async fn guide_works_and_tokens_survive_control_outage(
    cluster: &Cluster,
    summary: &Value,
) {
    let curl = summary["smoke_test"]
        .as_str()
        .and_then(|text| Some(text.split_once('\n')?.1))
        .unwrap_or_else(|| panic!("{summary:#}"));
    let receipt = shell(cluster, curl).await;
    assert!(receipt.contains("\"posting\""), "{receipt}");
    cluster.wait_healthy().await.unwrap();

    let gateway = summary["gateways"][0][1].as_str().unwrap();
    let host = gateway
        .strip_prefix("https://")
        .unwrap()
        .strip_suffix(":8080")
        .unwrap();
    let blocks: String = GUIDE
        .split("```sh\n")
        .skip(1)
        .map(|block| block.split_once("```").unwrap().0)
        .collect();
    let output = shell(cluster, &blocks.replace("127.0.11.1", host)).await;
    for expected in [
        "by name: 200",
        "python: 200",
        "7500",
        "no token: 401",
        "another customer: 403",
        "metrics: 404",
    ] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    cluster
        .dujiang(&["report", "bank", "trial-balance"])
        .await
        .unwrap();

    // The agent has one lease to restart in, so the processes are found beforehand and the instance is killed afterwards.
    let [agent, instance] = [Kind::Agent, Kind::Application]
        .map(|kind| cluster.processes(&kind, Some(&dc(0))).unwrap().remove(0));
    for control in cluster.processes(&Kind::Control, None).unwrap() {
        control.signal(Signal::SIGSTOP).unwrap();
    }
    agent.kill().unwrap();
    // The restarted agent has to write this file again from its caches before an instance can start.
    let units = cluster.data().join("dc/chengdu-1/units.json");
    let deadline = Instant::now() + TIMEOUT;
    std::fs::remove_file(&units).unwrap();
    while !units.exists() {
        assert!(Instant::now() < deadline, "the units file was not rebuilt");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    instance.kill().unwrap();
    let credentials = cluster.environment().unwrap().credentials;
    let openapi = credentials
        .http_client()
        .unwrap()
        .build()
        .unwrap()
        .get(format!("{gateway}/openapi.json"));
    let deadline = Instant::now() + TIMEOUT;
    while openapi.try_clone().unwrap().send().await.unwrap().status() != 200 {
        assert!(Instant::now() < deadline, "the instance was not restarted");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Starting a load opens and funds accounts in every unit.
    cluster
        .load(RATE, Mix::PAYMENTS, 1)
        .await
        .unwrap()
        .stop()
        .await
        .unwrap();
}
