//! Tests of currency exchange and exchange rate replication.

use serde_json::{Value, json};

use crate::support::{World, amount, fresh_key, wait_for};

fn dollars(minor: i64) -> Value {
    json!({"minor": minor, "currency": "USD"})
}

/// Opens another account for the same customer.
pub(crate) async fn open_sibling(world: &World, account: &str, request: Value) -> String {
    let customer = world
        .get(&format!("/v1/accounts/{account}"))
        .await
        .text("customer");
    let opened = world
        .post(
            &format!("/v1/customers/{customer}/accounts"),
            &fresh_key(),
            request,
        )
        .await;
    assert_eq!(opened.status, 201, "{opened:?}");

    opened.text("account")
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn exchanges_at_effective_rate_in_all_units() {
    let mut world = World::new(2).await;
    let yuan = [
        world.account(0, 100_000, 0).await,
        world.account(1, 100_000, 0).await,
    ];
    // The units share no data center.
    world.units[0].bank.add_remote_unit("unit-2", 8192);
    world.units[1].bank.add_remote_unit("unit-1", 0);
    for site in &mut world.units {
        site.bank.stop().await;
        site.bank.start().await;
    }
    let path = "/v1/rates/usd/exchange";
    let publish = async |rate: Value| world.post(path, &fresh_key(), rate).await;
    let first = publish(json!({"buying": "7.1231", "selling": "7.2"})).await;
    assert_eq!(
        (first.status, first.text("buying")),
        (201, "7.1231".into()),
        "{first:?}"
    );
    let ahead =
        publish(json!({"from": "2999-01-01T00:00:00Z", "buying": "1", "selling": "1"})).await;
    assert_eq!(ahead.status, 201, "{ahead:?}");
    for (rate, rejected) in [
        (
            json!({"buying": "7.2", "selling": "7.1"}),
            (422, "money.amount_invalid"),
        ),
        (
            json!({"from": "2020-01-01T00:00:00Z", "buying": "7", "selling": "7"}),
            (422, "rate.unknown"),
        ),
        (
            json!({"from": "2999-01-01T00:00:00Z", "buying": "7", "selling": "7"}),
            (422, "rate.unknown"),
        ),
        (
            json!({"buying": "0", "selling": "7"}),
            (400, "request.invalid"),
        ),
    ] {
        assert_eq!(publish(rate.clone()).await.brief(), rejected, "{rate}");
    }
    let known = world.get(path).await.body;
    assert_eq!(
        (&known[0], &known[1]),
        (&ahead.body, &first.body),
        "the latest first"
    );

    for (unit, yuan) in yuan.iter().enumerate() {
        let usd = open_sibling(&world, yuan, json!({"currency": "USD"})).await;
        let exchange = async |from: &str, to: &str, amount: Value| {
            let body = json!({"to": to, "amount": amount, "text": "for the journey"});
            world
                .post(
                    &format!("/v1/accounts/{from}/exchanges"),
                    &fresh_key(),
                    body,
                )
                .await
        };
        let bought = wait_for("the unit knows the rate", || async {
            let response = exchange(yuan, &usd, amount(72_000)).await;
            (response.code() != "rate.unknown").then_some(response)
        })
        .await;
        assert_eq!(
            (bought.status, &bought.body["received"]),
            (201, &dollars(10_000)),
            "{bought:?}"
        );
        let sold = exchange(&usd, yuan, dollars(1_001)).await;
        // 71.302231 yuan is rounded down.
        assert_eq!(
            (&sold.body["received"], sold.text("bought_at")),
            (&amount(7_130), "7.1231".into())
        );
        assert_eq!(
            (world.balance(yuan).await, world.balance(&usd).await),
            (100_000 - 72_000 + 7_130, 8_999)
        );
        let posting = world
            .get(&format!(
                "/v1/accounts/{usd}/postings/{}",
                sold.text("posting")
            ))
            .await;
        assert_eq!(
            posting.body["exchange"],
            json!({"bought_at": "7.1231"}),
            "{posting:?}"
        );
        let sum = |currency: &str| {
            let amounts = posting.body["entries"]
                .as_array()
                .unwrap()
                .iter()
                .map(|entry| &entry["amount"]);
            let of_currency = amounts.filter(|amount| amount["currency"] == currency);
            of_currency
                .map(|amount| amount["minor"].as_i64().unwrap())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (sum("USD"), sum("CNY")),
            (vec![-1_001, 1_001], vec![-7_130, 7_130])
        );

        let second = open_sibling(&world, yuan, json!({"currency": "CNY"})).await;
        let euros = open_sibling(&world, yuan, json!({"currency": "EUR"})).await;
        let stranger = world.account(unit, 0, 0).await;
        let remote = world.account(1 - unit, 0, 0).await;
        for (to, given, rejected) in [
            (&second, amount(1), (409, "operation.rejected")),
            (&euros, amount(1), (422, "rate.unknown")),
            (&stranger, amount(1), (409, "operation.rejected")),
            (&remote, amount(1), (422, "account.other_unit")),
            (&usd, amount(1), (422, "money.amount_invalid")),
            (&usd, dollars(1), (422, "money.currency_mismatch")),
            (&usd, amount(1_000_000), (422, "account.insufficient_funds")),
        ] {
            assert_eq!(
                exchange(yuan, to, given.clone()).await.brief(),
                rejected,
                "{given} to {to}"
            );
        }
    }
}

#[tokio::test]
async fn refuses_a_negative_posted_rate() {
    let world = World::new(1).await;
    for (rate, status) in [("-0.1%", 422), ("0%", 201)] {
        let request = json!({"from": "2999-01-01", "rate": rate});
        let response = world.post("/v1/rates/savings", &fresh_key(), request).await;
        assert_eq!(response.status, status, "{response:?}");
    }
}
