//! Tests that scheduled fees are charged once and collected when funds arrive, despite crashes.

use std::collections::BTreeSet;

use dujiang_bank_auditor::audit;
use dujiang_bank_auditor::input::{AuditInput, Conditions};
use jiff::civil::{Date, date};
use serde_json::{Value, json};
use tokio_postgres::Client;

use super::teller::{PRODUCTS, Teller};
use super::{audit_input, await_closed, cut_off};
use crate::support::{ApiResponse, World, amount, fresh_key, wait_for};

/// A product with an opening fee of 3 yuan and a monthly fee of 5 yuan.
fn fee_product() -> Value {
    json!({"name": "Costly", "currency": "CNY",
        "kind": {"type": "current", "interest": {
            "rate": {"single": {"fixed": "0.72%"}}, "fixing": "each_day", "day_count": "30E/360",
            "settlement": {"quarterly": {"day": 20}}, "compounds": true, "balance_basis": "major_units", "tax": {"fixed": "20%"}}},
        "fees": [{"event": "opening", "amount": {"flat": {"minor": 300}}}, {"event": "month", "amount": {"flat": {"minor": 500}}}]})
}

pub(super) async fn launch_fee_product(world: &World, from: Date) {
    let path = format!("/v1/products/{}", PRODUCTS[4].0);
    let added = world
        .post(&format!("{path}/versions"), &fresh_key(), fee_product())
        .await;
    assert_eq!(added.status, 201, "{added:?}");

    let launched = world
        .post(
            &format!("{path}/launches"),
            &fresh_key(),
            json!({"version": 1, "from": from}),
        )
        .await;
    assert_eq!(launched.status, 201, "{launched:?}");
}

/// Opens a fee-bearing account with a 1 yuan overdraft limit and an initial deposit.
async fn open(world: &World, minor: i64) -> String {
    let customer = format!("/v1/customers/{}", world.gateway.customer_of("unit-1"));
    world
        .put(&customer, &fresh_key(), json!({"name": "Li Bing"}))
        .await;

    let body = json!({"currency": "CNY", "product": PRODUCTS[4].0, "limit_minor": -100});
    let opened = world
        .post(&format!("{customer}/accounts"), &fresh_key(), body)
        .await;
    assert_eq!(opened.status, 201, "{opened:?}");

    let account = opened.text("account");
    if minor > 0 {
        pay_in(world, &account, minor).await;
    }

    account
}

async fn pay_in(world: &World, account: &str, minor: i64) {
    let path = format!("/v1/accounts/{account}/deposits");
    let paid = world
        .post(&path, &fresh_key(), json!({"amount": amount(minor)}))
        .await;
    assert_eq!(paid.status, 201, "{paid:?}");
}

async fn close(world: &World, account: &str, to: &str) -> ApiResponse {
    let body = json!({"step": "close", "to": to});
    world
        .post(&format!("/v1/accounts/{account}/state"), &fresh_key(), body)
        .await
}

/// Returns outstanding receivables, oldest first.
async fn owed(world: &World, account: &str) -> Vec<(String, i64)> {
    let listed = world
        .get(&format!("/v1/accounts/{account}/receivables"))
        .await
        .body;
    let each = |one: &Value| {
        (
            one["text"].as_str().unwrap().to_owned(),
            one["open"]["minor"].as_i64().unwrap(),
        )
    };

    listed.as_array().unwrap().iter().map(each).collect()
}

async fn close_day(world: &World, day: Date) {
    cut_off(world, day).await;
    await_closed(world, day).await;
}

fn due(action: &str, minor: i64) -> (String, i64) {
    (format!("fee for {action}"), minor)
}

