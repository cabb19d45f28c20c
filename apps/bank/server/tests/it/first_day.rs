//! Tests of the `--first-day` option.

use jiff::civil::date;
use serde_json::json;

use crate::end_of_day::{await_closed, cut_off};
use crate::support::World;

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn first_day_applies_only_once() {
    let mut world = World::beginning_on(1, "2025-12-19").await;
    let account = world.account(0, 36_000_000, 0).await;
    let path = format!("/v1/accounts/{account}/business-day");
    assert_eq!(world.get(&path).await.body, json!({"open": "2025-12-19"}));

    // Interest is settled on the second of these two days: 360,000 yuan at 0.05 %.
    for day in [date(2025, 12, 19), date(2025, 12, 20)] {
        cut_off(&world, day).await;
        await_closed(&world, day).await;
    }
    assert_eq!(world.balance(&account).await, 36_000_100);

    // The option is ignored once the unit is initialized.
    world.units[0].bank.stop().await;
    world.units[0].bank.first_day = Some("2025-11-01");
    world.units[0].bank.start().await;
    assert_eq!(
        world.get(&path).await.body,
        json!({"open": "2025-12-21", "closed": "2025-12-20"})
    );
}
