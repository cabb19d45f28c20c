//! Tests of overdraft interest and provisioning.

use dujiang_bank_auditor::audit;
use jiff::civil::date;
use serde_json::json;
use tokio_postgres::Client;

use super::teller::Teller;
use super::{audit_input, until_open};
use crate::support::{World, amount, fresh_key};

#[tokio::test]
async fn charges_overdraft_interest() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    Teller::new(&admin, date(2026, 3, 18)).await;
    let receiver = world.account(0, 0, 0).await;
    let (roomy, full) = (world.account(0, 0, -2_000_000).await, world.account(0, 0, -1_000_000).await);
    for account in [&roomy, &full] {
        assert_eq!(world.transfer(&fresh_key(), account, &receiver, 1_000_000).await.status, 201);
    }
    // Three days at 0.05 %.
    until_open(&world, &admin, date(2026, 3, 21)).await;
    assert_eq!((world.balance(&roomy).await, world.balance(&full).await), (-1_001_500, -1_000_000));
    let owed = world.get(&format!("/v1/accounts/{full}/receivables")).await.body;
    assert_eq!(owed[0]["open"]["minor"], 1_500, "{owed}");

    until_open(&world, &admin, date(2026, 3, 23)).await;
    let mut input = audit_input::load(&admin).await;
    let report = audit(&input);
    assert!(report.is_clean(), "{:#?}", report.findings);
    input.rates.retain(|rate| rate.name != "overdraft");
    assert!(!audit(&input).is_clean(), "the audit needs the overdraft rate");
}

/// Returns each overdraft's class and allowance, and the posted total.
async fn provisions(admin: &Client) -> (Vec<(String, i64)>, i64) {
    let overdrafts = "SELECT class, allowance_minor FROM overdrafts ORDER BY allowance_minor";
    let overdrafts = admin.query(overdrafts, &[]).await.unwrap();
    let booked = "SELECT coalesce(sum(amount_minor), 0)::bigint FROM entries WHERE gl LIKE '%/130401'";
    let booked = admin.query_one(booked, &[]).await.unwrap().get(0);
    (overdrafts.iter().map(|row| (row.get(0), row.get(1))).collect(), booked)
}

#[tokio::test]
async fn provisions_overdraft_until_repaid() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    Teller::new(&admin, date(2026, 4, 1)).await;
    let receiver = world.account(0, 0, 0).await;
    let (long, short) = (world.account(0, 0, -2_000_000).await, world.account(0, 0, -2_000_000).await);
    assert_eq!(world.transfer(&fresh_key(), &long, &receiver, 1_000_000).await.status, 201);
    until_open(&world, &admin, date(2026, 4, 9)).await;
    assert_eq!(world.transfer(&fresh_key(), &short, &receiver, 500_000).await.status, 201);
    assert_eq!(provisions(&admin).await, (vec![("normal".into(), 10_000)], 10_000), "for a week");

    until_open(&world, &admin, date(2026, 4, 10)).await;
    let two = vec![("normal".into(), 5_000), ("special_mention".into(), 20_000)];
    assert_eq!(provisions(&admin).await, (two, 25_000));
    let report = audit(&audit_input::load(&admin).await);
    assert!(report.is_clean() && report.coverage.overdrafts == 2, "{report:#?}");

    let path = format!("/v1/accounts/{long}/deposits");
    let back = world.post(&path, &fresh_key(), json!({"amount": amount(1_000_000)})).await;
    assert_eq!(back.status, 201, "{back:?}");
    until_open(&world, &admin, date(2026, 4, 11)).await;
    assert_eq!(provisions(&admin).await, (vec![("normal".into(), 5_000)], 5_000));
    let mut input = audit_input::load(&admin).await;
    assert!(audit(&input).is_clean());
    input.risk[0].provision_rates[0] = "2%".into();
    assert!(!audit(&input).is_clean(), "the audit detects a different provision rate");
}
