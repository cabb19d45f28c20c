//! Tests that money which has left the bank cannot leave it again after a restore.

use serde_json::json;

use super::{close_day_and_audit, column, execute, send};
use crate::discrepancies::{cash_discrepancy, voucher};
use crate::support::restore::Replaced;
use crate::support::{World, amount, fresh_key, invariants, tokens};

#[tokio::test]
async fn restore_lets_no_cash_be_paid_again() {
    let mut world = World::new(1).await;
    let account = world.account(0, 1_000, 0).await;
    let path = |suffix: &str| format!("/v1/accounts/{account}/{suffix}");
    let cash = json!({"amount": amount(700), "text": "cash"});
    let deposit = world
        .post(&path("deposits"), "deposit", cash.clone())
        .await
        .text("posting");
    let item = world
        .post(&path("suspense"), "item", cash.clone())
        .await
        .text("posting");
    let time = world.back_up(0).await;

    let payouts = [
        (path(&format!("postings/{deposit}/reversal")), json!({})),
        (path(&format!("suspense/{item}/release")), json!({})),
        (path("cash-withdrawals"), cash),
    ];
    for (route, body) in &payouts {
        assert_eq!(
            world.post(route, &fresh_key(), body.clone()).await.status,
            201
        );
    }
    world.restore(&[0], time, Replaced::Kept).await;

    let blocks = column(&world, "SELECT block::text FROM discrepancies").await;
    assert_eq!(blocks.len(), 1);
    let lift = path(&format!("blocks/{}/lift", blocks[0]));
    let refused = world.post(&lift, "lift", json!({"reason": "bank"})).await;
    assert_eq!(refused.brief(), (409, "operation.rejected"));

    for (route, body) in payouts {
        let refused = world.post(&route, &fresh_key(), body).await;
        assert_eq!(refused.status, 409, "{route}: {refused:?}");
    }
    assert_eq!(world.balance(&account).await, 1_000);
    invariants::audit(&world).await;
    close_day_and_audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn restore_suspends_the_units_that_funded_a_payout() {
    let mut world = World::new(2).await;
    let empty = world.account(0, 0, 0).await;
    let neighbour = world.account(0, 100, 0).await;
    let remote = world.account(1, 200, 0).await;
    let time = world.back_up(0).await;
    world.back_up(1).await;

    let withdraw = async |world: &World, account: &str, minor: i64| {
        let path = format!("/v1/accounts/{account}/cash-withdrawals");
        world
            .post_once(&path, &fresh_key(), json!({"amount": amount(minor)}))
            .await
    };
    let origins = [(&neighbour, 100), (&remote, 200)];
    for (origin, minor) in origins {
        send(&world, &fresh_key(), origin, &empty, minor).await;
    }
    assert_eq!(withdraw(&world, &empty, 300).await.status, 201);

    let shortfalls = "SELECT amount_minor::text FROM shortfalls";
    for _ in 0..2 {
        let reports = world.restore(&[0, 1], time, Replaced::Kept).await;
        assert_eq!((reports[0].unresolved, reports[1].unresolved), (2, 1));
        assert_eq!(column(&world, shortfalls).await, ["300"]);
        for (origin, minor) in origins {
            assert_eq!(
                withdraw(&world, origin, minor).await.code(),
                "restore.gap_open"
            );
        }
    }

    let back_office = tokens::scoped(
        "channel",
        "0000",
        "back-office",
        "payments:write gaps:write",
    );
    for (origin, minor) in origins {
        let path = format!("/v1/accounts/{origin}/transfers");
        let repeated = world
            .post_as(
                &back_office,
                &path,
                json!({"to": empty, "amount": amount(minor)}),
            )
            .await;
        world
            .await_state(origin, &repeated.text("posting"), "completed")
            .await;
    }
    assert!(column(&world, shortfalls).await.is_empty());

    world.dismiss_gap(&empty).await;
    assert_eq!(withdraw(&world, &empty, 1).await.code(), "account.blocked");
}

#[tokio::test]
async fn overdrafts_and_encumbered_funds_secure_no_payout() {
    let world = World::new(1).await;
    let account = world.account(0, 1_000, -5_000).await;
    cash_discrepancy(&world, &account, -1_000).await;
    let shortfalls = "SELECT amount_minor::text FROM shortfalls";
    assert!(column(&world, shortfalls).await.is_empty());

    let hold = json!({"amount": amount(50), "seconds": 3_600});
    let freeze =
        json!({"scope": "debits", "reason": "authority", "note": "order", "until": "2026-03-01"});
    for (route, claim, expected) in [("holds", hold, "50"), ("blocks", freeze, "1000")] {
        world
            .post(&format!("/v1/accounts/{account}/{route}"), route, claim)
            .await;
        assert_eq!(column(&world, shortfalls).await, [expected]);
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn restore_replays_cash_vouchers() {
    let mut world = World::new(1).await;
    let vouchers = "/v1/members/0001/vouchers";
    let receipt = world
        .post(vouchers, "receipt", voucher("100101", "660101", 5))
        .await;
    let time = world.back_up(0).await;

    let rent = voucher("660101", "100101", 70);
    let paid = world.post(vouchers, "rent", rent.clone()).await;
    let erroneous = world
        .post(vouchers, "erroneous", voucher("660101", "100102", 900))
        .await;
    let reversals = [receipt, erroneous]
        .map(|original| format!("{vouchers}/{}/reversal", original.text("posting")));
    for path in &reversals {
        assert_eq!(world.post(path, &fresh_key(), json!({})).await.status, 201);
    }

    let ledger = "SELECT concat_ws(' ', posting, state, gl, entries.amount_minor) FROM entries JOIN postings USING (posting) ORDER BY entry";
    let before = column(&world, ledger).await;
    world.restore(&[0], time, Replaced::Kept).await;

    assert_eq!(world.post(vouchers, "rent", rent).await.body, paid.body);
    for path in &reversals {
        assert_eq!(world.post(path, &fresh_key(), json!({})).await.status, 409);
    }
    assert_eq!(column(&world, ledger).await, before);
    close_day_and_audit(&world).await;
}

#[tokio::test]
async fn restore_withdraws_a_passed_verification() {
    let mut world = World::new(1).await;
    world.account(0, 0, 0).await;
    let verified_gap = "
        INSERT INTO restores (restore, restored_to, is_complete) VALUES ('earlier', now(), false);
        INSERT INTO discrepancies (discrepancy, restore, kind, verified_reversals) VALUES (gen_random_uuid(), 'earlier', 'gap', 0)";
    execute(&world, 0, verified_gap).await;
    let time = world.back_up(0).await;

    world.restore(&[0], time, Replaced::Kept).await;

    let dismiss =
        "SELECT resolve_discrepancy(discrepancy, 'dismiss', NULL, 'li') FROM discrepancies";
    assert_eq!(column(&world, dismiss).await, ["restore.gap_unverified"]);
}
