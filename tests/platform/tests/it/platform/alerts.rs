//! Checks that the synthetic series of the alert rule tests match the metrics that real processes export.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_bank_tools::workload::Mix;
use dujiang_local::processes::Kind;
use dujiang_platform::cluster::{Cluster, TIMEOUT, WITNESS};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::support::{RATE, dc, unit};

type Labels = BTreeMap<String, String>;

/// The labels that Prometheus adds to every target's series. The fixtures omit these labels unless a rule uses them.
const COMMON: [&str; 9] = [
    "__name__",
    "dc",
    // With a witness, one data center has no control host.
    "dujiang_collector",
    "dujiang_owner",
    "host",
    "instance",
    "job",
    "process",
    "revision",
];
/// Labels whose values the rules match. Other values, such as unit names, differ from the fixtures.
const WITH_VALUES: [&str; 4] = ["job", "process", "objective", "le"];
/// Series that exist only with a real Incus. The API server's tests on Incus check their names.
const NEED_INCUS: &[&str] = &["_disk_backup_", "_machine_unknown", "_pool_member_down"];
/// Series that exist only with a bucket and a durable cache. The Django scenario checks these series.
pub(super) const NEED_STORAGE: &[&str] = &["_object_store_", "_bucket_backup_", "_durable_cache_"];
/// Series that exist only with a singleton and a volume. The Gitea scenario checks these series.
pub(super) const NEED_VOLUME: &[&str] = &["_singleton_", "_replicated_volume_"];
/// Series that exist only with a service that has three members and backups.
pub(super) const NEED_SERVICE: &[&str] = &["_control_service_", "_member_volume_"];
/// Series that exist only during a major upgrade, whose scenario checks them.
pub(super) const NEED_UPGRADE: &[&str] = &["_logical_replication_"];
/// Series that exist only with a change feed, whose scenario checks them.
pub(super) const NEED_FEED: &[&str] = &["_change_feed_"];

/// Series that exist only while a part of a unit, or an instance, fails.
const NEED_FAULT: &[&str] = &["_unit_fault", "_crash_looping"];
/// Series that exist only with a log exporter.
const NEED_EXPORT: &[&str] = &["_logs_export_"];
/// Series that exist only with a bucket, or with an application's files in a backup repository.
const NEED_QUOTA: &[&str] = &["_bucket_used_", "_bucket_quota_", "_application_files_"];
/// Series that exist only for a tenant's unit in the zone dev-test.
const NEED_DEV_TEST: &[&str] = &["_unit_dev_test"];

/// Series that exist only for an application with its own TLS certificate, or an operator with a long-lived certificate.
const NEED_CERTIFICATE: &[&str] = &["_tls_certificate_", "_operator_certificate_"];

/// Names and labels of all series in the rule tests.
fn fixture_series() -> Vec<(String, Labels)> {
    let text = concat!(
        include_str!("../../../../../crates/host/telemetry/rules/alerts.test.yml"),
        include_str!("../../../../../crates/host/telemetry/rules/availability.test.yml"),
    );
    let series = text
        .split("series: '")
        .skip(1)
        .map(|rest| rest.split_once('\'').unwrap().0);

    let read = |series: &str| {
        let (name, labels) = series.split_once('{').unwrap();
        let label = |label: &str| {
            let (name, value) = label.split_once('=').unwrap();
            (name.to_owned(), value.trim_matches('"').to_owned())
        };
        (
            name.to_owned(),
            labels.trim_end_matches('}').split(',').map(label).collect(),
        )
    };

    series.map(read).collect()
}

/// Waits until an expression returns a series, and returns its labels.
pub(super) async fn wait_for_series(cluster: &Cluster, expression: &str) -> Labels {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let response = cluster.dujiang(&["query", expression, "-o", "json"]).await;
        let response: Value = response.map_or_default(|text| serde_json::from_str(&text).unwrap());
        if let Some(series) = response["data"]["result"].get(0) {
            return serde_json::from_value(series["metric"].clone()).unwrap();
        }

        assert!(Instant::now() < deadline, "no series matches {expression}");
        sleep(Duration::from_millis(500)).await;
    }
}

