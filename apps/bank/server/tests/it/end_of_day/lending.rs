//! End-to-end tests of loans: repayment, prepayment, revolving credit, repricing and write-off.

use dujiang_bank_auditor::audit;
use dujiang_bank_auditor::input::DayCount;
use dujiang_bank_auditor::input::{
    AuditInput, FloatingTerms, Loan, Method, PrepaymentRecord, Product, RateRef, Revolving,
    RollConvention, TimeDeposit,
};
use jiff::civil::{Date, date};
use serde_json::{Value, json};

use super::teller::Teller;
use super::{audit_input, launch_product, until_open};
use crate::support::{ApiResponse, World, amount, fresh_key};

pub(crate) fn term_loan_product() -> Value {
    json!({"type": "term_loan", "methods": ["equal_instalments", "equal_principal", "bullet"], "rate": {"fixed": "4.35%"},
        "count": "whole_months", "every_months": 1, "months_min": 1, "months_max": 12,
        "principal_min_minor": 100_000, "principal_max_minor": 10_000_000,
        "penalty": {"factor": "1.5", "compounds": true, "day_count": "ACT/360", "grace_days": 3},
        "early": {"fee": "1%", "min_minor": 100_000, "effect": "shorter_term"},
        "order": {"kinds": ["fee", "penalty", "overdue_interest", "interest", "overdue_principal", "principal"],
            "sequence": "oldest_first"}})
}

pub(crate) fn revolving() -> Value {
    json!({"type": "revolving_credit", "credit_max_minor": 1_000_000, "interest": {"rate": {"single": {"fixed": "6%"}},
            "fixing": "each_day", "day_count": "ACT/360", "settlement": {"monthly": {"day": 20}}, "compounds": false},
        "minimum_payment": {"share": {"rate": "5%", "min_minor": 10_000}},
        "penalty": {"factor": "1.5", "compounds": true, "day_count": "ACT/360", "grace_days": 3},
        "order": {"kinds": ["fee", "penalty", "overdue_interest", "interest", "overdue_principal", "principal"],
            "sequence": "kind_first"}})
}

/// The auditor's form of the revolving terms.
fn revolving_terms() -> Revolving {
    Revolving {
        rate: RateRef::Fixed("6%".into()),
        days: DayCount::Act360,
        billed_on: 20,
        minimum: "5%".into(),
        minimum_minor: 10_000,
    }
}

/// Returns a loan's contract terms in the audit input.
fn loan_terms<'b>(input: &'b mut AuditInput, account: &str) -> &'b mut Loan {
    let account = input
        .accounts
        .iter_mut()
        .find(|candidate| candidate.account == account)
        .unwrap();
    let Product::Loan(loan) = &mut account.product else {
        panic!("it is no loan")
    };

    loan
}

