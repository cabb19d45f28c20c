//! Tests of the negative rates that version 0.1 stored.

use jiff::civil::{Date, date};
use serde_json::{Value, json};
use tokio_postgres::Client;

use super::loan_servicing::by_two_officers;
use super::set_aside::{await_gauge, damage, repair};
use super::teller::Teller;
use super::{launch_product, until_open};
use crate::officers::staff;
use crate::support::{ApiResponse, World, amount, fresh_key};

fn current(rate: &Value, fixing: &str) -> Value {
    json!({"type": "current", "interest": {
        "rate": {"single": rate}, "fixing": fixing, "day_count": "30E/360",
        "settlement": {"quarterly": {"day": 20}}, "compounds": true, "balance_basis": "major_units"}})
}

async fn open(world: &World, product: &str) -> ApiResponse {
    let customer = format!("/v1/customers/{}", world.gateway.customer_of("unit-1"));
    world
        .put(&customer, &fresh_key(), json!({"name": "Li Bing"}))
        .await;

    let body = json!({"currency": "CNY", "product": product});
    world
        .post(&format!("{customer}/accounts"), &fresh_key(), body)
        .await
}

/// Turns the rates of 0.72 % of the test's products into -0.72 %, which only version 0.1 would have stored.
async fn make_negative(admin: &Client) {
    let sql = "
        SET session_replication_role = replica;
        UPDATE product_versions SET product = replace(product::text, '0.72%', '-0.72%')::jsonb
        WHERE code LIKE 'personal-current.old-%';
        UPDATE announced_rates SET rate = '-0.72%' WHERE name = 'old';
        RESET session_replication_role";
    admin.batch_execute(sql).await.unwrap();
}

/// Sets the day from which negative rates count as zero, as a migration on the day before would.
async fn set_floor(admin: &Client, from: &str) {
    let sql = format!("UPDATE business_day SET rate_floor_from = '{from}'");
    admin.batch_execute(&sql).await.unwrap();
}

/// Opens an account with 10,000 yuan on 19 March, the day before a settlement. The account earns the posted rate `low`,
/// which is 0.72 %, plus `spread`.
async fn open_saver(world: &World, admin: &Client, spread: &str) -> String {
    let first = date(2026, 3, 19);
    Teller::new(admin, first).await;
    let announced = json!({"from": first, "rate": "0.72%"});
    world.post("/v1/rates/low", &fresh_key(), announced).await;

    let code = "personal-current.low";
    let rate = json!({"posted": {"name": "low", "spread": spread}});
    launch_product(world, code, first, current(&rate, "each_day")).await;

    let account = open(world, code).await.text("account");
    let path = format!("/v1/accounts/{account}/deposits");
    world
        .post(&path, &fresh_key(), json!({"amount": amount(1_000_000)}))
        .await;
    account
}

/// Replaces the posted rate `low` for all days.
async fn publish(admin: &Client, rate: &str) {
    let sql = format!(
        "SET session_replication_role = replica;
         UPDATE announced_rates SET rate = '{rate}' WHERE name = 'low';
         RESET session_replication_role"
    );
    admin.batch_execute(&sql).await.unwrap();
}

/// Closes the days before `day` as version 0.1 does: negative rates apply, and `floored_until` keeps its value.
async fn until_open_in_version_0_1(world: &World, admin: &Client, day: Date) {
    set_floor(admin, "2099-01-01").await;
    let remember =
        "CREATE TEMPORARY TABLE markers AS SELECT account, floored_until FROM deposit_state";
    admin.batch_execute(remember).await.unwrap();

    until_open(world, admin, day).await;

    let put_back = "
        UPDATE deposit_state SET floored_until = (SELECT floored_until FROM markers WHERE account = deposit_state.account);
        DROP TABLE markers";
    admin.batch_execute(put_back).await.unwrap();
}

/// The accrued and unsettled interest of all current accounts, in fen.
async fn accrued(admin: &Client) -> i64 {
    let sql = "SELECT sum(booked_minor - settled_interest_minor)::bigint FROM deposit_state";
    admin.query_one(sql, &[]).await.unwrap().get(0)
}

async fn assert_clean_audit(world: &World) {
    let (code, findings) = world.units[0].bank.audit().await;
    assert_eq!(code, Some(0), "{findings}");
}

#[tokio::test]
async fn negative_rates_get_no_new_accounts_and_end_after_the_upgrade() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 17);
    Teller::new(&admin, first).await;
    let announced = json!({"from": first, "rate": "0.72%"});
    world.post("/v1/rates/old", &fresh_key(), announced).await;

    let fixed = json!({"fixed": "0.72%"});
    let posted = json!({"posted": {"name": "old"}});
    let products = [
        ("personal-current.old-daily", &fixed, "each_day"),
        ("personal-current.old-settled", &posted, "settlement_day"),
        ("personal-current.old-posted", &posted, "each_day"),
    ];
    let mut accounts = Vec::new();
    for (code, rate, fixing) in products {
        launch_product(&world, code, first, current(rate, fixing)).await;
        let account = open(&world, code).await.text("account");
        let path = format!("/v1/accounts/{account}/deposits");
        world
            .post(&path, &fresh_key(), json!({"amount": amount(1_000_000)}))
            .await;
        accounts.push(account);
    }

    make_negative(&admin).await;
    set_floor(&admin, "2026-03-21").await;

    for (code, ..) in products {
        assert_eq!(
            open(&world, code).await.code(),
            "product.not_offered",
            "{code}"
        );
    }
    let launches = format!("/v1/products/{}/launches", products[0].0);
    let launch = json!({"version": 1, "from": "2026-04-01"});
    let refused = world.post(&launches, &fresh_key(), launch).await;
    assert!(
        refused.body.to_string().contains("has a negative rate"),
        "{refused:?}"
    );

    // 10,000 yuan at -0.72 % cost 20 fen a day. Three days have accrued when the schema is migrated on 20 March.
    until_open(&world, &admin, date(2026, 3, 20)).await;
    assert_eq!(accrued(&admin).await, 3 * 3 * -20);
    assert_clean_audit(&world).await;

    // The settlement on that day charges none of them.
    until_open(&world, &admin, date(2026, 3, 22)).await;
    for account in &accounts {
        assert_eq!(world.balance(account).await, 1_000_000);
    }
    assert_eq!(accrued(&admin).await, 0);
    assert_clean_audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: closes several business days"]
