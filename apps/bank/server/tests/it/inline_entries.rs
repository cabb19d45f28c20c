//! Tests of the entries that a payment keeps in its posting's row, and of the conversion of an older ledger.

use dujiang_bank::{AUDIT_ENTRIES_QUERY, ConvertPostings};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio_postgres::Client;

use crate::messages::open_day;
use crate::support::{World, amount, fresh_key, invariants, wait_for};

const INLINE: &str = "SELECT count(account_balance) FROM postings";
/// Counts the plain payments that have entry rows.
const UNCONVERTED: &str = "
    SELECT count(*) FROM postings WHERE account_balance IS NULL AND kind <> 'reversal' AND last_entry = first_entry + 1";

const POSTINGS: &str = "SELECT detailed_postings::text FROM detailed_postings ORDER BY first_entry";

async fn number(admin: &Client, sql: &str) -> i64 {
    admin.query_one(sql, &[]).await.unwrap().get(0)
}

async fn lines(admin: &Client, sql: &str) -> Vec<String> {
    let rows = admin.query(sql, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// Two units, of which the first writes entry rows like version 0.1. Returns that unit's superuser, two of its
/// accounts, and an account of the second unit.
async fn unconverted_world() -> (World, Client, [String; 3]) {
    let world = World::new(2).await;
    let payer = world.account(0, 0, 0).await;
    let payee = world.account(0, 0, 0).await;
    let remote = world.account(1, 1_000, 0).await;
    let admin = world.units[0].postgres.admin().await;
    admin
        .batch_execute("UPDATE ledger_format SET is_inline = false, linked_after = NULL")
        .await
        .unwrap();

    (world, admin, [payer, payee, remote])
}

/// Books five kinds of plain payments and one reversal in the first unit.
async fn pay(world: &World, [payer, payee, remote]: &[String; 3]) {
    for (action, minor) in [("deposits", 100), ("cash-withdrawals", 7)] {
        let path = format!("/v1/accounts/{payer}/{action}");
        let response = world
            .post(&path, &fresh_key(), json!({"amount": amount(minor)}))
            .await;
        assert_eq!(response.status, 201, "{response:?}");
    }

    let posting = world
        .transfer(&fresh_key(), payer, payee, 11)
        .await
        .text("posting");
    let path = format!("/v1/accounts/{payer}/postings/{posting}/reversal");
    assert_eq!(world.post(&path, &fresh_key(), json!({})).await.status, 201);

    for (from, to) in [(payer, remote), (remote, payee)] {
        let posting = world
            .transfer(&fresh_key(), from, to, 13)
            .await
            .text("posting");
        world.await_state(from, &posting, "completed").await;
    }
}

#[tokio::test]
async fn conversion_resumes_and_keeps_every_entry_while_customers_pay() {
    let (world, admin, accounts) = unconverted_world().await;
    pay(&world, &accounts).await;
    assert_eq!(number(&admin, INLINE).await, 0);
    let before = lines(
        &admin,
        "SELECT entry_rows::text FROM entry_rows ORDER BY entry",
    )
    .await;

    let postings = lines(&admin, POSTINGS).await;

    // An interrupted run has converted the first batch.
    let bank = &world.units[0].bank;
    let unit = bank.unit().await;
    let first = unit
        .write(&ConvertPostings { batch_size: 2 })
        .await
        .unwrap();
    assert_eq!((first.converted, first.is_last), (2, false));

    let (audits, ()) = tokio::join!(bank.convert(&[], 0), pay(&world, &accounts));
    assert_eq!(audits.matches("unit-1: 0 findings").count(), 2, "{audits}");

    let after = lines(&admin, "SELECT entries::text FROM entries ORDER BY entry").await;
    assert_eq!(after[..before.len()], before);
    assert_eq!(lines(&admin, POSTINGS).await[..postings.len()], postings);
    assert_eq!(number(&admin, UNCONVERTED).await, 0);

    // The server's inline entries say what its entry rows have said.
    let sql = "SELECT (account, amount_minor, currency, value_day, gl, default_gl)::text FROM entries ORDER BY entry";
    let contents = lines(&admin, sql).await;
    assert_eq!(contents[..before.len()], contents[before.len()..]);

    // A restore of the other unit learns the payer, from a credit's columns and from a debit's message.
    let exported = "
        SELECT concat_ws(' ', kind, body ->> 'account', body #>> '{details,debtor}', length(body ->> 'idempotency_key') > 36)
        FROM export_transfers('-infinity', '{[8192,16384)}', '{[0,8192)}') ORDER BY 1";
    let credit = format!("transfer_in {} Li Bing", accounts[2]);
    let debit = format!("transfer_out {} t", accounts[2]);
    assert_eq!(
        lines(&admin, exported).await,
        [credit.as_str(), &credit, &debit, &debit]
    );
    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn conversion_does_not_hide_a_damaged_entry() {
    let (world, admin, accounts) = unconverted_world().await;
    pay(&world, &accounts).await;
    let damage = "
        SET session_replication_role = replica;
        UPDATE entry_rows SET amount_minor = 8 WHERE account = 'cash' AND amount_minor = 7";
    admin.batch_execute(damage).await.unwrap();

    let bank = &world.units[0].bank;
    let error = bank.convert(&[], 1).await;
    assert!(error.contains("the first audit failed"), "{error}");

    let error = bank.convert(&["--skip-audit"], 1).await;
    assert!(error.contains("does not match its posting"), "{error}");

    bank.set("is_version_final", false.into());
    let error = bank.convert(&["--skip-audit"], 1).await;
    assert!(error.contains("platform finalize"), "{error}");
    assert_eq!(number(&admin, INLINE).await, 0);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn indexed_reads_match_a_scan_of_both_formats() {
    let (world, admin, accounts) = unconverted_world().await;
    pay(&world, &accounts).await;
    admin
        .batch_execute("SET jit = off; UPDATE ledger_format SET is_inline = true, linked_after = 0")
        .await
        .unwrap();
    pay(&world, &accounts).await;

    let differences = "
        SELECT count(*) FROM generate_series(0, 40) AS low, generate_series(low - 1, low + 4) AS high
        WHERE ARRAY(SELECT leg::text FROM entries_between(low, high) AS leg)
                <> ARRAY(SELECT entries::text FROM entries WHERE entry BETWEEN low AND high ORDER BY entry)
            OR entry_after(low) IS DISTINCT FROM (SELECT min(entry) FROM entries WHERE entry > low)
            OR newest_entry() <> (SELECT max(entry) FROM entries)";
    assert_eq!(number(&admin, differences).await, 0);

    // A page of three entries can begin or end within a posting.
    let day = open_day(&world).await;
    let all = admin
        .query("SELECT entry FROM entries ORDER BY entry", &[])
        .await
        .unwrap();
    let all: Vec<i64> = all.iter().map(|row| row.get(0)).collect();
    for (index, after) in all.iter().enumerate() {
        let page = admin
            .query(AUDIT_ENTRIES_QUERY, &[&day, after, &3_i64])
            .await
            .unwrap();
        let page: Vec<i64> = page.iter().map(|row| row.get("entry")).collect();
        assert_eq!(page, all[index + 1..all.len().min(index + 4)]);
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn new_unit_of_a_split_keeps_the_inline_credits_of_its_payees() {
    let world = World::new(1).await;
    let payer = world.account(0, 100, 0).await;
    let payee = world.account(0, 0, 0).await;
    assert_eq!(
        world
            .transfer(&fresh_key(), &payer, &payee, 30)
            .await
            .status,
        201
    );

    let admin = world.units[0].postgres.admin().await;
    let slot = &payee[..5];
    let prepare = format!(
        "BEGIN; SET LOCAL session_replication_role = replica;
        SELECT prepare_split(kept, '{{[0,16384)}}' - kept, true) FROM CAST('{{[{slot},{slot}]}}' AS int4multirange) AS kept"
    );
    admin.batch_execute(&prepare).await.unwrap();
    while number(&admin, "SELECT clean_up_split()::int::bigint").await == 1 {}

    let kept = lines(
        &admin,
        "SELECT account || ' ' || amount_minor FROM entries ORDER BY entry",
    )
    .await;
    assert_eq!(kept, [format!("{payer} -30"), format!("{payee} 30")]);
}

/// SQL that inserts an inline transfer of 5 from an account with 100 to an empty account, with `changes` to its columns.
fn transfer_sql(payer: &str, payee: &str, changes: &Value) -> String {
    let row = json!({"kind": "transfer", "state": "completed", "account": payer, "to_account": payee, "amount_minor": 5,
        "currency": "CNY", "text": "", "first_entry": 1_000, "last_entry": 1_001, "account_balance": 95, "payee_balance": 5,
        "account_gl": "0001/0001/201101", "contra_gl": "0001/0001/201101"});
    format!(
        "INSERT INTO postings SELECT draft.* FROM business_day, jsonb_populate_record(NULL::postings,
            jsonb_build_object('posting', gen_random_uuid(), 'booking_day', day, 'value_day', day, 'created_at', now())
                || '{row}' || '{changes}') AS draft"
    )
}

/// Statements that break a rule of linked payments, each with a part of its error. `deposit` is the payer's last payment,
/// and `key` is a used idempotency key.
fn invalid_links(
    linked: impl Fn(Value) -> String,
    deposit: i64,
    key: &str,
) -> Vec<(String, &'static str)> {
    vec![
        (linked(json!({"payee_link": null})), "plain payment"),
        (linked(json!({"account_link": 0})), "does not match"),
        (linked(json!({"payee_link": deposit})), "does not match"),
        (linked(json!({"account_balance": 100})), "does not match"),
        (
            linked(json!({"amount_minor": 101, "account_balance": -1, "payee_balance": 101})),
            "balance_not_below_limit",
        ),
        (linked(json!({"idempotency_key": key})), "postings_by_key"),
        (
            linked(json!({"booking_day": "2026-01-04", "value_day": "2026-01-04"})),
            "does not match",
        ),
        (
            format!(
                "UPDATE ledger_format SET linked_after = NULL; {}",
                linked(json!({}))
            ),
            "converted ledger",
        ),
        (
            "UPDATE postings SET account_link = 5".to_owned(),
            "is rejected",
        ),
    ]
}

#[tokio::test]
async fn schema_guards_inline_entries() {
    let world = World::new(1).await;
    let payer = world.account(0, 100, 0).await;
    let payee = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    let transfer = |changes| transfer_sql(&payer, &payee, &changes);
    let valid = transfer(json!({}));
    let deposit = number(&admin, "SELECT first_entry FROM postings").await;
    let key = lines(&admin, "SELECT idempotency_key FROM postings")
        .await
        .remove(0);
    let linked = |mut changes: Value| {
        let columns = changes.as_object_mut().unwrap();
        columns.entry("account_link").or_insert(deposit.into());
        columns.entry("payee_link").or_insert(0.into());
        transfer(changes)
    };

    let close_day = "INSERT INTO closed_days (day, last_entry) SELECT day, 0 FROM business_day";
    let fence = format!(
        "INSERT INTO imports (import_id, state) VALUES ('wave', 'held');
        UPDATE accounts SET import_id = 'wave' WHERE account = '{payee}'"
    );
    let more_entries = "
        INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, value_day)
        SELECT unnest(ARRAY[first_entry, last_entry]), posting, booking_day, 'cash', unnest('{5,-5}'::int[]), 'CNY', value_day FROM postings";
    let cases = [
        (transfer(json!({"account_balance": 100})), "does not match"),
        (transfer(json!({"payee_balance": 6})), "does not match"),
        (transfer(json!({"currency": "USD"})), "does not match"),
        (transfer(json!({"to_account": "cash"})), "does not match"),
        (
            transfer(json!({"to_account": payer, "payee_balance": 105})),
            "does not match",
        ),
        (transfer(json!({"account_balance": null})), "plain payment"),
        (transfer(json!({"payee_balance": null})), "plain payment"),
        (transfer(json!({"to_account": null})), "plain payment"),
        (transfer(json!({"contra_gl": null})), "plain payment"),
        (transfer(json!({"kind": "withdrawal"})), "plain payment"),
        (
            transfer(json!({"kind": "fee", "payee_balance": null})),
            "plain payment",
        ),
        (transfer(json!({"last_entry": 1_002})), "plain payment"),
        (
            transfer(json!({"value_day": "2020-01-01"})),
            "plain payment",
        ),
        (
            transfer(json!({"amount_minor": 101, "account_balance": -1, "payee_balance": 101})),
            "balance_not_below_limit",
        ),
        (format!("{close_day}; {valid}"), "closed day"),
        (format!("{fence}; {valid}"), "being migrated"),
        (more_entries.to_owned(), "all of its entries"),
        (
            "UPDATE postings SET amount_minor = 1".to_owned(),
            "is rejected",
        ),
        (
            "UPDATE postings SET kind = 'withdrawal'".to_owned(),
            "is rejected",
        ),
        (
            "UPDATE postings SET account_balance = NULL".to_owned(),
            "is rejected",
        ),
        (
            "SELECT convert_postings(9); DELETE FROM entry_rows".to_owned(),
            "is rejected",
        ),
        (
            format!("SELECT advance_balances('{{1}}', '{{{payee}}}', '{{5}}', '{{CNY}}', '{{5}}')"),
            "only through entries",
        ),
    ];

    for (sql, expected) in invalid_links(linked, deposit, &key)
        .into_iter()
        .chain(cases)
    {
        let error = admin.batch_execute(&sql).await.expect_err(&sql);
        let message = error.as_db_error().unwrap().message();
        assert!(message.contains(expected), "{sql}: {message}");
    }

    admin
        .batch_execute(&format!("BEGIN; {valid}; ROLLBACK"))
        .await
        .unwrap();
    admin.batch_execute(&linked(json!({}))).await.unwrap();
    assert_eq!(world.balance(&payee).await, 5);
    invariants::audit(&world).await;
}

/// Sends `count` transfers from the first unit, two thirds of them to the second unit, and waits for their delivery.
async fn pay_in_bulk(world: &World, accounts: &[Vec<String>], count: usize) {
    let transfer = |index: usize| {
        let payers = &accounts[0];
        let payees = &accounts[usize::from(!index.is_multiple_of(3))];
        let place = index * 7_919;
        json!({"key": fresh_key(), "from": payers[place % payers.len()], "to": payees[(place + 401) % payees.len()], "amount": amount(1)})
    };

    let admin = world.units[0].postgres.admin().await;
    let path = format!("/v1/accounts/{}/bulk-transfers", accounts[0][0]);
    for start in (0..count).step_by(300) {
        let transfers: Vec<_> = (start..start + 300).map(transfer).collect();
        let response = world
            .post(&path, &fresh_key(), json!({"transfers": transfers}))
            .await;
        assert!(
            !response.body.to_string().contains("problem") && response.status == 200,
            "{response:?}"
        );

        wait_for("the transfers are delivered", || async {
            (number(&admin, "SELECT count(*) FROM outbox.pending").await == 0).then_some(())
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "full: seeds two units, and makes 12,000 transfers"]
async fn payment_stays_within_its_storage_budget() {
    const PAYMENTS: u16 = 12_000;
    const LEDGER_BYTES_MAX: i64 = 650;
    const SIZES: [(&str, &str); 3] = [
        (
            "ledger",
            "SELECT sum(pg_total_relation_size(relid))::bigint FROM pg_stat_user_tables WHERE schemaname = 'public'",
        ),
        ("outbox", "SELECT pg_total_relation_size('outbox.messages')"),
        (
            "WAL",
            "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint",
        ),
    ];

    let world = World::new(2).await;
    let accounts = join_all(world.units.iter().map(|unit| unit.bank.seed(2_000))).await;
    let admins = join_all(world.units.iter().map(|unit| unit.postgres.admin())).await;
    let sizes = async || {
        let mut totals = [0; 3];
        for admin in &admins {
            for (total, (_, sql)) in totals.iter_mut().zip(SIZES) {
                *total += number(admin, sql).await;
            }
        }
        totals
    };

    let before = sizes().await;
    pay_in_bulk(&world, &accounts, PAYMENTS.into()).await;
    let after = sizes().await;

    let per_payment = |index: usize| (after[index] - before[index]) / i64::from(PAYMENTS);
    for (index, (name, _)) in SIZES.iter().enumerate() {
        println!("{name}: {} bytes per payment", per_payment(index));
    }
    assert!(per_payment(0) <= LEDGER_BYTES_MAX);
}
