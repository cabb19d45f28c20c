//! Restores the control store from a stale backup, and recovers it after quorum loss, without reverting any
//! unit.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use dujiang_agent::member::MemberDir;
use dujiang_api::host::etcd_member::MemberState;
use dujiang_api::operation::{Failover, RestartPrimary};
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::ClientExt as _;
use dujiang_local::processes::Kind;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, TIMEOUT};
use dujiang_types::{DcId, Epoch, UnitId};

use super::runbook::{Operators, request_in};
use super::support::{RATE, assert_clean, cluster, dc, set_region_power, unit, until_acknowledged};

/// The number of payments in each step, which is enough to reveal data loss.
const PAYMENTS: u64 = 200;

/// Moves a unit, retrying if a slow drain aborts the move.
async fn move_unit(cluster: &Cluster, unit: &UnitId, to: &DcId) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while let Err(error) = cluster
        .dujiang(&["move", unit.as_str(), "--to", to.as_str()])
        .await
    {
        let error = error.to_string();
        assert!(
            error.contains("aborted") && tokio::time::Instant::now() < deadline,
            "{error}"
        );
    }
}

/// The highest epoch and the last primary that a unit's agents have persisted.
fn persisted_state(cluster: &Cluster, unit: &UnitId) -> (Epoch, DcId) {
    let replica = |number| {
        let file = format!("dc/{}/units/{unit}/replica.json", dc(number));
        let state = std::fs::read(cluster.data().join(file)).unwrap();
        let state: serde_json::Value = serde_json::from_slice(&state).unwrap();
        (
            state["epoch_seen"].as_u64().unwrap(),
            state["primary_epoch"].as_u64(),
            dc(number),
        )
    };

    let replicas: Vec<_> = (0..DATA_CENTERS.len()).map(replica).collect();
    let seen = replicas.iter().map(|(seen, ..)| *seen).max().unwrap();
    let (_, _, leader) = replicas
        .into_iter()
        .max_by_key(|(_, last_primary, _)| *last_primary)
        .unwrap();
    (Epoch(seen), leader)
}

