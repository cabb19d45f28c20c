//! Tests of interbank payments: settlement, returns and unknown outcomes.

use jiff::civil::Date;
use serde_json::json;
use uuid::Uuid;

use crate::end_of_day::{audit_input, await_closed, cut_off};
use crate::support::{World, amount, fresh_key, invariants, wait_for};

const OTHER: &str = "102651000015";

pub(crate) async fn pay(
    world: &World,
    key: &str,
    from: &str,
    to: &str,
    minor: i64,
) -> crate::support::ApiResponse {
    let body = json!({"bank": OTHER, "account": to, "name": "Er Lang", "amount": amount(minor), "text": "rent"});
    world
        .post(&format!("/v1/accounts/{from}/payments"), key, body)
        .await
}

#[tokio::test]
async fn payments_complete_exactly_once() {
    let mut world = World::with_clearing().await;
    let a = world.account(0, 10_000, 0).await;
    let b = world.account(0, 0, 0).await;
    let missing = world.gateway.missing_account_of("unit-1");
    let key = fresh_key();
    let sent = pay(&world, &key, &a, "6222-0", 1_000).await;
    assert_eq!(
        (sent.status, sent.text("kind"), sent.text("state")),
        (202, "payment_out".into(), "in_transit".into())
    );
    let mut postings = vec![(sent.text("posting"), "completed")];
    let cases = [
        ("6222-5", "reversed"),
        ("6222-6", "completed"),
        ("6222-7", "completed"),
        ("6222-8", "completed"),
        ("6222-9", "in_transit"),
        (&format!("back-{b}"), "completed"),
        (&format!("back-{missing}"), "completed"),
    ];
    for (to, state) in cases {
        let sent = pay(&world, &fresh_key(), &a, to, 100).await;
        assert_eq!(sent.status, 202, "{sent:?}");
        postings.push((sent.text("posting"), state));
    }
    // In-flight payments survive a crash.
    world.units[0].bank.kill();
    world.units[0].bank.start().await;
    for (posting, state) in &postings {
        world.await_state(&a, posting, state).await;
    }
    let rejected = world
        .get(&format!("/v1/accounts/{a}/postings/{}", postings[1].0))
        .await;
    assert_eq!(rejected.text("reason"), "AC04");
    wait_for("what was paid back is here", || async {
        (world.balance(&b).await == 100).then_some(())
    })
    .await;
    let retry = pay(&world, &key, &a, "6222-0", 1_000).await;
    assert!(retry.replayed && retry.body == sent.body);
    assert_eq!(
        pay(&world, &key, &a, "6222-1", 1_000).await.brief(),
        (422, "idempotency.key_reused")
    );

    // Debits of 1,000 and 6 × 100; one payment was returned.
    assert_eq!(world.balance(&a).await, 8_400);
    let audit = invariants::audit(&world).await;
    assert_eq!(
        (audit.clearing, audit.nostro),
        (100, 1_400),
        "in-flight amount and net settled amount"
    );
    assert_eq!(
        audit.count("payment_in", "completed"),
        1,
        "sent twice, credited once"
    );
    let entries = world.get(&format!("/v1/accounts/{b}/entries")).await;
    assert_eq!(entries.body["entries"][0]["kind"], "payment_in");

    // Reconcile with the clearing system's records.
    let admin = world.units[0].postgres.admin().await;
    let day: Date = admin
        .query_one("SELECT day FROM business_day", &[])
        .await
        .unwrap()
        .get(0);
    cut_off(&world, day).await;
    await_closed(&world, day).await;
    let input = audit_input::load(&admin).await;
    let report = dujiang_bank_auditor::audit(&input);
    assert!(report.is_clean(), "{:#?}", report.findings);
    assert_eq!(
        report.coverage.payments, 9,
        "eight that left, and one that came"
    );
}

/// A payer has been refunded, so the creditor must not be paid, even if the payment is still in the queue.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn returned_payment_is_not_sent_again() {
    let world = World::with_clearing().await;
    let admin = world.units[0].postgres.admin().await;
    let payer = world.account(0, 1_000, 0).await;
    let witness = world.account(0, 0, 0).await;
    let returned = pay(&world, &fresh_key(), &payer, "6222-5", 100).await;
    world
        .await_state(&payer, &returned.text("posting"), "reversed")
        .await;

    // If the counterparty received the payment, it would pay the money to the witness.
    let requeue = "UPDATE payments_out SET creditor_account = $1, next_attempt = now()";
    let creditor = format!("back-{witness}");
    assert_eq!(admin.execute(requeue, &[&creditor]).await.unwrap(), 1);
    wait_for("the payment has left the queue", || async {
        let sql = "SELECT FROM payments_out WHERE next_attempt IS NULL";
        admin.query_opt(sql, &[]).await.unwrap().map(drop)
    })
    .await;

    // The counterparty answers in order.
    let later = pay(&world, &fresh_key(), &payer, "6222-0", 100).await;
    world
        .await_state(&payer, &later.text("posting"), "completed")
        .await;
    assert_eq!(world.balance(&witness).await, 0);
}

/// Batches two payments with the same end-to-end ID, then an unserializable payment with a valid one.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn batched_payments_fail_independently() {
    let world = World::with_clearing().await;
    let admin = world.units[0].postgres.admin().await;
    let a = world.account(0, 1_000, 0).await;
    let unanswered = async || {
        let body = json!({"bank": OTHER, "account": "6222-9", "name": "Er Lang", "amount": amount(100),
            "end_to_end_id": "INV-1"});
        let sent = world
            .post(&format!("/v1/accounts/{a}/payments"), &fresh_key(), body)
            .await;
        assert_eq!(sent.status, 202, "{sent:?}");

        let posting: Uuid = sent.text("posting").parse().unwrap();
        wait_for("it was sent", || async {
            let sql = "SELECT FROM payments_out WHERE posting = $1 AND attempts > 0";
            admin.query_opt(sql, &[&posting]).await.unwrap().map(drop)
        })
        .await;
        posting
    };
    // Redirect to an account for which the simulator responds.
    let send_together = "
        UPDATE payments_out SET creditor_account = '6222-0', next_attempt = now() WHERE next_attempt IS NOT NULL";
    let both = [unanswered().await, unanswered().await];
    admin.batch_execute(send_together).await.unwrap();
    for posting in both {
        world
            .await_state(&a, &posting.to_string(), "completed")
            .await;
    }

    let nameless = unanswered().await;
    let other = unanswered().await;
    let forget = "UPDATE payments_out SET creditor = '' WHERE posting = $1";
    admin.execute(forget, &[&nameless]).await.unwrap();
    admin.batch_execute(send_together).await.unwrap();
    world.await_state(&a, &other.to_string(), "completed").await;
    wait_for("the error is logged", || async {
        world.units[0]
            .bank
            .log()
            .contains("a payment cannot be written")
            .then_some(())
    })
    .await;
    assert_eq!(
        invariants::audit(&world).await.clearing,
        100,
        "the nameless one stays where it is"
    );
}

#[tokio::test]
async fn rejects_payments_without_clearing() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    assert_eq!(
        pay(&world, &fresh_key(), &a, "6222", 10).await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(world.balance(&a).await, 100);
}
