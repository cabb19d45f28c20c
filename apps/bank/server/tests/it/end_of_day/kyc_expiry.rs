//! Tests that expired KYC blocks customer instructions but not collections, unless the account is frozen.

use jiff::civil::date;
use serde_json::{Value, json};

use super::lending::term_loan_product;
use super::teller::{PRODUCTS, Teller};
use super::{launch_product, receivables, until_open};
use crate::support::{ApiResponse, World, amount, fresh_key};

/// Returns a document with the given expiry date.
fn document(until: &str) -> Value {
    json!({"party": {"type": "person", "birth_date": "1949-12-31"}, "valid_from": "2020-01-01", "valid_until": until,
        "document": {"type": "resident", "number": "11010519491231002X"}})
}

/// Two accounts each have a 12,000 yuan loan due on 28 February with 43.50 interest, a 3 yuan opening fee and
/// a 5 yuan monthly fee. One is frozen by a court.
#[tokio::test]
#[ignore = "full: closes months of business days"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn collects_from_kyc_suspended_customer() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 1, 31);
    Teller::new(&admin, first).await;
    receivables::launch_fee_product(&world, first).await;
    launch_product(&world, "personal-loan.test", first, term_loan_product()).await;
    let customer = format!("/v1/customers/{}", world.gateway.customer_of("unit-1"));
    world
        .put(&customer, &fresh_key(), json!({"name": "王小丫"}))
        .await;
    let post = async |path: &str, body: Value| -> ApiResponse {
        world.post(path, &fresh_key(), body).await
    };
    let post_ok = async |path: &str, body: Value| -> ApiResponse {
        let response = post(path, body).await;
        assert_eq!(response.status, 201, "{path}: {response:?}");
        response
    };
    let step = async |step: &str| {
        post_ok(&format!("{customer}/state"), json!({"step": step}))
            .await
            .text("state")
    };
    post_ok(&format!("{customer}/documents"), document("2026-01-31")).await;
    assert_eq!(step("verify").await, "active");
    let mut accounts = Vec::new();
    for _ in 0..2 {
        let body = json!({"currency": "CNY", "product": PRODUCTS[4].0});
        let account = post_ok(&format!("{customer}/accounts"), body)
            .await
            .text("account");
        let path = format!("/v1/accounts/{account}");
        post_ok(
            &format!("{path}/deposits"),
            json!({"amount": amount(100_000)}),
        )
        .await;

        let loan = json!({"product": "personal-loan.test", "amount": amount(1_200_000), "method": "bullet", "months": 1});
        let loan = post_ok(&format!("{path}/loans"), loan)
            .await
            .text("account");
        accounts.push((account, loan));
    }
    let [(free, loan), (frozen, late)] = &accounts[..] else {
        panic!("there are two")
    };
    let freeze = json!({"scope": "debits", "reason": "authority", "note": "court 12", "until": "2026-12-31"});
    let freeze = post_ok(&format!("/v1/accounts/{frozen}/blocks"), freeze).await;
    let balances = async || (world.balance(free).await, world.balance(frozen).await);
    let outstanding = async |loan: &str| {
        world.get(&format!("/v1/accounts/{loan}/loan")).await.body["outstanding"]["minor"].clone()
    };

    // Fast-forward the 90-day grace period.
    until_open(&world, &admin, date(2026, 2, 1)).await;
    admin
        .execute("UPDATE kyc_expirations SET since = since - 90", &[])
        .await
        .unwrap();
    until_open(&world, &admin, date(2026, 2, 28)).await;
    let known = world.get(&customer).await.body;
    assert_eq!(known["party"]["state"], "suspended", "{known}");
    assert_eq!(
        balances().await,
        (1_299_200, 1_300_000),
        "opening and January"
    );
    let blocked = (409, "account.blocked");
    assert_eq!(
        world.transfer(&fresh_key(), free, frozen, 1).await.brief(),
        blocked
    );
    let manual = post(
        &format!("/v1/accounts/{loan}/repayments"),
        json!({"amount": amount(1)}),
    )
    .await;
    assert_eq!(
        manual.brief(),
        blocked,
        "manual repayment is a customer instruction"
    );

    // Principal, interest and the February fee are collected.
    until_open(&world, &admin, date(2026, 3, 1)).await;
    assert_eq!(
        (balances().await, outstanding(loan).await),
        ((94_350, 1_300_000), json!(0))
    );
    assert_eq!(
        outstanding(late).await,
        json!(1_200_000),
        "a freeze also blocks collections"
    );

    // A suspension by an officer blocks collections until it is lifted.
    assert_eq!(step("suspend").await, "suspended");
    let lift = format!("/v1/accounts/{frozen}/blocks/{}/lift", freeze.body["block"]);
    post_ok(&lift, json!({"reason": "authority"})).await;
    until_open(&world, &admin, date(2026, 3, 2)).await;
    assert_eq!(balances().await, (94_350, 1_300_000));
    post_ok(&format!("{customer}/documents"), document("2039-12-31")).await;
    assert_eq!(step("resume").await, "active");
    until_open(&world, &admin, date(2026, 3, 3)).await;
    assert_eq!(
        (balances().await, outstanding(late).await),
        ((94_350, 94_350), json!(0))
    );
    let (code, output) = world.units[0].bank.audit().await;
    assert_eq!(
        (code, &output["unit-1"]["findings"]),
        (Some(0), &json!([])),
        "{output}"
    );
}
