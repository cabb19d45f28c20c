//! Tests that product limits and fees apply to every type of debit and credit.

use std::collections::BTreeMap;

use dujiang_bank_auditor::audit;
use dujiang_bank_auditor::input::{Conditions, Fee, Kind};
use dujiang_bank_domain::messages::camt053;
use jiff::civil::{Date, date};
use serde_json::{Value, json};
use tokio_postgres::Client;

use super::lending::term_loan_product;
use super::teller::{PRODUCTS, Teller};
use super::time_deposits::launch_time_products;
use super::{audit_input, launch_product, until_open};
use crate::support::{ApiResponse, World, amount, fresh_key, invariants, wait_for};

/// Launches a version of the third test product with the given limits and fees.
async fn set_conditions(admin: &Client, first: Date, limits: Value, fees: Value) {
    let code = PRODUCTS[2].0;
    let version = "
        INSERT INTO product_versions (code, version, product)
        SELECT code, 2, product || jsonb_build_object('limits', $2::jsonb, 'fees', $3::jsonb)
        FROM product_versions WHERE code = $1";
    admin
        .execute(version, &[&code, &limits, &fees])
        .await
        .unwrap();

    let launch = "
        INSERT INTO product_launches (code, launch, version, first_day, audience) VALUES ($1, 2, 2, $2, '{}')";
    admin.execute(launch, &[&code, &first]).await.unwrap();
    admin
        .execute("INSERT INTO products_with_conditions VALUES ($1)", &[&code])
        .await
        .unwrap();
}

/// Client for an account with limits and fees.
struct Payer<'w> {
    world: &'w World,
    account: String,
}

impl Payer<'_> {
    async fn post(&self, action: &str, body: Value) -> ApiResponse {
        self.world
            .post(
                &format!("/v1/accounts/{}/{action}", self.account),
                &fresh_key(),
                body,
            )
            .await
    }

    async fn hold(&self, minor: i64) -> ApiResponse {
        self.post("holds", json!({"amount": amount(minor)})).await
    }

    async fn withdraw(&self, minor: i64) -> ApiResponse {
        self.post("cash-withdrawals", json!({"amount": amount(minor)}))
            .await
    }

    async fn balance(&self) -> i64 {
        self.world.balance(&self.account).await
    }

    /// Returns the bank transaction code of each amount in a day's statement.
    async fn statement(&self, day: Date) -> BTreeMap<i64, String> {
        let path = format!("/v1/accounts/{}/camt.053/{day}", self.account);
        let (status, response) = self.world.gateway.document(&path, None).await;
        assert_eq!(status, 200, "{}", String::from_utf8_lossy(&response));

        let entries = camt053::read(&response)
            .unwrap()
            .statements
            .remove(0)
            .entries;
        let code =
            |code: camt053::TransactionCode| [code.domain, code.family, code.subfamily].join(" ");

        entries
            .into_iter()
            .map(|entry| (entry.amount.minor, code(entry.code)))
            .collect()
    }
}

const LIMIT: (u16, &str) = (422, "account.limit_exceeded");

