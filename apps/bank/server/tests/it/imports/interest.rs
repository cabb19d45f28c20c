//! Tests that a reconciliation compares a time deposit's accrued interest with the bank's own calculation.

use dujiang_migration::{Extract, Scope, reconcile};
use dujiang_types::import::ImportState;
use jiff::civil::date;
use serde_json::json;

use super::{Migration, NONE, breaks, rejections};
use crate::end_of_day::launch_product;
use crate::support::wait_for;

/// A deposit of 100,000.00. The legacy system has accrued 360 days at 1.75 % on a year of 365 days.
fn deposit(migration: &Migration, rate: &str, start: &str) -> Extract {
    let account = json!({"CUST": migration.customers[0], "BAL": "100000", "ACCRUED": "1726.03", "START-DAY": start, "RATE": rate});
    let ledger = [
        ("201102", "100000"),
        ("223102", "1726.03"),
        ("100102", "-101726.03"),
    ]
    .map(|(code, balance)| json!({"GL-CODE": code, "GL-BAL": balance}).to_string());

    migration.extract_of(
        include_str!("interest.yaml"),
        vec![account.to_string()],
        ledger.to_vec(),
    )
}

#[tokio::test]
async fn wrong_rate_is_a_break() {
    let migration = Migration::new().await;
    let term = json!({"type": "fixed_term", "months": [12], "rates": [{"from_months": 12, "rate": {"fixed": "1.15%"}}],
        "current_rate": {"fixed": "0.2%"}, "count": "whole_months", "renews": true, "partial_withdrawal": true});
    launch_product(
        &migration.world,
        "personal-term.legacy",
        date(2026, 1, 5),
        term,
    )
    .await;
    let target = migration.start("one").await;
    let total = async |extract: &Extract| {
        let result = reconcile(extract, &target, Scope::Takeover, &mut Vec::new()).await;
        let total = &result.unwrap().differences["time-deposit accrual_difference CNY"];
        (total.sum.clone(), total.breaks)
    };

    // The bank counts 356 days: 17.31 at the wrong rate, and 1,730.56 at the right rate.
    let fraction = deposit(&migration, "0.0175", "2025-01-10");
    wait_for("the unit has the product", || async {
        rejections(&fraction, &target)
            .await
            .is_empty()
            .then_some(())
    })
    .await;
    assert_eq!(
        breaks(&fraction, &target).await,
        ["time-deposit accrual_difference: 0, -1708.72"]
    );
    assert_eq!(total(&fraction).await, ("-1708.72".to_owned(), 1));
    migration.assert_cannot_go_live("one").await;

    let matured = rejections(&deposit(&migration, "1.75", "2025-01-05"), &target).await;
    assert!(matured[0].contains("renew the deposit"), "{matured:?}");

    let percent = deposit(&migration, "1.75", "2025-01-10");
    assert_eq!(rejections(&percent, &target).await, NONE);
    assert_eq!(breaks(&percent, &target).await, NONE);
    assert_eq!(total(&percent).await, ("4.53".to_owned(), 0));
    target.set_state(ImportState::Live).await.unwrap();
}