/// Loads the audit input with the fee product's conditions.
async fn load_input(
    admin: &Client,
    accounts: &[&String],
    closed: &[(&String, Date)],
) -> AuditInput {
    let mut input = audit_input::load(admin).await;
    input
        .conditions
        .extend(accounts.iter().map(|account| Conditions {
            account: (*account).clone(),
            from: date(2026, 3, 30),
            income: "602101".into(),
            opening_minor: 300,
            month_minor: 500,
            fees: Vec::new(),
            balance_min_minor: None,
            balance_max_minor: None,
            transaction_max_minor: None,
            day_max_minor: None,
        }));

    for (account, on) in closed {
        input
            .accounts
            .iter_mut()
            .find(|candidate| candidate.account == **account)
            .unwrap()
            .closed = Some(*on);
    }

    input
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn charges_and_collects_scheduled_fees() {
    let mut world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let other = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 30);
    let last = date(2026, 3, 31);
    let next = date(2026, 4, 1);
    Teller::new(&admin, first).await;
    launch_fee_product(&world, first).await;
    let free = world.account(0, 1_000, 0).await;
    let rich = open(&world, 10_000).await;
    let poor = open(&world, 100).await;
    let early = open(&world, 1_000).await;
    let late = open(&world, 1_000).await;
    assert_eq!(
        (owed(&world, &rich).await, owed(&world, &free).await),
        (vec![due("opening", 300)], vec![])
    );

    // Fees are never collected from an overdraft.
    close_day(&world, first).await;
    for (account, left) in [(&rich, 9_700), (&poor, 0), (&early, 700), (&free, 1_000)] {
        assert_eq!(world.balance(account).await, left, "{account}");
    }
    assert_eq!(owed(&world, &poor).await, [due("opening", 200)]);
    let entries = world
        .get(&format!("/v1/accounts/{rich}/entries?limit=1"))
        .await
        .body;
    let entry = &entries["entries"][0];
    assert_eq!(
        (&entry["kind"], &entry["amount"]["minor"]),
        (&json!("collection"), &json!(-300))
    );
    assert_eq!(entry["text"], "owed since 2026-03-30: fee for opening");

    // Closure before month end avoids the fee; closure while the last day is closing does not.
    assert_eq!(close(&world, &early, &free).await.status, 201);
    assert_eq!(world.balance(&free).await, 1_700);
    let wait = format!("BEGIN; SELECT FROM accounts WHERE account = '{rich}' FOR NO KEY UPDATE");
    other.batch_execute(&wait).await.unwrap();
    cut_off(&world, last).await;
    wait_for("the end of the day waits for an account that costs something", || async {
        let sql = "
            SELECT FROM business_day, pg_stat_activity
            WHERE closing->>'step' = 'receivables' AND wait_event_type = 'Lock' AND query LIKE '%FROM accounts%'";
        (!admin.query(sql, &[]).await.unwrap().is_empty()).then_some(())
    })
    .await;
    let left = close(&world, &late, &free).await;
    assert_eq!(
        (left.status, &left.body["settled"]["paid"]),
        (201, &amount(200)),
        "{left:?}"
    );
    world.units[0].bank.kill();
    other.batch_execute("ROLLBACK").await.unwrap();
    world.units[0].bank.start().await;
    await_closed(&world, last).await;
    assert_eq!(
        (world.balance(&rich).await, owed(&world, &rich).await),
        (9_200, vec![])
    );
    assert_eq!(
        owed(&world, &poor).await,
        [due("opening", 200), due("2026-03", 500)]
    );

    // Deposits pay the oldest receivable first, and debts prevent closure.
    pay_in(&world, &poor, 250).await;
    close_day(&world, next).await;
    assert_eq!(
        (world.balance(&poor).await, owed(&world, &poor).await),
        (0, vec![due("2026-03", 450)])
    );
    pay_in(&world, &poor, 449).await;
    assert_eq!(
        close(&world, &poor, &free).await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(world.balance(&poor).await, 449);
    pay_in(&world, &poor, 2).await;
    let left = close(&world, &poor, &free).await;
    assert_eq!(
        (left.status, &left.body["settled"]["paid"]),
        (201, &amount(1)),
        "{left:?}"
    );
    let second = date(2026, 4, 2);
    close_day(&world, second).await;

    let costly = [&rich, &poor, &early, &late];
    let closed = [(&early, last), (&late, next), (&poor, second)];
    let right = load_input(&admin, &costly, &closed).await;
    let report = audit(&right);
    assert!(report.is_clean(), "{:#?}", report.findings);
    assert_eq!(
        report.coverage.receivables, 7,
        "four openings and three months"
    );
    let mut cheaper = right.clone();
    cheaper.conditions[0].month_minor = 499;
    assert!(audit(&cheaper).counts.contains_key("receivable.fee"));
    for sql in [
        "UPDATE receivables SET open_minor = amount_minor",
        "DELETE FROM receivables",
    ] {
        assert!(admin.batch_execute(sql).await.is_err(), "{sql}");
    }
    assert_eq!(right.receivables.unwrap().restricted, BTreeSet::new());

    // The audit command agrees, and detects over-collection.
    let (code, output) = world.units[0].bank.audit().await;
    let unit = &output["unit-1"];
    assert_eq!(
        (code, &unit["coverage"]["receivables"]),
        (Some(0), &json!(7)),
        "{output}"
    );
    let twice = format!(
        "SET session_replication_role = replica;
        UPDATE entry_rows AS entries SET amount_minor = entries.amount_minor * 2 FROM postings
        WHERE postings.posting = entries.posting AND kind = 'collection' AND postings.account = '{rich}'"
    );
    admin.batch_execute(&twice).await.unwrap();
    let (_, output) = world.units[0].bank.audit().await;
    assert!(
        output["unit-1"]["counts"]["receivable.taken"].as_u64() > Some(0),
        "{output}"
    );
}

/// The monthly fee is 5 yuan until 30 March, and 7 yuan from 31 March on.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn audit_command_detects_wrong_or_missing_fees() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 30);
    let last = date(2026, 3, 31);
    Teller::new(&admin, first).await;
    launch_fee_product(&world, first).await;
    let mut dearer = fee_product();
    dearer["fees"][1]["amount"]["flat"]["minor"] = json!(700);
    let path = format!("/v1/products/{}", PRODUCTS[4].0);
    for (action, body) in [
        ("versions", dearer),
        ("launches", json!({"version": 2, "from": last})),
    ] {
        let result = world
            .post(&format!("{path}/{action}"), &fresh_key(), body)
            .await;
        assert_eq!(result.status, 201, "{result:?}");
    }
    let rich = open(&world, 10_000).await;
    let poor = open(&world, 0).await;
    let dormant = open(&world, 1_000).await;
    admin
        .execute(
            "UPDATE accounts SET state = 'dormant' WHERE account = $1",
            &[&dormant],
        )
        .await
        .unwrap();
    for day in [first, last] {
        close_day(&world, day).await;
    }
    assert_eq!(
        (world.balance(&rich).await, world.balance(&dormant).await),
        (9_000, 1_000)
    );
    assert_eq!(
        owed(&world, &poor).await,
        [due("opening", 300), due("2026-03", 700)]
    );
    assert_eq!(owed(&world, &dormant).await, [due("opening", 300)]);
    // Reactivation does not charge the previous month.
    let revived = json!({"step": "revive"});
    let revived = world
        .post(
            &format!("/v1/accounts/{dormant}/state"),
            &fresh_key(),
            revived,
        )
        .await;
    assert_eq!(revived.status, 201, "{revived:?}");
    close_day(&world, date(2026, 4, 1)).await;
    let (code, output) = world.units[0].bank.audit().await;
    let unit = &output["unit-1"];
    assert_eq!(
        (code, &unit["findings"], &unit["coverage"]["receivables"]),
        (Some(0), &json!([]), &json!(5))
    );

    // A superuser inflates one fee and deletes another.
    admin
        .batch_execute("SET session_replication_role = replica")
        .await
        .unwrap();
    let of_march = "postings.posting = entries.posting AND kind = 'fee_due' AND entries.booking_day = '2026-03-31'";
    let more = format!(
        "UPDATE entry_rows AS entries SET amount_minor = entries.amount_minor + sign(entries.amount_minor)::bigint FROM postings
        WHERE {of_march} AND postings.account = '{rich}'"
    );
    let none = format!(
        "DELETE FROM entry_rows AS entries USING postings WHERE {of_march} AND postings.account = '{poor}'"
    );
    admin.batch_execute(&more).await.unwrap();
    admin.batch_execute(&none).await.unwrap();
    let (code, output) = world.units[0].bank.audit().await;
    let findings = output["unit-1"]["findings"].as_array().unwrap();
    let actual: BTreeSet<(&str, &str)> = findings
        .iter()
        .filter(|finding| finding["rule"] == "receivable.fee")
        .map(|finding| {
            (
                finding["at"].as_str().unwrap(),
                finding["detail"].as_str().unwrap(),
            )
        })
        .collect();
    let rich = format!("{rich} on 2026-03-31");
    let poor = format!("{poor} on 2026-03-31");
    let expected = [
        (rich.as_str(), "found 701, expected 700"),
        (poor.as_str(), "found 0, expected 700"),
    ];
    assert_eq!(
        (code, actual),
        (Some(1), BTreeSet::from(expected)),
        "{output}"
    );
}
