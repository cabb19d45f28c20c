//! Tests of the core HTTP API: postings, idempotency and error responses.

use serde_json::{Value, json};

use crate::support::{World, amount, fresh_key, invariants, tokens, wait_for};

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn opens_accounts_and_posts() {
    let world = World::new(1).await;
    let customer = world.gateway.customer_of("unit-1");
    let path = format!("/v1/customers/{customer}");

    let key = fresh_key();
    let body = json!({"name": "Li Bing"});
    let opened = wait_for("the schema is there", || async {
        let response = world
            .gateway
            .call("PUT", &path, Some(&key), Some(body.to_string()))
            .await;
        (response.status != 503).then_some(response)
    })
    .await;
    assert_eq!(
        (opened.status, opened.text("name")),
        (201, "Li Bing".into())
    );
    let renamed = world
        .gateway
        .call(
            "PUT",
            &path,
            Some(&fresh_key()),
            Some(json!({"name": "李冰"}).to_string()),
        )
        .await;
    assert_eq!((renamed.status, renamed.text("name")), (200, "李冰".into()));

    let first = world
        .post(
            &format!("{path}/accounts"),
            &fresh_key(),
            json!({"currency": "CNY"}),
        )
        .await;
    assert_eq!(first.status, 201);
    let second = json!({"currency": "CNY", "limit_minor": -500});
    let second = world
        .post(&format!("{path}/accounts"), &fresh_key(), second)
        .await;
    let a = first.text("account");
    let b = second.text("account");
    assert_eq!(
        (first.text("member"), first.text("branch")),
        ("0001".into(), "0001".into())
    );
    assert_eq!(
        second.body["limit"],
        json!({"minor": -500, "currency": "CNY"})
    );
    let seen = world.get(&path).await;
    assert_eq!(seen.body["accounts"].as_array().unwrap().len(), 2);

    let body = json!({"amount": amount(1000), "text": "salary"});
    let paid = world
        .post(&format!("/v1/accounts/{a}/deposits"), &fresh_key(), body)
        .await;
    assert_eq!(
        (paid.status, &paid.body["kind"], &paid.body["state"]),
        (201, &json!("deposit"), &json!("completed"))
    );
    let moved = world.transfer(&fresh_key(), &a, &b, 300).await;
    assert_eq!(
        (moved.status, moved.text("state")),
        (201, "completed".into())
    );
    assert_eq!(
        (world.balance(&a).await, world.balance(&b).await),
        (700, 300)
    );
    // Overdraw up to the limit.
    assert_eq!(world.transfer(&fresh_key(), &b, &a, 800).await.status, 201);
    assert_eq!(
        world.transfer(&fresh_key(), &b, &a, 1).await.brief(),
        (422, "account.insufficient_funds")
    );

    let posting = moved.text("posting");
    let seen = world
        .get(&format!("/v1/accounts/{a}/postings/{posting}"))
        .await;
    assert_eq!(
        seen.body["entries"],
        json!([
        {"account": a, "amount": amount(-300)}, {"account": b, "amount": amount(300)}])
    );
    assert_eq!(seen.text("to"), b);

    let entries = world
        .get(&format!("/v1/accounts/{a}/entries?limit=2"))
        .await;
    let minors = |response: &Value| -> Vec<i64> {
        response["entries"]
            .as_array()
            .unwrap()
            .iter()
            .map(|entry| entry["amount"]["minor"].as_i64().unwrap())
            .collect()
    };
    assert_eq!(minors(&entries.body), [800, -300]);
    let before = entries.body["next_before"].as_i64().unwrap();
    let rest = world
        .get(&format!("/v1/accounts/{a}/entries?limit=2&before={before}"))
        .await;
    assert_eq!(minors(&rest.body), [1000]);
    assert_eq!(rest.body["next_before"], Value::Null);
    assert_eq!(rest.body["entries"][0]["text"], "salary");
    invariants::audit(&world).await;
}

