//! Tests of the suspense account.

use serde_json::json;

use crate::support::{World, amount, fresh_key, invariants};

#[tokio::test]
async fn releases_suspense_item_once() {
    let world = World::new(1).await;
    let a = world.account(0, 0, 0).await;
    let b = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    admin
        .execute("UPDATE accounts SET blocks = 2 WHERE account = $1", &[&a])
        .await
        .unwrap();
    let path = format!("/v1/accounts/{a}/suspense");
    let suspend = async |minor: i64| {
        let body =
            json!({"amount": amount(minor), "text": "brought by Li; the account is blocked"});
        let items = world.post(&path, &fresh_key(), body).await;
        assert_eq!(
            (items.status, items.text("kind")),
            (201, "suspended".into()),
            "{items:?}"
        );

        items.text("posting")
    };
    let release = async |item: &str, body: serde_json::Value| {
        world
            .post(&format!("{path}/{item}/release"), &fresh_key(), body)
            .await
    };
    let first = suspend(700).await;
    let second = suspend(40).await;
    let items = world.get(&path).await.body;
    assert_eq!(
        (&items[0]["item"], &items[1]["amount"]),
        (&json!(first), &amount(40)),
        "{items}"
    );
    invariants::audit(&world).await;
    let any = world.gateway.missing_account_of("unit-1");
    let trial = world
        .get(&format!("/v1/accounts/{any}/trial-balance"))
        .await
        .body;
    assert!(
        trial["balanced"] == true && trial.to_string().contains("224101"),
        "{trial:#}"
    );

    assert_eq!(
        release(&first, json!({"to": a})).await.brief(),
        (409, "account.blocked"),
        "it still is"
    );
    let result = release(&first, json!({"to": b, "text": "it was for Wang"})).await;
    assert_eq!(
        (result.status, world.balance(&b).await),
        (201, 700),
        "{result:?}"
    );
    assert_eq!(
        release(&first, json!({"to": b})).await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(release(&second, json!({})).await.status, 201, "given back");
    assert_eq!(world.get(&path).await.body, json!([]));
    let audit = invariants::audit(&world).await;
    assert_eq!((audit.cash, audit.suspense), (-700, 0));
}
