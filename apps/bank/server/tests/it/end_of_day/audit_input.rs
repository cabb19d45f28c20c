//! Builds audit input from the database with independently specified contract terms, and tests `audit`.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_bank::{AUDIT_ENTRIES_QUERY, AUDIT_SNAPSHOT_QUERIES, AuditExtract};
use dujiang_bank_auditor::input::{
    AuditInput, ClearingOutcome, ClearingRecord, DayCount, Deposit, DepositTerms, Fixing,
    Interbank, Loan, Method, PaymentDirection, Product, RateRef, Receivables, Remainder, Term,
    Tier, TimeDeposit,
};
use jiff::civil::date;
use serde_json::{Value, json};
use tokio_postgres::Client;

use super::teller::Teller;
use super::{await_closed, cut_off, launch_product, lending, time_deposits, until_open};
use crate::support::{World, amount, fresh_key};

/// Loads the audit input as the `audit` command does.
pub(super) async fn read(admin: &Client) -> AuditInput {
    let mut snapshot = AUDIT_SNAPSHOT_QUERIES.map(|_| Vec::new());
    for (rows, sql) in snapshot.iter_mut().zip(AUDIT_SNAPSHOT_QUERIES) {
        *rows = admin.query(sql, &[]).await.unwrap();
    }

    let mut audited = AuditExtract::from_snapshot(&snapshot).unwrap();
    let through = audited.input.closed_through;
    let closed = admin
        .query(AUDIT_ENTRIES_QUERY, &[&through, &0_i64, &i64::MAX])
        .await
        .unwrap();
    audited.add(&closed).unwrap();

    audited.input
}

/// Asserts that the contract terms loaded from the database match the test's.
pub(super) async fn assert_terms_match(admin: &Client, expected: &AuditInput) {
    let actual = read(admin).await.accounts;
    assert_eq!(actual.len(), expected.accounts.len());

    for expected in &expected.accounts {
        let actual = actual
            .iter()
            .find(|actual| actual.account == expected.account)
            .unwrap();
        assert_eq!(
            actual.product, expected.product,
            "{} as the tables have it",
            expected.account
        );
    }
}

/// Loads a consistent snapshot and substitutes the tests' contract terms.
pub(crate) async fn load(admin: &Client) -> AuditInput {
    admin
        .batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        .await
        .unwrap();

    let mut input = read(admin).await;
    let contracts = contract_terms(admin).await;
    for account in &mut input.accounts {
        let own = &contracts[&account.account];
        if matches!(own, Product::Deposit(_)) {
            assert_eq!(
                account.product, *own,
                "{} as the catalog has it",
                account.account
            );
        }

        account.product = own.clone();
    }

    // Each test supplies its own conditions.
    input.conditions.clear();

    let restricted = "
        SELECT account FROM accounts WHERE held_minor > 0 OR blocks > 0 OR state = 'dormant'
        UNION SELECT account FROM account_blocks UNION SELECT account FROM holds";
    let restricted = admin
        .query(restricted, &[])
        .await
        .unwrap()
        .iter()
        .map(|row| row.get(0))
        .collect();

    let dormant = input.receivables.take().unwrap().dormant;
    input.receivables = Some(Receivables {
        code: "122102".into(),
        restricted,
        dormant,
        income_complete: true,
    });

    let records = clearing_records(admin, &contracts.keys().map(String::as_str).collect()).await;
    input.interbank = Some(Interbank {
        in_transit: "300104".into(),
        nostro: "100302".into(),
        records,
    });
    admin.batch_execute("COMMIT").await.unwrap();

    input
}

