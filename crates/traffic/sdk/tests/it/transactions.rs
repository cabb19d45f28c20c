//! Tests of transaction atomicity, idempotency records and migrations.

use serde_json::json;

use crate::shop::Instance;
use dujiang_sdk::testing::Postgres;

#[tokio::test]
async fn rejection_rolls_back_and_is_replayed() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let shop = Instance::start(1, &postgres).await;
    for behavior in ["rejecting", "failing-then-rejecting"] {
        let (status, replayed, first) = shop.add("pen", behavior, behavior).await;
        assert_eq!(
            (status, replayed, first["code"].as_str()),
            (409, false, Some("operation.rejected"))
        );
        assert_eq!(shop.count("pen").await, 0, "{behavior}");

        let again = shop.add("pen", behavior, behavior).await;
        assert_eq!(again, (409, true, first));
    }

    assert_eq!(shop.add("pen", "ok", "w").await.0, 201);
    assert_eq!(shop.count("pen").await, 1);
}

#[tokio::test]
async fn aborted_transaction_is_not_a_success() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let shop = Instance::start(1, &postgres).await;
    for behavior in ["swallowing", "abandoning", "deferred", "panicking"] {
        let (status, _, body) = shop.add("pen", behavior, behavior).await;
        assert_eq!(
            (status, body["code"].as_str().unwrap()),
            (500, "internal"),
            "{behavior}"
        );
        assert_eq!(shop.count("pen").await, 0, "{behavior}");
    }

    // Nothing was stored under the key, so the retry executes again.
    assert!(!shop.add("pen", "swallowing", "swallowing").await.1);
    assert_eq!(shop.add("pen", "ok", "w").await.0, 201);
    assert_eq!(shop.count("pen").await, 1);
}

#[tokio::test]
async fn query_one_rejects_other_row_counts() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let shop = Instance::start(1, &postgres).await;
    let beginning = "SELECT number FROM generate_series(1, $1) AS number ORDER BY";
    let none = format!("no row: {beginning}");
    let two = format!("more than one row: {beginning}");
    for (rows, given) in [(0, json!(none)), (1, json!(1)), (2, json!(two))] {
        assert_eq!(
            shop.call("GET", &format!("/v1/rows/{rows}"), "-").await,
            (200, false, given)
        );
    }
}

#[tokio::test]
async fn creates_schema_once_and_never_changes_it() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let (first, second) =
        tokio::join!(Instance::start(1, &postgres), Instance::start(1, &postgres));
    for (key, shop) in [("a", &first), ("b", &second)] {
        assert_eq!(shop.add("pen", "ok", key).await.0, 201);
    }

    let newer = Instance::start(2, &postgres).await;
    assert_eq!(newer.add("pen", "ok", "c").await.0, 201);

    let sql = "SELECT component || ' ' || version FROM dujiang_migrations ORDER BY 1";
    let rows = postgres.admin().await.query(sql, &[]).await.unwrap();
    assert_eq!(
        rows.iter().map(|row| row.get(0)).collect::<Vec<String>>(),
        ["sdk 1", "sdk 2", "shop 1"]
    );
    assert_eq!(first.count("pen").await, 3);
}

#[tokio::test]
async fn rejects_edited_migration() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let original = Instance::start(1, &postgres).await;
    assert_eq!(original.add("pen", "ok", "1").await.0, 201);

    let edited = Instance::start(crate::shop::EDITED_RELEASE, &postgres).await;
    dujiang_sdk::testing::wait_for("the checksum mismatch", || async {
        let (_, _, body) = edited.call_once("GET", "/v1/items/pen", "-").await;
        body["detail"]
            .as_str()?
            .starts_with("migration 1 of shop was edited")
            .then_some(())
    })
    .await;
    assert_eq!(
        edited.call_once("POST", "/v1/items/pen/ok", "2").await.0,
        503
    );

    let later = postgres
        .admin()
        .await
        .query(
            "SELECT FROM dujiang_migrations WHERE component = 'shop' AND version = 2",
            &[],
        )
        .await;
    assert!(
        later.unwrap().is_empty(),
        "later migrations are not applied"
    );
    assert_eq!(original.count("pen").await, 1);
}
