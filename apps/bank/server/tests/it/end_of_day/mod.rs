//! End-of-day tests against PostgreSQL, with crashes and concurrent postings, verified by the auditor.

pub(crate) mod audit_input;
mod closing;
mod conditions;
mod corrections;
mod currencies;
mod dormancy;
mod kyc_expiry;
pub(crate) mod lending;
mod loan_corrections;
mod loan_servicing;
mod movements;
mod negative_rates;
mod overdrafts;
mod receivables;
mod reversals;
mod set_aside;
mod tax;
pub(crate) mod teller;
mod time_deposits;
mod units;
mod upgrade;
mod year_end;

use dujiang_bank_auditor::audit;
use jiff::ToSpan;
use jiff::civil::{Date, date};
use serde_json::{Value, json};
use tokio_postgres::Client;

use crate::support::{World, amount, fresh_key, wait_for};
use teller::Teller;

/// The number of test accounts: enough for more than two end-of-day slices.
const ACCOUNTS: usize = 5_000;

/// Returns an account number that routes to the first unit.
fn routing_account(world: &World) -> String {
    world.gateway.missing_account_of("unit-1")
}

pub(crate) async fn cut_off(world: &World, day: Date) {
    let path = format!(
        "/v1/accounts/{}/business-day/cut-off",
        routing_account(world)
    );
    let taken = world.post(&path, &fresh_key(), json!({"day": day})).await;
    assert_eq!(
        (taken.status, taken.text("day")),
        (201, day.to_string()),
        "{taken:?}"
    );
    assert_eq!(taken.text("open"), day.tomorrow().unwrap().to_string());
}

pub(crate) async fn await_closed(world: &World, day: Date) {
    let path = format!("/v1/accounts/{}/business-day", routing_account(world));
    wait_for(&format!("{day} is closed"), || async {
        let status = world.get(&path).await;
        (status.body["closed"] == json!(day) && status.body["closing"].is_null()).then_some(())
    })
    .await;
}

