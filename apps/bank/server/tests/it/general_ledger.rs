//! Tests of the trial balance, intermember settlement and intraday aggregates.

use dujiang_bank::aggregate_entries;
use dujiang_bank_domain::AccountNumber;
use dujiang_types::Slot;
use futures_util::future::join_all;
use jiff::civil::Date;
use serde_json::{Value, json};
use tokio_postgres::Client;

use crate::end_of_day::{await_closed, cut_off};
use crate::ledger::posting_sql;
use crate::support::{World, fresh_key, wait_for};

pub(crate) async fn trial(world: &World, unit: &str, query: &str) -> Value {
    let any = world.gateway.missing_account_of(unit);
    let response = world
        .get(&format!("/v1/accounts/{any}/trial-balance{query}"))
        .await;
    assert_eq!(response.status, 200, "{response:?}");
    response.body
}

/// Returns a GL code's balance in a booking entity, positive for debit.
pub(crate) fn balance(trial: &Value, entity: &str, code: &str) -> i64 {
    let (member, branch) = entity.split_once('/').unwrap();
    let ledgers = trial["ledgers"].as_array().unwrap().iter();
    let local = ledgers.filter(|ledgers| {
        (&ledgers["member"], &ledgers["branch"]) == (&json!(member), &json!(branch))
    });
    let lines = local.flat_map(|ledgers| ledgers["lines"].as_array().unwrap());
    lines
        .filter(|line| line["code"] == code)
        .map(|line| line["balance_minor"].as_i64().unwrap())
        .sum()
}

/// Opens an account at another member, in the same unit as `account`.
async fn open_elsewhere(admin: &Client, account: &str) -> String {
    let slot = Slot::new(account[..5].parse().unwrap()).unwrap();
    let elsewhere = AccountNumber::new(slot, 900_000).unwrap().to_string();
    let open = "INSERT INTO accounts (account, customer, currency, limit_minor, member, branch)
        SELECT $1, customer, 'CNY', 0, '0002', '0007' FROM customers LIMIT 1";
    admin.execute(open, &[&elsewhere]).await.unwrap();
    elsewhere
}

#[tokio::test]
async fn balances_intraday_and_settles_members() {
    let world = World::new(2).await;
    let a = world.account(0, 1_000, 0).await;
    let remote = world.account(1, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    let b = open_elsewhere(&admin, &a).await;
    assert_eq!(world.transfer(&fresh_key(), &a, &b, 300).await.status, 201);
    let sent = world
        .transfer(&fresh_key(), &a, &remote, 200)
        .await
        .text("posting");
    world.await_state(&a, &sent, "completed").await;

    let local = trial(&world, "unit-1", "").await;
    let there = trial(&world, "unit-2", "").await;
    for trial in [&local, &there] {
        let ledgers = trial["ledgers"].as_array().unwrap();
        assert!(
            trial["balanced"] == true
                && ledgers
                    .iter()
                    .all(|ledgers| ledgers["difference_minor"] == 0),
            "{trial:#}"
        );
    }
    let assert_balances = |entities: &[(&str, &str, i64)], trial: &Value| {
        for (entity, code, expected) in entities {
            assert_eq!(
                balance(trial, entity, code),
                *expected,
                "{entity} {code} {trial:#}"
            );
        }
    };
    assert_balances(
        &[
            ("0001/0001", "100101", 1_000), // cash
            ("0001/0001", "201101", -500),  // deposits
            ("0001/0001", "300102", -500),  // interbranch position
            ("0001/0000", "300103", -500),  // owed to other members
            ("0002/0007", "201101", -300),
            ("0002/0000", "300103", 300),
            ("0000/0000", "300101", -200), // in transit to the other unit
        ],
        &local,
    );
    assert_balances(
        &[
            ("0000/0000", "300101", 200),
            ("0001/0001", "201101", -200),
            ("0001/0000", "300103", 200),
        ],
        &there,
    );

    let day: Date = local["day"].as_str().unwrap().parse().unwrap();
    let any = world.gateway.missing_account_of("unit-1");
    let rejected = world
        .get(&format!("/v1/accounts/{any}/trial-balance?day={day}"))
        .await;
    assert_eq!(rejected.brief(), (409, "day.rejected"), "it is not closed");
    cut_off(&world, day).await;
    await_closed(&world, day).await;
    let settled = [
        ("0001/0000", "300103", 0),
        ("0002/0000", "300103", 0),
        ("0000/0000", "300103", 0),
        ("0001/0000", "101101", -500), // settlement account at the centre
        ("0002/0000", "101101", 300),
        ("0000/0000", "201201", 200),
        ("0000/0000", "300101", -200),
    ];
    // Closing balances carry into the next day.
    for query in [format!("?day={day}"), String::new()] {
        let trial = trial(&world, "unit-1", &query).await;
        assert_eq!(trial["balanced"], true, "{trial:#}");
        assert_balances(&settled, &trial);
    }

    // A one-sided entry is detected.
    let stray = "
        SET session_replication_role = replica;
        INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, value_day)
        SELECT nextval('entry_number'), posting, day, 'cash', 7, 'CNY', day FROM postings, business_day
        WHERE kind = 'deposit' LIMIT 1";
    admin.batch_execute(stray).await.unwrap();
    let off = trial(&world, "unit-1", "").await;
    assert_eq!(off["balanced"], false, "{off:#}");
}

