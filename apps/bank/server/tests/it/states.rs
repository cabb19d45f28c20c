//! Tests of account blocks, closure and dormancy.

use futures_util::future::join_all;
use jiff::civil::Date;
use serde_json::{Value, json};

use crate::end_of_day::{await_closed, cut_off};
use crate::support::gateway::Faults;
use crate::support::{ApiResponse, World, amount, fresh_key, invariants};

async fn block(world: &World, account: &str, body: Value) -> ApiResponse {
    world
        .post(
            &format!("/v1/accounts/{account}/blocks"),
            &fresh_key(),
            body,
        )
        .await
}

async fn lift(world: &World, account: &str, block: u64, reason: &str) -> ApiResponse {
    let path = format!("/v1/accounts/{account}/blocks/{block}/lift");
    world
        .post(&path, &fresh_key(), json!({"reason": reason}))
        .await
}

async fn step(world: &World, account: &str, body: Value) -> ApiResponse {
    world
        .post(&format!("/v1/accounts/{account}/state"), &fresh_key(), body)
        .await
}

async fn state(world: &World, account: &str) -> String {
    world
        .get(&format!("/v1/accounts/{account}/state"))
        .await
        .text("state")
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn block_rejects_only_affected_transfer() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let a = world.account(0, 1_000, 0).await;
    let b = world.account(0, 1_000, 0).await;
    let c = world.account(0, 0, 0).await;
    let placed = block(
        &world,
        &a,
        json!({"scope": "debits", "reason": "customer", "note": "card lost"}),
    )
    .await;
    assert_eq!(
        (placed.status, &placed.body["block"]),
        (201, &json!(1)),
        "{placed:?}"
    );

    // Within one batch, only the debit from the blocked account fails.
    let order = |key: &str, from: &str, to: &str| json!({"key": key, "from": from, "to": to, "amount": amount(10)});
    let keys = [fresh_key(), fresh_key(), fresh_key(), fresh_key()];
    let transfers = json!({"transfers": [
        order(&keys[0], &b, &c), order(&keys[1], &a, &c), order(&keys[2], &b, &a), order(&keys[3], &c, &b)]});
    let result = world
        .post(
            &format!("/v1/accounts/{b}/bulk-transfers"),
            &fresh_key(),
            transfers,
        )
        .await;
    let statuses: Vec<_> = result.body["outcomes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|outcome| outcome["status"].as_u64().unwrap())
        .collect();
    assert_eq!(statuses, [201, 409, 201, 201], "{result:?}");
    assert_eq!(
        result.body["outcomes"][1]["problem"]["code"],
        "account.blocked"
    );
    assert_eq!(
        (
            world.balance(&a).await,
            world.balance(&b).await,
            world.balance(&c).await
        ),
        (1_010, 990, 0)
    );

    // Only the originator can lift a block, and only once.
    assert_eq!(
        lift(&world, &a, 1, "bank").await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(
        lift(&world, &a, 2, "customer").await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(lift(&world, &a, 1, "customer").await.status, 201);
    assert_eq!(
        lift(&world, &a, 1, "customer").await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(world.transfer(&fresh_key(), &a, &c, 10).await.status, 201);
    let flags = admin
        .query_one("SELECT sum(blocks) FROM accounts", &[])
        .await
        .unwrap()
        .get::<_, i64>(0);
    assert_eq!(flags, 0, "block flags are cleared");
    for sql in [
        "DELETE FROM account_blocks",
        "UPDATE account_blocks SET lifted_at = NULL",
    ] {
        assert!(admin.batch_execute(sql).await.is_err(), "{sql}");
    }
    invariants::audit(&world).await;
}

#[tokio::test]
async fn freezes_apply_until_expiry() {
    let world = World::new(1).await;
    let a = world.account(0, 1_000, 0).await;
    let b = world.account(0, 0, 0).await;
    let today = world
        .get(&format!("/v1/accounts/{a}/business-day"))
        .await
        .text("open");
    let freeze = |minor: i64, until: &str| json!({"scope": "debits", "reason": "authority", "note": "court 12", "amount": amount(minor), "until": until});
    let endless = json!({"scope": "all", "reason": "authority", "note": "court 13"});
    assert_eq!(
        block(&world, &a, endless).await.brief(),
        (409, "operation.rejected"),
        "it has a last day"
    );

    let today: Date = today.parse().unwrap();
    let tomorrow = today.tomorrow().unwrap();

    // Two freezes are cumulative.
    assert_eq!(
        block(&world, &a, freeze(500, &today.to_string()))
            .await
            .status,
        201
    );
    assert_eq!(
        block(&world, &a, freeze(300, &tomorrow.to_string()))
            .await
            .status,
        201
    );
    assert_eq!(
        world.transfer(&fresh_key(), &a, &b, 201).await.brief(),
        (409, "account.blocked")
    );
    assert_eq!(world.transfer(&fresh_key(), &a, &b, 200).await.status, 201);

    let closing = step(&world, &a, json!({"step": "close", "to": b})).await;
    assert_eq!(closing.brief(), (409, "account.blocked"), "{closing:?}");

    // The first freeze expires at the cut-off.
    cut_off(&world, today).await;
    assert_eq!(
        world.transfer(&fresh_key(), &a, &b, 501).await.brief(),
        (409, "account.blocked")
    );
    assert_eq!(world.transfer(&fresh_key(), &a, &b, 500).await.status, 201);
    assert_eq!(
        (world.balance(&a).await, world.balance(&b).await),
        (300, 700)
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn closure_conserves_concurrent_credits() {
    let world = World::new(1).await;
    let a = world.account(0, 500, 0).await;
    let beneficiary = world.account(0, 0, 0).await;
    let payer = world.account(0, 10_000, 0).await;
    let held = world
        .post(
            &format!("/v1/accounts/{a}/holds"),
            &fresh_key(),
            json!({"amount": amount(5), "seconds": 3_600}),
        )
        .await;
    let close = json!({"step": "close", "to": beneficiary});
    assert_eq!(
        step(&world, &a, close.clone()).await.brief(),
        (409, "operation.rejected"),
        "a hold is open"
    );
    let release = format!("/v1/accounts/{a}/holds/{}/release", held.text("hold"));
    assert_eq!(
        world.post(&release, &fresh_key(), json!({})).await.status,
        201
    );
    let nowhere = step(&world, &a, json!({"step": "close"})).await;
    assert_eq!(
        nowhere.brief(),
        (409, "operation.rejected"),
        "the balance has to go somewhere"
    );

    let one = async |number: usize| {
        if number == 20 {
            let closed = step(&world, &a, close.clone()).await;
            assert_eq!(
                (closed.status, closed.text("state")),
                (201, "closed".into()),
                "{closed:?}"
            );
            return 0;
        }

        let paid = world.transfer(&fresh_key(), &payer, &a, 10).await;
        assert!(
            paid.status == 201 || paid.brief() == (409, "account.blocked"),
            "{paid:?}"
        );

        if paid.status == 201 { 10 } else { 0 }
    };
    let credited: i64 = join_all((0..60).map(one)).await.iter().sum();
    assert_eq!(
        (world.balance(&a).await, state(&world, &a).await),
        (0, "closed".into())
    );
    assert_eq!(
        world.balance(&beneficiary).await,
        500 + credited,
        "what came in before went on"
    );
    assert_eq!(world.balance(&payer).await, 10_000 - credited);
    assert_eq!(
        world.transfer(&fresh_key(), &payer, &a, 1).await.brief(),
        (409, "account.blocked")
    );
    assert_eq!(
        step(&world, &a, json!({"step": "revive"})).await.brief(),
        (409, "operation.rejected")
    );
    let admin = world.units[0].postgres.admin().await;
    let reopen = "UPDATE accounts SET state = 'active' WHERE state = 'closed'";
    let lose = "UPDATE accounts SET state = 'closed' WHERE balance_minor > 0";
    for sql in [reopen, lose] {
        assert!(admin.batch_execute(sql).await.is_err(), "{sql}");
    }
    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn closure_pays_interest_and_returns_use_suspense() {
    // Not a day of interest settlement.
    let world = World::beginning_on(2, "2025-12-18").await;
    let a = world.account(0, 100_000_000, 0).await;
    let b = world.account(0, 0, 0).await;
    let today: Date = world
        .get(&format!("/v1/accounts/{a}/business-day"))
        .await
        .text("open")
        .parse()
        .unwrap();
    cut_off(&world, today).await;
    await_closed(&world, today).await;
    // One day of 1,000,000 yuan at 0.05 % is 138.9 fen.
    let closed = step(&world, &a, json!({"step": "close", "to": b})).await;
    assert_eq!(closed.status, 201, "{closed:?}");
    let interest = closed.body["settled"]["interest"]["minor"]
        .as_i64()
        .unwrap();
    assert!([138, 139].contains(&interest), "{closed:?}");
    assert_eq!(world.balance(&b).await, 100_000_000 + interest);

    // A return to an account blocked for credits goes to suspense.
    let missing = world.gateway.missing_account_of("unit-2");
    world.gateway.set_faults(Faults {
        lose_message: 100,
        ..Faults::default()
    });
    let sent = world.transfer(&fresh_key(), &b, &missing, 700).await;
    let in_flight = step(&world, &b, json!({"step": "close"})).await;
    assert!(
        in_flight.status == 409 && in_flight.text("detail").contains("pending items"),
        "{in_flight:?}"
    );
    let blocked = block(
        &world,
        &b,
        json!({"scope": "credits", "reason": "bank", "note": "looked into"}),
    )
    .await;
    assert_eq!(
        (sent.status, blocked.status),
        (202, 201),
        "{sent:?} {blocked:?}"
    );
    world.gateway.set_faults(Faults::default());
    world
        .await_state(&b, &sent.text("posting"), "reversed")
        .await;
    let suspense = world.get(&format!("/v1/accounts/{b}/suspense")).await.body;
    assert_eq!(suspense[0]["amount"], amount(700), "{suspense}");
    assert_eq!(world.balance(&b).await, 100_000_000 + interest - 700);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn dormancy_blocks_debits_until_reactivation() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 100, 0).await;
    let fall = json!({"step": "fall_dormant"});
    assert_eq!(
        step(&world, &a, fall.clone()).await.brief(),
        (409, "operation.rejected"),
        "it was moved today"
    );

    let admin = world.units[0].postgres.admin().await;
    admin
        .execute(
            "UPDATE accounts SET state = 'dormant' WHERE account = $1",
            &[&a],
        )
        .await
        .unwrap();
    assert_eq!(
        world.transfer(&fresh_key(), &a, &b, 1).await.brief(),
        (409, "account.blocked")
    );
    assert_eq!(
        world.transfer(&fresh_key(), &b, &a, 1).await.status,
        201,
        "money may come in"
    );
    assert_eq!(
        step(&world, &a, json!({"step": "revive"}))
            .await
            .text("state"),
        "active"
    );
    assert_eq!(world.transfer(&fresh_key(), &a, &b, 1).await.status, 201);
}
