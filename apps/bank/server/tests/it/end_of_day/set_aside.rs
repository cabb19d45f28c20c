//! Tests of accounts whose end-of-day processing fails.

use jiff::civil::date;
use serde_json::{Value, json};
use tokio_postgres::Client;

use super::loan_servicing::{
    broken_rules, by_two_officers, clean_audit, create, lend, money, read, send, start,
};
use super::receivables::launch_fee_product;
use super::teller::PRODUCTS;
use super::time_deposits::launch_time_products;
use super::{audit_input, until_open};
use crate::support::{World, amount, fresh_key, wait_for};

/// Makes every write of the account's row in the table fail.
pub(super) async fn damage(admin: &Client, table: &str, account: &str) {
    let sql = format!(
        "ALTER TABLE {table} ADD CONSTRAINT damaged CHECK (account <> '{account}') NOT VALID"
    );
    admin.batch_execute(&sql).await.unwrap();
}

pub(super) async fn repair(world: &World, admin: &Client, tables: &[&str], account: &str) {
    for table in tables {
        admin
            .batch_execute(&format!("ALTER TABLE {table} DROP CONSTRAINT damaged"))
            .await
            .unwrap();
    }

    create(world, account, "business-day/retry", json!({})).await;
    await_gauge(world, 0).await;
}

pub(super) async fn await_gauge(world: &World, accounts: usize) {
    let sample = format!("dujiang_app_records_set_aside{{unit=\"unit-1\"}} {accounts}\n");
    wait_for(&sample, || async {
        world.metrics().await.contains(&sample).then_some(())
    })
    .await;
}

#[tokio::test]
async fn closes_the_day_without_a_failing_account() {
    let (world, admin) = start(date(2026, 3, 19)).await;
    let damaged = world.account(0, 9_000_000, 0).await;
    let healthy = world.account(0, 9_000_000, 0).await;
    damage(&admin, "deposit_state", &damaged).await;

    until_open(&world, &admin, date(2026, 3, 23)).await;
    await_gauge(&world, 1).await;
    let listed = read(&world, &healthy, "business-day").await["set_aside"].take();
    assert_eq!(
        (&listed[0]["account"], &listed[0]["since"], &listed[1]),
        (&json!(damaged), &json!("2026-03-19"), &Value::Null)
    );
    assert!(
        listed[0]["error"].as_str().unwrap().contains("damaged"),
        "{listed}"
    );
    assert_eq!(
        world.get("/v1/reports/business-days").await.body["status"],
        "failed"
    );
    assert!(
        broken_rules(&audit_input::read(&admin).await).contains(&"account.set_aside".to_owned())
    );

    let closure = send(
        &world,
        &damaged,
        "state",
        json!({"step": "close", "to": healthy}),
    )
    .await;
    assert_eq!(closure.brief(), (409, "account.set_aside"));
    assert!(
        world.balance(&damaged).await < world.balance(&healthy).await,
        "interest is settled on 20 March"
    );

    repair(&world, &admin, &["deposit_state"], &healthy).await;
    assert_eq!(world.balance(&damaged).await, world.balance(&healthy).await);
    until_open(&world, &admin, date(2026, 3, 24)).await;
    clean_audit(&admin).await;
}

/// The retry that follows a closing has met the damage, but has not yet recorded its failure. Now the operator repairs
/// the damage, and requests another retry.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn a_retry_that_is_requested_during_a_failing_retry_is_not_lost() {
    let (world, admin) = start(date(2026, 3, 19)).await;
    let account = world.account(0, 9_000_000, 0).await;
    damage(&admin, "deposit_state", &account).await;

    // Only the statement that records a failure sets the column `error`. The trigger holds that statement back, before
    // the statement locks the row, for as long as this session holds the advisory lock.
    let hold_back_failures = "
        CREATE FUNCTION hold_back() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN PERFORM pg_advisory_xact_lock(4711); RETURN NULL; END';
        CREATE TRIGGER hold_back BEFORE UPDATE OF error ON set_aside_accounts EXECUTE FUNCTION hold_back();
        SELECT pg_advisory_lock(4711)";
    admin.batch_execute(hold_back_failures).await.unwrap();

    until_open(&world, &admin, date(2026, 3, 20)).await;
    wait_for("the retry has failed", || async {
        let waiting =
            "SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 4711 AND NOT granted";
        admin.query_opt(waiting, &[]).await.unwrap()
    })
    .await;

    let remove_damage = "ALTER TABLE deposit_state DROP CONSTRAINT damaged";
    admin.batch_execute(remove_damage).await.unwrap();
    create(&world, &account, "business-day/retry", json!({})).await;

    let release = "SELECT pg_advisory_unlock(4711)";
    admin.batch_execute(release).await.unwrap();
    await_gauge(&world, 0).await;

    until_open(&world, &admin, date(2026, 3, 21)).await;
    clean_audit(&admin).await;
}

