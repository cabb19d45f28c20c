//! Tests of faults that last until the platform cures them. The platform has one control server and the timing profile
//! `patient`, so that these tests pass on a slow machine; `make verify` measures the same faults under load.

use std::time::Duration;

use dujiang_api::status::{Status, UnitView};
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::ClientExt as _;
use dujiang_lab::disk::Disk;
use dujiang_lab::testbed::first_dc;
use dujiang_lab::topology::Lab;
use dujiang_local::processes::{Kind, Process};
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use dujiang_types::{Epoch, UnitId};
use nix::sys::signal::Signal;

use crate::wait_for_acknowledgements;

/// The load in operations per second, which keeps every unit busy without saturating two CPUs in a debug build.
const RATE: u32 = 12;
const DISK_MB: u32 = 900;
/// The number of payments to wait for, which is enough for each of the three units to get some.
const PAYMENTS: u64 = 30;

fn first_unit(status: &Status) -> &UnitView {
    &status.units[&UnitId::new("unit-1").unwrap()]
}

/// Waits until the health verdict of every unit says that requests commit, and `is_cured` holds.
async fn until_serving(cluster: &Cluster, is_cured: impl Fn(&Status) -> bool) -> Status {
    let unmet = |status: &Status| {
        let verdicts: Vec<_> = status.units.values().map(|view| &view.health).collect();
        let is_done = is_cured(status) && verdicts.iter().all(|verdict| verdict.is_serving());
        (!is_done).then(|| format!("the fault is not cured: {verdicts:?}"))
    };

    let control = cluster.control().unwrap();
    control.wait_for(TIMEOUT, unmet).await.unwrap()
}

async fn assert_every_unit_pays(cluster: &Cluster, seed: u64) {
    let load = cluster.load(RATE, Mix::PAYMENTS, seed).await.unwrap();
    wait_for_acknowledgements(&load, PAYMENTS).await;

    let summary = load.stop().await.unwrap();
    let paying = summary.units.values().filter(|unit| unit.acknowledged > 0);
    assert_eq!(paying.count(), 3, "{summary:#?}");
}

/// Freezes the process of the first data center that the agent's report calls `name`, and waits until a new process
/// replaces it.
async fn freeze_until_replaced(cluster: &Cluster, kind: &Kind, name: &str) -> Epoch {
    let pid_if_ready = |status: &Status| {
        let instance = status.agents[&first_dc()].instances.get(name)?;
        if instance.ready { instance.pid } else { None }
    };
    let before = until_serving(cluster, |status| pid_if_ready(status).is_some()).await;

    let processes = cluster.processes(kind, Some(&first_dc())).unwrap();
    assert!(!processes.is_empty());
    for process in &processes {
        process.signal(Signal::SIGSTOP).unwrap();
    }

    let after = until_serving(cluster, |status| {
        let is_replaced =
            pid_if_ready(status).is_some_and(|pid| Some(pid) != pid_if_ready(&before));
        is_replaced && !processes.iter().any(Process::is_alive)
    });
    first_unit(&after.await).unit.status.epoch
}

async fn inject_each_fault() {
    let cluster = Cluster::start().await.unwrap();
    let status = cluster.wait_healthy().await.unwrap();
    let epoch = first_unit(&status).unit.status.epoch;

    for (seed, kind, name) in [
        (1, Kind::Gateway, "gateway"),
        (2, Kind::Application, "bank-0"),
    ] {
        let epoch_after = freeze_until_replaced(&cluster, &kind, name).await;
        assert_eq!(epoch_after, epoch, "a restart of {name} needs no move");
        assert_every_unit_pays(&cluster, seed).await;
    }

    // Installing the disk kills the primary, so an election raises the epoch. That election may choose another home.
    let disk = Disk::install(cluster.data(), &first_dc(), DISK_MB).unwrap();
    until_serving(&cluster, |status| {
        first_unit(status).unit.status.epoch > epoch
    })
    .await;
    let status = cluster.wait_healthy().await.unwrap();
    if first_unit(&status).unit.status.home != first_dc() {
        cluster.dujiang(&["platform", "failback"]).await.unwrap();
        cluster.wait_healthy().await.unwrap();
    }

    let filler = disk.fill(Duration::ZERO).unwrap();
    until_serving(&cluster, |status| {
        first_unit(status).unit.status.home != first_dc()
    })
    .await;
    assert_every_unit_pays(&cluster, 3).await;

    filler.end().unwrap();
    cluster.wait_healthy().await.unwrap();
    let report = cluster.verify().await.unwrap();
    assert!(report.is_clean(), "{:#?}", report.violations);
}

#[test]
#[ignore = "engines: needs root for a loop device"]
fn cures_frozen_gateway_frozen_instance_and_full_disk() {
    let test = "remedies::cures_frozen_gateway_frozen_instance_and_full_disk";
    dujiang_lab::namespaces::test(test, || {
        // The lab brings up the loopback interface. The cluster itself takes the lock that excludes other platforms.
        let _lab = Lab::set_up(1).unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(inject_each_fault());
    });
}
