//! Tests of the ledger invariants that the database schema enforces.

use jiff::Timestamp;
use tokio_postgres::error::SqlState;

use crate::support::{World, fresh_key, invariants, wait_for};

/// Returns SQL that inserts a deposit posting of 5 with the given entry rows.
pub(crate) fn posting_sql(account: &str, rows: &str) -> String {
    format!(
        "WITH n AS (SELECT nextval('entry_number') AS e, nextval('entry_number'), booking_day() AS day),
            p AS (INSERT INTO postings (posting, kind, state, account, amount_minor, currency, text, booking_day,
                value_day, first_entry, last_entry)
                SELECT gen_random_uuid(), 'deposit', 'completed', '{account}', 5, 'CNY', '', day, day, e, e + 1 FROM n
                RETURNING posting, booking_day, first_entry AS e)
        INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day)
        SELECT e + n, posting, booking_day, account, minor, currency, after::bigint, booking_day
        FROM p, (VALUES {rows}) AS rows (n, account, minor, currency, after)"
    )
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn full_database_books_nothing_until_it_has_room() {
    let world = World::new(1).await;
    let payer = world.account(0, 100, 0).await;
    let payee = world.account(0, 0, 0).await;

    // The agent refuses writes at the size limit in the same way.
    let fill =
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
        CREATE TRIGGER is_full BEFORE INSERT ON postings EXECUTE FUNCTION refuse()";
    let admin = world.units[0].postgres.admin().await;
    admin.batch_execute(fill).await.unwrap();
    let refused = world.transfer_once("key", &payer, &payee, 10).await;
    assert_eq!(refused.brief(), (503, "unit.unavailable"));
    assert!(
        refused.text("detail").contains("DatabaseFull"),
        "{refused:?}"
    );
    assert_eq!(world.balance(&payer).await, 100);

    admin
        .batch_execute("DROP FUNCTION refuse CASCADE")
        .await
        .unwrap();
    assert_eq!(world.transfer("key", &payer, &payee, 10).await.status, 201);
    assert_eq!(world.balance(&payer).await, 90);
}

#[tokio::test]
async fn point_in_time_balance_excludes_later_postings() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    let moment = async || -> Timestamp {
        admin
            .query_one("SELECT clock_timestamp()", &[])
            .await
            .unwrap()
            .get(0)
    };

    // One transaction begins first and posts last.
    admin.batch_execute("BEGIN; SELECT now()").await.unwrap();

    let mut moments = vec![moment().await];
    assert_eq!(world.transfer(&fresh_key(), &a, &b, 10).await.status, 201);

    moments.push(moment().await);
    let rows = format!("(0, 'cash', -5, 'CNY', NULL), (1, '{a}', 5, 'CNY', 95)");
    admin
        .batch_execute(&format!("{}; COMMIT", posting_sql(&a, &rows)))
        .await
        .unwrap();
    moments.push(moment().await);

    let mut actual = Vec::new();
    for at in moments {
        let response = world
            .get(&format!("/v1/accounts/{a}/balance?at={at}"))
            .await;
        actual.push(response.body["balance"]["minor"].as_i64());
    }

    assert_eq!(actual, [Some(100), Some(90), Some(95)]);
}