/// Limits: 3,000 yuan per transaction, 5,000 a day, minimum balance 1,000. Fees: 1 yuan per transfer, 0.50
/// per withdrawal after the month's first.
#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn limits_and_fees_apply_to_all_debits() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 31);
    let teller = Teller::new(&admin, first).await;
    let accounts = teller.open_accounts(4).await;
    let payer = Payer {
        world: &world,
        account: accounts[2].clone(),
    };
    let other = &accounts[3];
    let limits = json!({"balance_min_minor": 100_000, "transaction_max_minor": 300_000, "day_max_minor": 500_000});
    let fees = json!([{"event": "transfer", "amount": {"flat": {"minor": 100}}},
        {"event": "withdrawal", "amount": {"flat": {"minor": 50}}, "free_per_month": 1}]);
    set_conditions(&admin, first, limits, fees).await;
    launch_time_products(&world, first).await;
    teller.pay(&[(payer.account.as_str(), 15_000_000, 0)]).await;
    let transfer = async |minor: i64| {
        world
            .transfer(&fresh_key(), &payer.account, other, minor)
            .await
    };
    let capture = async |hold: &ApiResponse, minor: i64| {
        let body = json!({"to": other, "amount": amount(minor)});
        payer
            .post(&format!("holds/{}/capture", hold.text("hold")), body)
            .await
    };

    // Open holds count toward the daily limit.
    assert_eq!(payer.hold(300_001).await.brief(), LIMIT);
    let held = payer.hold(300_000).await;
    assert_eq!(held.status, 201, "{held:?}");
    assert_eq!(transfer(200_001).await.brief(), LIMIT);
    assert_eq!(transfer(200_000).await.status, 201);
    assert_eq!(
        (payer.hold(1).await.brief(), payer.withdraw(1).await.brief()),
        (LIMIT, LIMIT)
    );
    assert_eq!(capture(&held, 299_000).await.status, 201);
    assert_eq!(
        payer.balance().await,
        15_000_000 - 200_100 - 299_100,
        "a capture costs what a transfer does"
    );
    // The uncaptured remainder was released. Backdating does not bypass the limit.
    assert_eq!(payer.withdraw(1_001).await.brief(), LIMIT);
    assert_eq!(payer.withdraw(1_000).await.status, 201);
    let back_dated = json!({"to": other, "amount": amount(1), "value_day": first});
    assert_eq!(payer.post("transfers", back_dated).await.brief(), LIMIT);

    // Funding a time deposit is subject only to the minimum balance.
    let open = async |product: &str, minor: i64, months: Value| {
        payer
            .post(
                "time-deposits",
                json!({"product": product, "amount": amount(minor), "months": months}),
            )
            .await
    };
    assert_eq!(
        open("personal-term.test", 8_000_000, json!(3)).await.status,
        201
    );
    assert_eq!(
        open("notice.test", 5_000_000, Value::Null).await.status,
        201
    );
    assert_eq!(payer.balance().await, 1_499_800);
    let too_much = open("personal-term.test", 1_399_801, json!(3)).await;
    assert_eq!(too_much.brief(), (422, "account.insufficient_funds"));

    // A hold from yesterday counts toward today's limit, but only once.
    until_open(&world, &admin, date(2026, 4, 1)).await;
    let held = payer.hold(300_000).await;
    let released = payer
        .post(&format!("holds/{}/release", held.text("hold")), json!({}))
        .await;
    assert_eq!(released.status, 201, "{released:?}");
    let held = payer.hold(200_000).await;
    assert_eq!(transfer(300_000).await.status, 201);
    until_open(&world, &admin, date(2026, 4, 2)).await;
    assert_eq!(transfer(300_000).await.status, 201);
    assert_eq!(transfer(1).await.brief(), LIMIT);
    assert_eq!(capture(&held, 200_000).await.status, 201);
    until_open(&world, &admin, date(2026, 4, 3)).await;
    for left in [698_500, 697_450] {
        assert_eq!(payer.withdraw(1_000).await.status, 201);
        assert_eq!(payer.balance().await, left);
    }
    until_open(&world, &admin, date(2026, 4, 4)).await;

    let codes = [
        (15_000_000, "PMNT CNTR CDPT"),
        (-200_000, "PMNT ICDT BOOK"),
        (-299_000, "PMNT ICDT BOOK"),
        (-100, "ACMT MDOP CHRG"),
        (-1_000, "PMNT CNTR CWDL"),
        (-8_000_000, "LDAS FTDP DPST"),
        (-5_000_000, "LDAS NTDP DPST"),
    ];
    assert_eq!(
        payer.statement(first).await,
        BTreeMap::from(codes.map(|(minor, code)| (minor, code.to_owned())))
    );
    let mut input = audit_input::load(&admin).await;
    let flat = |kind, free, minor| Fee {
        kind,
        free,
        rate: "0%".into(),
        min_minor: minor,
        max_minor: None,
    };
    input.conditions.push(Conditions {
        account: payer.account.clone(),
        from: first,
        income: "602101".into(),
        opening_minor: 0,
        month_minor: 0,
        fees: vec![flat(Kind::Transfer, 0, 100), flat(Kind::Withdrawal, 1, 50)],
        balance_min_minor: Some(100_000),
        balance_max_minor: None,
        transaction_max_minor: Some(300_000),
        day_max_minor: Some(500_000),
    });
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?}",
        &report.findings[..report.findings.len().min(20)]
    );
    assert_eq!(report.coverage.fees, 4, "days with fees");
    input.conditions[0].fees.pop();
    assert!(
        audit(&input).counts.contains_key("conditions.fee"),
        "cash that is paid out costs something"
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn maximum_balance_applies_to_all_credits() {
    let world = World::with_clearing().await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 31);
    let teller = Teller::new(&admin, first).await;
    let accounts = teller.open_accounts(4).await;
    let full = Payer {
        world: &world,
        account: accounts[2].clone(),
    };
    let other = &accounts[3];
    set_conditions(
        &admin,
        first,
        json!({"balance_max_minor": 1_000_000}),
        json!([]),
    )
    .await;
    launch_product(&world, "personal-loan.test", first, term_loan_product()).await;
    teller
        .pay(&[
            (full.account.as_str(), 900_000, 0),
            (other.as_str(), 900_000, 0),
        ])
        .await;

    let loan = |minor: i64| json!({"product": "personal-loan.test", "amount": amount(minor), "method": "bullet", "months": 1});
    assert_eq!(full.post("loans", loan(100_001)).await.brief(), LIMIT);
    let item = full
        .post(
            "suspense",
            json!({"amount": amount(100_001), "text": "found"}),
        )
        .await;
    let release = format!("suspense/{}/release", item.text("posting"));
    assert_eq!(
        full.post(&release, json!({"to": full.account}))
            .await
            .brief(),
        LIMIT
    );
    // An inbound interbank payment is rejected.
    let pay_back = async |minor: i64| {
        let to = format!("back-{}", full.account);
        let body = json!({"bank": "102651000015", "account": to, "name": "Er Lang", "amount": amount(minor)});
        let paid = world
            .post(
                &format!("/v1/accounts/{other}/payments"),
                &fresh_key(),
                body,
            )
            .await;
        assert_eq!(paid.status, 202, "{paid:?}");
    };
    pay_back(100_001).await;
    wait_for("it is rejected", || async {
        let sql = "SELECT FROM payment_outcomes WHERE outcome #>> '{Err,status}' = '422'";
        admin.query_opt(sql, &[]).await.unwrap().map(drop)
    })
    .await;
    assert_eq!(full.balance().await, 900_000);
    pay_back(100_000).await;
    wait_for("it is there", || async {
        (full.balance().await == 1_000_000).then_some(())
    })
    .await;
    assert_eq!(invariants::audit(&world).await.suspense, 100_001);
}
