//! Tests of the chains of linked payments. The oracle is a scan of all postings, which follows no link.

use dujiang_bank::ConvertPostings;
use jiff::civil::date;

use crate::end_of_day::{await_closed, cut_off};
use crate::support::{World, become_maintenance, invariants};

/// Selects the readers of an account's entries that disagree with the scan, at positions all over each chain.
const DISAGREEMENTS: &str = "
    WITH scanned AS MATERIALIZED (
        SELECT entries.*, created_at FROM entries JOIN postings USING (posting) WHERE balance_after IS NOT NULL
    ), positions AS (
        SELECT account AS name, booking_day AS day, entry + shift AS number, created_at AS time, size
        FROM scanned, (VALUES (0, 1), (1, 70)) AS page (shift, size)
        WHERE hashint8extended(entry, 7) % 50 = 0 OR entry IN (SELECT payment FROM chain_starts)
    )
    SELECT concat_ws(' ', reader, name, number, size) FROM positions, LATERAL (VALUES
        ('next', ARRAY(SELECT entry FROM next_entries(name, day, number, day + 1, size)),
            ARRAY(SELECT entry FROM scanned WHERE account = name AND (booking_day, entry) > (day, number) AND booking_day <= day + 1
                ORDER BY booking_day, entry LIMIT size)),
        ('day', ARRAY(SELECT entry FROM next_entries(name, day, 0, day, NULL, number)),
            ARRAY(SELECT entry FROM scanned WHERE account = name AND booking_day = day AND entry <= number ORDER BY entry)),
        ('since', ARRAY(SELECT entry FROM entries_since(name, day) ORDER BY entry),
            ARRAY(SELECT entry FROM scanned WHERE account = name AND booking_day >= day ORDER BY entry)),
        ('below', ARRAY(SELECT entry FROM latest_stored_entries(name, day, number, size)),
            ARRAY(SELECT entry FROM scanned WHERE account = name AND booking_day <= day AND entry < number ORDER BY entry DESC LIMIT size)),
        ('before', ARRAY(SELECT entry FROM latest_stored_entries(name, day - 1, 1000000, size)),
            ARRAY(SELECT entry FROM scanned WHERE account = name AND booking_day < day ORDER BY entry DESC LIMIT size)),
        ('at', ARRAY(SELECT max(entry) FROM latest_linked_entries(name, 'infinity', 1000000, time, 1)),
            ARRAY(SELECT max(entry) FROM scanned WHERE account = name AND created_at <= time))
    ) AS answers (reader, actual, expected)
    WHERE actual IS DISTINCT FROM expected";
const LEDGER: &str = "SELECT entries::text FROM entries ORDER BY entry";
const UNLINKED: &str = "SELECT entry::text FROM unlinked_entries";
const NONE: [&str; 0] = [];

/// Three accounts of one unit, after `set_up` has changed the ledger's format.
async fn world_with(set_up: &str) -> (World, [String; 3]) {
    let world = World::beginning_on(1, "2026-01-05").await;
    world.account(0, 0, 0).await;
    world.column(0, set_up).await;

    let mut accounts = Vec::new();
    for _ in 0..3 {
        accounts.push(world.account(0, 1_000, 0).await);
    }
    (world, accounts.try_into().unwrap())
}

/// Each account pays and is paid 60 times.
async fn pay(world: &World, accounts: &[String; 3]) {
    for (index, payer) in accounts.iter().enumerate() {
        let payee = |turn: usize| (accounts[(index + 1 + turn % 2) % 3].as_str(), 1);
        let payments: Vec<_> = (0..60).map(payee).collect();
        world.transfer_all(payer, &payments).await;
    }
}

async fn close(world: &World, day: i8) {
    cut_off(world, date(2026, 1, day)).await;
    await_closed(world, date(2026, 1, day)).await;
}

#[tokio::test]
async fn readers_agree_with_a_scan_also_after_deletions() {
    let (world, accounts) = world_with("SELECT 'a new ledger'").await;
    for day in [5, 6] {
        pay(&world, &accounts).await;
        close(&world, day).await;
    }
    pay(&world, &accounts).await;

    assert_eq!(world.column(0, UNLINKED).await, NONE);
    assert_eq!(world.column(0, DISAGREEMENTS).await, NONE);
    invariants::audit(&world).await;

    // The archive deletes in another order than a chain's. The last condition removes the newest payments.
    let admin = world.units[0].postgres.admin().await;
    for doomed in [
        "hashint8(first_entry) % 3 = 0",
        "booking_day = '2026-01-05' AND hashint8(first_entry) % 7 <> 0",
        "first_entry IN (SELECT last_payment FROM accounts)",
    ] {
        let delete = format!(
            "SET bank.is_archiving = on; DELETE FROM postings WHERE account_link IS NOT NULL AND {doomed}"
        );
        admin.batch_execute(&delete).await.unwrap();
        assert_eq!(world.column(0, DISAGREEMENTS).await, NONE, "{doomed}");
    }

    pay(&world, &accounts).await;
    assert_eq!(world.column(0, DISAGREEMENTS).await, NONE);

    let dangling = "SELECT payment::text FROM chain_anchors WHERE payment NOT IN (SELECT first_entry FROM postings)";
    assert_eq!(world.column(0, dangling).await, NONE);
}

