//! Tests of the rules that must hold for the whole bank, although no unit has all the facts.

use jiff::civil::Date;
use serde_json::{Value, json};

use super::{DENIED, at, customer_of};
use crate::messages::{file, instruction, open_day, transfer};
use crate::officers::{post, send, staff, token_of};
use crate::parties::{card, person};
use crate::support::{World, amount, fresh_key, future_day, tokens, wait_for};

async fn created(world: &World, path: &str, body: Value) {
    let response = world.post(path, &fresh_key(), body).await;
    assert_eq!(response.status, 201, "{path}: {response:?}");
}

/// Gives the owner of `account` the identity card with this number, and returns the path of that customer.
async fn identify(world: &World, account: &str, number: usize) -> String {
    let customer = format!("/v1/customers/{}", customer_of(world, account).await);
    created(world, &format!("{customer}/documents"), card(number)).await;
    customer
}

/// Gives the owner of `own` a mandate of `grantor` from the day `from`.
async fn grant(world: &World, grantor: &str, kind: &str, own: &str, from: Date) {
    let holder = customer_of(world, own).await;
    let mandate =
        json!({"kind": kind, "holder": person(1, "Wang"), "holder_customer": holder, "from": from});
    created(world, &format!("{grantor}/relations"), mandate).await;
}

