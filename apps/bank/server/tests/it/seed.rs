//! Tests of the `seed` command.

use std::collections::HashSet;

use jiff::civil::Date;
use serde_json::{Value, json};

use crate::end_of_day::{await_closed, cut_off};
use crate::support::{World, fresh_key, invariants};

const ACCOUNTS: usize = 900;

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn seeds_resumably_across_units() {
    let world = World::new(2).await;
    // Wait for both schemas.
    let before = [world.account(0, 0, 0).await, world.account(1, 0, 0).await];
    let mut seeded = Vec::new();
    for unit in &world.units {
        // Simulate an interrupted and resumed run.
        let mut numbers = unit.bank.seed(ACCOUNTS / 3).await;
        numbers.extend(unit.bank.seed(ACCOUNTS).await);
        assert!(numbers.len() > ACCOUNTS / 3, "{}", numbers.len());
        assert_eq!(
            unit.bank.seed(ACCOUNTS).await,
            Vec::<String>::new(),
            "nothing is missing"
        );

        seeded.push(numbers);
    }

    let all: HashSet<&String> = seeded.iter().flatten().chain(&before).collect();
    let opened = all.len() - before.len();
    assert!(
        (ACCOUNTS..ACCOUNTS + 3).contains(&opened),
        "{opened}: the last customer may add two accounts"
    );

    let audit = invariants::audit(&world).await;
    assert_eq!(audit.count("deposit", "completed"), opened);
    assert!(audit.count("transfer", "completed") > ACCOUNTS);
    assert!(audit.count("time_deposit", "completed") > ACCOUNTS / 20);
    assert!(audit.count("loan_drawn", "completed") > 0);

    for numbers in &seeded {
        assert_eq!(
            world
                .transfer(&fresh_key(), &numbers[0], &numbers[1], 1)
                .await
                .status,
            201
        );

        let entries = world
            .get(&format!("/v1/accounts/{}/entries", numbers[0]))
            .await;
        assert!(
            entries.body["entries"].as_array().unwrap().len() > 1,
            "{entries:?}"
        );
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn seeded_data_passes_kyc_and_audit() {
    let world = World::new(1).await;
    let account = world.account(0, 0, 0).await;
    let stranger = world
        .get(&format!("/v1/accounts/{account}"))
        .await
        .text("customer");
    let opened = world.units[0].bank.seed(ACCOUNTS / 3).await.len();
    let admin = world.units[0].postgres.admin().await;
    // Select permanent documents so that the test is independent of the date.
    let first = "
        SELECT customer, birth_date, details FROM customers JOIN identity_documents USING (customer)
        WHERE kind = $1 AND valid_until IS NULL ORDER BY customer LIMIT 1";
    for kind in ["person", "company"] {
        let row = admin.query_one(first, &[&kind]).await.unwrap();
        let customer: String = row.get("customer");
        let born: Option<Date> = row.get("birth_date");
        let seen = world.get(&format!("/v1/customers/{customer}")).await;
        let party = &seen.body["party"];
        assert_eq!(
            (&party["kind"], &party["state"]),
            (&json!(kind), &json!("active")),
            "{seen:?}"
        );
        assert_eq!(party["missing_requirements"], json!([]), "{seen:?}");

        let current = seen.body["accounts"][0]["account"].as_str().unwrap();
        for (from, to) in [(current, &*account), (&*account, current)] {
            assert_eq!(world.transfer(&fresh_key(), from, to, 1).await.status, 201);
        }

        let party = match born {
            Some(born) => json!({"type": kind, "birth_date": born}),
            None => json!({"type": kind}),
        };
        let view = json!({"party": party, "document": row.get::<_, Value>("details"), "valid_from": "2020-01-01"});
        let show = async |customer: &str| {
            let path = format!("/v1/customers/{customer}/documents");
            world.post(&path, &fresh_key(), view.clone()).await
        };
        assert_eq!(
            show(&stranger).await.brief(),
            (409, "resource.already_exists")
        );
        assert_eq!(
            show(&customer).await.status,
            201,
            "it is the customer's own"
        );
    }

    let day: Date = admin
        .query_one("SELECT day FROM business_day", &[])
        .await
        .unwrap()
        .get(0);
    cut_off(&world, day).await;
    await_closed(&world, day).await;
    let actual: i64 = admin
        .query_one("SELECT count(*) FROM deposit_state", &[])
        .await
        .unwrap()
        .get(0);
    assert_eq!(
        usize::try_from(actual).unwrap(),
        opened + 1,
        "all current accounts were processed"
    );
    let (code, audit) = world.units[0].bank.audit().await;
    assert_eq!(code, Some(0), "{audit:#}");
}