/// Waits until the deposits step is partially complete.
async fn await_half(admin: &Client) {
    wait_for("some slices are done", || async {
        let row = admin
            .query_one("SELECT closing::text FROM business_day", &[])
            .await
            .unwrap();
        let closing: String = row.get(0);
        (closing.contains("deposits") && closing.contains(r#""cursor": "0"#)).then_some(())
    })
    .await;
}

async fn count(admin: &Client, sql: &str) -> usize {
    let count: i64 = admin.query_one(sql, &[]).await.unwrap().get(0);
    count.try_into().unwrap()
}

/// Creates and launches a product.
pub(crate) async fn launch_product(world: &World, code: &str, from: Date, kind: Value) {
    let path = format!("/v1/products/{code}");
    let product = json!({"name": "Saving", "currency": "CNY", "kind": kind});
    let added = world
        .post(&format!("{path}/versions"), &fresh_key(), product)
        .await;
    assert_eq!(added.status, 201, "{added:?}");

    let launch = json!({"version": 1, "from": from});
    let launched = world
        .post(&format!("{path}/launches"), &fresh_key(), launch)
        .await;
    assert_eq!(launched.status, 201, "{launched:?}");
}

/// Closes business days until the day `expected` is open.
async fn until_open(world: &World, admin: &Client, expected: Date) {
    loop {
        let open: Date = admin
            .query_one("SELECT day FROM business_day", &[])
            .await
            .unwrap()
            .get(0);
        if open == expected {
            return;
        }

        cut_off(world, open).await;
        await_closed(world, open).await;
    }
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn recovers_from_crashes_and_passes_audit() {
    let mut world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let other = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 18);
    let teller = Teller::new(&admin, first).await;
    let accounts = teller.open_accounts(ACCOUNTS).await;
    let early = accounts[3].clone();
    let late = accounts[ACCOUNTS - 5].clone();
    let cash: Vec<_> = (0_i64..)
        .zip(&accounts)
        .map(|(index, account)| (account.as_str(), 100_000 + index * 7_919, 0))
        .collect();
    teller.pay(&cash).await;
    cut_off(&world, first).await;
    await_closed(&world, first).await;
    assert_eq!(
        count(
            &admin,
            "SELECT count(*) FROM deposit_state WHERE until = '2026-03-19'"
        )
        .await,
        ACCOUNTS
    );

    // Post a correction and a withdrawal, then kill the server while a slice is blocked.
    teller
        .pay(&[
            (accounts[7].as_str(), 5_000_000, -1),
            (early.as_str(), -40_000, 0),
        ])
        .await;
    // To another branch, and to another member.
    for (to, minor) in [(&accounts[10], 567), (&accounts[14], 1_234)] {
        let paid = world.transfer(&fresh_key(), &early, to, minor).await;
        assert_eq!(paid.status, 201, "{paid:?}");
    }
    other
        .batch_execute(&format!(
            "BEGIN; SELECT FROM deposit_state WHERE account = '{late}' FOR UPDATE"
        ))
        .await
        .unwrap();
    cut_off(&world, date(2026, 3, 19)).await;
    await_half(&admin).await;
    let booked = world
        .post(
            &format!("/v1/accounts/{early}/deposits"),
            &fresh_key(),
            json!({"amount": amount(77_700)}),
        )
        .await;
    assert_eq!(booked.status, 201, "the bank is open: {booked:?}");
    let on = format!(
        "SELECT count(*) FROM postings WHERE posting = '{}' AND booking_day = '2026-03-20'",
        booked.text("posting")
    );
    assert_eq!(
        count(&admin, &on).await,
        1,
        "after the cut-off it is the next day"
    );
    world.units[0].bank.kill();
    let processed = count(
        &admin,
        "SELECT count(*) FROM deposit_state WHERE until = '2026-03-20'",
    )
    .await;
    assert!(
        0 < processed && processed < ACCOUNTS,
        "{processed} accounts were processed"
    );
    other.batch_execute("ROLLBACK").await.unwrap();
    world.units[0].bank.start().await;
    await_closed(&world, date(2026, 3, 19)).await;

    // The settlement day also updates account balances.
    other
        .batch_execute(&format!(
            "BEGIN; SELECT FROM accounts WHERE account = '{late}' FOR NO KEY UPDATE"
        ))
        .await
        .unwrap();
    cut_off(&world, date(2026, 3, 20)).await;
    await_half(&admin).await;
    world.units[0].bank.kill();
    other.batch_execute("ROLLBACK").await.unwrap();
    world.units[0].bank.start().await;
    await_closed(&world, date(2026, 3, 20)).await;
    let twice = "SELECT count(*) FROM (SELECT account FROM postings WHERE kind = 'interest' GROUP BY account HAVING count(*) > 1) AS t";
    assert_eq!(count(&admin, twice).await, 0);
    let paid = count(&admin, "SELECT count(*) FROM postings WHERE kind = 'interest' AND booking_day = '2026-03-21' AND value_day = '2026-03-21'").await;
    assert!(paid > ACCOUNTS / 2, "{paid} accounts were paid interest");

    cut_off(&world, date(2026, 3, 21)).await;
    await_closed(&world, date(2026, 3, 21)).await;
    let mut input = audit_input::load(&admin).await;
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?} {:?}",
        &report.findings[..report.findings.len().min(20)],
        report.counts
    );
    assert_eq!(report.coverage.deposits, ACCOUNTS as u64);
    assert!(
        report.coverage.settlements > ACCOUNTS as u64 / 2 && report.coverage.lines > 6,
        "{:?}",
        report.coverage
    );
    // A one-fen interest error is detected.
    let interest = input
        .entries
        .iter_mut()
        .find(|entry| entry.kind == dujiang_bank_auditor::input::Kind::Interest);
    interest.unwrap().credit_minor += 1;
    assert!(!audit(&input).is_clean());

    let settled = "
        SELECT count(*) FROM postings WHERE kind = 'member_settlement' AND booking_day = '2026-03-19' AND amount_minor = 1234";
    assert_eq!(
        count(&admin, settled).await,
        2,
        "each member with the centre"
    );

    // Closed days are immutable.
    let rejected = world
        .post_once(
            &format!(
                "/v1/accounts/{}/business-day/cut-off",
                routing_account(&world)
            ),
            &fresh_key(),
            json!({"day": "2026-03-21"}),
        )
        .await;
    assert_eq!(rejected.brief(), (409, "day.rejected"));
    for sql in [
        "UPDATE closed_days SET last_entry = 0",
        "DELETE FROM turnovers",
        "DELETE FROM deposit_state",
    ] {
        assert!(admin.batch_execute(sql).await.is_err(), "{sql}");
    }
    assert!(
        teller
            .pay_on(&[(early.as_str(), 1, 0)], date(2026, 3, 21))
            .await
            .is_err(),
        "booked on a closed day"
    );
    let metrics = world.metrics().await;
    assert!(
        metrics.contains("dujiang_app_end_of_day_accounts_total"),
        "{metrics}"
    );
}