#[tokio::test]
#[ignore = "full: closes months of business days"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn repays_prepays_and_draws() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 1, 10);
    let teller = Teller::new(&admin, first).await;
    let current = teller.open_accounts(4).await.swap_remove(3);
    teller.pay(&[(current.as_str(), 10_000_000, 0)]).await;
    launch_product(&world, "personal-loan.test", first, term_loan_product()).await;
    launch_product(&world, "personal-loan.revolving", first, revolving()).await;
    let post = async |account: &str, action: &str, key: &str, body: Value| -> ApiResponse {
        world
            .post(&format!("/v1/accounts/{account}/{action}"), key, body)
            .await
    };
    let lend = async |method: &str, months: u16| {
        let body = json!({"product": "personal-loan.test", "amount": amount(1_200_000), "method": method, "months": months});
        let drawn = post(&current, "loans", &fresh_key(), body).await;
        assert_eq!(drawn.status, 201, "{drawn:?}");
        drawn.text("account")
    };
    let equal = lend("equal_principal", 12).await;
    let bullet = lend("bullet", 1).await;
    let early = lend("equal_instalments", 12).await;
    let limit = |minor| json!({"product": "personal-loan.revolving", "limit": amount(minor)});
    assert_eq!(
        post(&current, "credit-lines", &fresh_key(), limit(1_000_001))
            .await
            .brief(),
        (422, "product.not_offered")
    );
    let credit = post(&current, "credit-lines", &fresh_key(), limit(500_000))
        .await
        .text("account");

    until_open(&world, &admin, date(2026, 1, 12)).await;
    let draw = |minor| json!({"amount": amount(minor)});
    assert_eq!(
        post(&credit, "draws", &fresh_key(), draw(500_001))
            .await
            .brief(),
        (422, "account.limit_exceeded")
    );
    let drawn = post(&credit, "draws", &fresh_key(), draw(300_000)).await;
    assert_eq!(
        (drawn.status, &drawn.body["drawn"]["minor"]),
        (201, &json!(300_000)),
        "{drawn:?}"
    );

    // 15 days' interest on 5,000 yuan plus the fee, charged once despite the retry.
    until_open(&world, &admin, date(2026, 1, 25)).await;
    let before = world.balance(&current).await;
    let key = fresh_key();
    for replayed in [false, true] {
        let body = json!({"principal": amount(500_000)});
        let repaid = post(&early, "early-repayments", &key, body).await;
        assert_eq!(
            (repaid.status, repaid.replayed),
            (201, replayed),
            "{repaid:?}"
        );
        assert_eq!(
            (
                &repaid.body["interest"]["minor"],
                &repaid.body["fee"]["minor"]
            ),
            (&json!(906), &json!(5_000))
        );
    }
    assert_eq!(world.balance(&current).await, before - 505_906);
    let little = json!({"principal": amount(99_999)});
    assert_eq!(
        post(&early, "early-repayments", &fresh_key(), little)
            .await
            .brief(),
        (409, "operation.rejected")
    );
    let pay = |minor| json!({"amount": amount(minor)});
    assert_eq!(
        post(&equal, "repayments", &fresh_key(), pay(1))
            .await
            .brief(),
        (409, "operation.rejected"),
        "nothing is due"
    );

    // Pay the bill of 15,000 plus interest early, along with unbilled principal.
    let paid = post(&credit, "repayments", &fresh_key(), pay(100_000)).await;
    assert_eq!(
        (paid.status, paid.body["paid"].as_array().unwrap().len()),
        (201, 3),
        "{paid:?}"
    );

    // The customer may repay on the due date unless the deposit is blocked; end of day collects the rest.
    until_open(&world, &admin, date(2026, 2, 10)).await;
    let block =
        |blocks: i16| format!("UPDATE accounts SET blocks = {blocks} WHERE account = '{current}'");
    admin.batch_execute(&block(1)).await.unwrap();
    assert_eq!(
        post(&equal, "repayments", &fresh_key(), pay(4_350))
            .await
            .brief(),
        (409, "account.blocked")
    );
    admin.batch_execute(&block(0)).await.unwrap();
    let paid = post(&equal, "repayments", &fresh_key(), pay(4_350)).await;
    assert_eq!(
        (
            &paid.body["paid"][0]["kind"],
            &paid.body["remaining"]["minor"]
        ),
        (&json!("interest"), &json!(100_000)),
        "{paid:?}"
    );
    assert_eq!(
        post(&equal, "repayments", &fresh_key(), pay(100_001))
            .await
            .brief(),
        (409, "operation.rejected")
    );
    assert_eq!(
        post(&early, "early-repayments", &fresh_key(), json!({}))
            .await
            .brief(),
        (409, "operation.rejected"),
        "an instalment is due"
    );
    until_open(&world, &admin, date(2026, 2, 15)).await;
    let loan = world.get(&format!("/v1/accounts/{bullet}/loan")).await;
    assert_eq!(loan.body["outstanding"]["minor"], json!(0), "{loan:?}");
    let whole = post(&early, "early-repayments", &fresh_key(), json!({})).await;
    assert_eq!(
        (whole.status, &whole.body["instalments"]),
        (201, &json!(0)),
        "{whole:?}"
    );
    let left = whole.body["principal"]["minor"].as_i64().unwrap();
    until_open(&world, &admin, date(2026, 2, 22)).await;

    let mut input = audit_input::load(&admin).await;
    loan_terms(&mut input, &equal).method = Method::EqualPrincipal;
    loan_terms(&mut input, &bullet).method = Method::Bullet;
    loan_terms(&mut input, &bullet).periods = 1;
    let repaid = |on, minor| PrepaymentRecord {
        on,
        minor,
        shorter: true,
    };
    loan_terms(&mut input, &early).prepayments = vec![
        repaid(date(2026, 1, 25), 500_000),
        repaid(date(2026, 2, 15), left),
    ];
    let of_credit = loan_terms(&mut input, &credit);
    // Revolving credit ignores the schedule fields.
    of_credit.method = Method::Bullet;
    of_credit.periods = 1;
    of_credit.rate = "6%".into();
    of_credit.days = DayCount::Act360;
    of_credit.revolving = Some(revolving_terms());
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?}",
        &report.findings[..report.findings.len().min(20)]
    );
    assert_eq!(report.coverage.loans, 4);
    audit_input::assert_terms_match(&admin, &input).await;
}