/// The statuses with which the owner of `own` pays from the account `other`, and reads that account.
async fn use_mandate(world: &World, own: &str, other: &str) -> [u16; 2] {
    let token = world.owner(own).await;
    let body = json!({"to": own, "amount": amount(1)});
    let paid = world.post_as(&token, &at(other, "/transfers"), body).await;
    [
        paid.status,
        world.get_as(&token, &at(other, "")).await.status,
    ]
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn mandate_stops_at_suspension_and_at_revocation() {
    for (holder_unit, paid) in [(0, 201), (1, 202)] {
        let world = World::new(2).await;
        let other = world.account(0, 1_000, 0).await;
        let own = world.account(holder_unit, 0, 0).await;
        let grantor = identify(&world, &other, 0).await;
        let holder = identify(&world, &own, 1).await;
        let today = open_day(&world).await;
        grant(&world, &grantor, "authorised_signatory", &own, today).await;

        for (step, expected) in [
            ("verify", [paid, 200]),
            ("suspend", [403, 403]),
            ("resume", [paid, 200]),
        ] {
            created(&world, &format!("{holder}/state"), json!({"step": step})).await;
            assert_eq!(use_mandate(&world, &own, &other).await, expected, "{step}");
        }

        let end = format!("{grantor}/relations/1/end");
        for (until, expected) in [(future_day(), [paid, 200]), (today, [403, 403])] {
            created(&world, &end, json!({"until": until})).await;
            assert_eq!(use_mandate(&world, &own, &other).await, expected, "{until}");
        }
        assert_eq!(world.balance(&other).await, 997);
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn stored_file_of_a_suspended_representative_pays_nothing() {
    let world = World::new(2).await;
    let other = world.account(0, 1_000, 0).await;
    let own = world.account(1, 0, 0).await;
    let grantor = identify(&world, &other, 0).await;
    let holder = identify(&world, &own, 1).await;
    grant(
        &world,
        &grantor,
        "authorised_signatory",
        &own,
        open_day(&world).await,
    )
    .await;

    let xml = file(
        "later",
        vec![instruction(
            "i",
            &other,
            future_day(),
            vec![transfer(0, &own, 10)],
        )],
    );
    let sender = world.gateway.with_token(&world.owner(&own).await);
    let (status, _) = sender
        .document(&at(&other, "/pain.001"), Some(xml.into()))
        .await;
    assert_eq!(status, 200);
    for step in ["verify", "suspend"] {
        created(&world, &format!("{holder}/state"), json!({"step": step})).await;
    }

    let admin = world.units[0].postgres.admin().await;
    let stored = async || {
        admin
            .execute("SELECT FROM scheduled_files", &[])
            .await
            .unwrap()
    };
    assert_eq!(stored().await, 1);
    admin
        .batch_execute("UPDATE business_day SET day = current_date + 11")
        .await
        .unwrap();
    wait_for("the file is processed", || async {
        (stored().await == 0).then_some(())
    })
    .await;
    assert_eq!(world.balance(&other).await, 1_000);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn guardianship_ends_when_the_ward_comes_of_age() {
    let world = World::new(1).await;
    let other = world.account(0, 1_000, 0).await;
    let own = world.account(0, 0, 0).await;
    // Born on 1 June 2015.
    let ward = identify(&world, &other, 2).await;
    grant(&world, &ward, "guardian", &own, open_day(&world).await).await;

    let admin = world.units[0].postgres.admin().await;
    for (day, expected) in [("2033-05-31", [201, 200]), ("2033-06-01", [403, 403])] {
        let open = format!("UPDATE business_day SET day = '{day}'");
        admin.batch_execute(&open).await.unwrap();
        assert_eq!(use_mandate(&world, &own, &other).await, expected, "{day}");
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn daily_limit_holds_for_all_units_together() {
    let mut world = World::new(2).await;
    world.units[0].bank.add_remote_unit("unit-2", 8192);
    world.units[1].bank.add_remote_unit("unit-1", 0);
    for unit in &mut world.units {
        unit.bank.stop().await;
        unit.bank.start().await;
    }

    // Member 0001 is counted in unit-2. A teller may transfer 100 yuan at a time alone, and 300 yuan a day.
    let accounts = [
        world.account(0, 100_000, 0).await,
        world.account(1, 100_000, 0).await,
    ];
    let empty = world.account(0, 0, 0).await;
    let payee = world.account(0, 0, 0).await;
    staff(&world).await;
    let senior = token_of("wang");
    let admin = world.units[0].postgres.admin().await;
    wait_for("unit-1 knows the staff and the limits", || async {
        let known = "SELECT FROM officers, officer_limits WHERE officer IN ('li', 'wu')";
        let is_known = admin.execute(known, &[]).await.unwrap() == 2;
        (is_known && world.get_as(&senior, &at(&payee, "")).await.status == 200).then_some(())
    })
    .await;

    let body = json!({"to": payee, "amount": amount(10_000)});
    let needs_checker = async |officer: &str, key: &str, from: &str| {
        let path = at(from, "/transfers");
        let response = send(&world, "POST", officer, key, &path, body.clone()).await;
        assert!(response.status < 300, "{response:?}");
        response.body["required_role"] == "senior_teller"
    };

    // A rejected transfer and a retry use nothing of the limit. One key in two units is two transfers.
    let rejected = post(&world, "li", &at(&empty, "/transfers"), body.clone()).await;
    assert_eq!(rejected.brief(), (422, "account.insufficient_funds"));
    for (key, unit, expected) in [
        ("a", 0, false),
        ("a", 0, false),
        ("a", 1, false),
        ("b", 0, false),
        ("c", 0, true),
        ("c", 1, true),
    ] {
        assert_eq!(
            needs_checker("li", key, &accounts[unit]).await,
            expected,
            "{key} {unit}"
        );
    }

    let (one, two, three, four) = tokio::join!(
        needs_checker("wu", "a", &accounts[0]),
        needs_checker("wu", "b", &accounts[1]),
        needs_checker("wu", "c", &accounts[0]),
        needs_checker("wu", "d", &accounts[1]),
    );
    assert_eq!([one, two, three, four].map(u8::from).iter().sum::<u8>(), 1);

    // Whichever unit of a split owns the member afterwards has the day's total.
    let counting = world.units[1].postgres.admin().await;
    for is_new in [false, true] {
        let split = format!(
            "BEGIN; SET LOCAL session_replication_role = replica;
            SELECT prepare_split('{{[13000,16384)}}', '{{[8192,13000)}}', {is_new});
            DO 'BEGIN WHILE clean_up_split() LOOP END LOOP; END'"
        );
        counting.batch_execute(&split).await.unwrap();
        let used = "SELECT sum(amount_minor)::bigint FROM officer_usage WHERE officer = 'li'";
        assert_eq!(
            counting
                .query_one(used, &[])
                .await
                .unwrap()
                .get::<_, i64>(0),
            30_000
        );
        counting.batch_execute("ROLLBACK").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn payer_confirms_a_payee_of_any_unit() {
    let world = World::new(2).await;
    let token = world.owner(&world.account(0, 0, 0).await).await;
    let payee = world.account(1, 0, 0).await;
    let missing = world.gateway.missing_account_of("unit-2");

    for query in ["/payee", "/payee?name=li%20bing"] {
        let found = world.get_as(&token, &at(&payee, query)).await;
        assert_eq!(
            found.body,
            json!({"account": payee, "masked_name": "L******"})
        );
    }

    let reader = tokens::scoped("customer", "", "c-0", "accounts:read");
    for (token, path, expected) in [
        (
            &token,
            at(&payee, "/payee?name=Li"),
            (422, "account.name_mismatch"),
        ),
        (&token, at(&missing, "/payee"), (404, "account.not_found")),
        (&reader, at(&payee, "/payee"), DENIED),
    ] {
        assert_eq!(world.get_as(token, &path).await.brief(), expected, "{path}");
    }

    // The customer has made four lookups. Only those can be repeated once the limit is reached.
    for (guess, expected) in (0..27).zip([422; 26].into_iter().chain([403])) {
        let path = at(&payee, &format!("/payee?name=Li{guess}"));
        assert_eq!(world.get_as(&token, &path).await.status, expected, "{path}");
    }
    assert_eq!(
        world.get_as(&token, &at(&payee, "/payee")).await.status,
        200
    );
}