/// Returns the expected contract terms per account.
async fn contract_terms(admin: &Client) -> BTreeMap<String, Product> {
    let sql = "
        SELECT account, product, principal_minor,
            (SELECT contract FROM time_deposits WHERE time_deposits.account = accounts.account ORDER BY since LIMIT 1)
        FROM accounts LEFT JOIN loan_agreements USING (account)";
    let mut contracts = BTreeMap::new();
    for row in admin.query(sql, &[]).await.unwrap() {
        let lent: Option<i64> = row.get(2);
        let held: Option<Value> = row.get(3);
        let product = match (lent, held) {
            (Some(principal_minor), _) => Product::Loan(loan(principal_minor)),
            (None, Some(held)) => Product::Time(time_deposit(&held)),
            (None, None) => Product::Deposit(Deposit {
                later_terms: [].into(),
                carried_minor: 0,
                overdraft_accrued: "113203".into(),
                accrued: "223101".into(),
                terms: terms(row.get(1)),
            }),
        };

        contracts.insert(row.get(0), product);
    }

    contracts
}

/// Derives the clearing simulator's records, whose outcomes depend on the payee account.
async fn clearing_records(admin: &Client, ours: &BTreeSet<&str>) -> Vec<ClearingRecord> {
    let sql =
        "SELECT posting::text, to_account, amount_minor FROM postings WHERE kind = 'payment_out'";
    let mut records = Vec::new();
    for row in admin.query(sql, &[]).await.unwrap() {
        let payment: String = row.get(0);
        let payee: String = row.get(1);
        let minor: i64 = row.get(2);
        let account = payee.split_once('/').unwrap().1;
        let back = account.strip_prefix("back-");
        let end = match account.as_bytes().last() {
            Some(b'9') if back.is_none() => continue,
            Some(b'5') if back.is_none() => ClearingOutcome::Rejected,
            _ => ClearingOutcome::Settled,
        };

        if let Some(to) = back {
            let end = if ours.contains(to) {
                ClearingOutcome::Settled
            } else {
                ClearingOutcome::Rejected
            };
            let payment = format!("B{}", payment.replace('-', ""));
            records.push(ClearingRecord {
                payment,
                direction: PaymentDirection::In,
                minor,
                outcome: end,
            });
        }

        records.push(ClearingRecord {
            payment,
            direction: PaymentDirection::Out,
            minor,
            outcome: end,
        });
    }

    records
}

/// Contract terms of the test time deposits, without notices.
fn time_deposit(held: &Value) -> TimeDeposit {
    let fixed = |rate: &str| RateRef::Fixed(rate.into());
    let at_notice = held["type"] == "notice";
    let months = held["deposit"]["months"]
        .as_u64()
        .map(|months| months.try_into().unwrap());
    TimeDeposit {
        accrued: "223102".into(),
        rate: fixed(if at_notice { "1.35%" } else { "1.2%" }),
        current: fixed("0.36%"),
        term: months.map(|months| Term {
            months,
            days: DayCount::Months,
            renews: held["renews"] == true,
            convention: None,
        }),
        notice_terms: at_notice.then_some((1, 1_000_000)),
        whole_units: false,
        notices: Vec::new(),
        tax: (!at_notice).then(|| fixed("20%")),
        takeover: None,
    }
}

/// Contract terms of the test loans.
fn loan(principal_minor: i64) -> Loan {
    Loan {
        principal_minor,
        rate: "4.35%".into(),
        floating: None,
        method: Method::EqualInstalments,
        days: DayCount::Months,
        every_months: 1,
        periods: 12,
        penalty_factor: "1.5".into(),
        penalty_compounds: true,
        penalty_days: DayCount::Act360,
        grace_days: 3,
        accrued: "113201".into(),
        penalty_accrued: "113202".into(),
        allowance: "130401".into(),
        convention: None,
        revolving: None,
        prepayments: Vec::new(),
        written_off: None,
        takeover: None,
    }
}

/// Interest terms of the test products.
fn terms(product: &str) -> DepositTerms {
    let posted = |name: &str| RateRef::Posted(name.into(), "0%".into());
    let (rate, fixing, days) = match product {
        "personal-current" => (posted("current"), Fixing::SettlementDay, DayCount::Act360),
        "company-current" => (posted("current"), Fixing::EachDay, DayCount::Act360),
        _ => (
            RateRef::Fixed("0.72%".into()),
            Fixing::EachDay,
            DayCount::ThirtyE360,
        ),
    };

    DepositTerms {
        tiers: vec![Tier {
            from_minor: 0,
            rate,
        }],
        marginal: false,
        fixing,
        days,
        settles_in: vec![3, 6, 9, 12],
        settles_on: 20,
        compounds: !product.ends_with("elsewhere"),
        whole_units: product != "company-current",
        remainder: if product.ends_with("known") {
            Remainder::Dropped
        } else {
            Remainder::Carried
        },
        tax: match product {
            "personal-current" => Some(posted("tax_on_savings")),
            "company-current" => None,
            _ => Some(RateRef::Fixed("20%".into())),
        },
        overdraft: ["personal-current", "company-current"]
            .contains(&product)
            .then(|| posted("overdraft")),
    }
}

