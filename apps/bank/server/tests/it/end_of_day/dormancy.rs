//! Tests of account dormancy after a year of inactivity.

use dujiang_bank_domain::AccountNumber;
use dujiang_types::Slot;
use jiff::ToSpan;
use jiff::civil::date;
use serde_json::json;

use super::teller::Teller;
use super::{await_closed, cut_off};
use crate::support::{World, amount, fresh_key};

async fn states<const N: usize>(world: &World, accounts: [&String; N]) -> Vec<String> {
    let mut states = Vec::new();
    for account in accounts {
        states.push(
            world
                .get(&format!("/v1/accounts/{account}"))
                .await
                .text("state"),
        );
    }

    states
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn dormancy_and_reactivation() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2025, 3, 21);
    let teller = Teller::new(&admin, first).await;
    let accounts = teller.open_accounts(3).await;
    let [idle, moved, empty] = [0, 1, 2].map(|index| &accounts[index]);
    teller
        .pay(&[(idle.as_str(), 100_000, 0), (moved.as_str(), 100_000, 0)])
        .await;
    cut_off(&world, first).await;
    await_closed(&world, first).await;

    // The step must continue after a slice that has examined its maximum of accounts, and has found no candidate.
    let number = |serial| AccountNumber::new(Slot::new(0).unwrap(), serial).unwrap();
    let earlier: Vec<String> = (100..18_000).map(number).map(String::from).collect();
    assert!(earlier.last().unwrap() < empty, "{empty}");
    let insert = "INSERT INTO accounts (account, customer, currency, limit_minor, state)
        SELECT unnest($1::text[]), min(customer), 'CNY', 0, 'closed' FROM customers";
    admin.execute(insert, &[&earlier]).await.unwrap();

    // Skip the intervening days.
    let mut day = first + 364.days();
    admin
        .execute("UPDATE deposit_state SET until = $1", &[&day])
        .await
        .unwrap();
    admin
        .execute("UPDATE business_day SET day = $1", &[&day])
        .await
        .unwrap();
    let path = format!("/v1/accounts/{moved}/deposits");
    let paid = world
        .post(&path, &fresh_key(), json!({"amount": amount(1)}))
        .await;
    assert_eq!(paid.status, 201, "{paid:?}");
    for expected in [["active"; 3], ["dormant", "active", "dormant"]] {
        cut_off(&world, day).await;
        await_closed(&world, day).await;
        assert_eq!(
            states(&world, [idle, moved, empty]).await,
            expected,
            "{day}"
        );

        day = day.tomorrow().unwrap();
    }
    let sql = "SELECT actor, action, before, after FROM journal WHERE object = $1";
    let record = admin.query_one(sql, &[idle]).await.unwrap();
    let [who, action, before, after] = [0, 1, 2, 3].map(|column| record.get::<_, String>(column));
    assert_eq!((who.as_str(), action.as_str()), ("bank", "account_step"));
    assert!(
        before.contains(r#""state":"active""#) && after.contains(r#""state":"dormant""#),
        "{before} {after}"
    );

    let step = json!({"step": "revive"});
    let revived = world
        .post(&format!("/v1/accounts/{idle}/state"), &fresh_key(), step)
        .await;
    assert_eq!(revived.status, 201, "{revived:?}");
    cut_off(&world, day).await;
    await_closed(&world, day).await;
    assert_eq!(
        states(&world, [idle, moved, empty]).await,
        ["active", "active", "dormant"]
    );
}