/// The loan is priced at a posted rate plus 0.5 % and reprices on 1 January.
#[tokio::test]
#[ignore = "full: closes months of business days"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn floating_loan_reprices_at_new_year() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2025, 12, 20);
    let teller = Teller::new(&admin, first).await;
    let current = teller.open_accounts(4).await.swap_remove(3);
    let publish = async |from: Date, rate: &str| {
        let published = world
            .post(
                "/v1/rates/lpr",
                &fresh_key(),
                json!({"from": from, "rate": rate}),
            )
            .await;
        assert_eq!(published.status, 201, "{published:?}");
    };
    publish(first, "3.85%").await;
    let mut kind = term_loan_product();
    kind["rate"] = json!({"posted": {"name": "lpr", "spread": "0.5%"}});
    kind["repricing"] = json!("new_year");
    launch_product(&world, "personal-loan.floating", first, kind).await;
    let lend = async || {
        let body = json!({"product": "personal-loan.floating", "amount": amount(1_200_000),
            "method": "equal_instalments", "months": 12});
        world
            .post(&format!("/v1/accounts/{current}/loans"), &fresh_key(), body)
            .await
            .text("account")
    };
    let loan = lend().await;
    let early = lend().await;
    let view = async |loan: &str| world.get(&format!("/v1/accounts/{loan}/loan")).await.body;
    let sum = |schedule: &Value| -> i64 {
        schedule
            .as_array()
            .unwrap()
            .iter()
            .map(|due| due["principal_minor"].as_i64().unwrap())
            .sum()
    };

    // The loan rate is unchanged until the repricing date.
    publish(date(2025, 12, 22), "3.6%").await;
    publish(date(2026, 1, 1), "3.35%").await;
    until_open(&world, &admin, date(2026, 1, 1)).await;
    let before = view(&loan).await;
    assert_eq!(
        (&before["rate"], &before["floating"]["next"]),
        (&json!("4.35%"), &json!("2026-01-01"))
    );
    assert_eq!(before["schedule"][0]["interest_minor"], json!(4_350));
    until_open(&world, &admin, date(2026, 1, 2)).await;
    let after = view(&loan).await;
    assert_eq!(
        (&after["rate"], &after["floating"]["next"]),
        (&json!("3.85%"), &json!("2027-01-01"))
    );
    // Twelve days at 4.35 %, eighteen at 3.85 %.
    assert_eq!(after["schedule"][0]["interest_minor"], json!(4_050));
    assert!(
        after["schedule"][11]["interest_minor"].as_i64()
            < before["schedule"][11]["interest_minor"].as_i64()
    );
    assert_eq!(
        (sum(&after["schedule"]), sum(&before["schedule"])),
        (1_200_000, 1_200_000)
    );

    // Prepayment interest also uses daily rates: 12 and 9 days on 6,000 yuan.
    until_open(&world, &admin, date(2026, 1, 10)).await;
    let body = json!({"principal": amount(600_000)});
    let repaid = world
        .post(
            &format!("/v1/accounts/{early}/early-repayments"),
            &fresh_key(),
            body,
        )
        .await;
    assert_eq!(
        (repaid.status, &repaid.body["interest"]["minor"]),
        (201, &json!(1_448)),
        "{repaid:?}"
    );
    until_open(&world, &admin, date(2026, 1, 22)).await;
    assert_eq!(
        view(&loan).await["schedule"][0]["interest_paid_minor"],
        json!(4_050)
    );

    let mut input = audit_input::load(&admin).await;
    loan_terms(&mut input, &early).prepayments = vec![PrepaymentRecord {
        on: date(2026, 1, 10),
        minor: 600_000,
        shorter: true,
    }];
    assert!(
        !audit(&input).is_clean(),
        "the audit needs the floating-rate terms"
    );
    for loan in [&loan, &early] {
        let rate = RateRef::Posted("lpr".into(), "0.5%".into());
        loan_terms(&mut input, loan).floating = Some(FloatingTerms {
            rate,
            at_new_year: true,
        });
    }
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?}",
        &report.findings[..report.findings.len().min(20)]
    );
    audit_input::assert_terms_match(&admin, &input).await;
}

