//! Tests of manual journal vouchers.

use serde_json::{Value, json};

use crate::general_ledger::{balance, trial};
use crate::officers::{post, staff};
use crate::support::{World, amount};

fn voucher(minor: i64, debit: &str, credit: &str) -> Value {
    json!({"branch": "0001", "text": "rent of March", "entries": [
        {"code": debit, "side": "debit", "amount": amount(minor)},
        {"code": credit, "side": "credit", "amount": amount(minor)}]})
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn posts_and_reverses_vouchers_once() {
    let world = World::new(1).await;
    let customer = world.owner(&world.account(0, 100_000, 0).await).await;
    staff(&world).await;
    let path = "/v1/members/0001/vouchers";
    let gl_balance =
        async |code: &str| balance(&trial(&world, "unit-1", "").await, "0001/0001", code);

    // Vouchers require an officer, and approval above the limit.
    let denied = world
        .post_as(&customer, path, voucher(1, "660101", "100101"))
        .await;
    assert_eq!(denied.brief(), (403, "identity.forbidden"));
    let rent = post(&world, "li", path, voucher(5_000, "660101", "100101")).await;
    assert_eq!(
        (rent.status, rent.text("kind")),
        (201, "voucher".into()),
        "{rent:?}"
    );
    let capital = post(&world, "li", path, voucher(700_000, "100101", "400101")).await;
    assert_eq!(capital.status, 202, "{capital:?}");
    assert_eq!(
        (gl_balance("660101").await, gl_balance("400101").await),
        (5_000, 0)
    );
    let approved = post(
        &world,
        "wang",
        &format!("{}/approval", capital.text("location")),
        json!({}),
    )
    .await;
    assert_eq!(approved.body["response"]["kind"], "voucher", "{approved:?}");
    assert_eq!(
        (gl_balance("100101").await, gl_balance("400101").await),
        (100_000 - 5_000 + 700_000, -700_000)
    );

    // Control accounts are rejected with an explanation.
    for code in ["201101", "300101", "223101"] {
        let rejected = post(&world, "li", path, voucher(1, "660101", code)).await;
        assert_eq!(rejected.brief(), (409, "operation.rejected"), "{code}");
        assert!(
            rejected
                .text("detail")
                .contains("cannot be posted manually"),
            "{rejected:?}"
        );
    }
    let mut invalid = voucher(100, "660101", "100101");
    invalid["entries"][0]["amount"] = amount(99);
    assert_eq!(
        post(&world, "li", path, invalid).await.brief(),
        (422, "money.amount_invalid")
    );
    let mut invalid = voucher(100, "660101", "100101");
    invalid["entries"][0]["amount"]["currency"] = json!("USD");
    assert_eq!(
        post(&world, "li", path, invalid).await.brief(),
        (422, "money.currency_mismatch")
    );
    for (field, value) in [
        ("text", json!(" ")),
        ("branch", json!("A")),
        ("entries", json!([])),
        ("value_day", json!("1999-01-01")),
    ] {
        let mut invalid = voucher(100, "660101", "100101");
        invalid[field] = value;

        let rejected = post(&world, "li", path, invalid).await;
        let expected = if field == "value_day" {
            (409, "day.rejected")
        } else {
            (400, "request.invalid")
        };
        assert_eq!(rejected.brief(), expected, "{field}");
    }

    let own = format!("{path}/{}", rent.text("posting"));
    let view = world.get(&own).await;
    assert_eq!(
        (view.text("text"), &view.body["amount"]),
        ("rent of March".into(), &amount(5_000))
    );
    let entry = json!({"code": "660101", "name": "Office expenses", "side": "debit", "amount": amount(5_000)});
    assert_eq!(view.body["entries"][0], entry);
    let elsewhere = own.replace("/0001/", "/0002/");
    assert_eq!(
        world.get(&elsewhere).await.brief(),
        (404, "posting.not_found"),
        "another member's"
    );
    let reversal = post(
        &world,
        "li",
        &format!("{own}/reversal"),
        json!({"text": "paid twice"}),
    )
    .await;
    assert_eq!(
        (reversal.status, reversal.text("kind")),
        (201, "reversal".into()),
        "{reversal:?}"
    );
    let retry = post(&world, "li", &format!("{own}/reversal"), json!({})).await;
    assert_eq!(retry.brief(), (409, "posting.not_reversible"));
    assert_eq!(
        world.get(&own).await.body["reversed_by"],
        reversal.body["posting"]
    );
    assert_eq!(gl_balance("660101").await, 0);
    assert_eq!(trial(&world, "unit-1", "").await["balanced"], true);

    let admin = world.units[0].postgres.admin().await;
    let sql = "SELECT action, actor, approved_by FROM journal WHERE action LIKE 'voucher%' ORDER BY number";
    let rows = admin.query(sql, &[]).await.unwrap();
    let actual: Vec<(&str, &str, Option<&str>)> = rows
        .iter()
        .map(|row| (row.get(0), row.get(1), row.get(2)))
        .collect();
    let wanted = [
        ("voucher", "0001/li", None),
        ("voucher", "0001/li", Some("0001/wang")),
        ("voucher_reversal", "0001/li", None),
    ];
    assert_eq!(actual, wanted);
}
