//! Tests that no commit is acknowledged before the sync set has it.

use serde_json::json;

use crate::support::{ApiResponse, World, amount, fresh_key, invariants, wait_for};

/// Backends of the bank that wait for the sync set.
const WAITING: &str =
    "SELECT pid FROM pg_stat_activity WHERE usename = 'app' AND wait_event = 'SyncRep'";

/// Interrupts the synchronous replication wait and returns the client's response.
async fn interrupt_commit(
    world: &World,
    key: &str,
    from: &str,
    to: &str,
    how: &str,
) -> ApiResponse {
    let admin = world.units[0].postgres.admin().await;
    let cut = async {
        let pid: i32 = wait_for("the commit waits", || async {
            admin
                .query_opt(&format!("{WAITING} LIMIT 1"), &[])
                .await
                .unwrap()
                .map(|row| row.get(0))
        })
        .await;
        admin
            .query(&format!("SELECT {how}($1)"), &[&pid])
            .await
            .unwrap();
    };

    let (response, ()) = tokio::join!(world.transfer_once(key, from, to, 10), cut);
    response
}

/// Checks that a retry does not report a commit before the commit is durable. Interrupting the wait for the standby
/// leaves a commit that exists only on the primary.
async fn check_local_commit_unacknowledged(how: &str) {
    let mut world = World::durable().await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    let key = fresh_key();
    world.units[0].postgres.stop_standby();
    let first = interrupt_commit(&world, &key, &a, &b, how).await;
    assert_eq!(first.brief(), (504, "outcome.unknown"), "{how}: {first:?}");

    // The commit is visible only on the primary.
    let admin = world.units[0].postgres.admin().await;
    let recorded = "SELECT FROM postings WHERE split_part(idempotency_key, ' ', 2) = $1";
    assert_eq!(admin.query(recorded, &[&key]).await.unwrap().len(), 1);

    // Neither a result nor a rejection is reported while it could rest on that commit.
    let payee = format!("/v1/accounts/{b}");
    let missing = format!("{payee}/postings/{}", uuid::Uuid::nil());
    let caller = world.gateway.caller();
    let (balance, rejection) = tokio::join!(
        caller.call("GET", &payee, None, None),
        caller.call("GET", &missing, None, None)
    );
    assert!(!balance.is_outcome(), "{balance:?}");
    assert!(!rejection.is_outcome(), "{rejection:?}");

    // The retry also waits for the standby.
    let path = format!("/v1/accounts/{a}/transfers");
    let body = json!({"to": b, "amount": amount(10)}).to_string();
    let retry = async { caller.call("POST", &path, Some(&key), Some(body)).await };
    let mut retry = std::pin::pin!(retry);
    tokio::select! {
        response = &mut retry => panic!("acknowledged while no standby holds it: {response:?}"),
        () = wait_for("the repetition waits", || async {
            admin.query_opt(&format!("{WAITING} LIMIT 1"), &[]).await.unwrap().map(drop)
        }) => {}
    }
    world.units[0].postgres.start_standby().await;
    // If the retry timed out, the next one returns the outcome.
    let response = retry.await;
    let response = if response.status == 504 {
        world.transfer(&key, &a, &b, 10).await
    } else {
        response
    };
    assert_eq!(
        (response.status, response.replayed),
        (201, true),
        "{response:?}"
    );
    let standby = world.units[0].postgres.standby_admin().await;
    assert_eq!(
        standby.query(recorded, &[&key]).await.unwrap().len(),
        1,
        "acknowledged, so it is there"
    );
    assert_eq!(world.balance(&b).await, 10);
    invariants::audit(&world).await;
}

#[tokio::test]
async fn cancelled_commit_is_unacknowledged() {
    check_local_commit_unacknowledged("pg_cancel_backend").await;
}

#[tokio::test]
async fn overridden_sync_set_blocks_acks() {
    let mut world = World::durable().await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    world.units[0].postgres.stop_standby();

    let key = fresh_key();
    let (released, ()) = tokio::join!(world.transfer_once(&key, &a, &b, 10), async {
        wait_for("the commit waits", || async {
            admin.query(WAITING, &[]).await.unwrap().pop()
        })
        .await;
        admin
            .batch_execute("ALTER SYSTEM SET synchronous_standby_names = ''")
            .await
            .unwrap();
        admin
            .batch_execute("SELECT pg_reload_conf()")
            .await
            .unwrap();
    });

    // The commit that was waiting may have been the bank's background work; the transfer is then rejected.
    assert!([503, 504].contains(&released.status), "{released:?}");

    for key in [key, fresh_key()] {
        assert_eq!(
            world.transfer_once(&key, &a, &b, 10).await.brief(),
            (503, "unit.unavailable")
        );
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn terminated_commit_is_unacknowledged() {
    check_local_commit_unacknowledged("pg_terminate_backend").await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn missing_standby_blocks_acks() {
    let mut world = World::durable().await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    world.units[0].postgres.stop_standby();

    let key = fresh_key();
    let response = world.transfer_once(&key, &a, &b, 10).await;
    assert_eq!(response.brief(), (504, "outcome.unknown"), "{response:?}");

    // The first request is still in flight, so the outcome is unknown.
    let response = world.transfer_once(&key, &a, &b, 10).await;
    assert!(!response.is_outcome(), "{response:?}");

    // Rejections are final outcomes, so they must be durable too.
    let rejection = fresh_key();
    let response = world.transfer_once(&rejection, &b, &a, 99_999).await;
    assert!(!response.is_outcome(), "{response:?}");

    world.units[0].postgres.start_standby().await;
    assert_eq!(world.transfer(&key, &a, &b, 10).await.status, 201);
    assert_eq!(
        world.transfer(&rejection, &b, &a, 99_999).await.brief(),
        (422, "account.insufficient_funds")
    );
    assert_eq!(world.balance(&b).await, 10);

    invariants::audit(&world).await;
}

#[tokio::test]
async fn acknowledged_commits_survive_failover() {
    let mut world = World::durable().await;
    let a = world.account(0, 1000, 0).await;
    let b = world.account(0, 0, 0).await;
    let mut acknowledged = Vec::new();
    for _ in 0..20 {
        let key = fresh_key();
        if world.transfer_once(&key, &a, &b, 1).await.status == 201 {
            acknowledged.push(key);
        }
    }

    world.units[0].postgres.fail_over(2).await;
    let admin = world.units[0].postgres.standby_admin().await;
    for key in acknowledged {
        let sql = "SELECT FROM postings WHERE split_part(idempotency_key, ' ', 2) = $1";
        assert_eq!(admin.query(sql, &[&key]).await.unwrap().len(), 1);
    }
}
