//! Constants, constructors and assertions that the scenarios share.

use std::time::Duration;

use dujiang_api::{DcId, UnitId};
use dujiang_bank_tools::verify::Report;
use dujiang_bank_tools::verify::UnitSource;
use dujiang_drill::Scenario;
use dujiang_e2e::cluster::{Cluster, DATA_CENTERS};

/// Keeps every unit busy without saturating two slow CPUs in a debug build.
pub(super) const RATE: u32 = 20;

pub(super) fn dc(number: usize) -> DcId {
    DcId::new(DATA_CENTERS[number]).unwrap()
}

pub(super) fn unit(number: usize) -> UnitId {
    UnitId::new(format!("unit-{number}")).unwrap()
}

/// Asserts that there are no violations and that enough payments were acknowledged.
#[track_caller]
pub(super) fn assert_clean(report: &Report, acknowledged_min: u64) {
    assert!(report.is_clean(), "{:#?}", report.violations);
    let acknowledged = report.journal.unwrap().acknowledged;
    assert!(acknowledged >= acknowledged_min, "only {acknowledged} payments were acknowledged");
}

/// Starts a healthy platform.
pub(super) async fn cluster() -> Cluster {
    Cluster::start().await.unwrap()
}

/// Runs a drill that must pass and close the business day of all three units.
pub(super) async fn drill(
    cluster: &Cluster,
    scenario: Scenario,
    seed: u64,
    duration: Duration,
) -> dujiang_drill::Report {
    let (environment, options) = (cluster.environment().unwrap(), cluster.drill_options(seed, duration));
    let report = dujiang_drill::run(&environment, &scenario, &options, &|_| {}).await.unwrap();
    assert!(report.passed(), "{report:#?}");
    assert_eq!(measured(&report, "business days closed"), 3, "{:?}", report.verification);
    report
}

/// A count that the bank's hooks reported.
pub(super) fn measured(report: &dujiang_drill::Report, name: &str) -> u64 {
    let measurement = report.verification.measurements.iter().find(|measurement| measurement.name == name);
    measurement.unwrap().value.to_string().parse().unwrap()
}

/// Powers both data centers of the region chengdu on or off.
pub(super) fn set_region_power(cluster: &Cluster, on: bool) {
    for number in 0..2 {
        cluster.set_power(&dc(number), on).unwrap();
    }
}

/// A superuser session on a replica of unit-1.
pub(super) async fn superuser(cluster: &Cluster, number: usize) -> tokio_postgres::Client {
    UnitSource::all(&cluster.environment().unwrap())[0].servers[number].connect().await.unwrap()
}
