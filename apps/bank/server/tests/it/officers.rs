//! Tests of officer limits, maker-checker approval and the business journal.

use dujiang_types::slot_of;
use jiff::civil::Date;
use serde_json::{Value, json};

use crate::end_of_day::launch_product;
use crate::end_of_day::lending::{revolving, term_loan_product};
use crate::support::{ApiResponse, World, amount, fresh_key, invariants, tokens, wait_for};

/// The token of one of the tests' officers.
pub(crate) fn token_of(officer: &str) -> String {
    let member = match officer {
        "gu" | "shen" => "0000",
        "he" | "ma" | "lu" => "0002",
        _ => "0001",
    };
    tokens::token("officer", member, officer)
}

/// Sends a request with an officer's token.
pub(crate) async fn send(
    world: &World,
    method: &str,
    officer: &str,
    key: &str,
    path: &str,
    body: Value,
) -> ApiResponse {
    world
        .send(&token_of(officer), method, path, key, body)
        .await
}

pub(crate) async fn post(world: &World, officer: &str, path: &str, body: Value) -> ApiResponse {
    send(world, "POST", officer, &fresh_key(), path, body).await
}

pub(crate) fn officer_from_row(name: &str, role: &str) -> Value {
    json!({"name": name, "role": role, "branch": "0001"})
}

async fn put_officer(world: &World, by: &str, name: &str, role: &str) -> ApiResponse {
    put_officer_at(world, "0001", by, name, role).await
}

async fn put_officer_at(
    world: &World,
    member: &str,
    by: &str,
    name: &str,
    role: &str,
) -> ApiResponse {
    let path = format!("/v1/members/{member}/officers/{name}");
    send(
        world,
        "PUT",
        by,
        &fresh_key(),
        &path,
        officer_from_row(name, role),
    )
    .await
}

/// Approves an order, retrying until the checker has replicated to the unit.
pub(crate) async fn approve(world: &World, by: &str, order: &ApiResponse) -> ApiResponse {
    let path = format!("{}/approval", order.text("location"));
    wait_for("it is approved", || async {
        let response = post(world, by, &path, json!({})).await;
        (response.brief() != (403, "identity.forbidden")).then_some(response)
    })
    .await
}

/// Changes staff data with a maker and a checker, once the unit knows both, and returns the result.
async fn put_approved(
    world: &World,
    [maker, checker]: [&str; 2],
    path: &str,
    body: Value,
) -> Value {
    let pending = wait_for("the unit knows the maker", || async {
        Some(send(world, "PUT", maker, &fresh_key(), path, body.clone()).await)
            .filter(|sent| sent.status != 403)
    })
    .await;
    assert_eq!(pending.status, 202, "{pending:?}");

    let result = approve(world, checker, &pending).await;
    assert_eq!(result.status, 201, "{result:?}");

    result.body["response"].clone()
}

async fn register(world: &World, by: [&str; 2], member: &str, name: &str, role: &str) {
    put_approved(
        world,
        by,
        &format!("/v1/members/{member}/officers/{name}"),
        officer_from_row(name, role),
    )
    .await;
}

/// Staffs member 0002, after [`staff`]: He and Ma (head office) and Lu (teller), with member 0001's limits.
pub(crate) async fn staff_second_member(world: &World) {
    for name in ["he", "ma"] {
        register(world, ["gu", "shen"], "0002", name, "head_office").await;
    }
    register(world, ["he", "ma"], "0002", "lu", "teller").await;
    let limits = world.get("/v1/members/0001/limits").await.body;
    put_approved(world, ["he", "ma"], "/v1/members/0002/limits", limits).await;
}

