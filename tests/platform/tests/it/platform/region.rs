//! Region loss: automatic failover is blocked, two operators force promotion, and the lost writes are
//! reported.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::host::etcd_member::MemberState;
use dujiang_api::operation::{ForcePromote, OperationSpec};
use dujiang_api::status::{Status, UnitView};
use dujiang_api::unit::RECONCILED;
use dujiang_bank_domain::{Currency, Money};
use dujiang_bank_tools::load::Options;
use dujiang_bank_tools::operations::Journal;
use dujiang_bank_tools::request::Request;
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::Scenario;
use dujiang_drill::health::{ClientExt as _, Goal};
use dujiang_drill::violations;
use dujiang_local::processes::Kind;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, TIMEOUT, WITNESS};
use dujiang_types::{DcId, UnitId};
use tokio::time::Instant;

use super::runbook::Operators;
use super::support::{
    RATE, dc, drill, fast_cluster, json_of, measured, set_region_power, superuser, unit,
    until_acknowledged,
};

const RUNBOOK: &str = "runbooks/regions";

/// The identity of a second operator.
async fn second_operator(cluster: &Cluster) -> std::path::PathBuf {
    let file = cluster.journal().with_file_name("bob.pem");
    cluster
        .dujiang(&[
            "operator",
            "create",
            "bob",
            "--out",
            &file.to_string_lossy(),
        ])
        .await
        .unwrap();

    file
}

/// Lets the standby in a primary's own region acknowledge commits, so that the loss of that region loses commits.
fn with_low_latency(cluster: Cluster) -> Cluster {
    for number in 1..=3 {
        let patch = serde_json::json!({"failure_domain": "datacenter"});
        cluster
            .edit_manifest("Unit", &format!("unit-{number}"), patch)
            .unwrap();
    }
    cluster
}

/// Runs the drill on the region with two of the three data centers.
async fn lose_chengdu(cluster: &Cluster, seed: u64) -> dujiang_drill::Report {
    drill(
        cluster,
        chengdu(Some(second_operator(cluster).await)),
        seed,
        Duration::from_secs(5),
    )
    .await
}

/// Cancels the drill while replication is stalled. Nothing is killed or lost.
async fn cancel_before_loss(cluster: &Cluster, seed: u64) {
    let options = cluster.drill_options(seed, Duration::from_secs(5));
    let progress = |message: &str| {
        assert!(!message.starts_with("killing"), "{message}");
        if message.starts_with("stalling replication") {
            options.cancel.cancel();
        }
    };
    let failure = dujiang_drill::run(
        &cluster.environment().unwrap(),
        &chengdu(None),
        &options,
        &progress,
    )
    .await
    .unwrap_err();

    assert!(
        failure.message().contains("before the fault was injected"),
        "{failure}"
    );

    cluster.wait_healthy().await.unwrap();
}

fn chengdu(approver: Option<std::path::PathBuf>) -> Scenario {
    Scenario::RegionLoss {
        region: "chengdu".parse().unwrap(),
        lag: Duration::from_secs(3),
        approver,
    }
}

