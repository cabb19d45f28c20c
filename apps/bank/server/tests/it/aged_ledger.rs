//! Tests that the work of a request or a job does not depend on the ledger's age. PostgreSQL does the counting.

use std::collections::BTreeMap;

use jiff::ToSpan;
use jiff::civil::Date;
use serde_json::json;
use tokio_postgres::Client;

use crate::end_of_day::{await_closed, cut_off};
use crate::messages::open_day;
use crate::support::{World, fresh_key};

/// Adds `$DAYS` closed days, each with a deposit to every account, and moves the business day through them. Every
/// second day has inline entries.
const HISTORY: &str = "
    DO $$ BEGIN
        UPDATE business_day SET day = day - $DAYS;
        FOR step IN 1..$DAYS LOOP
            UPDATE business_day SET day = day + 1;
        END LOOP;
    END $$;
    SET session_replication_role = replica;
    CREATE TEMP TABLE history AS
    SELECT gen_random_uuid() AS posting, account, step, day - $DAYS + step - 1 AS day,
        1000 + 3 * row_number() OVER (ORDER BY step, account) AS entry
    FROM business_day, generate_series(1, $DAYS) AS step, accounts;
    INSERT INTO postings (posting, kind, state, account, amount_minor, currency, text, booking_day, value_day, first_entry,
        last_entry, created_at, account_balance)
    SELECT posting, 'deposit', 'completed', account, 1, 'CNY', '', day, day, entry, entry + 1, day, CASE step % 2 WHEN 0 THEN step END
    FROM history;
    INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day)
    SELECT entry, posting, day, account, 1, 'CNY', step, day FROM history WHERE step % 2 = 1
    UNION ALL SELECT entry + 1, posting, day, 'cash', -1, 'CNY', NULL, day FROM history WHERE step % 2 = 1 ORDER BY 1;
    INSERT INTO closed_days SELECT day, max(entry) + 1, day + 1, max(entry) + 2 FROM history GROUP BY day ORDER BY day;
    INSERT INTO turnovers
    SELECT day, '0001/0001/100101', 'CNY', sum(step), 0 FROM history GROUP BY day
    UNION ALL SELECT day, '0001/0001/201101', 'CNY', 0, sum(step) FROM history GROUP BY day ORDER BY 1;
    UPDATE accounts SET balance_minor = $DAYS;
    UPDATE business_day SET aggregated_through = setval('entry_number', (SELECT max(entry) + 2 FROM history));
    RESET session_replication_role";
/// The buffers and the calls of each of the bank's statements, including its triggers.
const BUFFERS: &str = "
    SELECT query, shared_blks_hit + shared_blks_read, calls FROM dujiang.pg_stat_statements
    WHERE userid = 'app'::regrole AND calls > 0";
/// The factor by which a statement's buffer count may grow with the ledger's age. It allows one more index level in
/// each lookup, and the catalog reads of a session's first call.
const GROWTH_MAX: i64 = 2;
/// The number of extra buffers that a statement may read on top of `GROWTH_MAX`. A scan of the turnovers, or of the
/// smallest index on ten years of entries, reads more.
const BUFFERS_IGNORED: i64 = 40;
/// The number of measurements in which a statement must have grown before the test fails.
const MEASUREMENTS_MAX: usize = 3;

struct Cost {
    locks: i64,
    statements: BTreeMap<String, Usage>,
}

/// The totals of one statement.
struct Usage {
    buffers: i64,
    calls: i64,
}

/// Runs the same business day on a ledger with `days` of history.
async fn cost_after(days: i32, plan_cache_mode: &str) -> Cost {
    let mut world = World::new(1).await;
    let mut accounts = Vec::new();
    for _ in 0..5 {
        accounts.push(world.account(0, 0, 0).await);
    }

    let unit = &mut world.units[0];
    unit.bank.kill();
    let admin = unit.postgres.admin().await;
    for sql in [
        "ALTER SYSTEM SET shared_preload_libraries = pg_stat_statements",
        &format!("ALTER SYSTEM SET plan_cache_mode = {plan_cache_mode}"),
    ] {
        admin.batch_execute(sql).await.unwrap();
    }
    unit.postgres.crash();
    unit.postgres.restart().await;

    let admin = unit.postgres.admin().await;
    admin
        .batch_execute(&HISTORY.replace("$DAYS", &days.to_string()))
        .await
        .unwrap();
    admin
        .batch_execute("VACUUM FULL business_day")
        .await
        .unwrap();
    admin
        .batch_execute("VACUUM ANALYZE entry_rows, postings, closed_days, turnovers")
        .await
        .unwrap();
    unit.bank.start().await;

    let today = open_day(&world).await;
    run_day(&world, &accounts, today).await;
    run_day(&world, &accounts, today + 1.day()).await;
    read_history(&world, &accounts[2], today - days.days()).await;

    let rows = admin.query(BUFFERS, &[]).await.unwrap();
    let statements = rows.iter().map(|row| {
        let usage = Usage {
            buffers: row.get(1),
            calls: row.get(2),
        };
        (row.get(0), usage)
    });

    Cost {
        statements: statements.collect(),
        locks: locks(&admin).await,
    }
}

