//! Tests of reversed loan postings, and of back-valued credits to a repayment account.

use jiff::civil::date;
use serde_json::{Value, json};
use tokio_postgres::Client;
use uuid::Uuid;

use super::lending::term_loan_product;
use super::teller::Teller;
use super::{launch_product, until_open};
use crate::officers::{approve, post, staff};
use crate::support::{ApiResponse, World, amount, fresh_key};

const PRINCIPAL: i64 = 960_000;
/// The first instalment, due on 10 February: a twelfth of the principal, and a month's interest at 4.35 %.
const INSTALMENT: i64 = 83_480;

async fn cash(world: &World, account: &str, action: &str, body: Value) {
    let posted = world
        .post(
            &format!("/v1/accounts/{account}/{action}"),
            &fresh_key(),
            body,
        )
        .await;
    assert_eq!(posted.status, 201, "{posted:?}");
}

/// Returns a new repayment account and its loan.
async fn lend(world: &World) -> (String, String) {
    let account = world.account(0, 0, 0).await;
    let body = json!({"product": "personal-loan.test", "amount": amount(PRINCIPAL), "method": "equal_principal", "months": 12});
    let loan = world
        .post(&format!("/v1/accounts/{account}/loans"), &fresh_key(), body)
        .await
        .text("account");
    (account, loan)
}

async fn start() -> (World, Client) {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    Teller::new(&admin, date(2026, 1, 10)).await;
    launch_product(
        &world,
        "personal-loan.test",
        date(2026, 1, 10),
        term_loan_product(),
    )
    .await;

    (world, admin)
}

async fn assert_clean_audit(world: &World) {
    let (exit_code, report) = world.units[0].bank.audit().await;
    assert_eq!(exit_code, Some(0), "{report:#}");
}

#[tokio::test]
#[ignore = "full: closes months of business days"]
async fn back_valued_credit_cancels_penalty() {
    let (world, admin) = start().await;
    let unpaid = lend(&world).await.0;
    let paid_late = lend(&world).await.0;
    for account in [&unpaid, &paid_late] {
        cash(
            &world,
            account,
            "cash-withdrawals",
            json!({"amount": amount(PRINCIPAL)}),
        )
        .await;
    }
    until_open(&world, &admin, date(2026, 2, 16)).await;
    cash(
        &world,
        &paid_late,
        "deposits",
        json!({"amount": amount(200_000)}),
    )
    .await;
    until_open(&world, &admin, date(2026, 2, 18)).await;
    assert!(
        world.balance(&paid_late).await < 200_000 - INSTALMENT,
        "penalty interest was collected"
    );

    for account in [&unpaid, &paid_late] {
        cash(
            &world,
            account,
            "deposits",
            json!({"amount": amount(INSTALMENT), "value_day": "2026-02-09"}),
        )
        .await;
    }
    until_open(&world, &admin, date(2026, 2, 20)).await;
    assert_eq!(
        (
            world.balance(&unpaid).await,
            world.balance(&paid_late).await
        ),
        (0, 200_000)
    );
    let penalty = "SELECT sum(amount_minor)::bigint FROM entries WHERE gl LIKE '%/113202'";
    assert_eq!(
        admin
            .query_one(penalty, &[])
            .await
            .unwrap()
            .get::<_, i64>(0),
        0
    );
    assert_clean_audit(&world).await;
}

#[tokio::test]
#[ignore = "full: closes months of business days"]
async fn reverses_repayment_and_disbursement_with_approval() {
    let (world, admin) = start().await;
    staff(&world).await;
    let (account, loan) = lend(&world).await;
    until_open(&world, &admin, date(2026, 2, 12)).await;
    assert_eq!(world.balance(&account).await, PRINCIPAL - INSTALMENT);
    let path = async |kind: &str| {
        let row = admin
            .query_one(
                "SELECT posting, account FROM postings WHERE kind = $1",
                &[&kind],
            )
            .await
            .unwrap();
        format!(
            "/v1/accounts/{}/postings/{}/reversal",
            row.get::<_, &str>(1),
            row.get::<_, Uuid>(0)
        )
    };
    let repayment = path("repayment").await;
    let disbursement = path("loan_drawn").await;
    let reverse = async |path: &str| -> ApiResponse {
        let before = world.balance(&account).await;
        let order = post(&world, "wang", path, json!({})).await;
        assert_eq!(
            (order.status, world.balance(&account).await),
            (202, before),
            "{order:?}"
        );

        approve(&world, "sun", &order).await
    };
    assert_eq!(
        world.post(&repayment, &fresh_key(), json!({})).await.status,
        403,
        "a channel has no checker"
    );
    reverse(&disbursement).await;
    assert_eq!(
        world.balance(&account).await,
        PRINCIPAL - INSTALMENT,
        "the repayment must be reversed first"
    );

    assert_eq!(reverse(&repayment).await.status, 201);
    assert_eq!(world.balance(&account).await, PRINCIPAL);
    let schedule = world.get(&format!("/v1/accounts/{loan}/loan")).await.body["schedule"].take();
    assert_eq!(schedule[0]["principal_paid_minor"], 0);
    assert_eq!(reverse(&disbursement).await.status, 201);
    until_open(&world, &admin, date(2026, 2, 14)).await;
    assert_eq!(
        (world.balance(&account).await, world.balance(&loan).await),
        (0, 0)
    );
    assert_clean_audit(&world).await;
}
