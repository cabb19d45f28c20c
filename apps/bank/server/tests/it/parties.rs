//! Tests of KYC documents, relationships and the effect of customer states on accounts.

use futures_util::future::join;
use jiff::civil::{Date, date};
use serde_json::{Value, json};

use crate::end_of_day::{await_closed, cut_off};
use crate::support::{ApiResponse, World, amount, fresh_key, wait_for};

/// Valid identity card numbers with their birth dates. The third person is a child.
const CARDS: [(&str, &str); 3] = [
    ("11010519491231002X", "1949-12-31"),
    ("511423199003074514", "1990-03-07"),
    ("511423201506010029", "2015-06-01"),
];

async fn post(world: &World, customer: &str, action: &str, body: Value) -> ApiResponse {
    world
        .post(
            &format!("/v1/customers/{customer}/{action}"),
            &fresh_key(),
            body,
        )
        .await
}

async fn create_customer(world: &World, name: &str) -> String {
    let customer = world.gateway.customer_of("unit-1");
    let body = json!({"name": name}).to_string();
    wait_for("a customer", || async {
        let path = format!("/v1/customers/{customer}");
        let response = world
            .gateway
            .call("PUT", &path, Some(&fresh_key()), Some(body.clone()))
            .await;
        (response.status == 201).then_some(())
    })
    .await;

    customer
}

pub(crate) fn card(card: usize) -> Value {
    let (number, born) = CARDS[card];
    json!({"party": {"type": "person", "birth_date": born}, "document": {"type": "resident", "number": number},
        "valid_from": "2020-01-01", "valid_until": "2039-12-31"})
}

/// Returns a relationship holder's details.
pub(crate) fn person(number: usize, name: &str) -> Value {
    let (id, born) = CARDS[number];
    json!({"name": name, "birth_date": born, "document": {"type": "resident", "number": id}, "valid_from": "2020-01-01"})
}