#[tokio::test]
async fn audit_command_detects_tampering() {
    let world = World::new(2).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 20);
    let teller = Teller::new(&admin, first).await;
    let accounts = teller.open_accounts(7).await;
    teller
        .pay(&[
            (accounts[0].as_str(), 50_000_000, 0),
            (accounts[1].as_str(), 50_000_000, 0),
        ])
        .await;
    for day in [first, first.tomorrow().unwrap()] {
        assert_eq!(
            world
                .transfer(&fresh_key(), &accounts[0], &accounts[5], 700)
                .await
                .status,
            201
        );

        let other = world.account(1, 0, 0).await;
        let sent = world
            .transfer(&fresh_key(), &accounts[1], &other, 300)
            .await;
        world
            .await_state(&accounts[1], &sent.text("posting"), "completed")
            .await;
        cut_off(&world, day).await;
        await_closed(&world, day).await;
    }
    let (code, output) = world.units[0].bank.audit().await;
    let unit = &output["unit-1"];
    assert_eq!(
        (code, &unit["findings"], &unit["skipped"]),
        (Some(0), &json!([]), &json!({})),
        "{output}"
    );
    assert_eq!(unit["closed_through"], "2026-03-21");
    let coverage = &unit["coverage"];
    assert!(
        coverage["settlements"].as_u64() >= Some(2) && coverage["lines"].as_u64() > Some(6),
        "{output}"
    );

    // A superuser modifies a balance.
    let sql = format!(
        "SET session_replication_role = replica;
        UPDATE accounts SET balance_minor = balance_minor + 1 WHERE account = '{}'",
        accounts[3]
    );
    admin.batch_execute(&sql).await.unwrap();
    let (code, output) = world.units[0].bank.audit().await;
    assert_eq!(
        (code, &output["unit-1"]["counts"]),
        (Some(1), &json!({"balance": 1})),
        "{output}"
    );
}

