//! Tests of the event feed: completeness, ordering and retention.

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::support::gateway::Caller;
use crate::support::{World, amount, fresh_key, wait_for};

/// Polls the feed until it contains the posting returned by `last`.
async fn follow(gateway: &Caller, account: &str, last: impl Fn() -> Option<String>) -> Vec<Value> {
    let mut events: Vec<Value> = Vec::new();
    loop {
        let after = events
            .last()
            .map_or("0", |event| event["id"].as_str().unwrap());
        let path = format!("/v1/accounts/{account}/events?limit=7&wait_ms=200&after={after}");
        let response = gateway.call("GET", &path, None, None).await;

        // The bank may be down at the moment.
        let page = if response.status == 200 {
            response.body.as_array().unwrap().clone()
        } else {
            Vec::new()
        };
        events.extend(page);

        let expected = last();
        if expected.is_some_and(|expected| {
            events
                .iter()
                .any(|event| event["data"]["posting"] == expected)
        }) {
            return events;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn feed_is_complete_under_concurrency() {
    let mut world = World::new(1).await;
    let mut accounts = Vec::new();
    for _ in 0..8 {
        accounts.push(world.account(0, 1_000, 0).await);
    }
    let (sender, receiver) = tokio::sync::watch::channel(None::<String>);
    let gateway = world.gateway.caller();
    let account = accounts[0].clone();
    let reader =
        tokio::spawn(async move { follow(&gateway, &account, || receiver.borrow().clone()).await });
    for round in 0..6_usize {
        let transfers = (0..32).map(|index| {
            let from = &accounts[index % 8];
            let to = &accounts[(index + round + 1) % 8];
            let world = &world;

            // Rejected transfers leave gaps in the sequence.
            async move {
                world
                    .transfer_once(
                        &fresh_key(),
                        from,
                        to,
                        if index % 9 == 0 { 1_000_000 } else { 1 },
                    )
                    .await
            }
        });

        join_all(transfers).await;
        if round == 3 {
            world.units[0].bank.kill();
            world.units[0].bank.start().await;
        }
    }
    let last = world
        .transfer(&fresh_key(), &accounts[0], &accounts[1], 1)
        .await
        .text("posting");
    sender.send(Some(last)).unwrap();
    let events = reader.await.unwrap();

    let admin = world.units[0].postgres.admin().await;
    let rows = admin
        .query(
            "SELECT first_entry, posting::text FROM postings ORDER BY first_entry",
            &[],
        )
        .await
        .unwrap();
    let booked: Vec<(String, String)> = rows
        .iter()
        .map(|row| (row.get::<_, i64>(0).to_string(), row.get(1)))
        .collect();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let (events, opened): (Vec<Value>, Vec<Value>) = events
        .into_iter()
        .partition(|event| event["type"] == "dujiang.bank.posting");
    assert!(
        opened.len() == 8
            && opened
                .iter()
                .all(|event| event["type"] == "dujiang.bank.account-opened")
    );
    let feed: Vec<(String, String)> = events
        .iter()
        .map(|event| (text(&event["id"]), text(&event["data"]["posting"])))
        .collect();
    assert!(booked.len() > 100, "{}", booked.len());
    assert_eq!(feed, booked);
    for event in &events {
        assert_eq!(
            (&event["specversion"], &event["source"]),
            (&json!("1.0"), &json!("/units/unit-1"))
        );

        let entries = event["data"]["entries"].as_array().unwrap();
        assert_eq!(
            entries
                .iter()
                .map(|entry| entry["amount"]["minor"].as_i64().unwrap())
                .sum::<i64>(),
            0
        );
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn events_are_immutable_and_expire() {
    let world = World::new(2).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(1, 0, 0).await;
    let sent = world
        .transfer(&fresh_key(), &a, &b, 30)
        .await
        .text("posting");
    world.await_state(&a, &sent, "completed").await;
    let path = format!("/v1/accounts/{a}/events");
    let feed = wait_for("all events are published", || async {
        let response = world.get(&path).await;
        assert_eq!(
            (response.status, response.media_type.as_str()),
            (200, "application/cloudevents-batch+json")
        );
        (response.body.as_array().unwrap().len() == 3).then_some(response.body)
    })
    .await;
    assert_eq!(
        (&feed[0]["type"], &feed[0]["subject"]),
        (&json!("dujiang.bank.account-opened"), &json!(a))
    );
    assert_eq!(feed[0]["data"]["product"], "personal-current");
    assert_eq!(feed[1]["data"]["kind"], "deposit");
    assert_eq!(feed[2]["type"], "dujiang.bank.posting");
    assert_eq!(feed[2]["data"]["state"], "in_transit", "as it was made");
    assert_eq!(feed[2]["data"]["amount"], amount(30));

    let admin = world.units[0].postgres.admin().await;
    let last = feed[2]["id"].as_str().unwrap();
    let long_ago = format!(
        "INSERT INTO closed_days (day, last_entry) SELECT day - 20, {last} FROM business_day"
    );
    admin.batch_execute(&long_ago).await.unwrap();
    assert_eq!(
        world.get(&format!("{path}?after=0")).await.brief(),
        (410, "store.compacted")
    );
    let rest = world.get(&format!("{path}?after={last}")).await;
    assert_eq!(rest.body[0]["type"], "dujiang.bank.day-closed");
    assert_eq!(
        world.get(&path).await.body,
        rest.body,
        "from the first that is kept"
    );
    for invalid in [
        "after=-1",
        "limit=0",
        "limit=1001",
        "wait_ms=1001",
        "from=1",
    ] {
        assert_eq!(
            world.get(&format!("{path}?{invalid}")).await.brief(),
            (400, "request.invalid"),
            "{invalid}"
        );
    }
}

#[tokio::test]
async fn publishes_hold_and_state_events_once() {
    let world = World::new(1).await;
    let a = world.account(0, 1_000, 0).await;
    let b = world.account(0, 0, 0).await;
    let post = async |path: &str, body: Value| {
        let sender = world
            .post(&format!("/v1/accounts/{a}/{path}"), &fresh_key(), body)
            .await;
        assert_eq!(sender.status, 201, "{sender:?}");
        sender
    };

    let mut holds = Vec::new();
    for minor in [100, 200] {
        holds.push(
            post("holds", json!({"amount": amount(minor)}))
                .await
                .text("hold"),
        );
    }

    let paid = post(
        &format!("holds/{}/capture", holds[0]),
        json!({"to": b, "amount": amount(60)}),
    )
    .await;
    post(&format!("holds/{}/release", holds[1]), json!({})).await;
    post(
        "blocks",
        json!({"scope": "debits", "reason": "bank", "note": "looked into"}),
    )
    .await;
    post("blocks/1/lift", json!({"reason": "bank"})).await;
    post("state", json!({"step": "close", "to": b})).await;

    let feed = wait_for("the closure is published", || async {
        let response = world
            .get(&format!("/v1/accounts/{a}/events?limit=1000"))
            .await
            .body;
        let events = response.as_array().unwrap().clone();
        events
            .iter()
            .any(|event| event["data"]["state"] == "closed")
            .then_some(events)
    })
    .await;

    let name = |event: &Value| {
        event["type"]
            .as_str()
            .unwrap()
            .strip_prefix("dujiang.bank.")
            .unwrap()
            .to_owned()
    };
    let of_a = feed
        .iter()
        .filter(|event| event["subject"] == json!(a) && name(event) != "posting");
    let of_a: Vec<(String, Value)> = of_a
        .map(|event| (name(event), event["data"].clone()))
        .collect();
    let hold = |which: usize, minor: i64, state: &str| json!({"hold": holds[which], "amount": amount(minor), "state": state});
    let mut captured = hold(0, 100, "captured");

    captured["capture"] = paid.body["posting"].clone();
    let changed = |action: &str, state: &str, record: i64| json!({"action": action, "state": state, "record": record});
    let expected = [
        ("hold-placed", hold(0, 100, "open")),
        ("hold-placed", hold(1, 200, "open")),
        ("hold-ended", captured),
        ("hold-ended", hold(1, 200, "released")),
        ("account-changed", changed("block", "active", 1)),
        ("account-changed", changed("lift", "active", 2)),
        ("account-changed", changed("account_step", "closed", 3)),
    ];
    assert_eq!(of_a[0].0, "account-opened");
    assert_eq!(
        of_a[1..],
        expected.map(|(name, data)| (name.to_owned(), data))
    );

    let numbers: Vec<i64> = feed
        .iter()
        .map(|event| event["id"].as_str().unwrap().parse().unwrap())
        .collect();
    assert!(numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
}
