//! Splits of a unit under load.

use dujiang_bank_domain::{Currency, Money};
use dujiang_bank_tools::load::Options;
use dujiang_bank_tools::request::Request;
use dujiang_bank_tools::workload::Mix;
use dujiang_hooks::journal::Outcome;
use dujiang_platform::cluster::Cluster;

use super::support::{
    RATE, close_day, cluster, failure, json_of, query, stop_without_failure, until_acknowledged,
    verify_and_audit,
};

/// An account of unit-1 within a range of slots.
async fn account(cluster: &Cluster, slots: &str) -> String {
    let sql = format!(
        "SELECT account FROM accounts WHERE account_slot(account) <@ int4range({slots}) ORDER BY balance_minor DESC LIMIT 1"
    );
    query(cluster, "unit-1", &sql).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn splits_unit_without_failed_request() {
    let cluster = cluster().await;
    let load = cluster.load(RATE, Mix::default(), 5).await.unwrap();
    until_acknowledged(&load, 60).await;
    close_day(&cluster).await;
    // The median account divides the unit, whatever the customers' names hash to.
    let median =
        "SELECT percentile_disc(0.75) WITHIN GROUP (ORDER BY account_slot(account)) FROM accounts";
    let first: u16 = query(&cluster, "unit-1", median).await.parse().unwrap();
    let from = account(&cluster, &format!("{first}, NULL")).await;
    let to = account(&cluster, &format!("0, {first}")).await;
    let client = Options::new(cluster.environment().unwrap(), cluster.journal(), RATE, 0)
        .client()
        .unwrap();
    let transfer = Request::Transfer {
        from: from.clone(),
        to: to.clone(),
        amount: Money::new(1, Currency::CNY),
    };
    let Outcome::Acknowledged(receipt) = client.perform("local", 0, &transfer).await.unwrap()
    else {
        panic!("the transfer failed")
    };
    let statement = |account: &str| {
        format!(
            "SELECT array_agg(entry ORDER BY entry) FROM entries WHERE account = '{account}' AND booking_day = '2025-09-20'"
        )
    };
    let entries = query(&cluster, "unit-1", &statement(&from)).await;

    assert!(
        failure(&cluster, "unit split unit-1 --slots 0-5461")
            .await
            .contains("not all, of the slots")
    );
    assert!(
        failure(&cluster, "unit split unit-1 --into unit-2")
            .await
            .contains("is or was in use")
    );
    let split = json_of(
        &cluster,
        &format!("unit split unit-1 --slots {first}-5460 --home chengdu-2"),
    )
    .await;
    assert_eq!(split["status"]["result"]["target"], "unit-4");
    until_acknowledged(&load, load.progress().acknowledged + 60).await;

    assert_eq!(query(&cluster, "unit-4", &statement(&from)).await, entries);
    assert_eq!(
        client.perform("local", 0, &transfer).await.unwrap(),
        Outcome::Acknowledged(receipt.clone())
    );
    let posting = receipt.posting.unwrap();
    let reversal = |account: &String| Request::Reversal {
        account: account.clone(),
        posting: posting.clone(),
    };
    assert!(matches!(
        client.perform("by-payee", 0, &reversal(&to)).await.unwrap(),
        Outcome::Rejected { .. }
    ));
    assert!(matches!(
        client
            .perform("by-payer", 0, &reversal(&from))
            .await
            .unwrap(),
        Outcome::Acknowledged(_)
    ));
    close_day(&cluster).await;
    stop_without_failure(load).await;
    verify_and_audit(&cluster, 120).await;
    for unit in ["unit-1", "unit-4"] {
        let state = query(
            &cluster,
            unit,
            &format!("SELECT state FROM postings WHERE posting = '{posting}'"),
        )
        .await;
        assert_eq!(state, "reversed", "{unit}");
    }
    assert_eq!(
        json_of(&cluster, "db drift bank")
            .await
            .as_object()
            .unwrap()
            .len(),
        4
    );

    // The manifest still has the old slots.
    cluster.down().await.unwrap();
    cluster.up().await.unwrap();
    assert_eq!(cluster.wait_healthy().await.unwrap().units.len(), 4);
    verify_and_audit(&cluster, 120).await;
}