#[tokio::test]
async fn ledger_of_version_0_2_is_linked_while_customers_pay() {
    let (world, accounts) =
        world_with("UPDATE ledger_format SET linked_after = NULL, converted_through = 900").await;
    pay(&world, &accounts).await;
    close(&world, 5).await;
    pay(&world, &accounts).await;

    let linked = "SELECT posting::text FROM postings WHERE account_link IS NOT NULL";
    assert_eq!(world.column(0, linked).await, NONE);
    let before = world.column(0, LEDGER).await;
    let statement = format!(
        "/v1/accounts/{}/statement?from=2026-01-05&to=2026-01-05",
        accounts[0]
    );
    let seen = world.get(&statement).await;
    assert_eq!(seen.status, 200, "{seen:?}");

    // A half-converted ledger is a normal ledger.
    let bank = &world.units[0].bank;
    let unit = bank.unit().await;
    for _ in 0..3 {
        let batch = ConvertPostings { batch_size: 37 };
        assert!(!unit.write(&batch).await.unwrap().is_last);
        world.transfer_all(&accounts[0], &[(&accounts[1], 1)]).await;
        invariants::audit(&world).await;
    }

    let (audits, ()) = tokio::join!(bank.convert(&[], 0), pay(&world, &accounts));
    assert_eq!(audits.matches("unit-1: 0 findings").count(), 2, "{audits}");
    assert_eq!(world.column(0, UNLINKED).await, NONE);
    assert_eq!(world.column(0, LEDGER).await[..before.len()], before);
    assert_eq!(world.get(&statement).await.body, seen.body);
    assert_eq!(world.column(0, DISAGREEMENTS).await, NONE);
    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn conversion_refuses_the_schema_of_an_earlier_release() {
    let (world, _) = world_with("ALTER FUNCTION link_payments RENAME TO absent").await;

    let unit = world.units[0].bank.unit().await;
    let failure = unit.write(&ConvertPostings { batch_size: 1 }).await;
    assert!(format!("{failure:?}").contains("db migrate"), "{failure:?}");
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn both_units_of_a_split_can_read_every_entry_that_they_keep() {
    for is_new in [false, true] {
        let (world, accounts) = world_with("SELECT 'a new ledger'").await;
        pay(&world, &accounts).await;

        let admin = world.units[0].postgres.admin().await;
        let slot = &accounts[0][..5];
        become_maintenance(&admin).await;
        let prepare = format!(
            "SELECT prepare_split(kept, '{{[0,16384)}}' - kept, {is_new}) FROM CAST('{{[{slot},{slot}]}}' AS int4multirange) AS kept"
        );
        admin.batch_execute(&prepare).await.unwrap();
        while admin
            .query_one("SELECT clean_up_split()", &[])
            .await
            .unwrap()
            .get(0)
        {}

        let kept = "SELECT account FROM accounts";
        assert_eq!(world.column(0, kept).await, [accounts[0].as_str()]);
        let transfers = "SELECT count(*)::text FROM postings WHERE kind = 'transfer'";
        assert_eq!(
            world.column(0, transfers).await,
            [if is_new { "120" } else { "180" }]
        );
        assert_eq!(world.column(0, DISAGREEMENTS).await, NONE);
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn batch_of_a_splits_cleanup_does_not_read_all_accounts() {
    const MANY_ACCOUNTS: &str = "
        SET session_replication_role = replica;
        INSERT INTO customers (customer, name) SELECT 'c' || n, 'Sample' FROM generate_series(1, 100000) AS n;
        INSERT INTO accounts (account, customer, currency, limit_minor)
        SELECT lpad(customer_slot('c' || n)::text, 5, '0') || lpad(n::text, 13, '0'), 'c' || n, 'CNY', 0
        FROM generate_series(1, 100000) AS n;
        RESET session_replication_role;
        ANALYZE customers, accounts";
    const ROWS: &str = "
        SELECT pg_stat_get_xact_tuples_deleted('accounts'::regclass), sum(pg_stat_get_xact_tuples_returned(oid))::bigint
        FROM pg_class
        WHERE oid = 'accounts'::regclass OR oid IN (SELECT indexrelid FROM pg_index WHERE indrelid = 'accounts'::regclass)";

    let (world, _) = world_with("SELECT 'a new ledger'").await;
    let admin = world.units[0].postgres.admin().await;
    admin.batch_execute(MANY_ACCOUNTS).await.unwrap();

    // A session's counters include its recent transactions, so the cleanup gets a session of its own.
    let session = world.units[0].postgres.admin().await;
    become_maintenance(&session).await;
    let batch = "BEGIN; SELECT prepare_split('{[0,8192)}', '{[8192,16384)}', false); SELECT clean_up_split()";
    session.batch_execute(batch).await.unwrap();

    let rows = session.query_one(ROWS, &[]).await.unwrap();
    let (deleted, read): (i64, i64) = (rows.get(0), rows.get(1));
    assert!(
        deleted >= 2_000 && read < 10 * deleted,
        "{read} rows were read to delete {deleted}"
    );
}