/// Covers a timely, a prepaid and a defaulted loan, an early withdrawal and an exercised notice.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn audit_command_recomputes_loans_and_time_deposits() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 1, 10);
    let teller = Teller::new(&admin, first).await;
    let accounts = teller.open_accounts(4).await;
    let good = accounts[0].as_str();
    let late = accounts[3].as_str();
    teller.pay(&[(good, 50_000_000, 0)]).await;
    launch_product(
        &world,
        "personal-loan.test",
        first,
        lending::term_loan_product(),
    )
    .await;
    time_deposits::launch_time_products(&world, first).await;
    let post = async |account: &str, action: &str, body: Value| {
        let result = world
            .post(
                &format!("/v1/accounts/{account}/{action}"),
                &fresh_key(),
                body,
            )
            .await;
        assert_eq!(result.status, 201, "{action}: {result:?}");

        result
    };
    let lend = async |into: &str| {
        let body = json!({"product": "personal-loan.test", "amount": amount(1_200_000),
            "method": "equal_instalments", "months": 12});
        post(into, "loans", body).await.text("account")
    };
    lend(good).await;
    let early = lend(good).await;
    let lost = lend(late).await;
    teller.pay(&[(late, -1_200_000, 0)]).await;
    let term = json!({"product": "personal-term.test", "amount": amount(10_000_000), "months": 3});
    let term = post(good, "time-deposits", term).await.text("account");
    let notice = json!({"product": "notice.test", "amount": amount(10_000_000)});
    let notice = post(good, "time-deposits", notice).await.text("account");

    until_open(&world, &admin, date(2026, 2, 3)).await;
    post(
        &early,
        "early-repayments",
        json!({"principal": amount(500_000)}),
    )
    .await;
    post(&term, "withdrawals", json!({"amount": amount(4_000_000)})).await;
    post(
        &notice,
        "notice",
        json!({"amount": amount(5_000_000), "on": "2026-02-10"}),
    )
    .await;
    until_open(&world, &admin, date(2026, 2, 10)).await;
    post(&notice, "withdrawals", json!({"amount": amount(5_000_000)})).await;
    until_open(&world, &admin, date(2026, 2, 17)).await;
    let (code, output) = world.units[0].bank.audit().await;
    let unit = &output["unit-1"];
    assert_eq!(
        (code, &unit["findings"], &unit["skipped"]),
        (Some(0), &json!([]), &json!({})),
        "{output}"
    );
    let coverage = &unit["coverage"];
    assert_eq!(
        (&coverage["loans"], &coverage["time_deposits"]),
        (&json!(3), &json!(2)),
        "{output}"
    );

    // A superuser lowers a penalty factor and inflates an interest payment.
    let factor = format!(
        "SET session_replication_role = replica;
        UPDATE loan_agreements SET agreement = jsonb_set(agreement, '{{penalty,factor}}', '\"1.3\"') WHERE account = '{lost}'"
    );
    admin.batch_execute(&factor).await.unwrap();
    let (code, output) = world.units[0].bank.audit().await;
    assert_eq!(
        (code, &output["unit-1"]["counts"]),
        (Some(1), &json!({"ledger.agreements": 1})),
        "{output}"
    );
    let interest = format!(
        "UPDATE entry_rows AS entries SET amount_minor = entries.amount_minor + sign(entries.amount_minor)::bigint FROM postings
        WHERE postings.posting = entries.posting AND kind = 'interest' AND postings.account = '{term}'"
    );
    admin.batch_execute(&interest).await.unwrap();
    let (_, output) = world.units[0].bank.audit().await;
    assert_eq!(
        output["unit-1"]["counts"]["time_deposit.interest"], 1,
        "{output}"
    );
}

/// The rate, the day count, the tax and the settlement day all change in the middle of a period.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn audits_accounts_whose_terms_have_changed() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let code = "personal-current.changing";
    let version = |rate: &str, day_count: &str, settles_on: u8, tax: Value| {
        json!({"name": "Changing", "currency": "CNY", "version_policy": {"kind": "day", "fees": "day", "limits": "day"},
            "kind": {"type": "current", "interest": {"rate": {"single": {"fixed": rate}}, "fixing": "each_day",
                "day_count": day_count, "settlement": {"monthly": {"day": settles_on}}, "compounds": true, "tax": tax}}})
    };
    let submit = async |path: &str, body: Value| {
        let response = world.post(path, &fresh_key(), body).await;
        assert_eq!(response.status, 201, "{path}: {response:?}");
    };
    let versions = format!("/v1/products/{code}/versions");
    let launches = format!("/v1/products/{code}/launches");
    let sibling = world.account(0, 0, 0).await;
    submit(&versions, version("3.6%", "ACT/360", 20, Value::Null)).await;
    submit(&launches, json!({"version": 1, "from": "2026-01-05"})).await;

    let request = json!({"currency": "CNY", "product": code});
    let account = crate::exchange::open_sibling(&world, &sibling, request).await;
    let second = version("7.3%", "ACT/365F", 8, json!({"fixed": "20%"}));
    let deposits = format!("/v1/accounts/{account}/deposits");
    submit(&deposits, json!({"amount": amount(1_000_000)})).await;
    submit(&versions, second).await;
    submit(&launches, json!({"version": 2, "from": "2026-01-07"})).await;
    until_open(&world, &admin, date(2026, 1, 10)).await;

    // Two days at 1.00 yuan without tax, and two days at 2.00 yuan less 20 %.
    assert_eq!(world.balance(&account).await, 1_000_520);
    let (exit_code, output) = world.units[0].bank.audit().await;
    assert_eq!(
        (exit_code, &output["unit-1"]["skipped"]),
        (Some(0), &json!({})),
        "{output}"
    );
}