async fn negative_interest_that_was_settled_before_the_migration_stays() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let account = open_saver(&world, &admin, "0%").await;

    // Two days are charged on 20 March, and two more have accrued.
    publish(&admin, "-0.72%").await;
    until_open_in_version_0_1(&world, &admin, date(2026, 3, 23)).await;
    assert_eq!(world.balance(&account).await, 1_000_000 - 40);
    assert_eq!(accrued(&admin).await, -40);

    set_floor(&admin, "2026-03-22").await;
    until_open(&world, &admin, date(2026, 3, 24)).await;
    assert_eq!(world.balance(&account).await, 1_000_000 - 40);
    assert_eq!(accrued(&admin).await, 0);
    assert_clean_audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: closes several business days"]
async fn negative_interest_that_was_settled_after_the_migration_is_refunded() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let account = open_saver(&world, &admin, "0%").await;

    publish(&admin, "-0.72%").await;
    until_open_in_version_0_1(&world, &admin, date(2026, 3, 21)).await;
    assert_eq!(world.balance(&account).await, 1_000_000 - 40);

    staff(&world).await;

    // The refund can also reduce overdraft interest, so a waiver before the refund could pay that interest twice.
    let awaits_refund = async || {
        let waiver = json!({"charge": "overdraft_interest", "amount": amount(1), "text": "flood"});
        let refusal = by_two_officers(&world, &account, "waivers", waiver).await;
        assert_eq!(refusal.status, 409, "{refusal:?}");
        refusal
            .body
            .to_string()
            .contains("after the next end of day")
    };
    assert!(awaits_refund().await);

    set_floor(&admin, "2026-03-20").await;
    until_open(&world, &admin, date(2026, 3, 23)).await;
    assert!(!awaits_refund().await);
    assert_eq!(world.balance(&account).await, 1_000_000);
    assert_clean_audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: closes several business days"]
async fn a_spread_below_zero_is_refunded_long_after_the_migration_and_after_a_rollback() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let account = open_saver(&world, &admin, "-0.71%").await;

    // A negative posted rate stands for the spread that version 0.1 did not floor. Both give -0.72 %.
    let charge_until = async |day| {
        publish(&admin, "-0.01%").await;
        until_open_in_version_0_1(&world, &admin, day).await;
        publish(&admin, "0.10%").await;
        // The schema was migrated more than two years ago.
        set_floor(&admin, "2024-01-01").await;
    };

    charge_until(date(2026, 3, 22)).await;
    assert_eq!(world.balance(&account).await, 1_000_000 - 40);
    assert_eq!(accrued(&admin).await, -20);

    until_open(&world, &admin, date(2026, 3, 23)).await;
    assert_eq!(world.balance(&account).await, 1_000_000);
    assert_eq!(accrued(&admin).await, 0);

    // After a rollback, version 0.1 accrues one more day. The second upgrade drops that accrual, and refunds nothing.
    charge_until(date(2026, 3, 24)).await;
    assert_eq!(accrued(&admin).await, -20);

    until_open(&world, &admin, date(2026, 3, 25)).await;
    assert_eq!(world.balance(&account).await, 1_000_000);
    assert_eq!(accrued(&admin).await, 0);
    assert_clean_audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: closes several business days"]
async fn only_affected_accounts_are_recomputed_and_only_once() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    open_saver(&world, &admin, "-0.36%").await;
    until_open_in_version_0_1(&world, &admin, date(2026, 3, 21)).await;
    set_floor(&admin, "2024-01-01").await;

    // A recomputation would remove this extra yuan. At 0.72 % less 0.36 %, a day earns 10 fen.
    let add_one_yuan = "UPDATE deposit_state SET exact_minor = exact_minor + 100";
    admin.batch_execute(add_one_yuan).await.unwrap();
    until_open(&world, &admin, date(2026, 3, 22)).await;
    assert_eq!(accrued(&admin).await, 100 + 10);

    // Now the spread takes the rate below zero, but this version has stored the account's last accrual.
    publish(&admin, "0.10%").await;
    until_open(&world, &admin, date(2026, 3, 23)).await;
    assert_eq!(accrued(&admin).await, 100 + 10);
}

#[tokio::test]
#[ignore = "extended: closes several business days"]
async fn an_account_that_is_set_aside_at_the_upgrade_is_refunded_when_it_catches_up() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let account = open_saver(&world, &admin, "-0.71%").await;
    publish(&admin, "-0.01%").await;
    until_open_in_version_0_1(&world, &admin, date(2026, 3, 21)).await;
    publish(&admin, "0.10%").await;
    set_floor(&admin, "2024-01-01").await;

    damage(&admin, "deposit_state", &account).await;
    until_open(&world, &admin, date(2026, 3, 22)).await;
    await_gauge(&world, 1).await;
    assert_eq!(world.balance(&account).await, 1_000_000 - 40);

    repair(&world, &admin, &["deposit_state"], &account).await;
    until_open(&world, &admin, date(2026, 3, 23)).await;
    assert_eq!(world.balance(&account).await, 1_000_000);
    assert_clean_audit(&world).await;
}