#[tokio::test]
async fn schema_enforces_double_entry() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    let posting = world
        .transfer(&fresh_key(), &a, &b, 10)
        .await
        .text("posting");
    let admin = world.units[0].postgres.admin().await;
    let fresh = |rows: &str| posting_sql(&a, rows);
    let valid = fresh(&format!(
        "(0, 'cash', -5, 'CNY', NULL), (1, '{a}', 5, 'CNY', 95)"
    ));

    admin.batch_execute(&valid).await.unwrap();
    let entries = "INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day)";
    let day = "(SELECT day FROM business_day)";
    let cases = [
        // Sums to five.
        fresh("(0, 'cash', -5, 'CNY', NULL), (1, 'cash', 10, 'CNY', NULL)"),
        // Sums to zero, in two currencies.
        fresh("(0, 'cash', -5, 'CNY', NULL), (1, 'cash', 5, 'USD', NULL)"),
        // A single entry.
        fresh("(0, 'cash', -5, 'CNY', NULL)"),
        // An entry outside the posting's entry range.
        fresh("(0, 'cash', -5, 'CNY', NULL), (2, 'cash', 5, 'CNY', NULL)"),
        // Balanced entries for an already complete posting, and for a missing one.
        format!(
            "{entries} SELECT nextval('entry_number'), '{posting}', {day}, 'cash', x, 'CNY', NULL, {day}
            FROM (VALUES (-5), (5)) v (x)"
        ),
        format!(
            "{entries} SELECT nextval('entry_number'), gen_random_uuid(), {day}, 'cash', x, 'CNY', NULL, {day}
            FROM (VALUES (-5), (5)) v (x)"
        ),
        // A booking day that differs from the posting's.
        fresh("(0, 'cash', -5, 'CNY', NULL), (1, 'cash', 5, 'CNY', NULL)")
            .replace("SELECT e + n, posting, booking_day,", "SELECT e + n, posting, booking_day + 1,"),
        // A wrong final balance, and a wrong intermediate one.
        fresh(&format!("(0, 'cash', -5, 'CNY', NULL), (1, '{a}', 5, 'CNY', 1000)")),
        fresh(&format!("(0, '{a}', -5, 'CNY', 80), (1, '{a}', 5, 'CNY', 95)")),
        // A currency that differs from the account's.
        fresh(&format!("(0, 'cash', -5, 'USD', NULL), (1, '{a}', 5, 'USD', 100)")),
        // A missing running balance, one on an internal account, and an unknown account.
        fresh(&format!("(0, 'cash', -5, 'CNY', NULL), (1, '{a}', 5, 'CNY', NULL)")),
        fresh("(0, 'cash', -5, 'CNY', 0), (1, 'cash', 5, 'CNY', NULL)"),
        fresh("(0, 'cash', -5, 'CNY', NULL), (1, '000000000000000000', 5, 'CNY', 5)"),
        // Below the limit.
        fresh(&format!("(0, 'cash', 96, 'CNY', NULL), (1, '{a}', -96, 'CNY', -1)")),
        "UPDATE entry_rows SET amount_minor = 1".to_owned(),
        "DELETE FROM entry_rows".to_owned(),
        "TRUNCATE entry_rows".to_owned(),
        "DELETE FROM postings".to_owned(),
        format!("UPDATE accounts SET balance_minor = balance_minor + 1 WHERE account = '{a}'"),
        format!("UPDATE accounts SET balance_minor = -1 WHERE account = '{a}'"),
        format!("DELETE FROM accounts WHERE account = '{a}'"),
        "INSERT INTO accounts (account, customer, currency, limit_minor, balance_minor)
            SELECT '000000000000000000', customer, 'CNY', 0, 1 FROM customers LIMIT 1"
            .to_owned(),
    ];

    for sql in cases {
        let error = admin.batch_execute(&sql).await.expect_err(&sql);
        let state = error.code().map_or_default(SqlState::code);
        assert_eq!(&state[..2], "23", "{sql}: {error:?}");
    }

    invariants::audit(&world).await;
}

#[tokio::test]
async fn posts_on_open_day() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    let booked = async |key: &str| -> i32 {
        assert_eq!(world.transfer(key, &a, &b, 1).await.status, 201);
        let sql = "SELECT booking_day - day FROM postings, business_day WHERE split_part(idempotency_key, ' ', 2) = $1";
        admin.query_one(sql, &[&key]).await.unwrap().get(0)
    };
    assert_eq!(booked("today").await, 0);

    admin
        .batch_execute("UPDATE business_day SET day = day + 1")
        .await
        .unwrap();
    assert_eq!(booked("tomorrow").await, 0);

    admin
        .batch_execute("UPDATE business_day SET day = day + 400")
        .await
        .unwrap();
    assert_eq!(booked("far-ahead").await, 0);

    let days = "SELECT count(DISTINCT booking_day) FROM entries";
    assert_eq!(
        admin.query_one(days, &[]).await.unwrap().get::<_, i64>(0),
        3
    );

    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn cut_off_waits_for_in_flight_postings() {
    let world = World::durable().await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    admin
        .batch_execute("BEGIN; SELECT booking_day()")
        .await
        .unwrap();

    let other = world.units[0].postgres.admin().await;
    let closing = other.batch_execute("UPDATE business_day SET day = day + 1");
    let mut closing = std::pin::pin!(closing);
    let pending = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    let watcher = world.units[0].postgres.admin().await;
    tokio::select! {
        _ = &mut closing => panic!("the day was closed while something was being booked on it"),
        () = wait_for("the day waits", || async {
            watcher.query_opt(pending, &[]).await.unwrap().map(drop)
        }) => {}
    }
    admin.batch_execute("COMMIT").await.unwrap();
    closing.await.unwrap();
    assert_eq!(world.transfer(&fresh_key(), &a, &b, 1).await.status, 201);
}