async fn open(world: &World, customer: &str) -> ApiResponse {
    post(world, customer, "accounts", json!({"currency": "CNY"})).await
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn validates_and_masks_unique_documents() {
    let mut world = World::new(1).await;
    let wang = create_customer(&world, "王小丫").await;
    let other = create_customer(&world, "Other").await;
    let account = open(&world, &wang).await.text("account");
    assert_eq!(
        world.get(&format!("/v1/customers/{wang}")).await.body["party"],
        Value::Null
    );
    let verify = json!({"step": "verify"});
    assert_eq!(
        post(&world, &wang, "state", verify.clone()).await.brief(),
        (409, "operation.rejected")
    );

    let mut invalid = card(0);
    invalid["document"]["number"] = json!("110105194912310021");
    assert_eq!(
        post(&world, &wang, "documents", invalid).await.brief(),
        (400, "request.invalid")
    );
    let view = post(&world, &wang, "documents", card(0)).await;
    assert_eq!(
        (view.status, view.text("state")),
        (201, "pending".into()),
        "{view:?}"
    );
    assert_eq!(view.body["documents"][0]["number"], "**************002X");
    assert_eq!(
        post(&world, &other, "documents", card(0)).await.brief(),
        (409, "resource.already_exists")
    );
    assert_eq!(
        post(&world, &wang, "documents", card(0)).await.status,
        201,
        "the own one again"
    );
    let path = format!("/v1/customers/{wang}");
    let renamed = world
        .put(&path, &fresh_key(), json!({"name": "Somebody"}))
        .await;
    assert_eq!(
        renamed.brief(),
        (409, "operation.rejected"),
        "not without a document"
    );

    // During review, existing accounts work but new ones cannot be opened.
    let pay = json!({"amount": amount(1_000)});
    let deposits = format!("/v1/accounts/{account}/deposits");
    assert_eq!(
        world
            .post(&deposits, &fresh_key(), pay.clone())
            .await
            .status,
        201
    );
    assert_eq!(
        open(&world, &wang).await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(
        post(&world, &wang, "state", verify.clone())
            .await
            .text("state"),
        "active"
    );
    let second = open(&world, &wang).await.text("account");

    // Suspension allows credits and blocks debits.
    assert_eq!(
        post(&world, &wang, "state", json!({"step": "suspend"}))
            .await
            .text("state"),
        "suspended"
    );
    assert_eq!(
        world
            .transfer(&fresh_key(), &account, &second, 1)
            .await
            .brief(),
        (409, "account.blocked")
    );
    assert_eq!(world.post(&deposits, &fresh_key(), pay).await.status, 201);
    assert_eq!(
        open(&world, &wang).await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(
        post(&world, &wang, "state", json!({"step": "resume"}))
            .await
            .text("state"),
        "active"
    );
    assert_eq!(
        world
            .transfer(&fresh_key(), &account, &second, 1)
            .await
            .status,
        201
    );
    let close = post(&world, &wang, "state", json!({"step": "close"})).await;
    assert_eq!(
        close.brief(),
        (409, "operation.rejected"),
        "accounts are open"
    );

    // Document numbers appear in neither the journal nor the log.
    let admin = world.units[0].postgres.admin().await;
    let sql = "SELECT coalesce(string_agg(after, ' '), '') FROM journal";
    let journal: String = admin.query_one(sql, &[]).await.unwrap().get(0);
    assert!(
        journal.contains("002X") && !journal.contains("19491231"),
        "{journal}"
    );
    assert!(!world.units[0].bank.log().contains("19491231"));

    // When KYC is required, a name alone cannot open an account.
    world.units[0].bank.stop().await;
    world.units[0].bank.require_kyc = true;
    world.units[0].bank.start().await;
    assert_eq!(
        open(&world, &other).await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(open(&world, &wang).await.status, 201);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn production_requires_kyc_only_for_new_accounts() {
    let mut world = World::new(1).await;
    let wang = create_customer(&world, "王小丫").await;
    let account = open(&world, &wang).await.text("account");

    world.units[0].bank.stop().await;
    world.units[0].bank.set("is_production", true.into());
    world.units[0].bank.start().await;
    assert_eq!(
        open(&world, &wang).await.brief(),
        (409, "operation.rejected")
    );

    let path = format!("/v1/accounts/{account}/deposits");
    let deposit = json!({"amount": amount(100)});
    assert_eq!(world.post(&path, &fresh_key(), deposit).await.status, 201);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn expired_document_of_a_representative_suspends_the_customer() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let ward = create_customer(&world, "王小丫").await;
    let day = date(2026, 1, 5);
    let document = json!({"party": {"type": "person", "birth_date": "2015-01-01"}, "valid_from": "2020-01-01",
        "document": {"type": "passport", "number": "E12345678", "country": "CN"}});
    let guardian = |from: Date, valid_until: Date| {
        json!({"kind": "guardian", "from": from, "holder": {"name": "Wang", "birth_date": "1980-01-01",
            "document": {"type": "passport", "number": "E87654321", "country": "CN"},
            "valid_from": "2020-01-01", "valid_until": valid_until}})
    };
    post(&world, &ward, "documents", document).await;
    post(&world, &ward, "relations", guardian(day, day)).await;
    let verified = post(&world, &ward, "state", json!({"step": "verify"})).await;
    assert_eq!(verified.status, 201, "{verified:?}");
    open(&world, &ward).await;

    cut_off(&world, day).await;
    await_closed(&world, day).await;
    let next = date(2026, 1, 6);
    let since = admin
        .query_one("SELECT since FROM kyc_expirations", &[])
        .await;
    assert_eq!(since.unwrap().get::<_, Date>(0), next);

    let end_grace = "UPDATE kyc_expirations SET since = since - 90";
    admin.batch_execute(end_grace).await.unwrap();
    cut_off(&world, next).await;
    await_closed(&world, next).await;
    let resumed = post(&world, &ward, "state", json!({"step": "resume"})).await;
    assert!(
        resumed.text("detail").contains("representative"),
        "{resumed:?}"
    );

    let ended = post(&world, &ward, "relations/1/end", json!({"until": next})).await;
    assert_eq!(ended.text("state"), "suspended");
    let renewal = guardian(date(2026, 1, 7), date(2036, 1, 5));
    let renewed = post(&world, &ward, "relations", renewal).await;
    assert_eq!(renewed.text("state"), "active");
}

/// Runs the first day and the last two days of the 90-day grace period.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn expired_kyc_blocks_debits_until_renewed() {
    let world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let wang = create_customer(&world, "王小丫").await;
    let set_day = async |day: Date| {
        admin
            .execute("UPDATE deposit_state SET until = $1", &[&day])
            .await
            .unwrap();
        admin
            .execute("UPDATE business_day SET day = $1", &[&day])
            .await
            .unwrap();
    };
    let end = async |day: Date| {
        cut_off(&world, day).await;
        await_closed(&world, day).await;
    };
    let first = date(2026, 3, 2);
    set_day(first).await;
    let account = open(&world, &wang).await.text("account");
    let other = world.account(0, 0, 0).await;
    let deposits = format!("/v1/accounts/{account}/deposits");
    let deposit = async || {
        world
            .post(&deposits, &fresh_key(), json!({"amount": amount(1_000)}))
            .await
            .status
    };
    let pay_out = async || world.transfer(&fresh_key(), &account, &other, 1).await;
    let state = async || {
        let known = world.get(&format!("/v1/customers/{wang}")).await.body;
        known["party"]["state"].as_str().unwrap().to_owned()
    };
    assert_eq!(deposit().await, 201);
    let mut short = card(0);
    short["valid_until"] = json!(first);
    assert_eq!(post(&world, &wang, "documents", short).await.status, 201);
    assert_eq!(
        post(&world, &wang, "state", json!({"step": "verify"}))
            .await
            .text("state"),
        "active"
    );

    let listed = async || {
        world
            .get(&format!("/v1/accounts/{account}/kyc-expired-customers"))
            .await
            .body
    };
    assert_eq!(listed().await, json!([]), "it holds today");
    end(first).await;
    let expected = json!([{"customer": wang, "since": "2026-03-03", "until": "2026-05-31"}]);
    assert_eq!(listed().await, expected);
    set_day(date(2026, 5, 30)).await;
    end(date(2026, 5, 30)).await;
    assert_eq!((pay_out().await.status, listed().await), (201, expected));
    end(date(2026, 5, 31)).await;
    assert_eq!(
        (state().await, listed().await),
        ("suspended".into(), json!([]))
    );
    assert_eq!(pay_out().await.brief(), (409, "account.blocked"));
    assert_eq!(deposit().await, 201, "money may come in");
    let sql = "SELECT actor FROM journal WHERE object = $1 AND action = 'customer_step' ORDER BY number DESC LIMIT 1";
    assert_eq!(
        admin
            .query_one(sql, &[&wang])
            .await
            .unwrap()
            .get::<_, &str>(0),
        "bank"
    );

    let mut late = card(0);
    late["valid_until"] = json!(date(2026, 5, 31));
    assert_eq!(
        post(&world, &wang, "documents", late).await.text("state"),
        "suspended",
        "it has run out, too"
    );
    assert_eq!(
        post(&world, &wang, "documents", card(0))
            .await
            .text("state"),
        "active"
    );
    assert_eq!(pay_out().await.status, 201);
    // A new document does not lift a suspension by an officer.
    assert_eq!(
        post(&world, &wang, "state", json!({"step": "suspend"}))
            .await
            .text("state"),
        "suspended"
    );
    assert_eq!(
        post(&world, &wang, "documents", card(0))
            .await
            .text("state"),
        "suspended"
    );
    end(date(2026, 6, 1)).await;
    assert_eq!(state().await, "suspended");
}

/// The first document recomputes the accounts' block flags, which must not lose a concurrent freeze.
#[tokio::test]
async fn concurrent_freeze_survives_first_document() {
    let world = World::new(1).await;
    let court = world.units[0].postgres.admin().await;
    let admin = world.units[0].postgres.admin().await;
    let wang = create_customer(&world, "王小丫").await;
    let other = world.account(0, 0, 0).await;
    let account = open(&world, &wang).await.text("account");
    let pay = json!({"amount": amount(1_000)});
    let paid = world
        .post(
            &format!("/v1/accounts/{account}/deposits"),
            &fresh_key(),
            pay,
        )
        .await;
    assert_eq!(paid.status, 201, "{paid:?}");

    let lay = format!(
        "BEGIN; SELECT FROM accounts WHERE account = '{account}' FOR NO KEY UPDATE;
        INSERT INTO account_blocks (account, block, scope, reason, note, from_day, until_day)
        SELECT '{account}', 1, 'debits', 'authority', 'court 12', day, day + 30 FROM business_day"
    );
    court.batch_execute(&lay).await.unwrap();
    let placed = async {
        wait_for("the document waits", || async {
            let sql = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
            (!admin.query(sql, &[]).await.unwrap().is_empty()).then_some(())
        })
        .await;
        court.batch_execute("COMMIT").await.unwrap();
    };
    let (view, ()) = join(post(&world, &wang, "documents", card(0)), placed).await;
    assert_eq!(view.status, 201, "{view:?}");
    assert_eq!(
        world
            .transfer(&fresh_key(), &account, &other, 1)
            .await
            .brief(),
        (409, "account.blocked")
    );
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn companies_and_wards_require_representatives() {
    let world = World::new(1).await;
    let company = create_customer(&world, "青神县竹编专业合作社").await;
    let child = create_customer(&world, "Child").await;
    let licence = json!({"party": {"type": "company"}, "valid_from": "2020-01-01",
        "document": {"type": "credit_code", "number": "91350100M000100Y43"}});
    let view = post(&world, &company, "documents", licence).await;
    assert_eq!(
        view.body["missing_requirements"].as_array().unwrap().len(),
        2,
        "{view:?}"
    );
    let verify = json!({"step": "verify"});
    assert_eq!(
        post(&world, &company, "state", verify.clone())
            .await
            .brief(),
        (409, "operation.rejected")
    );
    let relation = |kind: &str, holder: usize| json!({"kind": kind, "holder": person(holder, "Li Bing"), "from": "2026-01-01", "share_bp": 6_000});
    let minor = post(
        &world,
        &company,
        "relations",
        relation("legal_representative", 2),
    )
    .await;
    assert_eq!(
        minor.brief(),
        (409, "operation.rejected"),
        "a minor cannot be a representative"
    );
    let first = post(
        &world,
        &company,
        "relations",
        relation("legal_representative", 0),
    )
    .await;
    assert_eq!(
        (
            first.status,
            first.body["missing_requirements"].as_array().unwrap().len()
        ),
        (201, 1),
        "{first:?}"
    );
    let taken = post(
        &world,
        &company,
        "relations",
        relation("legal_representative", 1),
    )
    .await;
    assert_eq!(taken.brief(), (409, "operation.rejected"), "one at a time");
    assert_eq!(
        post(
            &world,
            &company,
            "relations",
            relation("beneficial_owner", 0)
        )
        .await
        .status,
        201
    );
    assert_eq!(
        post(&world, &company, "state", verify.clone())
            .await
            .text("state"),
        "active"
    );
    let ended = post(
        &world,
        &company,
        "relations/1/end",
        json!({"until": "2026-06-30"}),
    )
    .await;
    assert_eq!(
        ended.body["relations"][0]["until"], "2026-06-30",
        "{ended:?}"
    );

    // A guardian who is a customer is linked by customer ID.
    let guardian = create_customer(&world, "Guardian").await;
    assert_eq!(
        post(&world, &guardian, "documents", card(1)).await.status,
        201
    );
    assert_eq!(post(&world, &child, "documents", card(2)).await.status, 201);
    assert_eq!(
        post(&world, &child, "state", verify.clone()).await.brief(),
        (409, "operation.rejected")
    );
    let related = post(&world, &child, "relations", relation("guardian", 1)).await;
    assert_eq!(
        related.body["relations"][0]["holder"],
        json!(guardian),
        "{related:?}"
    );
    assert_eq!(
        post(&world, &child, "state", verify).await.text("state"),
        "active"
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn identity_number_is_unique_across_units() {
    let world = World::new(2).await;
    let mut outcomes = Vec::new();

    // Each unit is first for one number.
    for (unit, number) in [(0, 0), (1, 0), (1, 1), (0, 1)] {
        let customer = world
            .get(&format!("/v1/accounts/{}", world.account(unit, 0, 0).await))
            .await
            .text("customer");
        outcomes.push(
            post(&world, &customer, "documents", card(number))
                .await
                .status,
        );
    }

    assert_eq!(outcomes, [201, 409, 201, 409]);
}
