//! Tests that units close their business days independently.

use jiff::civil::Date;
use serde_json::json;

use crate::support::{World, fresh_key, wait_for};

#[tokio::test]
async fn stalled_unit_does_not_block_others() {
    let world = World::new(2).await;
    let stalled = world.account(0, 1_000, 0).await;
    let free = world.account(1, 1_000, 0).await;
    let admin = world.units[0].postgres.admin().await;
    let day: Date = admin
        .query_one("SELECT day FROM business_day", &[])
        .await
        .unwrap()
        .get(0);
    admin
        .batch_execute("BEGIN; LOCK TABLE deposit_state IN EXCLUSIVE MODE")
        .await
        .unwrap();

    for account in [&stalled, &free] {
        let path = format!("/v1/accounts/{account}/business-day/cut-off");
        let taken = world.post(&path, &fresh_key(), json!({"day": day})).await;
        assert_eq!(taken.status, 201, "{taken:?}");
    }

    let status = async |account: &str| {
        world
            .get(&format!("/v1/accounts/{account}/business-day"))
            .await
            .body
    };
    let is_closed = async |account: &str| {
        wait_for("the day is closed", || async {
            let status = status(account).await;
            (status["closed"] == json!(day) && status["closing"].is_null()).then_some(())
        })
        .await;
    };

    is_closed(&free).await;
    assert_eq!(status(&stalled).await["closing"]["day"], json!(day));

    admin.batch_execute("ROLLBACK").await.unwrap();
    is_closed(&stalled).await;
}
