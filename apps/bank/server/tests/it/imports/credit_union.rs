//! Tests the import of blocks, KYC records and loans in arrears, while end of day keeps running.

use jiff::civil::date;
use serde_json::{Value, json};

use crate::end_of_day::lending::term_loan_product;
use crate::end_of_day::{await_closed, cut_off, launch_product};
use crate::officers::{self, approve, staff};
use crate::support::{ApiResponse, World, amount, fresh_key, tokens};

const CURRENT: &str = "620001";
const DEPOSIT: &str = "620002";
const LOAN: &str = "620003";
const SUSPENDED: &str = "620004";
const DOCUMENT: &str = "resident 11010519491231002X";

/// The import records of two customers, each with its type, in the order of loading. The first customer has a freeze, a
/// time deposit that matures on 7 January, and a loan whose irregular first instalment is overdue.
fn records() -> Vec<(&'static str, Value)> {
    let account =
        |customer: &str, number: &str, product: &str, balance: &str, mut record: Value| {
            for (name, value) in [
                ("customer", customer),
                ("number", number),
                ("product", product),
                ("balance", balance),
                ("member", "0001"),
                ("branch", "0001"),
                ("currency", "CNY"),
            ] {
                record[name] = json!(value);
            }
            record
        };
    let instalment = |due: &str, principal: &str, interest: &str| json!({"customer": "li", "loan": LOAN, "due": due, "principal": principal, "interest": interest, "currency": "CNY"});

    let kyc = json!({"customer": "wang", "state": "suspended", "kind": "person", "birth_date": "1949-12-31", "document": DOCUMENT,
        "valid_from": "2010-01-01"});
    let deposit = json!({"linked_account": CURRENT, "rate": "1.75", "term_start": "2025-01-07", "months": "12", "renews": "true",
        "accrued_interest": "173.00"});
    let loan = json!({"linked_account": CURRENT, "rate": "7.2", "period_start": "2025-11-03", "instalments": "3",
        "method": "equal_principal", "accrued_interest": "-40.00", "penalty": "-4.00", "accrued_penalty": "-4.00", "allowance": "77.00"});
    let block = json!({"customer": "li", "account": CURRENT, "reference": "order 17", "scope": "debits", "reason": "authority",
        "amount": "500.00", "currency": "CNY", "last_day": "2026-06-30"});

    vec![
        ("customer", json!({"customer": "li", "name": "Li Bing"})),
        ("customer", json!({"customer": "wang", "name": "Wang Fang"})),
        (
            "document",
            json!({"customer": "wang", "document": DOCUMENT}),
        ),
        ("kyc", kyc),
        (
            "account",
            account("li", CURRENT, "personal-current", "500.00", json!({})),
        ),
        (
            "account",
            account("wang", SUSPENDED, "personal-current", "500.00", json!({})),
        ),
        (
            "time-deposit",
            account("li", DEPOSIT, "personal-term.old", "10000.00", deposit),
        ),
        ("instalment", instalment("2025-12-20", "970.00", "30.00")),
        ("instalment", instalment("2026-01-31", "30.00", "21.11")),
        ("instalment", instalment("2026-06-20", "3000.00", "84.00")),
        (
            "loan",
            account("li", LOAN, "farmer-loan.old", "-4000.00", loan),
        ),
        ("block", block),
    ]
}

struct Import<'a> {
    world: &'a World,
    name: &'a str,
}

impl Import<'_> {
    async fn call(&self, method: &str, suffix: &str, body: Value) -> ApiResponse {
        let token = tokens::scoped("channel", "0000", "migration", "imports:read imports:write");
        let path = format!("/v1/imports/000000/{}{suffix}", self.name);
        self.world
            .send(&token, method, &path, &fresh_key(), body)
            .await
    }

    async fn set_state(&self, state: &str) -> u16 {
        self.call("PUT", "", json!({"state": state})).await.status
    }

    /// Loads one record, and returns the reasons for any rejection as JSON.
    async fn store(&self, kind: &str, record: &Value) -> String {
        let batch = json!({"type": kind, "records": [record]});
        self.call("POST", "/records", batch).await.body["rejected"].to_string()
    }

    async fn load(&self) {
        assert_eq!(self.set_state("loading").await, 200);
        for (kind, record) in records() {
            assert_eq!(self.store(kind, &record).await, "{}", "{record}");
        }
    }

    /// Reads every field back, and reports a clean reconciliation.
    async fn reconcile(&self) {
        for (kind, record) in records() {
            let batch = json!({"type": kind, "records": [record]});
            let stored = self.call("POST", "/lookup", batch).await.body;
            for (name, value) in record.as_object().unwrap() {
                assert_eq!(&stored[0][name], value, "{kind} {name}");
            }
        }

        let status = self.call("GET", "", json!({})).await.body;
        let verdict = json!({"revision": status["revision"], "is_clean": true});
        assert_eq!(
            self.call("PUT", "/reconciliation", verdict).await.status,
            200
        );
    }
}

async fn start() -> World {
    let world = World::new(1).await;
    let term = json!({"type": "fixed_term", "months": [12], "rates": [{"from_months": 12, "rate": {"fixed": "1.15%"}}],
        "current_rate": {"posted": {"name": "current"}}, "count": "whole_months", "renews": true, "partial_withdrawal": true});
    launch_product(&world, "personal-term.old", date(2026, 1, 5), term).await;
    launch_product(
        &world,
        "farmer-loan.old",
        date(2026, 1, 5),
        term_loan_product(),
    )
    .await;
    world
}

