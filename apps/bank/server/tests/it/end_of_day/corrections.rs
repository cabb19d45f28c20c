//! End-to-end tests of backdated postings and their interest corrections.

use dujiang_bank_auditor::audit;
use dujiang_bank_auditor::input::{AuditInput, Entry, Kind};
use jiff::civil::{Date, date};
use serde_json::{Value, json};

use super::teller::Teller;
use super::{audit_input, await_closed, cut_off};
use crate::support::{World, amount, fresh_key, wait_for};

const YUAN: i64 = 100;

async fn pay_in(world: &World, account: &str, yuan: i64, value_day: Option<&str>) -> (u16, String) {
    let mut body = json!({"amount": amount(yuan * YUAN)});
    if let Some(day) = value_day {
        body["value_day"] = json!(day);
    }

    let response = world
        .post(
            &format!("/v1/accounts/{account}/deposits"),
            &fresh_key(),
            body,
        )
        .await;

    (response.status, response.code().to_owned())
}

async fn balance(world: &World, account: &str, when: &str) -> i64 {
    let response = world
        .get(&format!("/v1/accounts/{account}/balance?{when}"))
        .await;
    response.body["balance"]["minor"]
        .as_i64()
        .unwrap_or_else(|| panic!("{response:?}"))
        / YUAN
}

/// At 0.05 % on a 360-day year, 240,000 yuan earns a third of a yuan a day.
#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn backdated_deposit_earns_from_value_date() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 18);
    let second = date(2026, 3, 19);
    let third = date(2026, 3, 20);
    Teller::new(&admin, first).await;
    let late = world.account(0, 240_000 * YUAN, 0).await;
    let plain = world.account(0, 240_000 * YUAN, 0).await;
    for day in [first, second] {
        cut_off(&world, day).await;
        await_closed(&world, day).await;
    }
    let before = jiff::Timestamp::now();
    assert_eq!(
        pay_in(&world, &late, 960_000, Some("2026-03-18")).await.0,
        201
    );
    // Two backdated transfers that cancel out.
    let move_back = async |from: &str, to: &str| {
        let body = json!({"to": to, "amount": amount(YUAN), "value_day": "2026-03-19"});
        world
            .post(
                &format!("/v1/accounts/{from}/transfers"),
                &fresh_key(),
                body,
            )
            .await
    };
    assert_eq!(move_back(&late, &plain).await.status, 201);
    assert_eq!(move_back(&plain, &late).await.status, 201);
    for invalid in ["2026-03-17", "2026-03-21", "2025-12-17"] {
        assert_eq!(
            pay_in(&world, &late, 1, Some(invalid)).await,
            (409, "day.rejected".into()),
            "{invalid}"
        );
    }

    // Balances by booking day, value day and timestamp.
    assert_eq!(
        balance(&world, &late, "booking_day=2026-03-18").await,
        240_000
    );
    assert_eq!(
        balance(&world, &late, "value_day=2026-03-18").await,
        1_200_000
    );
    assert_eq!(balance(&world, &late, "value_day=2026-03-17").await, 0);
    assert_eq!(
        balance(&world, &late, &format!("at={before}")).await,
        240_000
    );
    assert_eq!(
        balance(&world, &late, &format!("at={}", jiff::Timestamp::now())).await,
        1_200_000
    );
    for invalid in [
        "",
        "at=2026-03-18",
        "booking_day=2026-03-18&value_day=2026-03-18",
    ] {
        let response = world
            .get(&format!("/v1/accounts/{late}/balance?{invalid}"))
            .await;
        assert_eq!(response.brief(), (400, "request.invalid"), "{invalid}");
    }

    cut_off(&world, third).await;
    await_closed(&world, third).await;
    let paid = async |account: &str| {
        let path = format!("/v1/accounts/{account}/statement?from=2026-03-21&to=2026-03-21");
        let statement = world.get(&path).await.body;
        let entry = &statement["entries"][0];
        assert_eq!(
            (&entry["kind"], &entry["value_day"]),
            (&json!("interest"), &json!("2026-03-21"))
        );

        entry["amount"]["minor"].as_i64().unwrap()
    };
    assert_eq!(
        (paid(&late).await, paid(&plain).await),
        (500, 100),
        "three days of all of it"
    );

    // Each statement page balances and opens with the previous page's closing balance.
    let mut query = "from=2026-03-01".to_owned();
    let mut closing = json!(amount(0));
    let mut view = Vec::new();
    loop {
        let path = format!("/v1/accounts/{late}/statement?{query}&to=2026-03-31&limit=2");
        let page = world.get(&path).await.body;
        assert_eq!(page["opening"], closing, "{page}");

        let entries = page["entries"].as_array().unwrap().clone();
        let minor = |value: &Value| value["minor"].as_i64().unwrap();
        let sum: i64 = entries.iter().map(|entry| minor(&entry["amount"])).sum();
        assert_eq!(
            minor(&page["opening"]) + sum,
            minor(&page["closing"]),
            "{page}"
        );
        assert_eq!(
            entries.last().map(|entry| &entry["balance"]),
            Some(&page["closing"])
        );

        closing = page["closing"].clone();
        view.extend(entries);

        let Some(next) = page["next"].as_object() else {
            break;
        };

        query = format!(
            "from={}&after={}",
            next["from"].as_str().unwrap(),
            next["after"]
        );
    }
    assert_eq!(closing["minor"], world.balance(&late).await);
    let days: Vec<_> = view
        .iter()
        .map(|entry| (&entry["booking_day"], &entry["value_day"]))
        .collect();
    let day = |day: &str| json!(format!("2026-03-{day}"));
    let expected = [
        ("18", "18"),
        ("20", "18"),
        ("20", "19"),
        ("20", "19"),
        ("21", "21"),
    ];
    let expected: Vec<_> = expected
        .iter()
        .map(|(booked, counts)| (day(booked), day(counts)))
        .collect();
    assert_eq!(
        days,
        expected
            .iter()
            .map(|(booked, counts)| (booked, counts))
            .collect::<Vec<_>>()
    );

    let report = audit(&audit_input::load(&admin).await);
    assert!(report.is_clean(), "{:#?}", report.findings);
}

