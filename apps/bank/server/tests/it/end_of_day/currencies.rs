//! End-of-day tests for foreign-currency accounts.

use dujiang_bank_auditor::audit;
use jiff::civil::date;
use serde_json::{Value, json};

use super::teller::Teller;
use super::{audit_input, until_open};
use crate::exchange::open_sibling;
use crate::general_ledger::trial;
use crate::support::{World, fresh_key};

/// Sums a GL code over all booking entities, positive for debit.
fn gl_balance(trial: &Value, currency: &str, code: &str) -> i64 {
    let input = trial["ledgers"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|input| input["currency"] == currency);
    let lines = input.flat_map(|input| input["lines"].as_array().unwrap());
    lines
        .filter(|line| line["code"] == code)
        .map(|line| line["balance_minor"].as_i64().unwrap())
        .sum()
}

#[tokio::test]
async fn accrues_and_balances_per_currency() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 19);
    Teller::new(&admin, first).await;
    let product = json!({"name": "Dollars", "currency": "USD", "kind": {"type": "current", "interest": {
        "rate": {"single": {"fixed": "0.72%"}}, "fixing": "each_day", "day_count": "30E/360",
        "settlement": {"quarterly": {"day": 20}}, "compounds": true, "balance_basis": "major_units",
        "tax": {"fixed": "20%"}}}});
    let path = "/v1/products/personal-current.dollars";
    for (action, body) in [
        ("versions", product),
        ("launches", json!({"version": 1, "from": first})),
    ] {
        let result = world
            .post(&format!("{path}/{action}"), &fresh_key(), body)
            .await;
        assert_eq!(result.status, 201, "{result:?}");
    }
    let yuan = world.account(0, 0, 0).await;
    let usd = open_sibling(
        &world,
        &yuan,
        json!({"currency": "USD", "product": "personal-current.dollars"}),
    )
    .await;
    let post = async |path: &str, body: Value| {
        let result = world.post(path, &fresh_key(), body).await;
        assert_eq!(result.status, 201, "{result:?}");
    };
    let dollars = |minor: i64| json!({"minor": minor, "currency": "USD"});
    post(
        "/v1/rates/usd/exchange",
        json!({"buying": "7.1", "selling": "7.2"}),
    )
    .await;
    post(
        &format!("/v1/accounts/{usd}/deposits"),
        json!({"amount": dollars(1_000_000)}),
    )
    .await;
    let exchange = json!({"to": yuan, "amount": dollars(100_000)});
    post(&format!("/v1/accounts/{usd}/exchanges"), exchange).await;
    assert_eq!(
        (world.balance(&usd).await, world.balance(&yuan).await),
        (900_000, 710_000)
    );

    // 9,000 dollars for two days of 360 at 0.72 %: 36 cents, less 7 of tax.
    until_open(&world, &admin, date(2026, 3, 22)).await;
    assert_eq!(world.balance(&usd).await, 900_029);
    let trial = trial(&world, "unit-1", "?day=2026-03-21").await;
    assert_eq!(trial["balanced"], true, "{trial:#}");
    assert_eq!(
        (
            gl_balance(&trial, "USD", "300201"),
            gl_balance(&trial, "CNY", "300201")
        ),
        (-100_000, 710_000),
        "foreign exchange position"
    );
    assert_eq!(
        (
            gl_balance(&trial, "USD", "201101"),
            gl_balance(&trial, "USD", "222101")
        ),
        (-900_029, -7)
    );

    let mut input = audit_input::load(&admin).await;
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?}",
        &report.findings[..report.findings.len().min(20)]
    );
    assert_eq!(
        (report.coverage.exchanges, report.coverage.deposits),
        (1, 2)
    );
    let bought = input
        .entries
        .iter_mut()
        .filter(|entry| entry.currency == "CNY".parse().unwrap());
    bought.for_each(|entry| entry.credit_minor += entry.credit_minor.signum());
    assert!(audit(&input).counts.contains_key("exchange.amount"));
}
