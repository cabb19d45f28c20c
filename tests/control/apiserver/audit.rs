//! The audit log: completeness, quotas, tamper detection and atomicity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dujiang_access::api::AuditPage;
use dujiang_access::audit::{ChainError, Entry, Head};
use dujiang_harness::browser::{Browser, PASSWORD, signed_in};
use dujiang_harness::fleet::{drain_of, request_move, serving};
use dujiang_harness::server::{DEADLINE, TIME_STEP, TestServer, data_center, problem, unit};
use dujiang_harness::tenants::make_cloud;
use dujiang_store::Txn;
use dujiang_types::{Code, Problem};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

/// Reads every audit entry, oldest first, in pages of `page` entries.
pub(crate) async fn all(server: &TestServer, page: usize) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut next = String::new();
    loop {
        let path = format!("/v1/audit?limit={page}{next}");
        let page: AuditPage = serde_json::from_value(server.get(&path).await).unwrap();
        entries.extend(page.items);
        match page.next {
            Some(before) => next = format!("&before={before}"),
            None => break,
        }
    }

    entries.reverse();
    entries
}

fn check(entries: &[Entry]) -> Result<Head, ChainError> {
    let mut head = Head::default();
    entries
        .iter()
        .try_for_each(|entry| head.verify_next(entry))?;
    Ok(head)
}