/// Closes a day of January, and returns the auditor's report, which must have no findings.
async fn close(world: &World, day: i8) -> Value {
    cut_off(world, date(2026, 1, day)).await;
    await_closed(world, date(2026, 1, day)).await;

    let (code, mut reports) = world.units[0].bank.audit().await;
    let is_complete = reports["unit-1"]["skipped"] == json!({});
    assert_eq!(
        code,
        Some(if is_complete { 0 } else { 3 }),
        "day {day}: {reports}"
    );
    reports["unit-1"].take()
}

async fn query(world: &World, sql: &str) -> String {
    let admin = world.units[0].postgres.admin().await;
    admin.query_one(sql, &[]).await.unwrap().get(0)
}

async fn number_of(world: &World, legacy: &str) -> String {
    let sql = format!("SELECT account FROM accounts WHERE legacy_number = '{legacy}'");
    query(world, &sql).await
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn keeps_restrictions_and_arrears_across_an_end_of_day() {
    let world = start().await;
    let import = Import {
        world: &world,
        name: "one",
    };
    import.load().await;

    let report = close(&world, 5).await;
    assert_ne!(report["skipped"], json!({}), "the import is not live");
    import.reconcile().await;
    assert_eq!(
        import.set_state("held").await,
        409,
        "its interest is a day old"
    );
    import.load().await;
    import.reconcile().await;
    assert_eq!(import.set_state("held").await, 200);
    assert_eq!(import.set_state("live").await, 200);

    let post = async |account: &str, action: &str, body: Value| {
        let path = format!("/v1/accounts/{account}/{action}");
        world.post(&path, &fresh_key(), body).await
    };
    let current = number_of(&world, CURRENT).await;
    for account in [&current, &number_of(&world, SUSPENDED).await] {
        let refused = post(account, "cash-withdrawals", json!({"amount": amount(1)})).await;
        assert_eq!(refused.code(), "account.blocked");
    }

    let loan = number_of(&world, LOAN).await;
    let view = world.get(&format!("/v1/accounts/{loan}/loan")).await.body;
    assert_eq!(view["class"], "special_mention");
    assert_eq!(view["schedule"][1]["interest_minor"], 2_111);

    // The freeze keeps the first collection from the balance.
    let report = close(&world, 6).await;
    assert_eq!(report["skipped"], json!({}), "{report}");
    assert_eq!(world.balance(&current).await, 50_000);
    assert_eq!(
        world.balance(&number_of(&world, DEPOSIT).await).await,
        1_017_500
    );

    // 1,000.00 of arrears, the legacy penalty of 4.00, and 0.30 for each day at 1.5 times 7.2 %.
    post(&current, "deposits", json!({"amount": amount(300_000)})).await;
    close(&world, 7).await;
    assert_eq!(world.balance(&current).await, 350_000 - 100_430);

    let repayment = query(
        &world,
        "SELECT posting::text FROM postings WHERE kind = 'repayment'",
    )
    .await;
    staff(&world).await;
    let path = format!("/v1/accounts/{loan}/postings/{repayment}/reversal");
    let order = officers::post(&world, "wang", &path, json!({})).await;
    let reversed = approve(&world, "sun", &order).await;
    assert_eq!(reversed.status, 201, "{reversed:?}");
    close(&world, 8).await;
    assert_eq!(world.balance(&current).await, 350_000 - 100_460);

    let prepaid = post(
        &loan,
        "early-repayments",
        json!({"principal": amount(100_000)}),
    )
    .await;
    assert_eq!(prepaid.status, 201, "{prepaid:?}");
    close(&world, 9).await;

    // The auditor starts from the contract, not from the schedule that the bank collects.
    let tamper = "UPDATE imported_instalments SET interest_minor = 2000 WHERE due = '2025-12-20' RETURNING account";
    query(&world, tamper).await;
    assert_eq!(world.units[0].bank.audit().await.0, Some(1));
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn rejects_inconsistent_records_and_discards_the_rest() {
    let world = start().await;
    let import = Import {
        world: &world,
        name: "one",
    };
    import.load().await;

    for (kind, field, value, reason) in [
        ("loan", "balance", "-4000.01", "must equal the balance"),
        ("loan", "instalments", "4", "as many instalment records"),
        ("loan", "penalty", "4.00", "must not be positive"),
        ("block", "last_day", "2026-01-04", "has passed"),
        ("block", "account", DEPOSIT, "current account"),
        ("document", "customer", "li", "another customer"),
        ("kyc", "state", "pending", "as suspended"),
        ("kyc", "kind", "company", "company without one"),
    ] {
        let (_, mut record) = records()
            .into_iter()
            .find(|(name, _)| *name == kind)
            .unwrap();
        record[field] = json!(value);
        let rejected = import.store(kind, &record).await;
        assert!(rejected.contains(reason), "{record}: {rejected}");
    }

    close(&world, 5).await;
    assert_eq!(import.set_state("discarded").await, 200);
    while import.call("POST", "/unload", json!({})).await.body == true {}
    assert_eq!(close(&world, 6).await["skipped"], json!({}));

    let left = "
        SELECT count(*)::text FROM (
            SELECT FROM entries GROUP BY coalesce(gl, default_gl) HAVING sum(amount_minor) <> 0
            UNION ALL SELECT FROM identity_claims UNION ALL SELECT FROM customers WHERE state IS NOT NULL
        ) AS remainders";
    assert_eq!(query(&world, left).await, "0");
}