/// 10 and 11 February are holidays: the loan is collected on the 12th, the term is paid out on the 9th.
#[tokio::test]
#[ignore = "full: closes months of business days"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn applies_effective_holiday_and_risk_tables() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 1, 10);
    let teller = Teller::new(&admin, first).await;
    let current = teller.open_accounts(4).await.swap_remove(3);
    teller.pay(&[(current.as_str(), 10_000_000, 0)]).await;
    let mut kind = term_loan_product();
    kind["business_days"] = json!("following");
    launch_product(&world, "personal-loan.working", first, kind).await;
    let term = json!({"type": "fixed_term", "months": [1], "rates": [{"from_months": 1, "rate": {"fixed": "1.2%"}}],
        "current_rate": {"fixed": "0.36%"}, "count": "whole_months", "renews": false, "partial_withdrawal": true,
        "tax": {"fixed": "20%"}, "business_days": "preceding"});
    launch_product(&world, "personal-term.working", first, term).await;
    let open = async |action: &str, body: Value| {
        let opened = world
            .post(
                &format!("/v1/accounts/{current}/{action}"),
                &fresh_key(),
                body,
            )
            .await;
        assert_eq!(opened.status, 201, "{opened:?}");

        opened.text("account")
    };
    let body = json!({"product": "personal-loan.working", "amount": amount(1_200_000), "method": "bullet", "months": 1});
    let loan = open("loans", body).await;
    let body =
        json!({"product": "personal-term.working", "amount": amount(1_000_000), "months": 1});
    let term = open("time-deposits", body).await;
    let publish = async |name: &str, from: Date, table: Value| {
        let body = json!({"from": from, "table": table});
        let published = world
            .post(&format!("/v1/rates/{name}/table"), &fresh_key(), body)
            .await;
        assert_eq!(published.status, 201, "{published:?}");
    };
    publish(
        "holidays",
        date(2026, 1, 11),
        json!({"closed": ["2026-02-10", "2026-02-11"]}),
    )
    .await;
    let mut risk: Value = serde_json::from_str(include_str!(
        "../../../../../../examples/tables/loan-risk.json"
    ))
    .unwrap();
    risk["provisions"]["normal"] = json!("1.5%");
    publish("loan-risk", date(2026, 1, 12), risk).await;

    let due = async || {
        world.get(&format!("/v1/accounts/{loan}/loan")).await.body["schedule"][0]["due"].clone()
    };
    assert_eq!(due().await, "2026-02-10");
    let provision = async || -> i64 {
        let row = admin
            .query_one("SELECT booked_provision_minor FROM loan_state", &[])
            .await
            .unwrap();
        row.get(0)
    };
    for (day, minor) in [(12, 12_000), (13, 18_000)] {
        until_open(&world, &admin, date(2026, 1, day)).await;
        assert_eq!(
            (due().await, provision().await),
            (json!("2026-02-12"), minor),
            "{day} January"
        );
    }
    let input = async || {
        let mut input = audit_input::load(&admin).await;
        let lent = loan_terms(&mut input, &loan);
        lent.method = Method::Bullet;
        lent.periods = 1;
        lent.convention = Some(RollConvention::Following);

        let saved = input
            .accounts
            .iter_mut()
            .find(|candidate| candidate.account == term)
            .unwrap();
        let Product::Time(TimeDeposit {
            term: Some(term), ..
        }) = &mut saved.product
        else {
            panic!("it has no term")
        };

        term.convention = Some(RollConvention::Preceding);
        input
    };
    let mut old = input().await;
    assert!(audit(&old).is_clean(), "{:#?}", audit(&old).findings);
    old.risk.truncate(1);
    assert!(
        !audit(&old).is_clean(),
        "the audit needs the new risk table"
    );

    until_open(&world, &admin, date(2026, 2, 9)).await;
    assert_eq!(
        world.balance(&term).await,
        0,
        "paid out on the last business day before"
    );
    until_open(&world, &admin, date(2026, 2, 12)).await;
    assert_eq!(
        world.balance(&loan).await,
        -1_200_000,
        "nothing was due yet"
    );
    until_open(&world, &admin, date(2026, 2, 13)).await;
    assert_eq!((world.balance(&loan).await, provision().await), (0, 0));
    let mut input = input().await;
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?}",
        &report.findings[..report.findings.len().min(20)]
    );
    audit_input::assert_terms_match(&admin, &input).await;
    input.holidays.truncate(1);
    assert!(
        !audit(&input).is_clean(),
        "the audit needs the holiday calendar"
    );
}