/// Claws back 1 yuan from an empty account and from one with 40 fen, of which 10 are held.
#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn unfunded_clawback_becomes_receivable() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 18);
    Teller::new(&admin, first).await;
    let receiver = world.account(0, 0, 0).await;
    let empty = world.account(0, 240_000 * YUAN, 0).await;
    let nearly = world.account(0, 240_000 * YUAN, 0).await;
    for day in [first, date(2026, 3, 19), date(2026, 3, 20)] {
        cut_off(&world, day).await;
        await_closed(&world, day).await;
    }
    for (account, left) in [(&empty, 0), (&nearly, 40)] {
        assert_eq!(world.balance(account).await, 240_001 * YUAN);
        let body =
            json!({"to": receiver, "amount": amount(240_000 * YUAN), "value_day": "2026-03-18"});
        let corrected = world
            .post(
                &format!("/v1/accounts/{account}/transfers"),
                &fresh_key(),
                body,
            )
            .await;
        assert_eq!(corrected.status, 201, "{corrected:?}");
        assert_eq!(
            world
                .transfer(&fresh_key(), account, &receiver, YUAN - left)
                .await
                .status,
            201
        );
    }
    let held = json!({"amount": amount(10)});
    let held = world
        .post(&format!("/v1/accounts/{nearly}/holds"), &fresh_key(), held)
        .await;
    assert_eq!(held.status, 201, "{held:?}");
    cut_off(&world, date(2026, 3, 21)).await;
    await_closed(&world, date(2026, 3, 21)).await;

    let owed = "
        SELECT postings.account, -entries.amount_minor FROM entries JOIN postings USING (posting)
        WHERE gl LIKE '%/122102' ORDER BY 2";
    let owed: Vec<(String, i64)> = admin
        .query(owed, &[])
        .await
        .unwrap()
        .iter()
        .map(|row| (row.get(0), row.get(1)))
        .collect();
    assert_eq!(owed, [(nearly.clone(), 70), (empty.clone(), 100)]);
    assert_eq!(
        (world.balance(&empty).await, world.balance(&nearly).await),
        (0, 10)
    );
    let statement = format!("/v1/accounts/{empty}/statement?from=2026-03-22&to=2026-03-22");
    let statement = world.get(&statement).await.body;
    let entries = statement["entries"].as_array().unwrap().iter();
    let view: Vec<_> = entries
        .map(|entry| (&entry["kind"], &entry["amount"]["minor"]))
        .collect();
    assert_eq!(
        view,
        [
            (&json!("shortfall"), &json!(100)),
            (&json!("interest"), &json!(-100))
        ]
    );

    // A second correction triggers a recomputation, which must match the balance.
    for account in [&empty, &nearly] {
        assert_eq!(
            pay_in(&world, account, 240_000, Some("2026-03-21")).await.0,
            201
        );
    }
    cut_off(&world, date(2026, 3, 22)).await;
    await_closed(&world, date(2026, 3, 22)).await;
    let paid_in = 240_000 * YUAN;
    assert_eq!(
        (world.balance(&empty).await, world.balance(&nearly).await),
        (paid_in - 100, paid_in + 10 - 70)
    );
    cut_off(&world, date(2026, 3, 23)).await;
    await_closed(&world, date(2026, 3, 23)).await;
    assert_eq!(
        world.balance(&empty).await,
        paid_in - 100,
        "it is collected once"
    );
    let input = audit_input::load(&admin).await;
    let report = audit(&input);
    assert!(report.is_clean(), "{:#?}", report.findings);
    assert_eq!(report.coverage.receivables, 2);
    // Under- and over-collection are detected.
    let collected = |input: &mut AuditInput, minor: i64| {
        let of = |entry: &&mut Entry| entry.code == "122102" && entry.credit_minor == 100;
        let posting = input.entries.iter_mut().find(of).unwrap().posting.clone();
        for entry in input
            .entries
            .iter_mut()
            .filter(|entry| entry.posting == posting)
        {
            entry.credit_minor = entry.credit_minor.signum() * minor;
        }
    };
    for (minor, rule) in [(99, "receivable.left"), (101, "receivable.taken")] {
        let mut input = input.clone();
        collected(&mut input, minor);
        assert!(audit(&input).counts.contains_key(rule), "{minor}");
    }

    // Balanced one-fen changes to interest and receivables are detected.
    for (code, rule) in [("223101", "deposit.interest"), ("122102", "balance")] {
        let mut input = input.clone();
        let entry = input
            .entries
            .iter()
            .find(|entry| entry.code == code && entry.kind != Kind::Accrual);
        let posting = entry.unwrap().posting.clone();

        for entry in input
            .entries
            .iter_mut()
            .filter(|entry| entry.posting == posting)
        {
            entry.credit_minor += entry.credit_minor.signum();
        }

        assert!(audit(&input).counts.contains_key(rule), "{rule}");
    }
}

