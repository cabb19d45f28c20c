//! Vouchers: what officers book by hand in the general ledger.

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
async fn vouchers_are_in_the_books_once_and_undone_once() {
    let world = World::new(1).await;
    let customer = world.owner(&world.account(0, 100_000, 0).await).await;
    staff(&world).await;
    let path = "/v1/members/0001/vouchers";
    let stands = async |code: &str| balance(&trial(&world, "unit-1", "").await, "0001/0001", code);

    // By an officer, and above his limit by two.
    let nobody = world.post_as(&customer, path, voucher(1, "660101", "100101")).await;
    assert_eq!(nobody.brief(), (403, "identity.forbidden"));
    let rent = post(&world, "li", path, voucher(5_000, "660101", "100101")).await;
    assert_eq!((rent.status, rent.text("kind")), (201, "voucher".into()), "{rent:?}");
    let capital = post(&world, "li", path, voucher(700_000, "100101", "400101")).await;
    assert_eq!(capital.status, 202, "{capital:?}");
    assert_eq!((stands("660101").await, stands("400101").await), (5_000, 0));
    let approved = post(&world, "wang", &format!("{}/approval", capital.text("at")), json!({})).await;
    assert_eq!(approved.body["answer"]["kind"], "voucher", "{approved:?}");
    assert_eq!((stands("100101").await, stands("400101").await), (100_000 - 5_000 + 700_000, -700_000));

    // What the program alone books is refused, and says why.
    for code in ["201101", "300101", "223101"] {
        let refused = post(&world, "li", path, voucher(1, "660101", code)).await;
        assert_eq!(refused.brief(), (409, "operation.refused"), "{code}");
        assert!(refused.text("detail").contains("is not booked by hand"), "{refused:?}");
    }
    let mut wrong = voucher(100, "660101", "100101");
    wrong["entries"][0]["amount"] = amount(99);
    assert_eq!(post(&world, "li", path, wrong).await.brief(), (422, "money.amount_invalid"));
    let mut wrong = voucher(100, "660101", "100101");
    wrong["entries"][0]["amount"]["currency"] = json!("USD");
    assert_eq!(post(&world, "li", path, wrong).await.brief(), (422, "money.currency_mismatch"));
    for (field, value) in [
        ("text", json!(" ")),
        ("branch", json!("A")),
        ("entries", json!([])),
        ("value_day", json!("1999-01-01")),
    ] {
        let mut wrong = voucher(100, "660101", "100101");
        wrong[field] = value;
        let refused = post(&world, "li", path, wrong).await;
        let expected = if field == "value_day" { (409, "day.refused") } else { (400, "request.invalid") };
        assert_eq!(refused.brief(), expected, "{field}");
    }

    let own = format!("{path}/{}", rent.text("posting"));
    let shown = world.get(&own).await;
    assert_eq!((shown.text("text"), &shown.body["amount"]), ("rent of March".into(), &amount(5_000)));
    let entry =
        json!({"code": "660101", "name": "Office expenses", "side": "debit", "amount": amount(5_000)});
    assert_eq!(shown.body["entries"][0], entry);
    let elsewhere = own.replace("/0001/", "/0002/");
    assert_eq!(world.get(&elsewhere).await.brief(), (404, "posting.not_found"), "another member's");
    let undone = post(&world, "li", &format!("{own}/reversal"), json!({"text": "paid twice"})).await;
    assert_eq!((undone.status, undone.text("kind")), (201, "reversal".into()), "{undone:?}");
    let again = post(&world, "li", &format!("{own}/reversal"), json!({})).await;
    assert_eq!(again.brief(), (409, "posting.not_reversible"));
    assert_eq!(world.get(&own).await.body["reversed_by"], undone.body["posting"]);
    assert_eq!(stands("660101").await, 0);
    assert_eq!(trial(&world, "unit-1", "").await["balanced"], true);

    let admin = world.units[0].postgres.admin().await;
    let sql = "SELECT what, who, approved_by FROM journal WHERE what LIKE 'voucher%' ORDER BY number";
    let rows = admin.query(sql, &[]).await.unwrap();
    let told: Vec<(&str, &str, Option<&str>)> =
        rows.iter().map(|row| (row.get(0), row.get(1), row.get(2))).collect();
    let wanted = [
        ("voucher", "0001/li", None),
        ("voucher", "0001/li", Some("0001/wang")),
        ("voucher_reversal", "0001/li", None),
    ];
    assert_eq!(told, wanted);
}