/// The draw is repaid after one day. Its interest is billed on the 20th.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn unpaid_credit_interest_blocks_closure() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 1, 10);
    let teller = Teller::new(&admin, first).await;
    let accounts = teller.open_accounts(4).await;
    let beneficiary = &accounts[2];
    let current = &accounts[3];
    teller.pay(&[(current.as_str(), 10_000, 0)]).await;
    launch_product(&world, "personal-loan.revolving", first, revolving()).await;
    let post = async |account: &str, action: &str, body: Value| -> ApiResponse {
        world
            .post(
                &format!("/v1/accounts/{account}/{action}"),
                &fresh_key(),
                body,
            )
            .await
    };
    let limit = json!({"product": "personal-loan.revolving", "limit": amount(100_000)});
    let credit = post(current, "credit-lines", limit).await.text("account");
    let money = |minor| json!({"amount": amount(minor)});
    assert_eq!(post(&credit, "draws", money(100_000)).await.status, 201);
    until_open(&world, &admin, date(2026, 1, 11)).await;
    assert_eq!(
        post(&credit, "repayments", money(100_000)).await.status,
        201
    );

    let close = async || {
        let to = json!({"step": "close", "to": beneficiary});
        post(current, "state", to).await
    };
    for (day, why) in [
        (date(2026, 1, 11), "not billed yet"),
        (date(2026, 1, 21), "billed, and not due"),
    ] {
        until_open(&world, &admin, day).await;
        let rejected = close().await;
        assert_eq!(
            rejected.brief(),
            (409, "operation.rejected"),
            "{why}: {rejected:?}"
        );
        assert!(
            rejected
                .text("detail")
                .contains("a loan is repaid from this account"),
            "{rejected:?}"
        );
    }
    // 16.7 fen: a day of 1,000 yuan at 6 %.
    assert_eq!(post(&credit, "repayments", money(17)).await.status, 201);
    let closed = close().await;
    assert_eq!(closed.status, 201, "{closed:?}");
}