/// Opens a current account with fees, and returns the account with its loan and its time deposit. The loan is due and
/// the deposit matures a month later.
async fn open_customer(world: &World) -> [String; 3] {
    let customer = format!("/v1/customers/{}", world.gateway.customer_of("unit-1"));
    world
        .put(&customer, &fresh_key(), json!({"name": "Li Bing"}))
        .await;
    let body = json!({"currency": "CNY", "product": PRODUCTS[4].0});
    let current = world
        .post(&format!("{customer}/accounts"), &fresh_key(), body)
        .await
        .text("account");
    create(world, &current, "deposits", money(5_000_000)).await;

    let body = json!({"product": "personal-term.test", "amount": amount(1_000_000), "months": 1, "renews": false});
    let deposit = create(world, &current, "time-deposits", body)
        .await
        .text("account");
    let loan = lend(world, &current, 1_200_000, 12).await;
    [current, loan, deposit]
}

/// The skipped days include an interest settlement, a due date, a maturity and the end of a month.
#[tokio::test]
#[ignore = "full: closes a month of business days"]
async fn every_kind_of_account_catches_up() {
    let first = date(2026, 2, 25);
    let (world, admin) = start(first).await;
    launch_time_products(&world, first).await;
    launch_fee_product(&world, first).await;
    let healthy = open_customer(&world).await;
    let damaged = open_customer(&world).await;
    let [current, loan, deposit] = &damaged;

    until_open(&world, &admin, date(2026, 3, 19)).await;
    let tables = [
        "deposit_state",
        "receivables",
        "loan_state",
        "time_deposits",
    ];
    for (table, account) in tables.into_iter().zip([current, current, loan, deposit]) {
        damage(&admin, table, account).await;
    }

    until_open(&world, &admin, date(2026, 4, 3)).await;
    await_gauge(&world, 3).await;
    assert_eq!(
        send(&world, loan, "repayments", money(1)).await.brief(),
        (409, "account.set_aside")
    );
    assert_eq!(
        send(&world, deposit, "withdrawals", json!({}))
            .await
            .brief(),
        (409, "account.set_aside")
    );
    assert_eq!(read(&world, current, "arrears").await["set_aside"], 1);

    repair(&world, &admin, &tables, current).await;
    until_open(&world, &admin, date(2026, 4, 4)).await;
    for (caught_up, twin) in damaged.iter().zip(&healthy) {
        assert_eq!(
            world.balance(caught_up).await,
            world.balance(twin).await,
            "{caught_up}"
        );
    }
    assert_eq!(read(&world, loan, "loan").await["due"]["total"]["minor"], 0);

    // The account was charged 3.00 for its opening, and 5.00 for each of two months.
    let waiver =
        |minor| json!({"charge": "fees", "amount": amount(minor), "text": "late processing"});
    assert_eq!(
        by_two_officers(&world, current, "waivers", waiver(1_300))
            .await
            .status,
        201
    );
    assert_eq!(
        by_two_officers(&world, current, "waivers", waiver(1))
            .await
            .status,
        409
    );
    assert_eq!(
        world.balance(current).await,
        world.balance(&healthy[0]).await + 1_300
    );

    until_open(&world, &admin, date(2026, 4, 5)).await;
    clean_audit(&admin).await;
}