/// Entries per aggregation batch; far smaller than in production.
const BATCH_ENTRIES: i64 = 25;

/// Sends concurrent transfers around a ring of accounts.
async fn ring_transfers(world: &World, accounts: &[String]) {
    let transfers = (0..60).map(|index| async move {
        let from = &accounts[index % accounts.len()];
        let to = &accounts[(index + 1) % accounts.len()];
        assert_eq!(world.transfer(&fresh_key(), from, to, 1).await.status, 201);
    });
    join_all(transfers).await;
}

/// Returns the trial balance after checking it against one computed without aggregates or cached GL keys.
async fn verified_trial(world: &World, admin: &Client) -> Value {
    let aggregated = trial(world, "unit-1", "").await;
    let watermark: i64 = admin
        .query_one("SELECT aggregated_through FROM business_day", &[])
        .await
        .unwrap()
        .get(0);
    let without = "BEGIN; UPDATE business_day SET aggregated_through = 0;
        CREATE TEMP TABLE saved AS TABLE gl_aggregates; DELETE FROM gl_aggregates;
        SET LOCAL session_replication_role = replica; UPDATE entry_rows SET default_gl = NULL;
        UPDATE postings SET account_gl = NULL, contra_gl = NULL; COMMIT";
    admin.batch_execute(without).await.unwrap();
    assert_eq!(aggregated, trial(world, "unit-1", "").await);

    let with = format!(
        "BEGIN; UPDATE business_day SET aggregated_through = {watermark};
        INSERT INTO gl_aggregates TABLE saved; DROP TABLE saved; COMMIT"
    );
    admin.batch_execute(&with).await.unwrap();
    aggregated
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn aggregates_count_each_entry_once() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let unit = world.units[0].bank.unit().await;
    // Retry on database timeouts.
    let part = async || {
        wait_for("it is tried", || async {
            aggregate_entries(&unit, BATCH_ENTRIES).await.ok()
        })
        .await
    };
    let all = async || {
        wait_for("everything is aggregated", || async {
            while part().await {}
            let rest =
                "SELECT (SELECT max(entry) FROM entries) - aggregated_through FROM business_day";
            let rest: i64 = admin.query_one(rest, &[]).await.unwrap().get(0);
            (rest < BATCH_ENTRIES).then_some(())
        })
        .await;
    };
    let mut accounts = Vec::new();
    for _ in 0..3 {
        accounts.push(world.account(0, 1_000, 0).await);
    }
    accounts.push(open_elsewhere(&admin, &accounts[0]).await);
    assert_eq!(
        world
            .transfer(&fresh_key(), &accounts[0], &accounts[3], 100)
            .await
            .status,
        201
    );
    let last = world.account(0, 0, 0).await;

    // A slow transaction commits after others with higher entry numbers.
    let slow = world.units[0].postgres.admin().await;
    let cash = posting_sql(
        &last,
        &format!("(0, 'cash', -5, 'CNY', NULL), (1, '{last}', 5, 'CNY', 5)"),
    );
    slow.batch_execute(&format!("BEGIN; {cash}")).await.unwrap();
    ring_transfers(&world, &accounts).await;
    assert!(!part().await, "an entry is missing yet");
    assert_eq!(
        balance(&verified_trial(&world, &admin).await, "0001/0001", "100101"),
        3_000
    );
    slow.batch_execute("COMMIT").await.unwrap();

    let day: Date = verified_trial(&world, &admin).await["day"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    tokio::join!(ring_transfers(&world, &accounts), async {
        for _ in 0..4 {
            wait_for("a part is aggregated", || async {
                part().await.then_some(())
            })
            .await;
            let now = trial(&world, "unit-1", "").await;
            assert_eq!(
                (&now["balanced"], balance(&now, "0001/0001", "100101")),
                (&json!(true), 3_005)
            );
        }
    });
    all().await;
    verified_trial(&world, &admin).await;

    // The next day begins while this one is being closed.
    let hold_path = format!("/v1/accounts/{}/business-day/closing-hold", accounts[0]);
    let hold = async |seconds: u8| {
        world
            .post(&hold_path, &fresh_key(), json!({"seconds": seconds}))
            .await
            .status
    };
    assert_eq!(hold(61).await, 400);
    assert_eq!(hold(60).await, 201);
    cut_off(&world, day).await;
    wait_for("all steps are done", || async {
        let result = r#"SELECT FROM business_day WHERE closing @> '{"step": null}'"#;
        admin.query_opt(result, &[]).await.unwrap().map(drop)
    })
    .await;
    ring_transfers(&world, &accounts).await;
    all().await;
    let days = "SELECT count(DISTINCT day) FROM gl_aggregates";
    assert_eq!(
        admin.query_one(days, &[]).await.unwrap().get::<_, i64>(0),
        2
    );
    verified_trial(&world, &admin).await;
    assert_eq!(hold(0).await, 201);
    await_closed(&world, day).await;
    assert_eq!(
        admin.query_one(days, &[]).await.unwrap().get::<_, i64>(0),
        1,
        "aggregates of closed days are deleted"
    );
    verified_trial(&world, &admin).await;
    let (code, audit) = world.units[0].bank.audit().await;
    assert_eq!(code, Some(0), "{audit:#}");
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn reports_cover_all_units() {
    let mut world = World::new(2).await;
    world.account(0, 100_000, 0).await;
    world.account(1, 23_456, 0).await;
    world.units[0].bank.add_remote_unit("unit-2", 8192);
    let report = wait_for("the report includes both units", || async {
        let report = world.get("/v1/reports/trial-balance").await.body;
        (report["tables"][0]["footer"][0][2] == "1,234.56").then_some(report)
    })
    .await;
    assert_eq!(report["status"], "ok");
    let future = world
        .get("/v1/reports/trial-balance?day=2999/1/1")
        .await
        .body;
    assert_eq!(future["status"], "unknown");
    assert!(
        future["summary"]["en"]
            .as_str()
            .unwrap()
            .starts_with("2999-01-01 is not closed yet")
    );

    world.units[1].bank.kill();
    let report = world.get("/v1/reports/trial-balance").await.body;
    assert_eq!(
        (&report["status"], &report["tables"][0]),
        (&json!("unknown"), &Value::Null)
    );
    let days = world.get("/v1/reports/business-days").await.body;
    assert_eq!(
        (&days["status"], &days["tables"][0]["rows"][1][0]),
        (&json!("unknown"), &json!("unit-2"))
    );
}
