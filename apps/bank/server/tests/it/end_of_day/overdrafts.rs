//! Tests of overdraft interest and provisioning.

use dujiang_bank_auditor::audit;
use jiff::civil::date;
use serde_json::json;
use tokio_postgres::Client;

use super::teller::Teller;
use super::{audit_input, until_open};
use crate::support::{World, amount, fresh_key};

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn charges_overdraft_interest() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    Teller::new(&admin, date(2026, 3, 18)).await;
    let receiver = world.account(0, 0, 0).await;
    let roomy = world.account(0, 0, -2_000_000).await;
    let full = world.account(0, 0, -1_000_000).await;
    for account in [&roomy, &full] {
        assert_eq!(
            world
                .transfer(&fresh_key(), account, &receiver, 1_000_000)
                .await
                .status,
            201
        );
    }
    // Three days at 0.05 %.
    until_open(&world, &admin, date(2026, 3, 21)).await;
    assert_eq!(
        (world.balance(&roomy).await, world.balance(&full).await),
        (-1_001_500, -1_000_000)
    );
    let owed = world
        .get(&format!("/v1/accounts/{full}/receivables"))
        .await
        .body;
    assert_eq!(owed[0]["open"]["minor"], 1_500, "{owed}");

    until_open(&world, &admin, date(2026, 3, 23)).await;
    let mut input = audit_input::load(&admin).await;
    let report = audit(&input);
    assert!(report.is_clean(), "{:#?}", report.findings);
    input.rates.retain(|rate| rate.name != "overdraft");
    assert!(
        !audit(&input).is_clean(),
        "the audit needs the overdraft rate"
    );
}

/// Returns each overdraft's class and allowance, and the posted total.
async fn provisions(admin: &Client) -> (Vec<(String, i64)>, i64) {
    let overdrafts = "SELECT class, allowance_minor FROM overdrafts ORDER BY allowance_minor";
    let overdrafts = admin.query(overdrafts, &[]).await.unwrap();
    let booked =
        "SELECT coalesce(sum(amount_minor), 0)::bigint FROM entries WHERE gl LIKE '%/130401'";
    let booked = admin.query_one(booked, &[]).await.unwrap().get(0);
    (
        overdrafts
            .iter()
            .map(|row| (row.get(0), row.get(1)))
            .collect(),
        booked,
    )
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn provisions_overdraft_until_repaid() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    Teller::new(&admin, date(2026, 4, 1)).await;
    let receiver = world.account(0, 0, 0).await;
    let long = world.account(0, 0, -2_000_000).await;
    let short = world.account(0, 0, -2_000_000).await;
    assert_eq!(
        world
            .transfer(&fresh_key(), &long, &receiver, 1_000_000)
            .await
            .status,
        201
    );
    until_open(&world, &admin, date(2026, 4, 9)).await;
    assert_eq!(
        world
            .transfer(&fresh_key(), &short, &receiver, 500_000)
            .await
            .status,
        201
    );
    assert_eq!(
        provisions(&admin).await,
        (vec![("normal".into(), 10_000)], 10_000),
        "for a week"
    );

    until_open(&world, &admin, date(2026, 4, 10)).await;
    let two = vec![("normal".into(), 5_000), ("special_mention".into(), 20_000)];
    assert_eq!(provisions(&admin).await, (two, 25_000));
    let report = audit(&audit_input::load(&admin).await);
    assert!(
        report.is_clean() && report.coverage.overdrafts == 2,
        "{report:#?}"
    );

    let path = format!("/v1/accounts/{long}/deposits");
    let back = world
        .post(&path, &fresh_key(), json!({"amount": amount(1_000_000)}))
        .await;
    assert_eq!(back.status, 201, "{back:?}");
    until_open(&world, &admin, date(2026, 4, 11)).await;
    assert_eq!(
        provisions(&admin).await,
        (vec![("normal".into(), 5_000)], 5_000)
    );
    let mut input = audit_input::load(&admin).await;
    assert!(audit(&input).is_clean());
    input.risk[0].provision_rates[0] = "2%".into();
    assert!(
        !audit(&input).is_clean(),
        "the audit detects a different provision rate"
    );
}

/// One day overdrawn by 10,000 yuan at 0.05 % a day, then two in credit by 720,000 at 0.05 % a year.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn settles_overdraft_and_deposit_interest_separately() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    Teller::new(&admin, date(2026, 3, 18)).await;

    let account = world.account(0, 0, -2_000_000).await;
    for (action, minor, next) in [
        ("cash-withdrawals", 1_000_000, 19),
        ("deposits", 73_000_000, 21),
    ] {
        let posted = world
            .post(
                &format!("/v1/accounts/{account}/{action}"),
                &fresh_key(),
                json!({"amount": amount(minor)}),
            )
            .await;
        assert_eq!(posted.status, 201, "{posted:?}");

        until_open(&world, &admin, date(2026, 3, next)).await;
    }

    let settled = "
        SELECT entries.amount_minor FROM entries JOIN postings USING (posting)
        WHERE entries.account = $1 AND kind = 'interest' ORDER BY 1";
    let settled: Vec<i64> = admin
        .query(settled, &[&account])
        .await
        .unwrap()
        .iter()
        .map(|row| row.get(0))
        .collect();
    assert_eq!(settled, [-500, 200]);

    let income = "SELECT sum(amount_minor)::bigint FROM entries WHERE gl LIKE '%/601103'";
    assert_eq!(
        admin.query_one(income, &[]).await.unwrap().get::<_, i64>(0),
        500
    );

    until_open(&world, &admin, date(2026, 3, 22)).await;
    let report = audit(&audit_input::load(&admin).await);
    assert!(report.is_clean(), "{:#?}", report.findings);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn back_valued_debit_needs_funds_on_every_day_since() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    Teller::new(&admin, date(2026, 3, 10)).await;

    let account = world.account(0, 100, 0).await;
    let payee = world.account(0, 0, 0).await;
    until_open(&world, &admin, date(2026, 3, 12)).await;

    let post = async |action: &str, body| {
        world
            .post(
                &format!("/v1/accounts/{account}/{action}"),
                &fresh_key(),
                body,
            )
            .await
    };
    assert_eq!(
        post("deposits", json!({"amount": amount(1_000_000)}))
            .await
            .status,
        201
    );

    let debit = |minor| json!({"amount": amount(minor), "value_day": "2026-03-10"});
    assert_eq!(
        post("cash-withdrawals", debit(101)).await.brief(),
        (422, "account.insufficient_funds")
    );
    assert_eq!(post("cash-withdrawals", debit(100)).await.status, 201);

    let transfer = json!({"to": payee, "amount": amount(1), "value_day": "2026-03-11"});
    assert_eq!(
        post("transfers", transfer).await.brief(),
        (422, "account.insufficient_funds")
    );
}
