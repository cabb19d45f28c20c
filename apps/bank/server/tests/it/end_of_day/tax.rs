//! Tests that a change of the tax rate divides the tax of an interest period.

use jiff::civil::date;
use serde_json::json;

use super::teller::Teller;
use super::{launch_product, until_open};
use crate::support::{World, amount, fresh_key};

#[tokio::test]
#[ignore = "extended: closes several business days"]
async fn interest_is_taxed_at_the_rate_of_its_days() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let first = date(2026, 3, 17);
    Teller::new(&admin, first).await;
    for (from, rate) in [(first, "20%"), (date(2026, 3, 19), "5%")] {
        let announced = json!({"from": from, "rate": rate});
        assert_eq!(
            world
                .post("/v1/rates/tax", &fresh_key(), announced)
                .await
                .status,
            201
        );
    }

    let tax = json!({"posted": {"name": "tax"}});
    let current = json!({"type": "current", "interest": {
        "rate": {"single": {"fixed": "3.6%"}}, "fixing": "settlement_day", "day_count": "ACT/360",
        "settlement": {"quarterly": {"day": 20}}, "compounds": true, "tax": tax}});
    launch_product(&world, "personal-current.taxed", first, current).await;
    let term = json!({"type": "fixed_term", "months": [3], "rates": [{"from_months": 3, "rate": {"fixed": "7.2%"}}],
        "current_rate": {"fixed": "3.6%"}, "count": "whole_months", "renews": false, "partial_withdrawal": true, "tax": tax});
    launch_product(&world, "personal-term.taxed", first, term).await;

    // 100,000 yuan earn 10 yuan a day.
    let customer = format!("/v1/customers/{}", world.gateway.customer_of("unit-1"));
    world
        .put(&customer, &fresh_key(), json!({"name": "Li Bing"}))
        .await;
    let open = async || {
        let body = json!({"currency": "CNY", "product": "personal-current.taxed"});
        let opened = world
            .post(&format!("{customer}/accounts"), &fresh_key(), body)
            .await;
        let account = opened.text("account");
        let path = format!("/v1/accounts/{account}/deposits");
        world
            .post(&path, &fresh_key(), json!({"amount": amount(10_000_000)}))
            .await;
        account
    };
    let [saver, upgraded, funding] = [open().await, open().await, open().await];
    let body = json!({"product": "personal-term.taxed", "amount": amount(10_000_000), "months": 3, "renews": false});
    let path = format!("/v1/accounts/{funding}/time-deposits");
    let deposit = world.post(&path, &fresh_key(), body).await.text("account");

    // Version 0.2 has accrued one account across the change.
    until_open(&world, &admin, date(2026, 3, 20)).await;
    let forget =
        "UPDATE deposit_state SET withholding = NULL, taxed_until = NULL WHERE account = $1";
    assert_eq!(admin.execute(forget, &[&upgraded]).await.unwrap(), 1);

    until_open(&world, &admin, date(2026, 3, 21)).await;
    for account in [&saver, &upgraded] {
        assert_eq!(world.balance(account).await, 10_000_000 + 4_000 - 400 - 100);
    }

    let path = format!("/v1/accounts/{deposit}/withdrawals");
    let paid = world
        .post(&path, &fresh_key(), json!({"amount": amount(10_000_000)}))
        .await;
    assert_eq!(paid.body["tax"]["minor"], 400 + 100, "{paid:?}");

    until_open(&world, &admin, date(2026, 3, 22)).await;
    let (code, findings) = world.units[0].bank.audit().await;
    assert_eq!(code, Some(0), "{findings}");
}