#[tokio::test]
async fn reverses_once_within_limit() {
    let world = World::new(1).await;
    let a = world.account(0, 1000, 0).await;
    let b = world.account(0, 0, 0).await;
    let moved = world
        .transfer(&fresh_key(), &a, &b, 400)
        .await
        .text("posting");
    let reversal = |account: &str, posting: &str| {
        format!("/v1/accounts/{account}/postings/{posting}/reversal")
    };

    // Funds that the payee has spent cannot be reversed.
    let onward = world
        .transfer(&fresh_key(), &b, &a, 100)
        .await
        .text("posting");
    let rejected = world
        .post(&reversal(&a, &moved), &fresh_key(), json!({}))
        .await;
    assert_eq!(rejected.brief(), (422, "account.insufficient_funds"));
    let reversed = world
        .post(
            &reversal(&b, &onward),
            &fresh_key(),
            json!({"text": "by mistake"}),
        )
        .await;
    assert_eq!(
        (reversed.status, reversed.text("kind")),
        (201, "reversal".into())
    );
    // A body is not needed, and the receiver may reverse as well.
    let key = fresh_key();
    let reversed = world
        .gateway
        .call("POST", &reversal(&b, &moved), Some(&key), None)
        .await;
    assert_eq!(reversed.status, 201, "{reversed:?}");
    assert_eq!(
        (world.balance(&a).await, world.balance(&b).await),
        (1000, 0)
    );
    let retry = world
        .gateway
        .call("POST", &reversal(&b, &moved), Some(&key), None)
        .await;
    assert!(retry.replayed && retry.body == reversed.body);

    let twice = world
        .post(&reversal(&a, &moved), &fresh_key(), json!({}))
        .await;
    assert_eq!(twice.brief(), (409, "posting.not_reversible"));
    let of_reversal = world
        .post(
            &reversal(&a, &reversed.text("posting")),
            &fresh_key(),
            json!({}),
        )
        .await;
    assert_eq!(of_reversal.brief(), (409, "posting.not_reversible"));
    let seen = world
        .get(&format!("/v1/accounts/{a}/postings/{moved}"))
        .await;
    assert_eq!(
        (seen.text("state"), seen.text("reversed_by")),
        ("reversed".into(), reversed.text("posting"))
    );
    let stranger = world.account(0, 0, 0).await;
    let strange = world
        .post(&reversal(&stranger, &onward), &fresh_key(), json!({}))
        .await;
    assert_eq!(strange.brief(), (404, "posting.not_found"));
    invariants::audit(&world).await;
}

#[tokio::test]
async fn idempotency_key_replays_outcome() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;

    let key = fresh_key();
    let first = world.transfer(&key, &a, &b, 60).await;
    let retry = world.transfer(&key, &a, &b, 60).await;
    assert!(!first.replayed && retry.replayed);
    assert_eq!((first.status, &first.body), (retry.status, &retry.body));
    assert_eq!(world.balance(&a).await, 40);
    // The same request with different JSON formatting.
    let path = format!("/v1/accounts/{a}/transfers");
    let body =
        format!(r#"{{ "text": "", "amount": {{"currency":"CNY", "minor":60}}, "to": "{b}" }}"#);
    assert!(
        world
            .gateway
            .call("POST", &path, Some(&key), Some(body))
            .await
            .replayed
    );
    // A different request with the same key.
    assert_eq!(
        world.transfer(&key, &a, &b, 61).await.brief(),
        (422, "idempotency.key_reused")
    );
    let elsewhere = world
        .post(
            &format!("/v1/accounts/{a}/deposits"),
            &key,
            json!({"amount": amount(60)}),
        )
        .await;
    assert_eq!(elsewhere.brief(), (422, "idempotency.key_reused"));

    // A rejection is replayed even if the request would now succeed.
    let key = fresh_key();
    let rejected = world.transfer(&key, &a, &b, 41).await;
    assert_eq!(rejected.brief(), (422, "account.insufficient_funds"));
    assert_eq!(world.transfer(&fresh_key(), &b, &a, 10).await.status, 201);
    let retry = world.transfer(&key, &a, &b, 41).await;
    assert!(retry.replayed && retry.media_type == "application/problem+json");
    assert_eq!(retry.body, rejected.body);
    assert_eq!(world.balance(&a).await, 50);

    let keyless = world
        .gateway
        .call("POST", &path, None, Some("{}".into()))
        .await;
    assert_eq!(keyless.brief(), (400, "idempotency.key_missing"));
    for bad in ["a b", &"k".repeat(129)] {
        assert_eq!(
            world.transfer(bad, &a, &b, 1).await.brief(),
            (400, "request.invalid")
        );
    }
    invariants::audit(&world).await;
}