/// Registers Gu and Shen (centre head office) and, at member 0001, Li and Wu (tellers), Wang (senior teller),
/// Sun and Zhou (head office). Tellers need approval above 100 yuan, or 300 a day.
pub(crate) async fn staff(world: &World) {
    for (member, role) in [
        ("0001", "head_office"),
        ("x9", "head_office"),
        ("0000", "teller"),
    ] {
        let path = format!("/v1/members/{member}/officers/gu");
        let first = world
            .put(&path, &fresh_key(), officer_from_row("gu", role))
            .await;
        assert_eq!(
            first.brief(),
            (403, "identity.forbidden"),
            "the first one is of the centre's head office"
        );
    }

    for name in ["gu", "shen"] {
        let path = format!("/v1/members/0000/officers/{name}");
        let entered = world
            .put(&path, &fresh_key(), officer_from_row(name, "head_office"))
            .await;
        assert_eq!(entered.status, 201, "{entered:?}");
    }

    for name in ["sun", "zhou"] {
        register(world, ["gu", "shen"], "0001", name, "head_office").await;
    }

    let rule = |business: &str| {
        json!({"business": business, "channel": "counter", "currency": "CNY", "exempt_daily_minor": 30_000, "tiers": [
            {"up_to_minor": 10_000, "maker": "teller", "exempt_role": "teller", "checker": "senior_teller"},
            {"up_to_minor": 1_000_000, "maker": "teller", "exempt_role": null, "checker": "senior_teller"}]})
    };
    let businesses = [
        "transfer",
        "cash_deposit",
        "cash_withdrawal",
        "block",
        "reversal",
        "credit",
        "voucher",
    ];

    let ineffective = json!({"rules": [rule("waiver")]});
    let refusal = world
        .put("/v1/members/0001/limits", &fresh_key(), ineffective)
        .await;
    assert_eq!(refusal.brief(), (400, "request.invalid"));

    let rules: Vec<_> = businesses.map(rule).into();
    let limits = json!({"rules": rules});
    assert_eq!(
        put_approved(
            world,
            ["sun", "zhou"],
            "/v1/members/0001/limits",
            limits.clone()
        )
        .await,
        limits
    );

    for (name, role) in [
        ("li", "teller"),
        ("wu", "teller"),
        ("wang", "senior_teller"),
    ] {
        register(world, ["sun", "zhou"], "0001", name, role).await;
    }
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn over_limit_order_requires_approval() {
    let world = World::new(1).await;
    let a = world.account(0, 1_000_000, 0).await;
    let b = world.account(0, 0, 0).await;
    staff(&world).await;
    let path = format!("/v1/accounts/{a}/transfers");
    let pay = |minor: i64| json!({"to": b, "amount": amount(minor)});

    // Channels are unaffected; officers act up to their limit.
    assert_eq!(
        world.transfer(&fresh_key(), &a, &b, 100_000).await.status,
        201
    );
    let key = fresh_key();
    let result = send(&world, "POST", "li", &key, &path, pay(10_000)).await;
    assert_eq!(
        (result.status, result.text("kind")),
        (201, "transfer".into()),
        "{result:?}"
    );
    assert!(
        send(&world, "POST", "li", &key, &path, pay(10_000))
            .await
            .replayed
    );
    let other = send(&world, "POST", "li", &key, &path, pay(9_999)).await;
    assert_eq!(
        other.brief(),
        (422, "idempotency.key_reused"),
        "another order"
    );
    let pending = post(&world, "li", &path, pay(10_001)).await;
    assert_eq!(
        (pending.status, pending.text("state")),
        (202, "pending".into()),
        "{pending:?}"
    );
    assert_eq!(world.balance(&b).await, 110_000, "nothing has moved");

    // The maker, another teller and an unknown officer cannot approve.
    let approval = format!("{}/approval", pending.text("location"));
    for checker in ["li", "wu", "nobody"] {
        assert_eq!(
            post(&world, checker, &approval, json!({})).await.brief(),
            (403, "identity.forbidden"),
            "{checker}"
        );
    }
    let nameless = world.post(&approval, &fresh_key(), json!({})).await;
    assert_eq!(nameless.brief(), (403, "identity.forbidden"));
    // Exactly one of two concurrent approvals succeeds.
    let keys = [fresh_key(), fresh_key()];
    let (one, two) = tokio::join!(
        send(&world, "POST", "wang", &keys[0], &approval, json!({})),
        send(&world, "POST", "zhou", &keys[1], &approval, json!({})),
    );
    assert_eq!(
        u8::from(one.status == 201) + u8::from(two.status == 201),
        1,
        "{one:?} {two:?}"
    );
    let (checker, key, first) = if one.status == 201 {
        ("wang", &keys[0], one)
    } else {
        ("zhou", &keys[1], two)
    };
    assert_eq!(first.body["response"]["kind"], "transfer", "{first:?}");
    let retry = send(&world, "POST", checker, key, &approval, json!({})).await;
    assert!(retry.replayed && retry.body == first.body, "{retry:?}");
    assert_eq!(
        post(&world, "wang", &approval, json!({})).await.brief(),
        (409, "operation.rejected")
    );
    assert_eq!(world.balance(&b).await, 120_001);

    // Small orders count toward the daily limit, and unapproved orders expire.
    assert_eq!(post(&world, "li", &path, pay(10_000)).await.status, 201);
    assert_eq!(post(&world, "li", &path, pay(10_000)).await.status, 201);
    let pending = post(&world, "li", &path, pay(1)).await;
    assert_eq!(pending.status, 202, "{pending:?}");
    let rejected = post(
        &world,
        "wang",
        &format!("{}/rejection", pending.text("location")),
        json!({}),
    )
    .await;
    assert_eq!(rejected.text("state"), "rejected");
    let pending = post(&world, "li", &path, pay(2)).await;
    let list = world.get(&format!("/v1/accounts/{a}/orders")).await.body;
    assert_eq!(
        (list.as_array().unwrap().len(), &list[0]["order"]),
        (1, &pending.body["order"])
    );
    let admin = world.units[0].postgres.admin().await;
    admin
        .batch_execute("UPDATE officer_orders SET expires_at = now() WHERE state = 'pending'")
        .await
        .unwrap();
    let late = post(
        &world,
        "wang",
        &format!("{}/approval", pending.text("location")),
        json!({}),
    )
    .await;
    assert_eq!(late.brief(), (409, "operation.rejected"), "{late:?}");
    assert_eq!(
        world.get(&pending.text("location")).await.text("state"),
        "expired"
    );
    assert_eq!(
        post(&world, "li", &path, pay(1_000_001)).await.brief(),
        (403, "identity.forbidden"),
        "above all"
    );
    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn officers_and_limits_apply_in_every_unit() {
    let mut world = World::new(2).await;
    let accounts = [
        world.account(0, 1_000, 0).await,
        world.account(1, 1_000, 0).await,
    ];
    let block = json!({"scope": "debits", "reason": "bank", "note": "looked into"});
    let customer = world.owner(&accounts[0]).await;

    // The units share no data center.
    world.units[0].bank.add_remote_unit("unit-2", 8192);
    world.units[1].bank.add_remote_unit("unit-1", 0);
    for unit in &mut world.units {
        unit.bank.stop().await;
        unit.bank.start().await;
    }

    staff(&world).await;
    for account in &accounts {
        let path = format!("/v1/accounts/{account}/blocks");
        let customer = world.owner(account).await;
        assert_eq!(
            world.post_as(&customer, &path, block.clone()).await.brief(),
            (403, "identity.forbidden")
        );

        // Limits replicate asynchronously.
        let by_li = wait_for("the unit knows the limits", || async {
            let placed = post(&world, "li", &path, block.clone()).await;
            (placed.status == 201).then_some(placed)
        })
        .await;
        assert_eq!(by_li.text("placed_by"), "li");

        for (path, body) in [
            (
                format!("/v1/accounts/{account}/state"),
                json!({"step": "give_notice"}),
            ),
            (
                format!("/v1/accounts/{account}/suspense"),
                json!({"amount": amount(1), "text": "found"}),
            ),
            (format!("/v1/accounts/{account}/write-off"), json!({})),
            (
                format!("/v1/accounts/{account}/deposits"),
                json!({"amount": amount(1)}),
            ),
            (
                format!("/v1/accounts/{account}/deposits"),
                json!({"amount": amount(1), "value_day": "2026-01-01"}),
            ),
        ] {
            assert_eq!(
                world.post_as(&customer, &path, body).await.brief(),
                (403, "identity.forbidden"),
                "{path}"
            );
        }
    }

    // Catalog changes need a maker and a checker from the centre's head office.
    let rate = json!({"from": "2099-01-01", "rate": "1%"});
    let denied = world
        .post_as(&customer, "/v1/rates/current", rate.clone())
        .await;
    assert_eq!(denied.brief(), (403, "identity.forbidden"));

    for officer in ["wang", "sun"] {
        let rejected = post(&world, officer, "/v1/rates/current", rate.clone()).await;
        assert_eq!(rejected.brief(), (403, "identity.forbidden"), "{officer}");
    }

    let pending = wait_for("the unit knows the centre's officers", || async {
        let pending = post(&world, "gu", "/v1/rates/current", rate.clone()).await;
        (pending.status == 202).then_some(pending)
    })
    .await;
    let result = approve(&world, "shen", &pending).await;
    assert_eq!(result.body["response"]["rate"], "1%", "{result:?}");

    // The cut-off needs one officer from the centre's head office.
    let day = world
        .get(&format!("/v1/accounts/{}/business-day", accounts[0]))
        .await
        .body["open"]
        .clone();
    let path = format!("/v1/accounts/{}/business-day/cut-off", accounts[0]);
    assert_eq!(
        world
            .post_as(&customer, &path, json!({"day": day}))
            .await
            .brief(),
        (403, "identity.forbidden"),
        "a customer"
    );
    assert_eq!(
        post(&world, "sun", &path, json!({"day": day}))
            .await
            .brief(),
        (403, "identity.forbidden")
    );

    let taken = wait_for("the unit knows the centre's officers", || async {
        let taken = post(&world, "gu", &path, json!({"day": day})).await;
        (taken.status != 403).then_some(taken)
    })
    .await;
    assert_eq!((taken.status, &taken.body["day"]), (201, &day), "{taken:?}");

    // Registering an officer needs a maker and a checker from that member.
    let pending = put_officer(&world, "sun", "qian", "teller").await;
    assert_eq!(pending.status, 202, "{pending:?}");

    let same = put_officer(&world, "sun", "li", "head_office").await;
    assert_eq!(same.status, 202, "a promotion requires approval: {same:?}");
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn republishes_officers_to_new_unit() {
    let world = World::new(2).await;
    // The unit that owns the centre's member ID, and the other unit.
    let (home, later) = if slot_of(b"0000").get() < 8_192 {
        (0, 1)
    } else {
        (1, 0)
    };
    world.account(home, 0, 0).await;

    let path = format!("/v1/accounts/{}", world.account(later, 0, 0).await);
    let gu = officer_from_row("gu", "head_office");
    assert_eq!(
        world
            .put("/v1/members/0000/officers/gu", &fresh_key(), gu)
            .await
            .status,
        201
    );
    assert_eq!(
        world.get_as(&token_of("gu"), &path).await.status,
        403,
        "not replicated yet"
    );

    let (unit, slot) = [("unit-1", 0), ("unit-2", 8_192)][later];
    world.units[home].bank.add_remote_unit(unit, slot);
    wait_for("it has officers, too", || async {
        (world.get_as(&token_of("gu"), &path).await.status == 200).then_some(())
    })
    .await;
    wait_for("the other unit is known", || async {
        let sent = world
            .post("/v1/members/0000/publication", &fresh_key(), json!({}))
            .await;
        (sent.body == json!({"items": 2, "units": 1})).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn cash_and_credit_require_staff() {
    let world = World::new(1).await;
    let account = world.account(0, 100_000, 0).await;
    let of = |action: &str| format!("/v1/accounts/{account}/{action}");
    let customer = world.owner(&account).await;
    let path = format!(
        "/v1/customers/{}",
        world
            .get(&format!("/v1/accounts/{account}"))
            .await
            .text("customer")
    );
    let openings = format!("{path}/accounts");
    let today: Date = world
        .get(&of("business-day"))
        .await
        .text("open")
        .parse()
        .unwrap();
    for (code, kind) in [
        ("personal-loan.test", term_loan_product()),
        ("personal-loan.revolving", revolving()),
    ] {
        launch_product(&world, code, today, kind).await;
    }
    let earlier = world
        .post(&of("deposits"), "before", json!({"amount": amount(1)}))
        .await;
    staff(&world).await;

    let cash = |minor: i64| json!({"amount": amount(minor)});
    let loan = json!({"product": "personal-loan.test", "amount": amount(100_000), "method": "bullet", "months": 1});
    let line = json!({"product": "personal-loan.revolving", "limit": amount(10_000)});
    let reversal = of(&format!("postings/{}/reversal", earlier.text("posting")));
    // (path, body, status for a teller, resulting balance).
    let cases = [
        (of("deposits"), cash(10_000), 201, 110_001),
        (of("cash-withdrawals"), cash(10_000), 201, 100_001),
        (of("cash-withdrawals"), cash(10_001), 202, 100_001),
        (reversal, json!({}), 201, 100_000),
        (of("loans"), loan, 202, 100_000),
        (of("credit-lines"), line, 201, 100_000),
        (
            openings.clone(),
            json!({"currency": "CNY", "limit_minor": -10_000}),
            201,
            100_000,
        ),
        (
            openings.clone(),
            json!({"currency": "CNY", "limit_minor": -10_001}),
            202,
            100_000,
        ),
        (
            openings.clone(),
            json!({"currency": "CNY", "cohort": "pilot"}),
            201,
            100_000,
        ),
    ];
    let mut ends = Vec::new();
    for (path, body, status, left) in cases {
        let denied = world.post_as(&customer, &path, body.clone()).await;
        assert_eq!(denied.brief(), (403, "identity.forbidden"), "{path} {body}");
        let result = post(&world, "li", &path, body).await;
        assert_eq!(result.status, status, "{path}: {result:?}");
        assert_eq!(world.balance(&account).await, left, "{path}");
        ends.push(result);
    }
    let retry = world
        .post(&of("deposits"), "before", json!({"amount": amount(1)}))
        .await;
    assert!(
        retry.replayed && retry.body == earlier.body,
        "earlier requests still replay: {retry:?}"
    );
    let approval = format!("{}/approval", ends[4].text("location"));
    assert_eq!(post(&world, "wang", &approval, json!({})).await.status, 201);
    assert_eq!(world.balance(&account).await, 200_000);

    // Customers may draw granted credit and open basic accounts.
    let draws = format!("/v1/accounts/{}/draws", ends[5].text("account"));
    assert_eq!(
        world.post_as(&customer, &draws, cash(10_000)).await.status,
        201
    );
    assert_eq!(
        world
            .post_as(&customer, &openings, json!({"currency": "CNY"}))
            .await
            .status,
        201
    );
    invariants::audit(&world).await;
}

/// Officers can only act for their own member.
#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn enforces_member_onboarding() {
    let world = World::new(1).await;
    let account = world.account(0, 0, 0).await;
    let customer = world
        .get(&format!("/v1/accounts/{account}"))
        .await
        .text("customer");
    let openings = format!("/v1/customers/{customer}/accounts");
    staff(&world).await;
    let customer = world.owner(&account).await;
    let cash = json!({"amount": amount(7)});
    let plain = json!({"currency": "CNY", "member": "0002", "branch": "0003"});
    let opened = world.post(&openings, &fresh_key(), plain.clone()).await;
    assert_eq!(
        (opened.text("member"), opened.text("branch")),
        ("0002".into(), "0003".into())
    );
    let cash_in = format!("/v1/accounts/{}/deposits", opened.text("account"));
    let mut overdrawn = plain;
    overdrawn["limit_minor"] = json!(-5);
    for (path, body) in [(&openings, &overdrawn), (&cash_in, &cash)] {
        assert_eq!(
            world.post_as(&customer, path, body.clone()).await.brief(),
            (403, "identity.forbidden")
        );
        assert_eq!(
            post(&world, "li", path, body.clone()).await.brief(),
            (403, "identity.forbidden")
        );
    }
    // The centre registers a member's first two officers, who register the rest.
    assert_eq!(
        put_officer_at(&world, "0002", "sun", "he", "head_office")
            .await
            .brief(),
        (403, "identity.forbidden")
    );
    staff_second_member(&world).await;
    assert_eq!(
        put_officer_at(&world, "0002", "gu", "friend", "teller")
            .await
            .brief(),
        (403, "identity.forbidden")
    );
    assert_eq!(post(&world, "lu", &cash_in, cash).await.status, 201);
    let trial = world
        .get(&format!("/v1/accounts/{account}/trial-balance"))
        .await
        .body;
    let mut entities = trial["ledgers"].as_array().unwrap().iter();
    let is_there = entities.any(|entity| entity["member"] == "0002" && entity["branch"] == "0003");
    assert!(trial["balanced"] == true && is_there, "{trial:#}");

    // Unknown members are rejected.
    let invented = json!({"currency": "CNY", "member": "x9"});
    assert_eq!(
        world
            .post(&openings, &fresh_key(), invented.clone())
            .await
            .brief(),
        (404, "resource.not_found")
    );
    assert_eq!(
        put_officer_at(&world, "x9", "gu", "gu", "head_office")
            .await
            .brief(),
        (404, "resource.not_found")
    );
    let path = "/v1/members/x9";
    let name = json!({"name": "Ninth credit union"});
    assert_eq!(
        world
            .send(&customer, "PUT", path, &fresh_key(), name.clone())
            .await
            .brief(),
        (403, "identity.forbidden")
    );
    let by = async |officer| send(&world, "PUT", officer, &fresh_key(), path, name.clone()).await;
    assert_eq!(by("sun").await.brief(), (403, "identity.forbidden"));
    assert_eq!(
        approve(&world, "shen", &by("gu").await).await.body["response"],
        name
    );
    assert_eq!(world.get(path).await.body, name);
    assert_eq!(
        world.post(&openings, &fresh_key(), invented).await.status,
        201
    );
    invariants::audit(&world).await;
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn journal_verify_detects_tampering() {
    let world = World::new(1).await;
    let bank = &world.units[0].bank;
    let admin = world.units[0].postgres.admin().await;
    assert!(
        bank.journal(&["verify"])
            .await
            .unwrap()
            .contains("no records")
    );
    let a = world.account(0, 100_000, 0).await;
    let b = world.account(0, 0, 0).await;
    staff(&world).await;
    let path = format!("/v1/accounts/{a}/transfers");
    for minor in [1, 2] {
        assert_eq!(
            post(
                &world,
                "li",
                &path,
                json!({"to": b, "amount": amount(minor)})
            )
            .await
            .status,
            201
        );
    }
    let pending = post(
        &world,
        "li",
        &path,
        json!({"to": b, "amount": amount(20_000)}),
    )
    .await;
    assert_eq!(
        post(
            &world,
            "wang",
            &format!("{}/approval", pending.text("location")),
            json!({})
        )
        .await
        .status,
        201
    );
    let last = "SELECT actor, role, action, object, approved_by, number FROM journal ORDER BY number DESC LIMIT 1";
    let row = admin.query_one(last, &[]).await.unwrap();
    let words: Vec<String> = (0..5).map(|column| row.get(column)).collect();
    assert_eq!(
        words,
        ["0001/li", "teller", "transfer", a.as_str(), "0001/wang"]
    );
    let count: i64 = row.get(5);

    let output = bank.journal(&["verify"]).await.unwrap();
    assert!(
        output.starts_with(&format!(
            "unit-1: intact, {count} records since the last checkpoint"
        )),
        "{output}"
    );
    let checkpoint = output.trim().rsplit(' ').next().unwrap().to_owned();
    let proven = bank
        .journal(&["verify", "--checkpoint", &checkpoint])
        .await
        .unwrap();
    assert!(proven.contains("intact and proven"), "{proven}");
    let exported = bank.journal(&["export"]).await.unwrap();
    assert_eq!(exported.lines().count(), usize::try_from(count).unwrap());
    let file = world.dir.path().join("journals.jsonl");
    let offline = async |text: String| {
        std::fs::write(&file, text).unwrap();
        bank.journal(&["verify", "--file", file.to_str().unwrap()])
            .await
    };
    assert!(
        offline(exported.clone())
            .await
            .unwrap()
            .contains(&checkpoint)
    );
    let error = offline(exported.replacen("\"actor\":\"0001/li\"", "\"actor\":\"0001/wu\"", 1))
        .await
        .unwrap_err();
    assert!(error.contains("was changed"), "{error}");

    assert!(
        admin
            .batch_execute("UPDATE journal SET actor = 'nobody'")
            .await
            .is_err(),
        "the schema refuses it"
    );
    // A superuser bypasses the triggers.
    let tamper = async |sql: &str| {
        let sql = format!(
            "SET session_replication_role = replica; {sql}; RESET session_replication_role"
        );
        admin.batch_execute(&sql).await.unwrap();
    };
    tamper("UPDATE journal SET object = object || ' ' WHERE number = 3").await;
    let error = bank.journal(&["verify"]).await.unwrap_err();
    assert!(error.contains("unit-1: record 3 was changed"), "{error}");
    tamper("UPDATE journal SET object = trim(object) WHERE number = 3").await;
    assert!(bank.journal(&["verify"]).await.is_ok());
    tamper(&format!("DELETE FROM journal WHERE number = {count}")).await;
    assert!(
        bank.journal(&["verify"]).await.is_ok(),
        "truncation needs a checkpoint to detect"
    );
    let error = bank
        .journal(&["verify", "--checkpoint", &checkpoint])
        .await
        .unwrap_err();
    assert!(
        error.contains(&format!("before checkpoint {count}")),
        "{error}"
    );
}