/// Runs `dujiang-bank-tools verify`.
async fn verify_command(cluster: &Cluster, args: &[&str]) -> std::process::Output {
    let mut command = tokio::process::Command::new(cluster.binary("dujiang-bank-tools"));
    command
        .arg("verify")
        .args(args)
        .arg("--data")
        .arg(cluster.data())
        .arg("--journal")
        .arg(cluster.journal());

    command.output().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn forced_promotion_reports_losses() {
    let cluster = with_low_latency(Cluster::prepare().unwrap().with_fast_failover().unwrap());
    cluster.up().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    cancel_before_loss(&cluster, 50).await;

    let report = lose_chengdu(&cluster, 51).await;
    assert_eq!(report.losses.len(), 2, "{report:#?}");

    // Two forced promotions, and synchronous replication suspended for three units.
    assert_eq!(
        report.approved_operations.len(),
        5,
        "{:?}",
        report.approved_operations
    );

    for (name, loss) in &report.losses {
        assert!(
            loss.blocked_by.contains("cannot be proven"),
            "{name}: {}",
            loss.blocked_by
        );

        assert!(loss.at_risk_since.is_some(), "{name}: {loss:?}");
        let estimate = loss.estimate.unwrap();
        let transfers = estimate.transactions.unwrap();
        assert!(
            estimate.bytes > 0 && estimate.lag_ms > 0 && transfers > 0,
            "{name}: {loss:?}"
        );
        assert!(loss.lost > 0 && loss.acknowledged > 0, "{name}: {loss:?}");

        // Extrapolate the estimate over the time since the primary's last report.
        let at_most = transfers * (estimate.lag_ms + loss.unreported_ms) / estimate.lag_ms;
        assert!(
            loss.lost <= at_most,
            "{name}: more than {at_most}: {loss:?}"
        );
    }

    assert!(report.writes_without_region > Some(0));
    let lost = report.verification.writes.lost;
    assert!(lost > 0, "no acknowledged write was lost");

    // Without the loss manifests, the missing writes are violations.
    let strict = verify_command(&cluster, &[]).await;
    assert!(
        String::from_utf8_lossy(&strict.stdout).contains("acknowledged-missing"),
        "{strict:?}"
    );
    assert_eq!(strict.status.code(), Some(1));

    let csv = cluster
        .dujiang(&["unit", "losses", unit(1).as_str(), "-o", "csv"])
        .await
        .unwrap();
    assert!(csv.lines().count() > 1 && csv.contains("reapply"), "{csv}");

    // Synchronous replication has resumed.
    let status = cluster.wait_healthy().await.unwrap();
    for (name, view) in &status.units {
        assert_eq!(
            view.unit.status.desired_set().unwrap().required_acks,
            1,
            "{name}"
        );
        assert_eq!(view.unit.spec.replicas.len(), DATA_CENTERS.len());
    }

    fund_payers(&cluster).await;
    correct_losses(&cluster, lost).await;
}

/// Deposits into each account the sum of its acknowledged transfers, so that every lost transfer can be booked again.
///
/// The load continues after the promotion. An account with a low balance can then spend the money of its lost transfer a
/// second time, and the bank refuses to book that transfer until the account has the funds again.
async fn fund_payers(cluster: &Cluster) {
    let journal: Journal = Journal::read(&cluster.journal()).unwrap();
    let mut paid_minor = BTreeMap::<String, i64>::new();
    for operation in journal.operations.into_values() {
        if let Request::Transfer { from, amount, .. } = operation.request
            && operation.acknowledged_us.is_some()
        {
            *paid_minor.entry(from).or_default() += amount.minor;
        }
    }

    let options = Options::new(cluster.environment().unwrap(), cluster.journal(), RATE, 0);
    let client = options.client().unwrap();
    for (account, minor) in paid_minor {
        let key = format!("funds-{account}");
        let amount = Money::new(minor, Currency::CNY);
        let deposit = Request::Deposit { account, amount };
        client.require(&key, 0, &deposit).await.unwrap();
    }
}

/// Follows the runbook to correct the `lost` transfers of a drill. The drill has dismissed its gaps without comparing
/// them with records.
async fn correct_losses(cluster: &Cluster, lost: u64) {
    let operators = Operators::new(cluster).await;
    for (file, officer) in [
        ("gu.jwt", "rehearsal-maker"),
        ("shen.jwt", "rehearsal-checker"),
    ] {
        let command = format!(
            "laptop$ dujiang app-token bank --subject {officer} --claim=member=0000 --claim=principal_type=officer \
             --oauth-scope=corrections:write,orders:approve,gaps:dismiss"
        );
        std::fs::write(
            operators.dir.join(file),
            operators.run(&command).await.unwrap(),
        )
        .unwrap();
    }

    // The gap of unit-1 opens again, this time for a verification with records.
    let primary = superuser(cluster, 2).await;
    let reopen = "INSERT INTO public.discrepancies (discrepancy, restore, kind) SELECT gen_random_uuid(), restore, 'gap' FROM public.restores";
    assert_eq!(primary.execute(reopen, &[]).await.unwrap(), 1);

    let records = operators.dir.join("records.csv");
    let verify = "laptop$ dujiang-bank-tools discrepancies check --records records.csv";
    std::fs::write(&records, exports(&[])).unwrap();
    operators
        .assert_refused(verify, "no request of this kind")
        .await;
    std::fs::write(&records, exports(&acknowledged_records(cluster))).unwrap();
    operators.assert_refused(verify, "not in the ledger").await;

    let listed = operators.follow(RUNBOOK, "Report the losses").await;
    assert!(
        listed.contains(&format!("  lost: {lost}\n")) && listed.contains("  unbooked: "),
        "{listed}"
    );

    for booked in [lost, 0] {
        let output = operators.follow(RUNBOOK, "Apply the loss report").await;
        assert!(
            output.contains(&format!("booked again: {booked}\n")),
            "{output}"
        );
    }
    operators.follow(RUNBOOK, "Resume payments").await;
    operators.follow(RUNBOOK, "Dismiss the rest").await;
    let listed = operators.follow(RUNBOOK, "Report the losses").await;
    assert!(listed.contains("open discrepancies: 0\n"), "{listed}");

    let strict = verify_command(cluster, &[]).await;
    assert!(strict.status.success(), "{strict:?}");

    let reconciled = |status: &Status| {
        let conditions = &status.units[&unit(1)].unit.status.conditions;
        let fault = conditions
            .iter()
            .find(|condition| condition.kind == RECONCILED);
        fault.map(|condition| condition.reason.clone())
    };
    let control = cluster.control().unwrap();
    control.wait_for(TIMEOUT, reconciled).await.unwrap();
    until_primary_reports_current_revision(cluster, &unit(1)).await;

    let warning = "unit-1 may have lost data";
    assert!(
        cluster
            .dujiang(&["status"])
            .await
            .unwrap()
            .contains(warning)
    );
    operators.follow(RUNBOOK, "Acknowledge the loss").await;
    assert!(
        !cluster
            .dujiang(&["status"])
            .await
            .unwrap()
            .contains(warning)
    );
}

/// Waits until the primary's report is as new as the unit's record. The platform acknowledges a loss only with such a
/// report, and the removal of the condition `Reconciled` gives the record a new revision.
async fn until_primary_reports_current_revision(cluster: &Cluster, unit: &UnitId) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let databases = json_of(cluster, "db list").await;
        let status = cluster.control().unwrap().status().await.unwrap();
        let record = &status.units[unit].unit;
        let report = &databases[unit.as_str()]["replicas"][record.status.home.as_str()];
        if report["revision"].as_u64() >= Some(record.metadata.revision.0) {
            return;
        }

        assert!(Instant::now() < deadline, "outdated report: {report}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The records of the load's acknowledged transfers and deposits.
fn acknowledged_records(cluster: &Cluster) -> Vec<String> {
    let journal: Journal = Journal::read(&cluster.journal()).unwrap();
    let mut records = Vec::new();
    for (key, operation) in journal.operations {
        let (account, minor) = match operation.request {
            _ if operation.acknowledged_us.is_none() => continue,
            Request::Transfer { from, amount, .. } => (from, amount.minor),
            Request::Deposit { account, amount } => (account, -amount.minor),
            _ => continue,
        };
        records.push(format!(
            "{account},{minor},CNY,channel/0000/dujiang-load {key}\n"
        ));
    }

    records
}

/// The exports of all sources, of which only the load generator has records.
fn exports(records: &[String]) -> String {
    let period = format!("2000-01-01T00:00:00Z,{}", jiff::Timestamp::now());
    let idle =
        ["counter", "atm", "clearing", "legacy"].map(|source| format!("end,{source},{period},0\n"));
    format!(
        "{}end,drill,{period},{}\n{}",
        records.concat(),
        records.len(),
        idle.concat()
    )
}

/// Asserts that the loss manifests account for every missing write.
async fn assert_losses_accounted(cluster: &Cluster) {
    let checked = verify_command(cluster, &["--accept-losses"]).await;
    if !checked.status.success() {
        // The output is empty if the check could not run.
        let report = String::from_utf8_lossy(&checked.stdout);
        violations::record(&report.lines().collect::<Vec<_>>());
        panic!("{report}{}", String::from_utf8_lossy(&checked.stderr));
    }
}

/// The lost region takes etcd's quorum with it. Two operators follow the runbook, and the region returns twice: first
/// while the recovered platform is off, and then together with the recovered platform.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn recovers_from_region_loss_without_quorum() {
    let cluster = Cluster::start_ha().await.unwrap();
    let operators = Operators::new(&cluster).await;
    let load = cluster.load(RATE, Mix::PAYMENTS, 52).await.unwrap();
    until_acknowledged(&load, 100).await;

    set_region_power(&cluster, false);
    let started = Instant::now();
    let failure = loop {
        if let Err(failure) = operators.run("laptop$ dujiang status").await {
            break failure.to_string();
        }
        assert!(started.elapsed() < TIMEOUT, "the quorum was not lost");
    };
    assert!(failure.contains("RegionLoss"), "{failure}");

    for expired in ["li.pem", "wang.pem"] {
        std::fs::remove_file(operators.dir.join(expired)).unwrap();
    }
    operators.follow(RUNBOOK, "Get certificates").await;
    operators.follow(RUNBOOK, "Recover without a quorum").await;
    operators
        .follow(RUNBOOK, "Resume payments in a rehearsal")
        .await;
    until_acknowledged(&load, load.progress().acknowledged + 100).await;

    let control = cluster.control().unwrap();
    let mut promotions = control
        .resources::<OperationSpec>()
        .list(None)
        .await
        .unwrap();
    promotions.retain(|operation| operation.spec.is::<ForcePromote>());
    assert_eq!(promotions.len(), 3, "{promotions:#?}");
    for promotion in promotions {
        // The estimate must survive the loss of the servers that received the reports.
        let approval = promotion.status.approval.unwrap();
        assert_eq!(approval.by.as_deref(), Some("wang"));
        assert!(
            approval
                .data_loss
                .unwrap()
                .lag
                .unwrap()
                .transactions
                .is_some()
        );
    }

    // The old majority returns, and cannot learn of the recovery.
    operators.set_power(&dc(2), false).await;
    set_region_power(&cluster, true);
    for number in 0..2 {
        operators.until_member(number, MemberState::Fenced).await;
    }
    for kind in [Kind::Etcd, Kind::Control, Kind::Postmaster] {
        let running = cluster.processes(&kind, None).unwrap();
        assert!(running.is_empty(), "{running:?}");
    }

    operators.set_power(&dc(2), true).await;
    let status = cluster.wait_healthy().await.unwrap();
    assert!(
        status
            .units
            .values()
            .all(|view| view.unit.status.home == dc(2)),
        "unnecessary failover"
    );

    fail_back(&cluster, &operators).await;
    load.stop().await.unwrap();
    // The last acknowledged writes may exist only in the lost region.
    assert_losses_accounted(&cluster).await;
}

async fn fail_back(cluster: &Cluster, operators: &Operators<'_>) {
    operators.follow(RUNBOOK, "Fail back").await;
    for (name, view) in cluster.wait_healthy().await.unwrap().units {
        assert_eq!(view.unit.status.home, view.unit.spec.home, "{name}");
    }

    operators.follow(RUNBOOK, "Report the losses").await;
}

/// With a witness, the runbook and the drill need nothing but the API.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn recovers_and_drills_region_loss_from_a_laptop() {
    let cluster = with_low_latency(Cluster::prepare_with_witness().unwrap())
        .up_ha()
        .await
        .unwrap();
    let operators = Operators::new(&cluster).await;

    set_region_power(&cluster, false);
    let unnoticed = |status: &Status| {
        let is_reporting = (0..2).any(|number| status.agents[&dc(number)].reporting);
        (is_reporting || status.leader != dc(2).as_str())
            .then(|| "the loss is not noticed".to_owned())
    };
    cluster
        .control()
        .unwrap()
        .wait_for(TIMEOUT, unnoticed)
        .await
        .unwrap();
    operators.follow(RUNBOOK, "Recover with a quorum").await;
    operators
        .follow(RUNBOOK, "Resume payments in a rehearsal")
        .await;

    set_region_power(&cluster, true);
    fail_back(&cluster, &operators).await;

    operators.follow("operate/region-loss", "Rehearse").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn either_region_is_lost_without_a_loss_or_an_operator() {
    let cluster = fast_cluster().await;
    for (region, seed) in [("guiyang", 55), ("chengdu", 56)] {
        let scenario = Scenario::RegionLoss {
            region: region.parse().unwrap(),
            lag: Duration::ZERO,
            approver: None,
        };
        assert_lossless(&drill(&cluster, scenario, seed, Duration::from_secs(8)).await);
    }
}

fn assert_lossless(report: &dujiang_drill::Report) {
    assert!(
        report.serving_after_s.is_some() && report.approved_operations.is_empty(),
        "{report:#?}"
    );
    assert_eq!(report.verification.writes.lost, 0);
}

/// A witness preserves etcd's quorum whichever region is lost, and the units continue by themselves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn witness_preserves_quorum() {
    let cluster = Cluster::prepare_with_witness()
        .unwrap()
        .up_ha()
        .await
        .unwrap();
    let witness = DcId::new(WITNESS).unwrap();
    // One etcd member and control server per region, and an etcd member at the witness.
    let member = |dc: &DcId, kind: &Kind| cluster.processes(kind, Some(dc)).unwrap().len();
    let of = |kind: Kind| [&dc(0), &dc(1), &dc(2), &witness].map(|dc| member(dc, &kind));
    assert_eq!(
        (of(Kind::Etcd), of(Kind::Control)),
        ([1, 0, 1, 1], [1, 0, 1, 0])
    );
    assert_eq!(
        (of(Kind::Postmaster)[3], of(Kind::Gateway)[3]),
        (0, 0),
        "it has no data and no units"
    );
    let output = cluster.dujiang(&["status"]).await.unwrap();
    assert!(output.contains("etcd members voting: 3 of 3"), "{output}");

    let report = lose_chengdu(&cluster, 53).await;
    assert_lossless(&report);
    assert!(
        measured(&report, "interest paid") > 0,
        "{:?}",
        report.verification
    );

    // Lose the other region, now home to every unit. The survivors have all commits, so failover is
    // automatic.
    let before = cluster.wait_healthy().await.unwrap();
    assert!(
        before
            .units
            .values()
            .all(|view| view.unit.status.home == dc(2))
    );
    let load = cluster.load(RATE, Mix::PAYMENTS, 54).await.unwrap();
    let marker = cluster.data().join("run/power-off").join(dc(2).as_str());
    std::fs::write(&marker, "").unwrap();
    let failed_over = |status: &Status| {
        let stays = |(_, view): &(&UnitId, &UnitView)| view.unit.status.home == dc(2);
        let pending = status
            .units
            .iter()
            .find(stays)
            .map(|(name, view)| format!("{name}: {}", view.waiting));
        pending.or_else(|| Goal::Serving.unmet(status))
    };
    cluster
        .control()
        .unwrap()
        .wait_for(TIMEOUT, failed_over)
        .await
        .unwrap();
    std::fs::remove_file(&marker).unwrap();
    cluster.wait_healthy().await.unwrap();

    // Without the witness the other two members have a quorum, and `status` warns.
    let marker = cluster.data().join("run/power-off").join(WITNESS);
    std::fs::write(&marker, "").unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while !cluster
        .dujiang(&["status"])
        .await
        .unwrap()
        .contains(&format!("etcd member {WITNESS} (unknown)"))
    {
        assert!(Instant::now() < deadline, "the witness is still there");
    }
    assert!(!cluster.wait_serving().await.unwrap().leader.is_empty());
    std::fs::remove_file(&marker).unwrap();
    load.stop().await.unwrap();
    assert_losses_accounted(&cluster).await;
}