/// Reverses yesterday's deposit and one backdated by two days.
#[tokio::test]
async fn reversed_postings_earn_no_interest() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 18);
    let second = date(2026, 3, 19);
    let third = date(2026, 3, 20);
    Teller::new(&admin, first).await;

    let account = world.account(0, 240_000 * YUAN, 0).await;
    cut_off(&world, first).await;
    await_closed(&world, first).await;

    let deposit = async |value_day: &str| {
        let body = json!({"amount": amount(960_000 * YUAN), "value_day": value_day});
        let paid = world
            .post(
                &format!("/v1/accounts/{account}/deposits"),
                &fresh_key(),
                body,
            )
            .await;
        assert_eq!(paid.status, 201, "{paid:?}");

        paid.text("posting")
    };

    let of_yesterday = deposit("2026-03-19").await;
    cut_off(&world, second).await;
    await_closed(&world, second).await;

    let dated_back = deposit("2026-03-18").await;
    assert_eq!(
        balance(&world, &account, "value_day=2026-03-19").await,
        2_160_000
    );

    for posting in [of_yesterday, dated_back] {
        let path = format!("/v1/accounts/{account}/postings/{posting}/reversal");
        assert_eq!(world.post(&path, &fresh_key(), json!({})).await.status, 201);
    }

    for day in ["2026-03-18", "2026-03-19", "2026-03-20"] {
        assert_eq!(
            balance(&world, &account, &format!("value_day={day}")).await,
            240_000,
            "{day}"
        );
    }

    cut_off(&world, third).await;
    await_closed(&world, third).await;
    assert_eq!(
        world.balance(&account).await,
        240_001 * YUAN,
        "three days of what was there"
    );

    let report = audit(&audit_input::load(&admin).await);
    assert!(report.is_clean(), "{:#?}", report.findings);
}

/// The two units are on different business days.
#[tokio::test]
async fn recall_uses_each_units_value_date() {
    let world = World::new(2).await;
    let admins = [
        world.units[0].postgres.admin().await,
        world.units[1].postgres.admin().await,
    ];
    let days = [date(2026, 3, 18), date(2026, 3, 10)];
    for (admin, day) in admins.iter().zip(days) {
        Teller::new(admin, day).await;
    }

    let from = world.account(0, 100, 0).await;
    let to = world.account(1, 0, 0).await;
    let posting = world
        .transfer(&fresh_key(), &from, &to, 30)
        .await
        .text("posting");
    world.await_state(&from, &posting, "completed").await;

    for admin in &admins {
        admin
            .execute("UPDATE business_day SET day = day + 1", &[])
            .await
            .unwrap();
    }

    let path = format!("/v1/accounts/{from}/postings/{posting}");
    let requested = world
        .post(&format!("{path}/reversal"), &fresh_key(), json!({}))
        .await;
    assert_eq!(requested.status, 202, "{requested:?}");

    wait_for("the money is back", || async {
        (world.get(&path).await.body["recall"]["state"] == "done").then_some(())
    })
    .await;
    for (admin, day) in admins.iter().zip(days) {
        let sql = "SELECT booking_day, value_day FROM postings WHERE kind = 'reversal'";
        let row = admin.query_one(sql, &[]).await.unwrap();
        assert_eq!(
            (row.get::<_, Date>(0), row.get::<_, Date>(1)),
            (day.tomorrow().unwrap(), day)
        );
    }
}
