//! Tests of epoch fencing and connection pool recovery.

use std::time::Duration;

use serde_json::json;

use crate::support::{World, amount, fresh_key, invariants, tokens, wait_for};

#[tokio::test]
async fn rejects_wrong_epoch() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    let key = fresh_key();
    for epoch in [0, 2, 9_000] {
        world.gateway.set_epoch("unit-1", epoch);
        assert_eq!(
            world.transfer_once(&key, &a, &b, 10).await.brief(),
            (503, "unit.moved"),
            "{epoch}"
        );

        let read = world
            .gateway
            .call("GET", &format!("/v1/accounts/{a}"), None, None)
            .await;
        assert_eq!(read.brief(), (503, "unit.moved"), "{epoch}");
    }

    // A fenced request does not consume its idempotency key.
    world.gateway.set_epoch("unit-1", 1);

    let result = world.transfer_once(&key, &a, &b, 10).await;
    assert!(result.status == 201 && !result.replayed);

    // After the epoch increases, even replays are rejected under the old one.
    let admin = world.units[0].postgres.admin().await;
    admin
        .execute("UPDATE dujiang.fence SET epoch = 2", &[])
        .await
        .unwrap();
    assert_eq!(
        world.transfer_once(&key, &a, &b, 10).await.brief(),
        (503, "unit.moved")
    );

    world.gateway.set_epoch("unit-1", 2);
    assert!(world.transfer_once(&key, &a, &b, 10).await.replayed);

    invariants::audit(&world).await;
}

#[tokio::test]
async fn rejects_wrong_unit_or_slot() {
    let world = World::new(2).await;
    let a = world.account(0, 100, 0).await;
    let stranger = world.account(1, 0, 0).await;
    let site = &world.units[0];
    let http = dujiang_sdk::testing::gateway_client();
    let get = |unit: &'static str, account: String| {
        let url = format!("https://{}/v1/accounts/{account}", site.bank.address());
        let request = http
            .get(url)
            .bearer_auth(&*tokens::DEFAULT)
            .header("dujiang-unit", unit)
            .header("dujiang-epoch", 1);
        async {
            request
                .send()
                .await
                .unwrap()
                .json::<serde_json::Value>()
                .await
                .unwrap()
        }
    };

    assert_eq!(get("unit-1", a.clone()).await["account"], a);
    assert_eq!(get("unit-9", a.clone()).await["code"], "unit.moved");
    assert_eq!(get("Unit 1", a.clone()).await["code"], "request.invalid");
    assert_eq!(get("unit-1", stranger.clone()).await["code"], "unit.moved");

    // A slot mismatch reloads the units file.
    site.bank
        .write_units("0-16383", &world.gateway.mesh(), site.postgres.port());
    assert_eq!(
        get("unit-1", stranger.clone()).await["code"],
        "account.not_found"
    );
}

#[tokio::test]
async fn rejects_non_durable_session() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    let admin = world.units[0].postgres.admin().await;
    admin
        .batch_execute("ALTER ROLE app SET synchronous_commit = local")
        .await
        .unwrap();

    let ended = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'";
    admin.batch_execute(ended).await.unwrap();

    let body = json!({"amount": amount(1)});
    let path = format!("/v1/accounts/{a}/deposits");
    let rejected = world.post_once(&path, &fresh_key(), body.clone()).await;
    assert_eq!(rejected.brief(), (500, "internal"));

    admin
        .batch_execute("ALTER ROLE app RESET synchronous_commit")
        .await
        .unwrap();
    admin.batch_execute(ended).await.unwrap();
    assert_eq!(world.post(&path, &fresh_key(), body).await.status, 201);
}

#[tokio::test]
async fn pool_recovers_immediately() {
    let mut world = World::new(1).await;
    let a = world.account(0, 10_000, 0).await;
    let b = world.account(0, 0, 0).await;
    // Fill the pool.
    let many = || {
        futures_util::future::join_all(
            (0..20).map(|_| async { world.transfer(&fresh_key(), &a, &b, 1).await }),
        )
    };
    assert!(many().await.iter().all(|response| response.status == 201));

    // Terminated sessions are replaced transparently.
    let admin = world.units[0].postgres.admin().await;
    admin
        .batch_execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'",
        )
        .await
        .unwrap();
    let next = world.transfer_once(&fresh_key(), &a, &b, 1).await;
    assert_eq!(next.status, 201, "{next:?}");

    // Requests fail while admission is closed and succeed as soon as it reopens.
    world.units[0].postgres.admit(false).await;
    let rejected = world.transfer_once(&fresh_key(), &a, &b, 1).await;
    assert_eq!(rejected.brief(), (503, "unit.unavailable"), "{rejected:?}");
    world.units[0].postgres.admit(true).await;
    let next = world.transfer_once(&fresh_key(), &a, &b, 1).await;
    assert_eq!(next.status, 201, "{next:?}");

    // Database crash and restart.
    many().await;
    world.units[0].postgres.crash();
    let rejected = world.transfer_once(&fresh_key(), &a, &b, 1).await;
    assert_eq!(rejected.brief(), (503, "unit.unavailable"), "{rejected:?}");
    world.units[0].postgres.restart().await;
    let next = world.transfer_once(&fresh_key(), &a, &b, 1).await;
    assert_eq!(next.status, 201, "{next:?}");
    invariants::audit(&world).await;
}