#[tokio::test]
async fn concurrent_duplicates_execute_once() {
    let world = World::new(1).await;
    let a = world.account(0, 1000, 0).await;
    let b = world.account(0, 0, 0).await;
    let key = fresh_key();
    let responses =
        futures_util::future::join_all((0..20).map(|_| world.transfer(&key, &a, &b, 7))).await;
    let firsts = responses
        .iter()
        .filter(|response| response.status == 201 && !response.replayed)
        .count();
    assert_eq!(firsts, 1, "{responses:?}");
    assert!(
        responses
            .iter()
            .all(|response| response.body == responses[0].body),
        "{responses:?}"
    );
    assert_eq!(world.balance(&b).await, 7);
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one table of cases")]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn returns_stable_error_codes() {
    let world = World::new(1).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(0, 0, 0).await;
    let missing = world.gateway.missing_account_of("unit-1");
    let mistyped = {
        let mut digits = b.clone().into_bytes();
        digits[10] = b'0' + (digits[10] - b'0' + 1) % 10;
        String::from_utf8(digits).unwrap()
    };
    let cases: Vec<(Value, u16, &str)> = vec![
        (
            json!({"to": b, "amount": amount(0)}),
            422,
            "money.amount_invalid",
        ),
        (
            json!({"to": b, "amount": amount(-5)}),
            422,
            "money.amount_invalid",
        ),
        (
            json!({"to": b, "amount": amount(i64::MAX)}),
            422,
            "money.amount_invalid",
        ),
        (
            json!({"to": b, "amount": {"minor": 1.5, "currency": "CNY"}}),
            422,
            "money.amount_invalid",
        ),
        (
            json!({"to": b, "amount": {"minor": 1e30, "currency": "CNY"}}),
            422,
            "money.amount_invalid",
        ),
        (
            json!({"to": b, "amount": {"minor": "1", "currency": "CNY"}}),
            400,
            "request.invalid",
        ),
        (
            json!({"to": b, "amount": {"minor": 1, "currency": "XXX"}}),
            422,
            "money.currency_unknown",
        ),
        (
            json!({"to": b, "amount": {"minor": 1, "currency": "USD"}}),
            422,
            "money.currency_mismatch",
        ),
        (
            json!({"to": mistyped, "amount": amount(1)}),
            422,
            "account.number_invalid",
        ),
        (
            json!({"to": "", "amount": amount(1)}),
            422,
            "account.number_invalid",
        ),
        (
            json!({"to": missing, "amount": amount(1)}),
            404,
            "account.not_found",
        ),
        (
            json!({"to": a, "amount": amount(1)}),
            400,
            "request.invalid",
        ),
        (
            json!({"to": b, "amount": amount(101)}),
            422,
            "account.insufficient_funds",
        ),
        (
            json!({"to": b, "amount": amount(1), "text": "a\u{0}b"}),
            400,
            "request.invalid",
        ),
        (
            json!({"to": b, "amount": amount(1), "text": "x".repeat(141)}),
            400,
            "request.invalid",
        ),
        (
            json!({"to": b, "amount": amount(1), "memo": "x"}),
            400,
            "request.invalid",
        ),
        (json!({"to": b}), 400, "request.invalid"),
        (json!([]), 400, "request.invalid"),
    ];
    let path = format!("/v1/accounts/{a}/transfers");
    for (body, status, code) in cases {
        let response = world.post(&path, &fresh_key(), body.clone()).await;
        assert_eq!(response.brief(), (status, code), "{body}");
        assert_eq!(response.media_type, "application/problem+json");
        assert!(!response.text("detail").is_empty());
    }
    for raw in ["", "{", "nonsense", "\u{feff}{}", &"[".repeat(10_000)] {
        let response = world
            .gateway
            .call("POST", &path, Some(&fresh_key()), Some(raw.into()))
            .await;
        assert_eq!(response.brief(), (400, "request.invalid"), "{raw:.20}");
    }
    let large = format!(r#"{{"text": "{}"}}"#, "x".repeat(70_000));
    let response = world
        .gateway
        .call("POST", &path, Some(&fresh_key()), Some(large))
        .await;
    assert_eq!(response.brief(), (413, "request.too_large"));

    let customer = world.gateway.customer_of("unit-1");
    let unknown_customer = format!("/v1/customers/{customer}");
    assert_eq!(
        world.get(&unknown_customer).await.brief(),
        (404, "customer.not_found")
    );
    let open = format!("{unknown_customer}/accounts");
    for (body, status, code) in [
        (json!({"currency": "CNY"}), 404, "customer.not_found"),
        (json!({"currency": "cny"}), 422, "money.currency_unknown"),
        (
            json!({"currency": "CNY", "limit_minor": 1}),
            422,
            "money.amount_invalid",
        ),
        (
            json!({"currency": "CNY", "member": "0000"}),
            400,
            "request.invalid",
        ),
        (
            json!({"currency": "CNY", "branch": "0000"}),
            400,
            "request.invalid",
        ),
        (
            json!({"currency": "CNY", "branch": "-"}),
            400,
            "request.invalid",
        ),
        (
            json!({"currency": "CNY", "limit_minor": 1.5}),
            400,
            "request.invalid",
        ),
    ] {
        assert_eq!(
            world.post(&open, &fresh_key(), body.clone()).await.brief(),
            (status, code),
            "{body}"
        );
    }
    for name in ["", "  ", "a\nb"] {
        let body = json!({"name": name}).to_string();
        let response = world
            .gateway
            .call("PUT", &unknown_customer, Some(&fresh_key()), Some(body))
            .await;
        assert_eq!(response.brief(), (400, "request.invalid"), "{name:?}");
    }
    let posting = "019ab000-0000-7000-8000-000000000000";
    let cases = [
        (
            format!("/v1/accounts/{missing}"),
            (404, "account.not_found"),
        ),
        (
            format!("/v1/accounts/{missing}/entries"),
            (404, "account.not_found"),
        ),
        (
            format!("/v1/accounts/{mistyped}"),
            (422, "account.number_invalid"),
        ),
        (
            format!("/v1/accounts/{a}/entries?limit=0"),
            (400, "request.invalid"),
        ),
        (
            format!("/v1/accounts/{a}/entries?limit=501"),
            (400, "request.invalid"),
        ),
        (
            format!("/v1/accounts/{a}/entries?before=x"),
            (400, "request.invalid"),
        ),
        (
            format!("/v1/accounts/{a}/entries?after=1"),
            (400, "request.invalid"),
        ),
        (
            format!("/v1/accounts/{a}/postings/{posting}"),
            (404, "posting.not_found"),
        ),
        (
            format!("/v1/accounts/{a}/postings/x"),
            (404, "posting.not_found"),
        ),
        (
            format!("/v1/accounts/{a}/transfers"),
            (405, "route.method_not_allowed"),
        ),
        (format!("/v1/accounts/{a}/nothing"), (404, "route.unknown")),
        ("/".to_owned(), (404, "route.unknown")),
        (
            format!("/v1/accounts/%30{}", &a[1..]),
            (400, "request.invalid"),
        ),
    ];
    for (path, expected) in cases {
        assert_eq!(world.get(&path).await.brief(), expected, "{path}");
    }
    assert_eq!((world.balance(&a).await, world.balance(&b).await), (100, 0));
    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn balances_have_an_upper_bound() {
    let world = World::new(1).await;
    let a = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;

    // Insert a balance one unit below the maximum.
    let sql = format!(
        "WITH day AS (SELECT booking_day() AS day), e AS (SELECT nextval('entry_number') AS a, nextval('entry_number') AS b),
            p AS (INSERT INTO postings (posting, kind, state, account, amount_minor, currency, text, booking_day,
                value_day, first_entry, last_entry)
                SELECT gen_random_uuid(), 'deposit', 'completed', '{a}', {cap}, 'CNY', '', day, day, a, b FROM day, e
                RETURNING posting, booking_day, first_entry, last_entry)
        INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day)
        SELECT first_entry, posting, booking_day, 'cash', -{cap}, 'CNY', NULL, booking_day FROM p
        UNION ALL SELECT last_entry, posting, booking_day, '{a}', {cap}, 'CNY', {cap}, booking_day FROM p",
        cap = 999_999_999_999_999_999_i64
    );

    admin.batch_execute(&sql).await.unwrap();
    let path = format!("/v1/accounts/{a}/deposits");
    assert_eq!(
        world
            .post(&path, &fresh_key(), json!({"amount": amount(1)}))
            .await
            .status,
        201
    );

    let over = world
        .post(&path, &fresh_key(), json!({"amount": amount(1)}))
        .await;
    assert_eq!(over.brief(), (422, "money.amount_invalid"));

    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn serves_health_metrics_and_openapi() {
    let mut world = World::new(1).await;
    for path in ["/healthz", "/readyz"] {
        assert_eq!(world.get(path).await.status, 200, "{path}");
    }

    let document = world.get("/openapi.json").await;
    assert!(
        document.body["openapi"]
            .as_str()
            .unwrap()
            .starts_with("3.1")
    );

    // Every documented operation is routed, and writes require an idempotency key.
    let account = world.account(0, 0, 0).await;
    for (path, operations) in document.body["paths"].as_object().unwrap() {
        let path = path.replace("{customer}", &world.gateway.customer_of("unit-1"));
        let path = path
            .replace("{account}", &account)
            .replace("{member}", "0001");

        // The remaining path parameters need not exist.
        let path: String = path
            .split('{')
            .map(|part| {
                part.split_once('}')
                    .map_or(part.into(), |(_, rest)| format!("x{rest}"))
            })
            .collect();

        for method in operations.as_object().unwrap().keys() {
            // Only officers review orders.
            let kind = if path.contains("/orders/") {
                "officer"
            } else {
                "channel"
            };
            let caller = world
                .gateway
                .with_token(&tokens::token(kind, "0000", "counter"));
            let response = caller.call(&method.to_uppercase(), &path, None, None).await;
            assert_ne!(response.code(), "route.unknown", "{method} {path}");

            if method != "get" {
                assert_eq!(
                    response.brief(),
                    (400, "idempotency.key_missing"),
                    "{method} {path}"
                );
            }
        }
    }

    let address = world.units[0].bank.address();
    let metrics = dujiang_sdk::testing::gateway_client()
        .get(format!("https://{address}/metrics"))
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    assert!(metrics.contains("dujiang_app_requests_total{") && metrics.ends_with("# EOF\n"));

    // Direct requests lack the gateway's epoch header.
    let direct = dujiang_sdk::testing::gateway_client()
        .get(format!("https://{address}/v1/accounts/{account}"))
        .send()
        .await
        .unwrap();
    assert_eq!(direct.status(), 400);
    assert_eq!(
        world.units[0].bank.stop().await,
        Some(0),
        "SIGTERM shuts down gracefully"
    );
    assert!(world.units[0].bank.log().contains("shutting down"));
    assert!(world.dir.path().exists());
}
