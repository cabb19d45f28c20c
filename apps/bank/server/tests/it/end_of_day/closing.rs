//! Tests of interest settlement on account closure.

use dujiang_bank_auditor::audit;
use jiff::civil::date;
use serde_json::json;

use super::teller::{PRODUCTS, Teller};
use super::{audit_input, await_closed, cut_off};
use crate::support::{World, fresh_key, wait_for};

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn closure_settles_interest_during_end_of_day() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let other = world.units[0].postgres.admin().await;
    let teller = Teller::new(&admin, date(2026, 3, 18)).await;
    let accounts = teller.open_accounts(12).await;

    // A payout account must stay open until the account that pays into it is closed.
    let customer = world.gateway.customer_of("unit-1");
    let name = json!({"name": "Li Bing"}).to_string();
    let path = format!("/v1/customers/{customer}");
    world
        .gateway
        .call("PUT", &path, Some(&fresh_key()), Some(name))
        .await;
    let payee = &accounts[9];
    let open = async |product: &str, to: Option<&str>| {
        let body = json!({"currency": "CNY", "product": product, "interest_to": to});
        world
            .post(&format!("{path}/accounts"), &fresh_key(), body)
            .await
    };
    let missing = world.gateway.missing_account_of("unit-1");
    for (product, to) in [
        (PRODUCTS[3].0, None),
        (PRODUCTS[0].0, Some(payee.as_str())),
        (PRODUCTS[3].0, Some(missing.as_str())),
    ] {
        assert_eq!(
            open(product, to).await.brief(),
            (422, "product.not_offered"),
            "{product} {to:?}"
        );
    }
    let elsewhere = open(PRODUCTS[3].0, Some(payee)).await;
    assert_eq!(elsewhere.status, 201, "{elsewhere:?}");
    let elsewhere = elsewhere.text("account");

    let mut closed = Vec::new();
    // Balances go to an interest-bearing account at another member.
    let to = json!({"step": "close", "to": accounts[7]});
    let close = async |account: &str| {
        let closed = world
            .post(
                &format!("/v1/accounts/{account}/state"),
                &fresh_key(),
                to.clone(),
            )
            .await;
        assert_eq!(closed.status, 201, "{closed:?}");

        closed.body["settled"]["interest"]["minor"]
            .as_i64()
            .unwrap()
    };
    let cash: Vec<_> = accounts
        .iter()
        .chain([&elsewhere])
        .map(|account| (account.as_str(), 10_000_000, 0))
        .collect();
    teller.pay(&cash).await;
    cut_off(&world, date(2026, 3, 18)).await;
    await_closed(&world, date(2026, 3, 18)).await;

    // One day of 100,000 yuan at 0.72 %. An account opened and closed on the same day earns nothing.
    assert_eq!(close(&accounts[2]).await, 200);
    let fresh = open(PRODUCTS[2].0, None).await.text("account");
    teller.pay(&[(fresh.as_str(), 500, 0)]).await;
    assert_eq!(close(&fresh).await, 0);
    closed.extend([&accounts[2], &fresh].map(|account| (account.clone(), date(2026, 3, 19))));
    cut_off(&world, date(2026, 3, 19)).await;
    await_closed(&world, date(2026, 3, 19)).await;

    // An account closed while the settlement day is closing has that day processed first.
    let first = format!(
        "BEGIN; SELECT FROM accounts WHERE account = '{}' FOR NO KEY UPDATE",
        accounts[0]
    );
    other.batch_execute(&first).await.unwrap();
    cut_off(&world, date(2026, 3, 20)).await;
    wait_for("the end of the day waits", || async {
        let sql = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
        (!admin.query(sql, &[]).await.unwrap().is_empty()).then_some(())
    })
    .await;
    assert_eq!(
        close(&accounts[5]).await,
        0,
        "all of it was settled with the day"
    );
    // On the last day, 10,000 yuan is backdated by two days.
    teller.pay(&[(accounts[8].as_str(), 1_000_000, -2)]).await;
    assert_eq!(close(&accounts[8]).await, 40);
    let rejected = world
        .post(
            &format!("/v1/accounts/{payee}/state"),
            &fresh_key(),
            to.clone(),
        )
        .await;
    assert_eq!(
        rejected.brief(),
        (409, "operation.rejected"),
        "{rejected:?}"
    );
    close(&elsewhere).await;
    close(payee).await;
    closed.extend(
        [&accounts[5], &accounts[8], &elsewhere, payee]
            .map(|account| (account.clone(), date(2026, 3, 21))),
    );
    other.batch_execute("ROLLBACK").await.unwrap();
    await_closed(&world, date(2026, 3, 20)).await;
    cut_off(&world, date(2026, 3, 21)).await;
    await_closed(&world, date(2026, 3, 21)).await;

    let mut input = audit_input::load(&admin).await;
    for (account, on) in &closed {
        let candidate = input
            .accounts
            .iter_mut()
            .find(|candidate| candidate.account == *account);
        candidate.unwrap().closed = Some(*on);
    }
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?}",
        &report.findings[..report.findings.len().min(20)]
    );
    assert_eq!((report.coverage.deposits, closed.len()), (14, 6));
}
