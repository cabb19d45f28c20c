//! The loss of either region, and cuts between the regions, with etcd, a witness and a round trip of 15 ms.

use std::time::{Duration, Instant};

use dujiang_lab::catalog::Equipment;
use dujiang_lab::clients::Loads;
use dujiang_lab::observer;
use dujiang_lab::testbed::{CaseResult, RECOVERY_TIMEOUT, Testbed};
use dujiang_lab::topology::{CHENGDU, CLIENTS, GUIYANG, Lab, WITNESS};

use crate::{lab, wait_for_payments};

/// Two groups of networks that cannot reach each other.
type Cut = (&'static [usize], &'static [usize]);

const REGIONS: Cut = (CHENGDU, GUIYANG);
const CHENGDU_FROM_WITNESS: Cut = (CHENGDU, &[WITNESS]);
const GUIYANG_FROM_WITNESS: Cut = (GUIYANG, &[WITNESS]);

/// A commit that ends this long after a cut has begun after the cut.
const IN_FLIGHT: Duration = Duration::from_secs(1);

fn cut(lab: &Lab, cuts: &[Cut]) {
    for (one, other) in cuts {
        lab.change_between(one, other, |link| link.cut = true);
    }
}

async fn assert_every_unit_commits(load: &Loads, case: &str) {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let silent = load.wait_for_commits(observer::now() + IN_FLIGHT, deadline);
    assert_eq!(silent.await.unwrap(), [], "{case}");
}

/// Runs `fault` under load, from the preferred homes. Then heals the network, and checks the ledger, the history of the clients
/// inside each data center, and that no unit had two primaries.
async fn run(lab: &Lab, testbed: &mut Testbed, case: &str, fault: impl AsyncFnOnce(&Loads)) {
    let cluster = &testbed.injector.cluster;
    cluster.dujiang(&["platform", "failback"]).await.unwrap();
    cluster.wait_healthy().await.unwrap();
    let load = testbed.load().await.unwrap();
    wait_for_payments(&load, 20).await;

    let began_at = observer::now();
    fault(&load).await;
    let gap = load.history().unwrap().longest_gap(began_at);
    println!("{case}: write gap {gap:.1?}");
    lab.separate_regions();

    let mut result = CaseResult::default();
    testbed
        .await_recovery(&mut result, Some(&load))
        .await
        .unwrap();
    Testbed::stop_load(&mut result, load, began_at)
        .await
        .unwrap();
    testbed.verify(&mut result).await.unwrap();
    assert!(result.failures.is_empty(), "{case}: {result:#?}");
}

async fn set_up(lab: &Lab) -> Testbed {
    let testbed = Testbed::set_up(lab, Equipment::Witness, 1).await.unwrap();
    lab.separate_regions();
    testbed
}

#[test]
#[ignore = "full: needs network namespaces and takes minutes"]
fn units_continue_wherever_the_witness_is_reachable() {
    const CASES: [(&str, &[Cut]); 4] = [
        (
            "Guiyang falls silent",
            &[REGIONS, GUIYANG_FROM_WITNESS, (GUIYANG, &[CLIENTS])],
        ),
        (
            "Chengdu falls silent",
            &[REGIONS, CHENGDU_FROM_WITNESS, (CHENGDU, &[CLIENTS])],
        ),
        ("both regions reach only the witness", &[REGIONS]),
        (
            "the witness is lost",
            &[CHENGDU_FROM_WITNESS, GUIYANG_FROM_WITNESS],
        ),
    ];

    let name = "regions::units_continue_wherever_the_witness_is_reachable";
    lab(name, |lab| async move {
        let mut testbed = set_up(&lab).await;
        for (case, cuts) in CASES {
            let fault = async |load: &Loads| {
                cut(&lab, cuts);
                assert_every_unit_commits(load, case).await;
            };
            run(&lab, &mut testbed, case, fault).await;
        }
    });
}

#[test]
#[ignore = "full: needs network namespaces and takes minutes"]
fn repeated_and_total_cuts_lose_nothing() {
    let name = "regions::repeated_and_total_cuts_lose_nothing";
    lab(name, |lab| async move {
        let mut testbed = set_up(&lab).await;

        let case = "the link flaps";
        let flap = async |load: &Loads| {
            for _ in 0..3 {
                cut(&lab, &[REGIONS, GUIYANG_FROM_WITNESS]);
                assert_every_unit_commits(load, case).await;
                lab.separate_regions();
                assert_every_unit_commits(load, case).await;
            }
        };
        run(&lab, &mut testbed, case, flap).await;

        let lose_quorum = async |load: &Loads| {
            cut(&lab, &[REGIONS, CHENGDU_FROM_WITNESS, GUIYANG_FROM_WITNESS]);
            let deadline = Instant::now() + Duration::from_secs(10);
            let silent = load.wait_for_commits(observer::now() + IN_FLIGHT, deadline);
            assert_eq!(silent.await.unwrap().len(), 4, "no side may commit");
        };
        run(
            &lab,
            &mut testbed,
            "no region reaches the witness",
            lose_quorum,
        )
        .await;
    });
}