#[tokio::test(flavor = "multi_thread")]
async fn chains_changes_denials_and_logins() {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let mut li = signed_in(&server, console, "li", &["operator"]).await;
    let changed = json!({"metadata": {"labels": {"owner": "li"}}, "spec": data_center(11)["spec"]});
    server.put("/v1/datacenters/a", &changed).await;
    server.put("/v1/datacenters/a", &changed).await;
    assert_eq!(
        li.request(Method::DELETE, "/v1/datacenters/a")
            .send()
            .await
            .unwrap()
            .status(),
        403
    );
    assert_eq!(li.sign_in("li", "a wrong password").await.status(), 401);
    let mut fleet = serving(&server).await;
    request_move(&server, "b").await;
    fleet.until_served(&server).await;
    let unknown = server
        .request(Method::POST, "/v1/operations")
        .json(&drain_of("x"))
        .send()
        .await
        .unwrap();
    assert_eq!(problem(unknown).await.code, Code::NotFound);

    let entries = all(&server, 3).await;
    assert_eq!(check(&entries), Ok(entries.last().unwrap().head()));
    assert_eq!(entries, all(&server, 1000).await, "pages miss nothing");
    let actual: Vec<_> = entries
        .iter()
        .map(|entry| {
            format!(
                "{} {} {} {}",
                entry.user, entry.action, entry.object, entry.result
            )
        })
        .collect();
    assert_eq!(
        actual,
        [
            "tester resources.write datacenters/a done",
            "tester resources.write hosts/a done",
            "tester resources.write datacenters/b done",
            "tester resources.write hosts/b done",
            "tester resources.write datacenters/c done",
            "tester resources.write hosts/c done",
            "tester resources.write applications/shop done",
            "tester users.write users/li done",
            "li sessions.create session done",
            "li passwords.change session done",
            // The repeated PUT changed nothing.
            "tester resources.write datacenters/a done",
            "li resources.delete datacenters/a identity.forbidden",
            "li sessions.create session session.invalid_credentials",
            "tester resources.write units/unit-1 done",
            // Agent reports and controller decisions are not audited.
            "tester operations.create operations done",
            "tester datacenters.drain datacenters/x resource.not_found",
        ]
    );
    let relabelled = &entries[10];
    let mut expected =
        json!({"datacenters/a": {"metadata": entries[0].after["datacenters/a"]["metadata"]}});
    assert_eq!(relabelled.before, expected, "the unchanged spec is omitted");
    expected["datacenters/a"]["metadata"]["labels"] = json!({"owner": "li"});
    assert_eq!(relabelled.after, expected);
    assert_eq!(entries[7].after["users/li"]["password"], "***");
    let text = serde_json::to_string(&entries).unwrap();
    assert!(!text.contains("argon2"), "no hash leaves the store");
    assert_eq!(entries[11].from, "127.0.0.1");

    let of_li: Value = server
        .get("/v1/audit?user=li&result=identity.forbidden")
        .await;
    assert_eq!(of_li["items"].as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn quota_prevents_log_flooding() {
    let started = Instant::now();
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let li = signed_in(&server, console, "li", &["operator"]).await;
    let before = all(&server, 1000).await;

    // Throttled and forbidden requests both use up the quota of denials, which does not block the user's changes.
    let first_round = join_all((0..300).map(|_| li.get("/v1/users"))).await;
    join_all((0..600).map(|_| li.get("/v1/users"))).await;
    assert_eq!(try_drain(&li).await, None);

    let entries = all(&server, 1000).await;
    assert_eq!(entries[..before.len()], before);
    assert_eq!(check(&entries), Ok(entries.last().unwrap().head()));

    let of_li: Vec<&Entry> = entries.iter().filter(|entry| entry.user == "li").collect();
    // Two sign-ins and the drain are changes.
    let room = 3 + 500 + usize::try_from(started.elapsed().as_secs()).unwrap() / 60 + 1;
    assert!(of_li.len() <= room, "{} entries", of_li.len());

    let results: BTreeSet<&str> = of_li.iter().map(|entry| entry.result.as_str()).collect();

    // The first round fits in the quota. Whether it exceeds the rate limit depends on the machine's speed.
    for status in first_round {
        let expected = match status.as_u16() {
            403 => "identity.forbidden",
            _ => "session.too_many_requests",
        };
        assert!(results.contains(expected), "{results:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invented_names_hide_no_guess_at_a_real_password() {
    let mut server = TestServer::start().await;
    let console = server.open_console().await;
    let mut known_device = signed_in(&server, console, "li", &["operator"]).await;

    // Most of these requests are throttled by their address, and each counts as a denial.
    let mut anonymous = Browser::at(console);
    for number in 0..560 {
        anonymous
            .sign_in(&format!("name-{number}"), "a guess")
            .await;
    }

    // Parallel guesses conflict when they are counted.
    let guesses = (0..3).map(|_| {
        let mut browser = known_device.clone();
        async move { browser.sign_in("li", "a guess").await.status() }
    });
    assert_eq!(join_all(guesses).await, [401; 3]);

    let entries = all(&server, 1000).await;
    let invented = entries
        .iter()
        .filter(|entry| entry.user.starts_with("name-"));
    assert!(invented.count() < 560, "the quota must be exhausted");
    let guessed = entries
        .iter()
        .filter(|entry| entry.user == "li" && entry.result == Code::InvalidCredentials.as_str());
    assert_eq!(guessed.count(), 3);
    assert_eq!(known_device.sign_in("li", PASSWORD).await.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: exhausts a quota"]
async fn member_cannot_keep_its_administrator_from_disabling_it() {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    let console = server.open_console().await;
    let mut li = signed_in(&server, console, "li@emei", &["tenant-admin@emei"]).await;
    let zhao = signed_in(&server, console, "zhao@emei", &["tenant-admin@emei"]).await;

    // Zhao uses up the tenant's changes, and then its denials.
    let started = Instant::now();
    let path = "/v1/tenants/emei/members/zhao";
    for number in 0.. {
        assert!(
            started.elapsed() < DEADLINE * 3,
            "the quota was never exhausted"
        );
        let user = json!({"roles": ["tenant-admin@emei"], "display": number.to_string()});
        let response = zhao
            .request(Method::PUT, path)
            .json(&user)
            .send()
            .await
            .unwrap();
        if response.status() == 200 {
            continue;
        }
        if problem(response).await.detail.starts_with("audit quota") {
            break;
        }
        server.pass(TIME_STEP).await;
    }
    for _ in 0..520 {
        zhao.get("/v1/users").await;
    }

    // The tenant's request rate limit recovers within a moment, unlike the quota.
    while li.get("/v1/session").await != 200 {
        assert!(started.elapsed() < DEADLINE * 6, "the rate limit persists");
        server.pass(TIME_STEP).await;
    }
    assert_eq!(li.sign_in("li@emei", PASSWORD).await.status(), 200);

    let mut user = server.get("/v1/users/zhao@emei").await;
    let user =
        json!({"roles": user["roles"].take(), "display": user["display"].take(), "disabled": true});
    let response = li
        .request(Method::PUT, path)
        .json(&user)
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
    assert_eq!(zhao.get("/v1/session").await, 401);
}

/// Retries a change until it passes the request rate limit, and returns any other rejection.
async fn try_drain(browser: &Browser) -> Option<Problem> {
    loop {
        let response = browser
            .request(Method::POST, "/v1/operations")
            .json(&drain_of("a"))
            .send()
            .await
            .unwrap();
        if response.status() == 201 {
            return None;
        }

        let rejected = problem(response).await;
        assert_eq!(rejected.code, Code::TooManyRequests);

        if rejected.detail != "request rate limit exceeded" {
            return Some(rejected);
        }

        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn audits_request_body_at_start() {
    let server = TestServer::with_platform().await;
    server
        .put("/v1/units/unit-1", &unit("0-16383", 5401, "synchronous"))
        .await;

    let check = json!({"unit": "unit-1", "dc": "b", "test_promotion": true});
    let requested = server
        .request(Method::POST, "/v1/preflight-checks")
        .json(&check)
        .send()
        .await
        .unwrap();
    assert_eq!(requested.status(), 201);

    // The attempt is audited even though it fails.
    let silence = json!({"matchers": [{"name": "alertname", "value": "LeaseLost"}], "comment": "see https://a/b"});
    server
        .request(Method::POST, "/api/v2/silences")
        .json(&silence)
        .send()
        .await
        .unwrap();

    let started = server.get("/v1/audit?result=started").await;
    assert_eq!(started["items"][1]["after"], check);
    assert_eq!(
        started["items"][0]["after"]["matchers"],
        silence["matchers"]
    );
    assert_eq!(started["items"][0]["after"]["comment"], "see https://a/***");
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_tampered_entry() {
    let mut server = TestServer::with_platform().await;
    server.kill();

    let store = server.open_store().await;
    let listing = store.list("audit/").await.unwrap();
    let second = &listing.entries[1];
    let mut entry: BTreeMap<String, Value> = serde_json::from_slice(&second.value).unwrap();
    entry.insert("user".to_owned(), json!("mallory"));

    let txn = Txn::new().put(&*second.key, serde_json::to_vec(&entry).unwrap());
    assert!(store.transact(txn).await.unwrap().committed().is_some());

    drop(store);
    server.restart().await;
    assert_eq!(
        check(&all(&server, 1000).await),
        Err(ChainError::Changed(2))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_failure_blocks_change() {
    let mut server = TestServer::with_platform().await;
    server.kill();
    let store = server.open_store().await;
    // An unreadable head makes every append fail.
    let broken = store
        .transact(Txn::new().put("audit-head", "broken"))
        .await
        .unwrap();
    assert!(broken.committed().is_some());
    drop(store);
    server.restart().await;
    let rejected = problem(server.try_put("/v1/datacenters/d", &data_center(14)).await).await;
    assert_eq!(rejected.code, Code::Internal);
    let missing = server
        .request(Method::GET, "/v1/datacenters/d")
        .send()
        .await
        .unwrap();
    assert_eq!(missing.status(), 404);
    let backup = server
        .request(Method::GET, "/v1/store/backup")
        .send()
        .await
        .unwrap();
    assert_eq!(
        backup.status(),
        500,
        "an action that is audited first must not start"
    );

    server.kill();
    let store = server.open_store().await;
    assert!(
        store
            .transact(Txn::new().delete("audit-head"))
            .await
            .unwrap()
            .committed()
            .is_some()
    );
    drop(store);
    server.restart().await;
    assert_eq!(
        server.put("/v1/datacenters/d", &data_center(14)).await["metadata"]["name"],
        "d"
    );
}
