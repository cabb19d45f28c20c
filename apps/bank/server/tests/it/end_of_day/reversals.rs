//! Tests that a reversal obeys the rules for back-valued debits.

use jiff::civil::date;
use serde_json::{Value, json};

use super::lending::term_loan_product;
use super::{await_closed, cut_off, launch_product};
use crate::officers::{self, approve, staff};
use crate::support::{ApiResponse, World, amount, fresh_key, wait_for};

async fn post(world: &World, account: &str, action: &str, body: Value) -> ApiResponse {
    let path = format!("/v1/accounts/{account}/{action}");
    world.post(&path, &fresh_key(), body).await
}

async fn cash(world: &World, account: &str, action: &str, minor: i64) -> String {
    let posted = post(world, account, action, json!({"amount": amount(minor)})).await;
    posted.text("posting")
}

/// Each kind of credit is spent on its first day, and the account is funded again on the next day.
#[tokio::test]
async fn spent_credit_cannot_be_reversed() {
    let world = World::new(2).await;
    let first = date(2026, 1, 5);
    let account = world.account(0, 0, 0).await;
    let neighbor = world.account(0, 100_000, 0).await;
    let remote = world.account(1, 100_000, 0).await;

    let deposit = cash(&world, &account, "deposits", 100_000).await;
    let transfer = world
        .transfer(&fresh_key(), &neighbor, &account, 100_000)
        .await
        .text("posting");
    let sent = world
        .transfer(&fresh_key(), &remote, &account, 100_000)
        .await
        .text("posting");
    world.await_state(&remote, &sent, "completed").await;

    cash(&world, &account, "cash-withdrawals", 300_000).await;
    cut_off(&world, first).await;
    await_closed(&world, first).await;
    cash(&world, &account, "deposits", 300_000).await;

    for posting in [deposit, transfer] {
        let action = format!("postings/{posting}/reversal");
        let refused = post(&world, &account, &action, json!({})).await;
        assert_eq!(refused.brief(), (422, "account.insufficient_funds"));
        assert!(refused.text("detail").contains("on or after 2026-01-05"));
    }

    let action = format!("postings/{sent}/reversal");
    assert_eq!(post(&world, &remote, &action, json!({})).await.status, 202);
    let recall = wait_for("the recall has ended", || async {
        let path = format!("/v1/accounts/{remote}/postings/{sent}");
        let recall = world.get(&path).await.body["recall"].take();
        (recall["state"] != "pending").then_some(recall)
    })
    .await;
    assert_eq!(recall["reason"], "account.insufficient_funds", "{recall}");

    assert_eq!(world.balance(&account).await, 300_000);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn spent_disbursement_cannot_be_reversed() {
    let world = World::new(1).await;
    let first = date(2026, 1, 5);
    let account = world.account(0, 0, 0).await;
    staff(&world).await;
    launch_product(&world, "personal-loan.test", first, term_loan_product()).await;

    let terms = json!({"product": "personal-loan.test", "amount": amount(100_000), "method": "bullet", "months": 1});
    let posting = post(&world, &account, "loans", terms).await.text("posting");
    cash(&world, &account, "cash-withdrawals", 100_000).await;
    cut_off(&world, first).await;
    await_closed(&world, first).await;
    cash(&world, &account, "deposits", 100_000).await;

    let path = format!("/v1/accounts/{account}/postings/{posting}/reversal");
    let order = officers::post(&world, "wang", &path, json!({})).await;
    let refused = approve(&world, "sun", &order).await;
    assert!(refused.text("detail").contains("on or after 2026-01-05"));
    assert_eq!(world.balance(&account).await, 100_000);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn posting_before_the_window_cannot_be_reversed() {
    let world = World::new(1).await;
    let account = world.account(0, 0, 0).await;
    let deposit = cash(&world, &account, "deposits", 100_000).await;

    // The 93rd day after the deposit.
    let admin = world.units[0].postgres.admin().await;
    let later =
        "SET session_replication_role = replica; UPDATE business_day SET day = '2026-04-08'";
    admin.batch_execute(later).await.unwrap();

    let action = format!("postings/{deposit}/reversal");
    let refused = post(&world, &account, &action, json!({})).await;
    assert!(
        refused.text("detail").contains("before 2026-01-06"),
        "{refused:?}"
    );
}