#[tokio::test]
async fn follows_failover() {
    let mut world = World::durable().await;
    let a = world.account(0, 1000, 0).await;
    let b = world.account(0, 0, 0).await;
    let key = fresh_key();
    let first = world.transfer(&key, &a, &b, 10).await;

    // Point this instance at the standby, in place of the other data center's instance.
    let standby_port = world.units[0].postgres.standby_port();
    let gateway = world.gateway.mesh();
    world.units[0]
        .bank
        .write_units("0-16383", &gateway, standby_port);

    let rejected = wait_for("the standby is asked", || async {
        let response = world.transfer_once(&fresh_key(), &a, &b, 10).await;
        (response.status == 503).then_some(response)
    })
    .await;

    // The fence rejects requests on a standby.
    assert_eq!(rejected.code(), "unit.moved");

    world.units[0].postgres.fail_over(2).await;
    assert_eq!(
        world.transfer_once(&fresh_key(), &a, &b, 10).await.code(),
        "unit.moved",
        "the old epoch"
    );

    world.gateway.set_epoch("unit-1", 2);
    let retry = world.transfer(&key, &a, &b, 10).await;
    assert!(retry.replayed && retry.body == first.body, "{retry:?}");
    assert_eq!(world.transfer(&fresh_key(), &a, &b, 10).await.status, 201);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn times_out_on_frozen_database() {
    let world = World::new(1).await;
    let a = world.account(0, 1000, 0).await;
    let b = world.account(0, 0, 0).await;
    world.units[0].postgres.freeze();

    let key = fresh_key();
    let response = tokio::time::timeout(
        Duration::from_secs(40),
        world.transfer_once(&key, &a, &b, 1),
    )
    .await;
    world.units[0].postgres.thaw();

    let response = response.expect("the request times out");
    assert_eq!(response.status, 503, "COMMIT was not sent: {response:?}");

    let after = world.transfer(&key, &a, &b, 1).await;
    assert!(after.status == 201 && !after.replayed);
    assert_eq!(world.balance(&b).await, 1);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn retries_deadlocks_and_bounds_lock_waits() {
    let world = World::new(1).await;
    let a = world.account(0, 1000, 0).await;
    let b = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    let lock = "SELECT FROM accounts WHERE account = $1 FOR UPDATE";
    let (first, second) = if a < b { (&a, &b) } else { (&b, &a) };

    // Another session takes the locks in reverse order.
    admin
        .batch_execute("BEGIN; SET deadlock_timeout = '1h'")
        .await
        .unwrap();
    admin.query(lock, &[second]).await.unwrap();
    let key = fresh_key();
    let transfer = world.transfer_once(&key, &a, &b, 1);
    let cross = async {
        let sql = "SELECT FROM pg_locks WHERE NOT granted AND pid IN
            (SELECT pid FROM pg_stat_activity WHERE usename = 'app')";
        let watcher = world.units[0].postgres.admin().await;
        wait_for("the transfer waits", || async {
            (!watcher.query(sql, &[]).await.unwrap().is_empty()).then_some(())
        })
        .await;

        // The transfer detects the deadlock and is retried.
        admin.query(lock, &[first]).await.unwrap();
        admin.batch_execute("COMMIT").await.unwrap();
    };
    let (response, ()) = tokio::join!(transfer, cross);
    assert_eq!(response.status, 201, "{response:?}");

    admin.batch_execute("BEGIN").await.unwrap();
    admin.query(lock, &[&a]).await.unwrap();
    let response = world.transfer_once(&fresh_key(), &a, &b, 1).await;
    assert_eq!(response.brief(), (503, "unit.overloaded"));
    admin.batch_execute("COMMIT").await.unwrap();
    assert_eq!(world.balance(&b).await, 1);
    invariants::audit(&world).await;
}