/// Waits for a real series with the name and the labels of each fixture.
async fn assert_exported(cluster: &Cluster, fixtures: Vec<(String, Labels)>) {
    for (name, labels) in fixtures {
        let matchers = labels.iter().map(|(label, value)| {
            // The process of a sidecar is named after its application.
            let named =
                WITH_VALUES.contains(&label.as_str()) && !name.starts_with("dujiang_sidecar_");
            if named {
                format!("{label}={value:?}")
            } else {
                format!("{label}!=\"\"")
            }
        });
        let expression = format!("{name}{{{}}}", matchers.collect::<Vec<_>>().join(","));
        let real = wait_for_series(cluster, &expression).await;
        let extra = real
            .keys()
            .find(|label| !labels.contains_key(*label) && !COMMON.contains(&label.as_str()));

        assert_eq!(extra, None, "the fixture of {name} lacks a label: {real:?}");
    }
}

/// Checks the fixtures whose names contain one of `parts`.
pub(super) async fn assert_fixtures_match(cluster: &Cluster, parts: &[&str]) {
    for part in parts {
        let mut fixtures = fixture_series();
        fixtures.retain(|(name, _)| name.contains(part));
        assert!(!fixtures.is_empty(), "no fixture's name contains {part}");

        assert_exported(cluster, fixtures).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn rules_match_real_metrics_and_fire() {
    let cluster = Cluster::prepare_with_witness().unwrap();
    // An agent exports the size of a database only if the database has a size limit.
    let size_limit = json!({"database_options": {"size_mib": 4096}});
    cluster
        .edit_manifest("Application", "bank", size_limit)
        .unwrap();
    let cluster = cluster.up_ha().await.unwrap();

    let load = cluster.load(RATE, Mix::default(), 61).await.unwrap();
    // A pool without an engine and a tenant with a budget, for the cloud's metrics.
    let incus = json!({"url": "https://127.0.0.1:1", "fingerprint": "0".repeat(64), "storage_pool": "none"});
    let prices = json!({"cpu": "1", "memory": "1", "storage": "1", "instance": "1", "database": "1", "address": "1", "balancer": "1"});
    for (plural, name, spec) in [
        ("zones", "dmz", json!({"approval": false})),
        (
            "pools",
            "dmz",
            json!({"zone": "dmz", "data_center": dc(0), "address_range": "10.201.0.0/16", "incus": incus}),
        ),
        (
            "pricelists",
            "first",
            json!({"effective_from": "2020-01-01T00:00:00Z", "currency": "CNY", "prices": prices}),
        ),
        (
            "tenants",
            "emei",
            json!({"budget": "1.00", "shares": {"bank": 100}}),
        ),
    ] {
        cluster
            .control()
            .unwrap()
            .dynamic(plural)
            .put(name, &json!({"spec": spec}), None)
            .await
            .unwrap();
    }

    let elsewhere = [
        NEED_INCUS,
        NEED_VOLUME,
        NEED_CERTIFICATE,
        NEED_STORAGE,
        NEED_SERVICE,
        NEED_UPGRADE,
        NEED_FEED,
        NEED_FAULT,
        NEED_EXPORT,
        NEED_QUOTA,
        NEED_DEV_TEST,
    ]
    .concat();
    let mut fixtures = fixture_series();
    fixtures.retain(|(name, _)| !elsewhere.iter().any(|part| name.contains(part)));
    assert!(
        fixtures.len() > 50,
        "too few fixture series were parsed: {fixtures:?}"
    );
    assert_exported(&cluster, fixtures).await;
    load.stop().await.unwrap();

    // A frozen agent loses its lease and reports that when it resumes.
    let agent = cluster
        .processes(&Kind::Agent, Some(&dc(0)))
        .unwrap()
        .remove(0);
    agent.signal(Signal::SIGSTOP).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while cluster.wait_serving().await.unwrap().units[&unit(1)]
        .unit
        .status
        .home
        == dc(0)
    {
        assert!(
            Instant::now() < deadline,
            "the unit did not fail over from the frozen agent"
        );
    }
    agent.signal(Signal::SIGCONT).unwrap();
    // Only the etcd member alert can detect a lost witness.
    std::fs::write(cluster.data().join("run/power-off").join(WITNESS), "").unwrap();
    wait_for_series(
        &cluster,
        &format!(
            "ALERTS{{alertname=\"LeaseLost\",dc=\"{}\",unit=\"unit-1\"}}",
            dc(0)
        ),
    )
    .await;
    wait_for_series(
        &cluster,
        &format!("ALERTS{{alertname=\"StoreMemberDown\",target_dc=\"{WITNESS}\"}}"),
    )
    .await;
}