/// One loan is repaid on time, the other in parts after the grace period.
#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn collects_loans_and_charges_penalty() {
    let mut world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 1, 10);
    let teller = Teller::new(&admin, first).await;
    let accounts = teller.open_accounts(4).await;
    let good = accounts[0].clone();
    let late = accounts[3].clone();
    let product = json!({"name": "Loan", "currency": "CNY", "kind": {"type": "term_loan",
        "methods": ["equal_instalments"], "rate": {"fixed": "4.35%"}, "count": "whole_months", "every_months": 1,
        "months_min": 12, "months_max": 12, "principal_min_minor": 100_000, "principal_max_minor": 10_000_000,
        "penalty": {"factor": "1.5", "compounds": true, "day_count": "ACT/360", "grace_days": 3},
        "order": {"kinds": ["fee", "penalty", "overdue_interest", "interest", "overdue_principal", "principal"],
            "sequence": "oldest_first"}}});

    let path = "/v1/products/personal-loan.test";
    let added = world
        .post(&format!("{path}/versions"), &fresh_key(), product)
        .await;
    assert_eq!(added.status, 201, "{added:?}");

    let launched = world
        .post(
            &format!("{path}/launches"),
            &fresh_key(),
            json!({"version": 1, "from": first}),
        )
        .await;
    assert_eq!(launched.status, 201, "{launched:?}");

    let lend = async |into: &str, months: u16| {
        let body = json!({"product": "personal-loan.test", "amount": amount(1_200_000),
            "method": "equal_instalments", "months": months});
        world
            .post(&format!("/v1/accounts/{into}/loans"), &fresh_key(), body)
            .await
    };
    assert_eq!(lend(&good, 24).await.brief(), (422, "product.not_offered"));

    let mut loans = Vec::new();
    for into in [&good, &late] {
        let drawn = lend(into, 12).await;
        assert_eq!(
            (drawn.status, &drawn.body["instalments"]),
            (201, &json!(12)),
            "{drawn:?}"
        );
        assert_eq!(world.balance(into).await, 1_200_000);

        loans.push(drawn.text("account"));
    }

    let taken = world.transfer(&fresh_key(), &loans[0], &good, 1).await;
    assert_eq!(
        taken.brief(),
        (409, "account.blocked"),
        "loan accounts cannot be debited"
    );

    teller.pay(&[(late.as_str(), -1_200_000, 0)]).await;
    let mut day = first;
    while day <= date(2026, 2, 17) {
        match (day.month(), day.day()) {
            (2, 12) => {
                let loan = world.get(&format!("/v1/accounts/{}/loan", loans[1])).await;
                assert_eq!(loan.body["class"], "special_mention", "{loan:?}");
                let paid = &loan.body["schedule"][0];
                assert_eq!(
                    (&paid["principal_paid_minor"], &paid["interest_paid_minor"]),
                    (&json!(0), &json!(0))
                );
            }
            (2, 14) => teller.pay(&[(late.as_str(), 50_000, 0)]).await,
            // The server is killed during this day's close.
            (2, 16) => teller.pay(&[(late.as_str(), 500_000, 0)]).await,
            _ => {}
        }

        cut_off(&world, day).await;
        if day == date(2026, 2, 16) {
            world.units[0].bank.kill();
            world.units[0].bank.start().await;
        }

        await_closed(&world, day).await;
        day = day.tomorrow().unwrap();
    }

    for loan in &loans {
        let loan = world.get(&format!("/v1/accounts/{loan}/loan")).await;
        let first = &loan.body["schedule"][0];
        assert_eq!(
            first["principal_minor"], first["principal_paid_minor"],
            "{loan:?}"
        );
        assert_eq!(
            (&loan.body["class"], &loan.body["next_accrual_day"]),
            (&json!("normal"), &json!("2026-02-18"))
        );
    }

    let input = audit_input::load(&admin).await;
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?}",
        &report.findings[..report.findings.len().min(20)]
    );
    assert_eq!(report.coverage.loans, 2);

    audit_input::assert_terms_match(&admin, &input).await;
    assert!(
        count(
            &admin,
            "SELECT count(*) FROM postings WHERE kind = 'penalty_accrual'"
        )
        .await
            > 0
    );
    assert_eq!(
        count(
            &admin,
            "SELECT count(*) FROM postings WHERE kind = 'repayment'"
        )
        .await,
        3
    );
}

/// Published example: 10,000 yuan at 0.72 % less 20 % tax earns 57.72 a year with quarterly settlement. The
/// unit catches up on its missed days in order.
#[tokio::test]
#[ignore = "full: closes 365 business days"]
async fn one_year_matches_published_example() {
    let mut world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let teller = Teller::new(&admin, date(2024, 12, 21)).await;
    let account = teller.open_accounts(3).await.swap_remove(2);
    teller.pay(&[(account.as_str(), 1_000_000, 0)]).await;
    world.units[0].bank.stop().await;
    world.units[0].bank.cut_off = Some("00:00");
    world.units[0].bank.start().await;

    let last = date(2025, 12, 20);
    wait_for("a year is closed", || async {
        let row = admin
            .query_one("SELECT max(day) >= $1::date FROM closed_days", &[&last])
            .await
            .unwrap();
        row.get::<_, Option<bool>>(0).filter(|closed| *closed)
    })
    .await;
    world.units[0].bank.kill();

    let sql = "
        SELECT sum(entries.amount_minor)::bigint FROM entries JOIN postings USING (posting)
        WHERE entries.account = $1 AND kind IN ('interest', 'interest_tax') AND entries.booking_day <= $2
        GROUP BY entries.booking_day ORDER BY entries.booking_day";
    let rows = admin
        .query(sql, &[&account, &(last + 1.day())])
        .await
        .unwrap();
    let paid: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(
        (paid.as_slice(), paid.iter().sum::<i64>()),
        (&[1_440, 1_442, 1_444, 1_446][..], 5_772)
    );

    let closed = count(
        &admin,
        "SELECT count(*) FROM closed_days WHERE day < '2025-12-21'",
    )
    .await;
    assert_eq!(closed, 365, "one after the other");
}
