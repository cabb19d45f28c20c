//! Tests that a batch never acts on a remembered account that another writer has changed.

use futures_util::future::join_all;
use serde_json::json;

use crate::support::{World, amount, fresh_key, invariants, wait_for};

const BLOCKED: &str = "SELECT pid::text FROM pg_stat_activity WHERE wait_event_type = 'Lock'";

/// Pays `minor` once optimistic batches have resumed and both accounts are in the cache, and after `change` has run.
async fn pay_after(world: &World, change: &str, minor: i64) -> (u16, String) {
    let payer = world.account(0, 100, 0).await;
    let payee = world.account(0, 0, 0).await;
    for _ in 0..10 {
        assert_eq!(
            world.transfer(&fresh_key(), &payer, &payee, 1).await.status,
            201
        );
    }

    let admin = world.units[0].postgres.admin().await;
    let change = change.replace("PAYER", &payer).replace("PAYEE", &payee);
    admin.batch_execute(&change).await.unwrap();

    let retries = retries(world).await;
    let response = world.transfer(&fresh_key(), &payer, &payee, minor).await;
    assert_eq!(self::retries(world).await, retries + 1, "{change}");
    (response.status, response.code().to_owned())
}

async fn retries(world: &World) -> u32 {
    let metrics = world.metrics().await;
    metrics
        .lines()
        .filter(|line| line.contains("transaction_retries_total") && !line.starts_with('#'))
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap())
        .sum()
}

#[tokio::test]
async fn change_by_another_writer_decides_the_next_payment() {
    let world = World::new(1).await;
    let post = |debit, credit| {
        format!(
            "SELECT post_pair(jsonb_populate_record(NULL::postings, jsonb_build_object('posting', gen_random_uuid(),
                'kind', 'correction', 'state', 'completed', 'account', 'PAYER', 'amount_minor', 50, 'currency', 'CNY', 'text', '')),
                '{debit}', '{credit}', '0001/0001/100101');"
        )
    };
    let hold = "INSERT INTO holds (hold, account, amount_minor, currency, text, idempotency_key, expires_at)
        VALUES (gen_random_uuid(), 'PAYER', 50, 'CNY', '', 'other', 'infinity')";
    let conditions = "INSERT INTO products_with_conditions VALUES ('personal-current')";

    for (change, minor, expected) in [
        (
            "SELECT block_debits('PAYER', 'fraud', NULL)",
            1,
            (409, "account.blocked"),
        ),
        (
            "UPDATE accounts SET state = 'closing' WHERE account = 'PAYEE'",
            1,
            (409, "account.blocked"),
        ),
        (hold, 60, (422, "account.insufficient_funds")),
        (
            &post("PAYER", "cash"),
            60,
            (422, "account.insufficient_funds"),
        ),
        // The remembered balance would reject this payment.
        (&post("cash", "PAYER"), 120, (201, "")),
        // The balance is the same again, but the entries in between have numbers of their own.
        (
            &(post("cash", "PAYER") + &post("PAYER", "cash")),
            1,
            (201, ""),
        ),
        (conditions, 1, (201, "")),
    ] {
        let (status, code) = pay_after(&world, change, minor).await;
        assert_eq!((status, code.as_str()), expected, "{change}");
    }

    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn payee_sees_the_payers_new_name() {
    let world = World::new(2).await;
    let payer = world.account(0, 100, 0).await;
    let payee = world.account(1, 0, 0).await;

    for name in ["Li Bing", "李冰"] {
        world
            .column(0, &format!("UPDATE customers SET name = '{name}'"))
            .await;
        let posting = world
            .transfer(&fresh_key(), &payer, &payee, 1)
            .await
            .text("posting");
        world.await_state(&payer, &posting, "completed").await;

        let sql = format!("SELECT payer_name FROM postings WHERE peer_posting = '{posting}'");
        assert_eq!(world.column(1, &sql).await, [name]);
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn rejection_that_commits_after_the_batch_has_read_keeps_its_key() {
    let world = World::new(1).await;
    let payer = world.account(0, 100, 0).await;
    let payee = world.account(0, 0, 0).await;
    assert_eq!(
        world.transfer("sample", &payer, &payee, 500).await.status,
        422
    );

    // Like another instance, this session records a rejection. Its lock stops the batch after the batch has read.
    let other = world.units[0].postgres.admin().await;
    let reject = "
        BEGIN; LOCK postings IN SHARE MODE;
        INSERT INTO dujiang_idempotency (key, request_hash, status, body)
        SELECT replace(key, 'sample', 'twice'), request_hash, status, body FROM dujiang_idempotency WHERE key LIKE '% sample'";
    other.batch_execute(reject).await.unwrap();
    let commit = async {
        wait_for("the batch waits", || async {
            world.column(0, BLOCKED).await.pop()
        })
        .await;
        other.batch_execute("COMMIT").await.unwrap();
    };

    let (response, ()) = tokio::join!(world.transfer("twice", &payer, &payee, 5), commit);
    assert_eq!(response.brief(), (422, "idempotency.key_reused"));
    assert_eq!(world.balance(&payee).await, 0);
}

#[tokio::test]
async fn batches_and_single_transactions_never_overdraw_together() {
    let world = World::beginning_on(1, "2026-01-05").await;
    let payer = world.account(0, 30, 0).await;
    let payee = world.account(0, 0, 0).await;
    let path = format!("/v1/accounts/{payer}/transfers");

    // A transfer with a value date runs in a transaction of its own.
    let client = async |client: usize| {
        let mut body = json!({"to": payee, "amount": amount(1)});
        if client.is_multiple_of(2) {
            body["value_day"] = json!("2026-01-05");
        }

        let mut booked = 0;
        for _ in 0..10 {
            let response = world.post(&path, &fresh_key(), body.clone()).await;
            booked += i64::from(response.status == 201);
            assert!(
                matches!(
                    response.brief(),
                    (201, _) | (422, "account.insufficient_funds")
                ),
                "{response:?}"
            );
        }
        booked
    };

    assert_eq!(join_all((0..4).map(client)).await.iter().sum::<i64>(), 30);
    assert_eq!(world.balance(&payee).await, 30);
    invariants::audit(&world).await;
}
