//! Tests `dujiang drill readiness` under load: the drill must detect an unready replica, and must not affect clients.

use std::time::Duration;

use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::ClientExt as _;
use dujiang_local::processes;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, TIMEOUT};
use dujiang_platform::sharing::Fixture;
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::time::Instant;

use super::support::{RATE, assert_clean, dc, unit};

/// Runs the drill and returns its JSON output and whether it succeeded.
async fn drill(cluster: &Cluster, args: &[&str]) -> (Value, bool) {
    let args = [&["drill", "readiness", "-o", "json"], args].concat();
    let output = cluster.try_dujiang(&args).await.unwrap();
    let shown = serde_json::from_slice(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (
        shown.unwrap_or_else(|error| panic!("{error}: {stderr}")),
        output.status.success(),
    )
}

/// The aspects of a candidate's failed checks.
fn failed_checks(output: &Value, dc: &str) -> Vec<String> {
    let candidates = output["candidates"].as_array().unwrap();
    let candidate = candidates
        .iter()
        .find(|candidate| candidate["dc"] == dc)
        .unwrap();
    let checks = candidate["checks"].as_array().unwrap().iter();
    checks
        .filter(|check| check["passed"] == false)
        .map(|check| check["aspect"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn test_promotions_detect_unready_replica() {
    let cluster = Cluster::shared(Fixture::Patient).await.unwrap();
    let load = cluster.load(RATE, Mix::default(), 41).await.unwrap();
    let before = cluster.wait_healthy().await.unwrap();
    let (output, ready) = drill(&cluster, &[]).await;
    assert!(ready && output["ready"] == true, "{output:#}");
    let candidates = output["candidates"].as_array().unwrap();
    assert_eq!(candidates.len(), 9);
    for candidate in candidates
        .iter()
        .filter(|candidate| candidate["home"] == false)
    {
        let promotion = &candidate["findings"]["test_promotion"];
        assert_eq!(promotion["outcome"], "promoted", "{candidate:#}");
        assert_eq!(
            candidate["findings"]["certificates"]
                .as_array()
                .unwrap()
                .len(),
            4,
            "{candidate:#}"
        );
    }
    for name in DATA_CENTERS {
        for number in 1..=3 {
            let dir = cluster
                .data()
                .join(format!("dc/{name}/units/unit-{number}/test-promotion"));
            assert!(!dir.exists(), "{} is left", dir.display());
        }
    }
    // Epochs, homes and claims are unchanged.
    let after = cluster.wait_healthy().await.unwrap();
    for (name, view) in &before.units {
        let old = &view.unit.status;
        let new = &after.units[name].unit.status;
        assert_eq!(
            (old.epoch, &old.home, &old.claims),
            (new.epoch, &new.home, &new.claims),
            "{name}"
        );
    }
    assert_eq!(load.progress().unknown, 0, "clients were affected");

    // Freeze one replica, except its postmaster, which the agent would restart.
    let mut frozen = processes::replica(cluster.data(), &dc(2), &unit(1)).unwrap();
    frozen.retain(|process| process.kind != processes::Kind::Postmaster);
    assert!(!frozen.is_empty());
    for process in &frozen {
        process.signal(Signal::SIGSTOP).unwrap();
    }
    let deadline = Instant::now() + TIMEOUT;
    let status = async || {
        cluster.control().unwrap().status().await.unwrap().units[&unit(1)]
            .unit
            .status
            .clone()
    };
    // Wait for the smaller sync set: no candidate is ready during the change.
    while !matches!(&status().await.claims[..], [claim] if !claim.set.members.contains(&dc(2))) {
        assert!(Instant::now() < deadline, "{:?}", status().await);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let (output, ready) = drill(&cluster, &["--unit", "unit-1"]).await;
    assert!(!ready && output["ready"] == false, "{output:#}");
    let healthy = failed_checks(&output, DATA_CENTERS[1]);
    let stalled = failed_checks(&output, DATA_CENTERS[2]);
    assert_eq!(
        healthy, [""; 0],
        "the other replica is sufficient: {output:#}"
    );
    // The certificate check passes, because the running postmaster starts a new backend for the probe's TLS handshake.
    assert_eq!(
        stalled,
        ["replica", "sync-set", "test-promotion"],
        "{output:#}"
    );
    for process in &frozen {
        process.signal(Signal::SIGCONT).unwrap();
    }
    cluster.wait_healthy().await.unwrap();
    let (output, ready) = drill(
        &cluster,
        &[
            "--unit",
            "unit-1",
            "--dc",
            DATA_CENTERS[2],
            "--skip-test-promotion",
        ],
    )
    .await;
    assert!(ready, "{output:#}");
    assert!(
        output["candidates"][0]["findings"]["test_promotion"].is_null(),
        "{output:#}"
    );

    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 100);
    // Each run produced evidence.
    let listed = cluster.dujiang(&["evidence", "list"]).await.unwrap();
    assert_eq!(listed.matches("readiness of").count(), 3, "{listed}");
    cluster.dujiang(&["evidence", "verify"]).await.unwrap();
    let rejected = cluster
        .try_dujiang(&["drill", "readiness", "--unit", "unit-9"])
        .await
        .unwrap();
    assert_eq!(rejected.status.code(), Some(2));
    cluster.hand_over().await;
}