/// Takes a backup, moves units under load, restores the backup and resumes the load.
async fn backup_and_restore(cluster: &Cluster) {
    let file = cluster.journal().with_file_name("records.store");
    let file = file.to_string_lossy().into_owned();
    cluster.dujiang(&["store", "backup", &file]).await.unwrap();
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let load = cluster.load(RATE, Mix::default(), 21).await.unwrap();
    move_unit(cluster, &unit(1), &dc(1)).await;
    cluster.wait_healthy().await.unwrap();
    move_unit(cluster, &unit(2), &dc(2)).await;
    cluster.wait_healthy().await.unwrap();
    move_unit(cluster, &unit(2), &dc(1)).await;
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while load.progress().acknowledged < PAYMENTS {
        assert!(tokio::time::Instant::now() < deadline, "no payments");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    load.stop().await.unwrap();
    let before = cluster.wait_healthy().await.unwrap();

    let rejected = cluster
        .dujiang(&["store", "restore", &file, "--yes"])
        .await
        .unwrap_err()
        .to_string();
    assert!(rejected.contains("the platform is running"), "{rejected}");
    cluster.down().await.unwrap();
    let last_primary = before
        .units
        .keys()
        .map(|unit| (unit.clone(), persisted_state(cluster, unit)));
    let last_primary: BTreeMap<UnitId, (Epoch, DcId)> = last_primary.collect();
    cluster
        .dujiang(&["store", "restore", &file, "--yes"])
        .await
        .unwrap();
    cluster.up().await.unwrap();
    let after = cluster.wait_healthy().await.unwrap();
    for (name, view) in &after.units {
        // The election starts from the replicas' state, not the backup's. Any replica with all commits may
        // win it.
        let (seen, leader) = &last_primary[name];
        let first = seen.next().next();
        let election = cluster
            .control()
            .unwrap()
            .operation(&format!("election-{name}-{first}"))
            .await;

        let spec = election.unwrap().spec;
        let failover = spec.parse().map(|Failover { unit, from }| (unit, from));
        let restart = spec.parse().map(|RestartPrimary { unit, dc }| (unit, dc));
        assert_eq!(failover.or(restart), Some((name.clone(), leader.clone())));
        assert!(
            view.unit.status.epoch >= first,
            "{name}: {} after {seen}",
            view.unit.status.epoch
        );
        assert!(
            view.unit.metadata.revision > before.units[name].unit.metadata.revision,
            "{name}"
        );
    }
    let operations = cluster.dujiang(&["get", "operations"]).await.unwrap();
    assert!(operations.contains("restore-store-"), "{operations}");

    let load = cluster.load(RATE, Mix::default(), 22).await.unwrap();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while load.progress().acknowledged < PAYMENTS {
        assert!(
            tokio::time::Instant::now() < deadline,
            "no payments after the restore"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Another move would reuse an epoch if the restore had reverted it.
    move_unit(cluster, &unit(1), &dc(0)).await;
    load.stop().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 2 * PAYMENTS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn redb_restore_reverts_no_unit() {
    let cluster = cluster().await;
    backup_and_restore(&cluster).await;
    cluster.dujiang(&["store", "compact"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn etcd_restore_reverts_no_unit() {
    let cluster = Cluster::start_ha().await.unwrap();
    backup_and_restore(&cluster).await;
    cluster.dujiang(&["store", "compact"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn two_operators_recover_lost_quorum() {
    let cluster = Cluster::start_ha().await.unwrap();
    let operators = Operators::new(&cluster).await;
    let load = cluster.load(RATE, Mix::default(), 31).await.unwrap();
    let request = "guiyang-1a# dujiang store recover --reason flood --request --identity li.pem";
    operators
        .assert_refused(request, "the control plane is healthy")
        .await;
    until_acknowledged(&load, PAYMENTS).await;

    // Two members lose their data under load. Their databases survive, so nothing needs to be forced.
    for number in 0..2 {
        operators.set_power(&dc(number), false).await;
        std::fs::remove_dir_all(member(&cluster, number).etcd()).unwrap();
    }
    set_region_power(&cluster, true);
    for number in 0..2 {
        operators.until_member(number, MemberState::NoData).await;
    }

    let output = operators.run(request).await.unwrap();
    let id = request_in(&output);
    let approve = |identity: &str| {
        format!(
            "guiyang-1a# dujiang store recover --approve {id} --confirm-fenced --identity {identity}"
        )
    };
    std::fs::write(operators.dir.join("empty.pem"), "").unwrap();
    for (identity, expected) in [
        ("li.pem", "another operator must approve"),
        ("empty.pem", "cannot load the identity"),
        (
            "data/dc/guiyang-1/identity/agent.pem",
            "not that of an operator",
        ),
    ] {
        operators.assert_refused(&approve(identity), expected).await;
    }

    let unconfirmed = approve("wang.pem").replace(" --confirm-fenced", "");
    operators.assert_refused(&unconfirmed, "only cut off").await;
    operators.run(&approve("wang.pem")).await.unwrap();
    operators
        .assert_refused(&approve("wang.pem"), "was not found")
        .await;
    cluster.wait_healthy().await.unwrap();
    load.stop().await.unwrap();
    assert_eq!(cluster.processes(&Kind::Etcd, None).unwrap().len(), 3);

    let operations = cluster
        .dujiang(&["get", "operations", "-o", "json"])
        .await
        .unwrap();
    for word in ["recover-store-", "flood", "approved by wang"] {
        assert!(operations.contains(word), "{word}: {operations}");
    }
    assert_clean(&cluster.verify().await.unwrap(), PAYMENTS);
}

fn member(cluster: &Cluster, number: usize) -> MemberDir {
    MemberDir::of(&cluster.data().join("dc").join(DATA_CENTERS[number]))
}

/// A replicated control plane and nothing else.
async fn control_plane() -> Cluster {
    let cluster = Cluster::prepare().unwrap().without_applications().unwrap();
    cluster.up_ha().await.unwrap()
}

/// Waits until the database file of an etcd member contains `text`. The member then keeps the text after a loss of power.
async fn until_on_disk(member: &MemberDir, text: &str) {
    let file = member.etcd().join("member/snap/db");
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let mut polls = tokio::time::interval(Duration::from_millis(50));

    while !String::from_utf8_lossy(&std::fs::read(&file).unwrap()).contains(text) {
        assert!(
            polls.tick().await < deadline,
            "{} never contained {text}",
            file.display()
        );
    }
}

async fn power_all_off(operators: &Operators<'_>) {
    for number in 0..DATA_CENTERS.len() {
        operators.set_power(&dc(number), false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn repairs_member_without_data() {
    let cluster = control_plane().await;
    let operators = Operators::new(&cluster).await;

    // The host that founded the control store loses its copy, and is the first to start.
    power_all_off(&operators).await;
    std::fs::remove_dir_all(member(&cluster, 0).etcd()).unwrap();
    operators.set_power(&dc(0), true).await;
    operators.until_member(0, MemberState::Fenced).await;
    for number in 1..3 {
        operators.set_power(&dc(number), true).await;
    }

    let started = tokio::time::Instant::now();
    let advice = "etcd member chengdu-1 (no-data)";
    while !cluster
        .dujiang(&["status"])
        .await
        .is_ok_and(|status| status.contains(advice))
    {
        assert!(started.elapsed() < TIMEOUT, "the status omits the member");
    }
    assert!(!member(&cluster, 0).etcd().exists());

    for number in 1..3 {
        operators.until_member(number, MemberState::Voting).await;
    }
    operators
        .follow("runbooks/control-plane", "Repair a member")
        .await;
    cluster.wait_healthy().await.unwrap();

    // The repaired member is half of the quorum, in a start without the third control host.
    power_all_off(&operators).await;
    set_region_power(&cluster, true);
    operators.until_member(0, MemberState::Fenced).await;
    operators
        .follow("runbooks/control-plane", "Start without a control host")
        .await;
    operators.until_member(1, MemberState::Voting).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn restore_takes_effect_on_every_member() {
    let cluster = control_plane().await;
    let operators = Operators::new(&cluster).await;
    let add_host = format!(
        "laptop$ dujiang host add later --dc chengdu-1 --address {}9",
        cluster.host(0)
    );
    operators
        .run("laptop$ dujiang store backup province.store")
        .await
        .unwrap();
    operators.run(&add_host).await.unwrap();

    // A restore keeps the audit log of the member on which it runs. Two members acknowledge a change, so the third member
    // may not have the change yet.
    until_on_disk(&member(&cluster, 2), "hosts/later").await;

    // The other two members still have a quorum.
    operators.set_power(&dc(2), false).await;
    let restore = "guiyang-1a# dujiang store restore province.store --yes";
    operators.assert_refused(restore, "serves the store").await;

    let local_certificate = || std::fs::read(cluster.data().join("operator.pem")).unwrap();
    let earlier = local_certificate();
    let restored = operators
        .follow("runbooks/control-plane", "Restore a backup")
        .await;
    assert!(restored.contains("these accounts are locked"), "{restored}");

    // The restore ends every certificate, and each control host replaces its own when it starts.
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while local_certificate() == earlier {
        assert!(tokio::time::Instant::now() < deadline, "no new certificate");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.wait_healthy().await.unwrap();
    operators
        .assert_refused("laptop$ dujiang audit list", "is refused")
        .await;
    for file in ["li.pem", "wang.pem"] {
        std::fs::remove_file(operators.dir.join(file)).unwrap();
    }
    let operators = Operators::new(&cluster).await;

    for (number, server) in cluster.control().unwrap().per_endpoint().iter().enumerate() {
        let status = server.wait_for(TIMEOUT, |_| None).await.unwrap();
        assert!(status.restored.is_some());
        assert_eq!(status.hosts.len(), DATA_CENTERS.len());
        assert_eq!(member(&cluster, number).replaced().unwrap().len(), 1);
    }

    let audited = operators.run("laptop$ dujiang audit list").await.unwrap();
    assert!(audited.contains("hosts/later"), "{audited}");
    operators.run("laptop$ dujiang audit verify").await.unwrap();
}
