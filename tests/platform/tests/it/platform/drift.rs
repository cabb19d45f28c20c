//! A superuser disables synchronous replication, and the primary's data is lost before any standby catches up.

use dujiang_bank_tools::gaps;
use dujiang_bank_tools::workload::Mix;
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Duration, Instant, sleep};

use super::support::{RATE, assert_clean, cluster, dc, superuser, unit};

/// Repeats a command until its output contains `text`.
async fn wait_for_output(cluster: &Cluster, args: &[&str], text: &str) -> String {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match cluster.dujiang(args).await {
            Ok(output) if output.contains(text) => return output,
            other => assert!(Instant::now() < deadline, "no {text:?} in {other:?}"),
        }
        sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn reports_sync_override_without_losing_payments() {
    let cluster = cluster().await;
    let load = cluster.load(RATE, Mix::default(), 48).await.unwrap();
    let admin = superuser(&cluster, 0).await;
    let disable_sync = async || {
        admin
            .batch_execute("ALTER SYSTEM SET synchronous_standby_names = ''")
            .await
            .unwrap();
        admin
            .batch_execute("SELECT pg_reload_conf()")
            .await
            .unwrap();
    };
    // Only the startup process starts a WAL receiver, so a standby cannot connect again while that process is stopped.
    let startup = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
    let mut startups = Vec::new();
    for number in [1, 2] {
        let row = superuser(&cluster, number)
            .await
            .query_one(startup, &[])
            .await;
        startups.push(Pid::from_raw(row.unwrap().get(0)));
    }
    let signal_startups = |signal: Signal| {
        startups
            .iter()
            .try_for_each(|pid| kill(*pid, signal))
            .unwrap();
    };

    // With healthy standbys the override is reverted and nothing remains unknown.
    disable_sync().await;
    wait_for_output(&cluster, &["status"], "configuration drift").await;
    wait_for_output(
        &cluster,
        &["query", "ALERTS{alertname=\"ConfigurationDrift\"}"],
        "synchronous_standby_names",
    )
    .await;
    wait_for_output(
        &cluster,
        &["unit", "losses", "unit-1"],
        "no data loss in unit-1",
    )
    .await;
    let epoch = cluster.wait_healthy().await.unwrap().units[&unit(1)]
        .unit
        .status
        .epoch;

    signal_startups(Signal::SIGSTOP);
    admin
        .batch_execute("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
        .await
        .unwrap();
    disable_sync().await;
    wait_for_output(
        &cluster,
        &["status"],
        "durability of unit-1 is unknown: commits in",
    )
    .await;
    let postmaster = cluster.postmaster(&dc(0), &unit(1)).unwrap().unwrap();
    let data = cluster
        .data()
        .join(format!("dc/{}/units/unit-1/pgdata", dc(0)));
    std::fs::rename(data, cluster.data().join("lost")).unwrap();
    postmaster.kill().unwrap();
    signal_startups(Signal::SIGCONT);

    let failover = format!("election-unit-1-{}", epoch.next());
    wait_for_output(
        &cluster,
        &["evidence", "show", &failover],
        "safety check nothing-lost unknown",
    )
    .await;
    cluster.wait_healthy().await.unwrap();
    let losses = wait_for_output(
        &cluster,
        &["unit", "losses", "unit-1"],
        "unknown: commits in",
    )
    .await;
    assert!(!losses.contains("no data loss"), "{losses}");
    let status = wait_for_output(&cluster, &["status"], "unit-1 may have lost data").await;
    assert_eq!(status.matches("configuration drift").count(), 1, "{status}");

    // Only the promoted unit is suspended.
    wait_for_output(&cluster, &["status"], "unit-1: discrepancies").await;
    let environment = cluster.environment().unwrap();
    assert_eq!(gaps::rehearse(&environment).await.unwrap(), 1);
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 1);
}