async fn run_day(world: &World, accounts: &[String], day: Date) {
    let path = format!("/v1/accounts/{}", accounts[0]);
    let posting = world
        .transfer(&fresh_key(), &accounts[0], &accounts[1], 1)
        .await
        .text("posting");
    let reversal = world
        .post(
            &format!("{path}/postings/{posting}/reversal"),
            &fresh_key(),
            json!({}),
        )
        .await;
    assert_eq!(reversal.status, 201, "{reversal:?}");

    cut_off(world, day).await;
    await_closed(world, day).await;

    for query in [
        "entries?limit=5",
        "events?limit=5",
        "trial-balance",
        &format!("postings/{posting}"),
        &format!("camt.053/{day}"),
        &format!("statement?from={day}&to={day}"),
        &format!("balance?value_day={day}"),
    ] {
        assert_eq!(
            world.get(&format!("{path}/{query}")).await.status,
            200,
            "{query}"
        );
    }
}

/// Reads the oldest days, each of which added 1 to the balance.
async fn read_history(world: &World, account: &str, first: Date) {
    let get = async |query: &str| {
        world
            .get(&format!("/v1/accounts/{account}/{query}"))
            .await
            .body
    };
    let third = first + 2.days();

    for query in [
        format!("booking_day={third}"),
        format!("value_day={third}"),
        format!("at={third}T09:00:00Z"),
    ] {
        assert_eq!(
            get(&format!("balance?{query}")).await["balance"]["minor"],
            3,
            "{query}"
        );
    }
    assert_eq!(
        get("entries?before=1046").await["entries"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
    assert_eq!(
        get(&format!("trial-balance?day={third}")).await["balanced"],
        true
    );
}

/// Counts the locks of a transaction that reads every table. No query of the bank can need more locks.
async fn locks(admin: &Client) -> i64 {
    admin.batch_execute("BEGIN").await.unwrap();
    for table in admin
        .query(
            "SELECT tablename FROM pg_tables WHERE schemaname = 'public'",
            &[],
        )
        .await
        .unwrap()
    {
        admin
            .batch_execute(&format!("SELECT FROM {} LIMIT 1", table.get::<_, &str>(0)))
            .await
            .unwrap();
    }

    admin
        .query_one(
            "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid()",
            &[],
        )
        .await
        .unwrap()
        .get(0)
}

/// Fails if a statement reads more on the old ledger in every one of several measurements.
///
/// PostgreSQL counts a session's first reads of the catalog together with the statement's own reads. Timing decides which
/// session runs which statement, so those reads inflate another statement in each measurement. A scan of old data is
/// the same in all measurements.
async fn assert_age_costs_nothing(mode: &str) {
    let mut grown = grown_statements(mode).await;
    for _ in 1..MEASUREMENTS_MAX {
        if grown.is_empty() {
            break;
        }

        let again = grown_statements(mode).await;
        grown.retain(|sql, _| again.contains_key(sql));
    }

    assert!(grown.is_empty(), "{mode}: {grown:#?}");
}

/// Compares the costs of a young and an old ledger, with `mode` as PostgreSQL's `plan_cache_mode`. Returns the statements
/// that have read more, each with its buffers per call on the young and on the old ledger.
#[expect(clippy::print_stdout, reason = "the counts explain a failure")]
async fn grown_statements(mode: &str) -> BTreeMap<String, (i64, i64)> {
    let (young, old) = tokio::join!(cost_after(60, mode), cost_after(3_653, mode));
    assert_eq!(old.locks, young.locks);
    assert!(
        old.statements
            .keys()
            .filter(|sql| sql.contains("entries") || sql.contains("entry"))
            .count()
            >= 15
    );

    let grown = old.statements.iter().filter_map(|(sql, old)| {
        // A background job may not have had its turn in both runs.
        let young = young.statements.get(sql)?;

        // A session's first call also reads the catalog, and a background job's number of calls depends on timing.
        // That fixed cost must not be spread over more calls on the young ledger than on the old ledger.
        let before = young.buffers / young.calls.min(old.calls);
        let after = old.buffers / old.calls;
        println!(
            "{before} -> {after}: {:.100}",
            sql.trim().replace('\n', " ")
        );
        (after > before * GROWTH_MAX + BUFFERS_IGNORED).then(|| (sql.clone(), (before, after)))
    });
    grown.collect()
}

#[tokio::test]
async fn ten_years_cost_as_much_as_two_months() {
    assert_age_costs_nothing("force_generic_plan").await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn ten_years_cost_as_much_as_two_months_with_custom_plans() {
    assert_age_costs_nothing("force_custom_plan").await;
}

#[tokio::test]
async fn latest_entries_match_a_sort_when_days_overlap() {
    let world = World::new(1).await;
    world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    let overlapping = "
        SET session_replication_role = replica;
        INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, value_day, balance_after)
        SELECT n, gen_random_uuid(), date '2020-01-01' + n / 8 - (hashint4(n) & 1), '1', 1, 'CNY', '2020-01-01', n
        FROM generate_series(1, 48) AS n";
    admin.batch_execute(overlapping).await.unwrap();

    let differences = "
        SELECT count(*)
        FROM generate_series(1, 49) AS below, generate_series(1, 12) AS size, (SELECT DISTINCT booking_day AS day FROM entries) AS days
        WHERE ARRAY(SELECT entry FROM latest_stored_entries('1', day, below, size))
            <> ARRAY(SELECT entry FROM entries WHERE booking_day <= day AND entry < below ORDER BY entry DESC LIMIT size)";
    admin.batch_execute("SET jit = off").await.unwrap();
    assert_eq!(
        admin
            .query_one(differences, &[])
            .await
            .unwrap()
            .get::<_, i64>(0),
        0
    );
}
