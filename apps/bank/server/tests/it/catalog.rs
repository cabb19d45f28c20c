//! Tests of product, rate and table publication across units.

use dujiang_types::slot_of;
use jiff::ToSpan;
use jiff::civil::Date;
use serde_json::{Value, json};
use tokio_postgres::{Client, Row};

use crate::support::{World, amount, fresh_key, wait_for};

/// Returns a product code owned by the given one of two units.
fn code_of(unit: usize) -> String {
    let mut codes = (0..).map(|index| format!("personal-current.harvest-{index}"));
    codes
        .find(|code| usize::from(slot_of(code.as_bytes()).get() >= 8_192) == unit)
        .unwrap()
}

fn product(rate: &str) -> Value {
    json!({"name": "Harvest", "currency": "CNY", "kind": {"type": "current", "interest": {
        "rate": {"single": {"fixed": rate}}, "fixing": "each_day", "day_count": "ACT/360",
        "settlement": {"quarterly": {"day": 20}}, "compounds": true}}})
}

async fn open_day(world: &World, unit: usize) -> Date {
    let account = world
        .gateway
        .missing_account_of(&format!("unit-{}", unit + 1));
    world
        .get(&format!("/v1/accounts/{account}/business-day"))
        .await
        .text("open")
        .parse()
        .unwrap()
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn publishes_product_to_all_units() {
    let world = World::new(2).await;
    // Wait for both schemas.
    world.account(0, 0, 0).await;
    world.account(1, 0, 0).await;
    world.units[0].bank.add_remote_unit("unit-2", 8192);
    let code = code_of(0);
    // Republishing reaches units that were unknown at the time of the change.
    let path = format!("/v1/products/{code}");
    let first = world
        .post(&format!("{path}/versions"), &fresh_key(), product("0.5%"))
        .await;
    assert_eq!(first.status, 201, "{first:?}");
    wait_for("both units are known", || async {
        let sent = world
            .post(&format!("{path}/publication"), &fresh_key(), json!({}))
            .await;
        (sent.body == json!({"items": 1, "units": 1})).then_some(())
    })
    .await;
    let today = open_day(&world, 0).await;
    let add = async |body: Value| {
        world
            .post(&format!("{path}/versions"), &fresh_key(), body)
            .await
    };
    let launch = async |body: Value| {
        world
            .post(&format!("{path}/launches"), &fresh_key(), body)
            .await
    };
    let nothing = format!("/v1/products/{code}-not");
    assert_eq!(world.get(&nothing).await.status, 404);

    let mut invalid = product("0.5%");
    invalid["kind"]["interest"]["settlement"] = json!({"quarterly": {"day": 32}});
    let rejected = add(invalid).await;
    assert_eq!(rejected.brief(), (422, "product.invalid"));
    assert!(
        rejected.text("detail").contains("kind.interest.settlement"),
        "{rejected:?}"
    );
    let key = fresh_key();
    for replayed in [false, true] {
        let added = world
            .post(&format!("{path}/versions"), &key, product("0.55%"))
            .await;
        assert_eq!(
            (added.status, &added.body["number"], added.replayed),
            (201, &json!(2), replayed)
        );
    }
    assert_eq!(
        open(&world, 1, &code).await.brief(),
        (422, "product.not_offered"),
        "product is not launched yet"
    );
    assert_eq!(
        launch(json!({"version": 4, "from": today})).await.brief(),
        (422, "product.invalid")
    );
    assert_eq!(
        launch(json!({"version": 1, "from": today})).await.status,
        201
    );
    let opened = wait_for("it is sold in the other unit", || async {
        let response = open(&world, 1, &code).await;
        (response.status == 201).then_some(response)
    })
    .await;
    assert_eq!(
        (opened.text("product"), &opened.body["product_version"]),
        (code.clone(), &json!(1))
    );

    // A new version cannot take effect before tomorrow.
    assert_eq!(add(product("0.6%")).await.status, 201);
    assert_eq!(
        launch(json!({"version": 3, "from": today})).await.brief(),
        (422, "product.invalid")
    );
    let tomorrow = today + 1.day();
    assert_eq!(
        launch(json!({"version": 3, "from": tomorrow, "audience": {"members": ["0001"]}}))
            .await
            .status,
        201
    );
    assert_eq!(
        open(&world, 0, &code).await.body["product_version"],
        json!(1)
    );
    let line = world.get(&path).await;
    assert_eq!(
        (
            line.body["versions"].as_array().unwrap().len(),
            line.body["launches"].as_array().unwrap().len()
        ),
        (3, 2)
    );
    let admin = world.units[1].postgres.admin().await;
    wait_for("the other unit knows all of it", || async {
        let sql = "SELECT count(*) FROM product_launches WHERE code = $1 AND version = 3 AND first_day = $2";
        let row = admin.query_one(sql, &[&code, &tomorrow]).await.unwrap();
        (row.get::<_, i64>(0) == 1).then_some(())
    })
    .await;
    for table in ["product_versions", "product_launches", "announced_rates"] {
        assert!(
            admin
                .batch_execute(&format!("DELETE FROM {table}"))
                .await
                .is_err(),
            "{table}"
        );
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn launch_requires_published_rate() {
    let world = World::new(1).await;
    world.account(0, 0, 0).await;

    let today = open_day(&world, 0).await;
    let mut document = product("0.5%");
    document["kind"]["interest"]["rate"] = json!({"single": {"posted": {"name": "harvest"}}});

    let path = "/v1/products/company-current.harvest";
    assert_eq!(
        world
            .post(&format!("{path}/versions"), &fresh_key(), document)
            .await
            .status,
        201
    );

    let launch = async || {
        world
            .post(
                &format!("{path}/launches"),
                &fresh_key(),
                json!({"version": 1, "from": today}),
            )
            .await
    };
    assert_eq!(launch().await.brief(), (422, "rate.unknown"));

    let publish = async |from: Date, rate: &str| {
        world
            .post(
                "/v1/rates/harvest",
                &fresh_key(),
                json!({"from": from, "rate": rate}),
            )
            .await
    };
    assert_eq!(
        publish(today - 1.day(), "0.4%").await.brief(),
        (422, "rate.unknown"),
        "that day may be computed"
    );
    assert_eq!(publish(today, "0.4%").await.status, 201);
    assert_eq!(
        publish(today, "0.5%").await.brief(),
        (422, "rate.unknown"),
        "it is announced already"
    );
    assert_eq!(publish(today + 1.day(), "0.5%").await.status, 201);
    assert_eq!(
        world.get("/v1/rates/harvest").await.body[1]["rate"],
        json!("0.5%")
    );

    // An existing rate may already have been applied today, so it can only change from tomorrow.
    for (from, status) in [(today, 422), (today + 1.day(), 201)] {
        let rate = json!({"from": from, "rate": "0.4%"});
        assert_eq!(
            world
                .post("/v1/rates/current", &fresh_key(), rate)
                .await
                .status,
            status,
            "{from}"
        );
    }

    assert_eq!(launch().await.status, 201);
    let unknown = world
        .post(
            "/v1/products/nothing.harvest/versions",
            &fresh_key(),
            product("0.5%"),
        )
        .await;
    assert_eq!(
        unknown.brief(),
        (422, "product.invalid"),
        "no class of the general ledger"
    );
}

/// Returns a rate name owned by the first of two units.
fn rate_of_first() -> String {
    let mut names = (0..).map(|index| format!("harvest_{index}"));
    names
        .find(|name| slot_of(name.as_bytes()).get() < 8_192)
        .unwrap()
}

/// Registers the second unit with the first and republishes the rate.
async fn republish(world: &World, rate: &str) {
    world.units[0].bank.add_remote_unit("unit-2", 8192);
    wait_for("the other unit is known", || async {
        let path = format!("/v1/rates/{rate}/publication");
        let sent = world.post(&path, &fresh_key(), json!({})).await;
        (sent.body == json!({"items": 1, "units": 1})).then_some(())
    })
    .await;
}

async fn publish_rate(world: &World, name: &str, from: Date, rate: &str) {
    let body = json!({"from": from, "rate": rate});
    let published = world
        .post(&format!("/v1/rates/{name}"), &fresh_key(), body)
        .await;
    assert_eq!(published.status, 201, "{published:?}");
}

/// Counts a unit's entries for a rate.
async fn rate_count(admin: &Client, rate: &str) -> i64 {
    let sql = "SELECT count(*) FROM announced_rates WHERE name = $1";
    admin.query_one(sql, &[&rate]).await.unwrap().get(0)
}

/// Makes a unit fail to store the values of rates that begin after `day`, so that their messages stay in the outbox.
async fn hold_rates(admin: &Client, day: Date) {
    let sql = format!(
        "CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$
            BEGIN RAISE EXCEPTION 'held' USING ERRCODE = 'lock_not_available'; END $$;
        CREATE TRIGGER held BEFORE INSERT ON announced_rates
            FOR EACH ROW WHEN (NEW.first_day > '{day}') EXECUTE FUNCTION hold()"
    );
    admin.batch_execute(&sql).await.unwrap();
}

async fn release_rates(admin: &Client) {
    let sql = "DROP TRIGGER held ON announced_rates";
    admin.batch_execute(sql).await.unwrap();
}

/// Waits until a query returns a row.
async fn await_row(admin: &Client, sql: &str) {
    wait_for("the query returns a row", || async {
        admin.query(sql, &[]).await.unwrap().pop()
    })
    .await;
}

/// Waits for all outbox messages to complete and returns their outcomes.
async fn outbox_outcomes(admin: &Client) -> Vec<String> {
    wait_for("all messages are settled", || async {
        let rows = admin
            .query("SELECT outcome::text FROM outbox.history", &[])
            .await
            .unwrap();
        rows.iter()
            .map(|row| row.get::<_, Option<String>>(0))
            .collect::<Option<Vec<_>>>()
    })
    .await
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn rates_converge_despite_reordering() {
    let world = World::new(2).await;
    world.account(0, 0, 0).await;
    world.account(1, 0, 0).await;
    let rate = rate_of_first();
    let today = open_day(&world, 0).await;
    let [local, remote] = [
        world.units[0].postgres.admin().await,
        world.units[1].postgres.admin().await,
    ];
    publish_rate(&world, &rate, today, "1%").await;
    world.units[0].bank.add_remote_unit("unit-2", 8192);
    await_row(&local, "SELECT FROM published_units").await;
    outbox_outcomes(&local).await;
    assert_eq!(rate_count(&remote, &rate).await, 1);

    hold_rates(&remote, today).await;
    publish_rate(&world, &rate, today + 1.day(), "2%").await;
    // Delay this message so that the next one overtakes it.
    let aside = "
        CREATE TABLE aside AS SELECT id, destination, path, kind, body FROM outbox.pending;
        DELETE FROM outbox.messages WHERE id IN (SELECT id FROM aside)";
    local.batch_execute(aside).await.unwrap();
    assert_eq!(
        local.query("SELECT FROM aside", &[]).await.unwrap().len(),
        1
    );
    publish_rate(&world, &rate, today + 2.days(), "3%").await;
    release_rates(&remote).await;
    wait_for("the last one is there", || async {
        (rate_count(&remote, &rate).await == 3).then_some(())
    })
    .await;
    local
        .batch_execute(
            "INSERT INTO outbox.messages (id, destination, path, kind, body) TABLE aside",
        )
        .await
        .unwrap();
    let responses = outbox_outcomes(&local).await;
    assert!(
        responses.len() == 3
            && responses
                .iter()
                .all(|response| response.contains("applied")),
        "{responses:?}"
    );
    let sql = "SELECT first_day, rate, received_on FROM announced_rates WHERE name = $1 ORDER BY first_day";
    let [local, remote] = [
        local.query(sql, &[&rate]).await.unwrap(),
        remote.query(sql, &[&rate]).await.unwrap(),
    ];
    let all = |rows: &[Row]| {
        rows.iter()
            .map(|row| (row.get(0), row.get(1), row.get(2)))
            .collect::<Vec<(Date, String, Date)>>()
    };
    assert_eq!(all(&local), all(&remote));
    let rates: Vec<String> = all(&remote).into_iter().map(|(_, rate, _)| rate).collect();
    assert_eq!(rates, ["1%", "2%", "3%"]);
}

/// Of the two units in this test, the first owns the name `loan-risk`.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn publishes_future_dated_tables() {
    let world = World::new(2).await;
    world.account(0, 0, 0).await;
    world.account(1, 0, 0).await;
    let path = "/v1/rates/loan-risk/table";
    world.units[0].bank.add_remote_unit("unit-2", 8192);
    wait_for("the other unit is known", || async {
        let sent = world
            .post(&format!("{path}/publication"), &fresh_key(), json!({}))
            .await;
        (sent.body == json!({"items": 1, "units": 1})).then_some(())
    })
    .await;
    let today = open_day(&world, 0).await;
    let first = world.get(path).await;
    assert_eq!(
        first.body.as_array().map(Vec::len),
        Some(1),
        "what holds from the beginning: {first:?}"
    );
    let mut table = first.body[0]["table"].clone();
    table["provisions"]["normal"] = json!("1.5%");
    let publish = async |from: Date, table: &Value| {
        world
            .post(path, &fresh_key(), json!({"from": from, "table": table}))
            .await
    };
    assert_eq!(
        publish(today, &table).await.brief(),
        (409, "operation.rejected"),
        "that day has begun"
    );
    assert_eq!(publish(today + 2.days(), &table).await.status, 201);
    assert_eq!(
        publish(today + 2.days(), &table).await.brief(),
        (409, "operation.rejected"),
        "it is there"
    );
    table["provisions"]["loss"] = json!("40%");
    assert_eq!(
        publish(today + 3.days(), &table).await.brief(),
        (400, "request.invalid")
    );
    assert_eq!(
        world.get("/v1/rates/festivals/table").await.brief(),
        (404, "resource.not_found")
    );

    let remote = world.units[1].postgres.admin().await;
    wait_for("the other unit has it", || async {
        let sql = "SELECT document->'provisions'->>'normal' FROM announced_tables WHERE name = 'loan-risk' AND first_day = $1";
        let row = remote.query_opt(sql, &[&(today + 2.days())]).await.unwrap()?;
        (row.get::<_, &str>(0) == "1.5%").then_some(())
    })
    .await;
    assert!(
        remote
            .batch_execute("DELETE FROM announced_tables")
            .await
            .is_err()
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn new_unit_receives_current_and_future_rates() {
    let world = World::new(2).await;
    world.account(0, 0, 0).await;
    let saver = world.account(1, 1_000_000, 0).await;
    let rate = rate_of_first();
    let today = open_day(&world, 0).await;
    for (days, value) in [(0_i32, "1%"), (2, "2%"), (4, "3%"), (9, "4%")] {
        publish_rate(&world, &rate, today + days.days(), value).await;
    }
    let late = world.units[1].postgres.admin().await;
    let later = async |days: i32| {
        late.execute("UPDATE business_day SET day = day + $1::integer", &[&days])
            .await
            .unwrap();
    };
    later(5).await;
    republish(&world, &rate).await;

    // New deposits use the rate effective on that unit's business day.
    let mut codes = (0..).map(|index| format!("personal-term.harvest-{index}"));
    let code = codes
        .find(|code| slot_of(code.as_bytes()).get() < 8_192)
        .unwrap();
    let path = format!("/v1/products/{code}");
    let document = json!({"name": "Harvest", "currency": "CNY", "kind": {"type": "fixed_term", "months": [3],
        "rates": [{"from_months": 1, "rate": {"posted": {"name": rate}}}], "current_rate": {"fixed": "0.2%"},
        "count": "whole_months", "renews": false, "partial_withdrawal": false}});
    assert_eq!(
        world
            .post(&format!("{path}/versions"), &fresh_key(), document)
            .await
            .status,
        201
    );
    let launch = json!({"version": 1, "from": today});
    assert_eq!(
        world
            .post(&format!("{path}/launches"), &fresh_key(), launch)
            .await
            .status,
        201
    );
    let paid = async || {
        wait_for("it is sold there", || async {
            let body = json!({"product": code, "amount": amount(1_000), "months": 3});
            let opened = world
                .post(
                    &format!("/v1/accounts/{saver}/time-deposits"),
                    &fresh_key(),
                    body,
                )
                .await;

            (opened.status == 201).then(|| opened.body["term"]["rate"].as_str().unwrap().to_owned())
        })
        .await
    };
    assert_eq!(paid().await, "3%", "the latest effective rate applies");
    later(3).await;
    assert_eq!(paid().await, "3%");
    later(1).await;
    assert_eq!(paid().await, "4%");

    // A rate cannot begin on a day that another unit has opened.
    later(2).await;
    let passed = json!({"from": today + 11.days(), "rate": "5%"});
    let refused = world
        .post(&format!("/v1/rates/{rate}"), &fresh_key(), passed)
        .await;
    assert_eq!(refused.brief(), (409, "day.rejected"));
    publish_rate(&world, &rate, today + 12.days(), "5%").await;
    wait_for("it is known there", || async {
        (rate_count(&late, &rate).await == 5).then_some(())
    })
    .await;
    assert_eq!(paid().await, "4%");
    later(1).await;
    assert_eq!(paid().await, "5%");
}

/// The path and the body of the second unit's cut-off of `day`.
fn second_cut_off(world: &World, day: Date) -> (String, Value) {
    let account = world.gateway.missing_account_of("unit-2");
    (
        format!("/v1/accounts/{account}/business-day/cut-off"),
        json!({"day": day}),
    )
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn cut_off_waits_for_a_rate_of_the_next_day() {
    let world = World::new(2).await;
    world.account(0, 0, 0).await;
    world.account(1, 0, 0).await;
    let remote = world.units[1].postgres.admin().await;
    let rate = rate_of_first();
    let today = open_day(&world, 0).await;
    publish_rate(&world, &rate, today, "1%").await;
    republish(&world, &rate).await;
    await_row(
        &remote,
        &format!("SELECT FROM announced_rates WHERE name = '{rate}'"),
    )
    .await;

    // The row of an announcement whose transaction has failed does not stay.
    let failed = "INSERT INTO expected_changes VALUES (gen_random_uuid(), 'launch', $1, 2, $2)";
    remote
        .execute(failed, &[&code_of(0), &(today + 1.day())])
        .await
        .unwrap();
    await_row(
        &remote,
        "SELECT WHERE NOT EXISTS (SELECT FROM expected_changes)",
    )
    .await;

    hold_rates(&remote, today).await;
    publish_rate(&world, &rate, today + 1.day(), "2%").await;
    let (path, body) = second_cut_off(&world, today);
    let key = fresh_key();
    let delayed = world.post_once(&path, &key, body.clone()).await;
    assert_eq!(delayed.status, 503, "{delayed:?}");
    assert!(delayed.text("detail").contains(&rate), "{delayed:?}");
    assert_eq!(open_day(&world, 1).await, today);

    release_rates(&remote).await;
    assert_eq!(world.post(&path, &key, body).await.status, 201);
    let sql = "SELECT received_on FROM announced_rates WHERE name = $1 AND rate = '2%'";
    let received_on: Date = remote.query_one(sql, &[&rate]).await.unwrap().get(0);
    assert_eq!(
        received_on, today,
        "the rate applies from its own first day"
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn added_unit_gets_reference_data_before_its_first_cut_off() {
    let mut world = World::stopped(2).await;
    world.units[0].bank.start().await;
    world.account(0, 0, 0).await;
    let today = open_day(&world, 0).await;
    let code = code_of(0);
    let currency = ["usd", "eur", "gbp", "hkd", "jpy"]
        .into_iter()
        .find(|name| slot_of(name.as_bytes()).get() < 8_192)
        .unwrap();
    let versions = format!("/v1/products/{code}/versions");
    let launches = format!("/v1/products/{code}/launches");
    let exchange = format!("/v1/rates/{currency}/exchange");
    for (path, body) in [
        (&versions, product("0.5%")),
        (&versions, product("0.6%")),
        (&launches, json!({"version": 1, "from": today})),
        (&launches, json!({"version": 2, "from": today + 1.day()})),
        (&exchange, json!({"buying": "7", "selling": "7.1"})),
    ] {
        let response = world.post(path, &fresh_key(), body).await;
        assert_eq!(response.status, 201, "{path}: {response:?}");
    }

    world.units[1].bank.first_day = Some("2026-01-08");
    world.units[1].bank.add_remote_unit("unit-1", 0);
    world.units[1].bank.start().await;
    let (path, body) = second_cut_off(&world, open_day(&world, 1).await);
    let key = fresh_key();
    let delayed = world.post_once(&path, &key, body.clone()).await;
    assert_eq!(delayed.status, 503, "{delayed:?}");

    // The unit opens no account either, because the account could get the built-in terms.
    let customer = format!("/v1/customers/{}", world.gateway.customer_of("unit-2"));
    let name = json!({"name": "Li Bing"});
    assert_eq!(world.put(&customer, &fresh_key(), name).await.status, 201);
    let accounts = format!("{customer}/accounts");
    let (opening_key, opening) = (fresh_key(), json!({"currency": "CNY"}));
    let delayed = world
        .post_once(&accounts, &opening_key, opening.clone())
        .await;
    assert_eq!(delayed.status, 503, "{delayed:?}");

    world.units[0].bank.add_remote_unit("unit-2", 8192);
    assert_eq!(world.post(&path, &key, body).await.status, 201);
    let opened = world.post(&accounts, &opening_key, opening).await;
    assert_eq!(opened.status, 201, "{opened:?}");
    let sql = "
        SELECT max(first_day), (SELECT count(*) FROM exchange_rates) FROM product_launches WHERE code = $1";
    let added = world.units[1].postgres.admin().await;
    let row = added.query_one(sql, &[&code]).await.unwrap();
    assert_eq!(
        (row.get::<_, Date>(0), row.get::<_, i64>(1)),
        (today + 1.day(), 1)
    );
}

/// Opens an account of a product.
async fn open(world: &World, unit: usize, code: &str) -> crate::support::ApiResponse {
    let customer = world.gateway.customer_of(&format!("unit-{}", unit + 1));
    let path = format!("/v1/customers/{customer}");
    let body = json!({"name": "Li Bing"}).to_string();
    wait_for("customer opened", || async {
        let response = world
            .gateway
            .call("PUT", &path, Some(&fresh_key()), Some(body.clone()))
            .await;
        (response.status == 201).then_some(())
    })
    .await;

    world
        .post(
            &format!("{path}/accounts"),
            &fresh_key(),
            json!({"currency": "CNY", "product": code}),
        )
        .await
}
