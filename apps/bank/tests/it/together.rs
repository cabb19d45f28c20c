//! Many requests in one transaction: each has its own outcome, once, whatever happens to the transaction.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::support::{Answer, Bank, World, amount, books, fresh_key, tokens, until};

fn item(key: &str, from: &str, to: &str, minor: i64) -> Value {
    json!({"key": key, "from": from, "to": to, "amount": amount(minor)})
}

/// Status and, if it is a problem, the code of each outcome.
fn briefs(answer: &Answer) -> Vec<(u64, String)> {
    let outcomes = answer.body["outcomes"].as_array().unwrap_or_else(|| panic!("{answer:?}"));
    let brief = |outcome: &Value| {
        (
            outcome["status"].as_u64().unwrap(),
            outcome["problem"]["code"].as_str().unwrap_or_default().to_owned(),
        )
    };
    outcomes.iter().map(brief).collect()
}

async fn bulk(world: &World, account: &str, transfers: &[Value]) -> Answer {
    let path = format!("/v1/accounts/{account}/bulk-transfers");
    world.post(&path, &fresh_key(), json!({"transfers": transfers})).await
}

#[tokio::test]
async fn many_transfers_of_one_request_have_an_outcome_each() {
    let world = World::new(2).await;
    let (a, b, c) =
        (world.account(0, 100, 0).await, world.account(0, 10, 0).await, world.account(0, 0, 0).await);
    let elsewhere = world.account(1, 50, 0).await;
    let missing = world.gateway.missing_account_of("unit-1");
    let transfers = vec![
        item("one", &a, &b, 60),
        item("chain", &b, &c, 70),
        item("too-much", &a, &b, 41),
        item("one", &a, &b, 60),
        item("one", &a, &b, 61),
        item("missing", &a, &missing, 1),
        item("nobody", &missing, &a, 1),
        item("across", &a, &elsewhere, 5),
        item("not-here", &elsewhere, &a, 5),
        item("mistyped", "0", &a, 5),
        item("zero", &a, &b, 0),
        item("self", &a, &a, 1),
        item("a b", &a, &b, 1),
        json!({"key": "payer-of-the-path", "to": c, "amount": amount(1), "text": "rent"}),
    ];
    let expected = [
        (201, ""),
        (201, ""),
        (422, "account.insufficient_funds"),
        (201, ""),
        (422, "idempotency.key_reused"),
        (404, "account.not_found"),
        (404, "account.not_found"),
        (202, ""),
        (422, "account.elsewhere"),
        (422, "account.number_invalid"),
        (422, "money.amount_invalid"),
        (400, "request.invalid"),
        (400, "request.invalid"),
        (201, ""),
    ];
    let first = bulk(&world, &a, &transfers).await;
    let seen = briefs(&first);
    let seen: Vec<_> = seen.iter().map(|(status, code)| (*status, code.as_str())).collect();
    assert_eq!(seen, expected);
    assert_eq!((world.balance(&a).await, world.balance(&b).await, world.balance(&c).await), (34, 0, 71));

    // Sent again as a whole, nothing happens a second time, and everything is told as it was.
    let again = bulk(&world, &a, &transfers).await;
    assert_eq!(briefs(&again), briefs(&first));
    for (index, (first, again)) in outcomes(&first).iter().zip(outcomes(&again)).enumerate() {
        assert_eq!(first["receipt"], again["receipt"], "{index}");
        let decided = !matches!(expected[index].1, "idempotency.key_reused" | "account.elsewhere")
            && !(9..13).contains(&index);
        assert_eq!(again["replayed"].as_bool(), Some(decided), "{index}");
    }
    assert_eq!(world.balance(&a).await, 34);
    // One of them by itself is the same order.
    let single = world.transfer("one", &a, &b, 60).await;
    assert!(single.replayed && single.body == first.body["outcomes"][0]["receipt"], "{single:?}");
    // A key of a posting is no other request's.
    let path = format!("/v1/customers/{}", world.gateway.customer_of("unit-1"));
    let other = world.gateway.call("PUT", &path, Some("one"), Some(r#"{"name": "x"}"#.into())).await;
    assert_eq!(other.brief(), (422, "idempotency.key_reused"));

    for bad in [json!([]), json!([1]), json!(vec![item("k", &a, &b, 1); 5_001])] {
        let path = format!("/v1/accounts/{a}/bulk-transfers");
        let refused = world.post(&path, &fresh_key(), json!({"transfers": bad})).await;
        assert_eq!(refused.brief(), (400, "request.invalid"));
    }
    until("what went to the other unit arrives", || async {
        (world.balance(&elsewhere).await == 55).then_some(())
    })
    .await;
    books::audit(&world).await;
}

fn outcomes(answer: &Answer) -> &[Value] {
    answer.body["outcomes"].as_array().unwrap()
}

#[tokio::test]
async fn five_thousand_transfers_are_one_request() {
    let world = World::new(1).await;
    let payer = world.account(0, 4_990, 0).await;
    let mut payees = Vec::new();
    for _ in 0..5 {
        payees.push(world.account(0, 0, 0).await);
    }
    let salaries: Vec<Value> = (0..5_000)
        .map(|n| json!({"key": format!("salary-{n}"), "to": payees[n % 5], "amount": amount(1), "text": "salary"}))
        .collect();
    let paid = bulk(&world, &payer, &salaries).await;
    let done = briefs(&paid).iter().filter(|(status, _)| *status == 201).count();
    assert_eq!(done, 4_990, "all but the last ten");
    assert_eq!(world.balance(&payer).await, 0);
    books::audit(&world).await;
}

#[tokio::test]
async fn balances_change_in_place() {
    const ROUNDS: usize = 8;
    let world = World::new(1).await;
    let site = &world.units[0];
    let numbers = site.bank.seed(400).await;
    let admin = site.postgres.admin().await;
    let updates = async || -> (i64, i64) {
        let sql = "SELECT n_tup_upd, n_tup_hot_upd FROM pg_stat_user_tables WHERE relname = 'accounts'";
        let row = admin.query_one(sql, &[]).await.unwrap();
        (row.get(0), row.get(1))
    };
    let (seeded, in_place) = updates().await;
    for round in 0..ROUNDS {
        // Everybody pays the next one, so all rows of all pages change in one transaction.
        let next = numbers.iter().cycle().skip(1);
        let payments: Vec<Value> = numbers
            .iter()
            .zip(next)
            .map(|(from, to)| item(&format!("{round}-{from}"), from, to, 1))
            .collect();
        let paid = briefs(&bulk(&world, &numbers[0], &payments).await);
        assert!(paid.iter().all(|(status, _)| *status == 201), "{paid:?}");
    }
    // Sessions tell their figures after a while.
    let all = i64::try_from(ROUNDS * numbers.len()).unwrap();
    let (changed, stayed) = until("the updates are counted", || async {
        let (now, in_place_now) = updates().await;
        (now - seeded >= all).then_some((now - seeded, in_place_now - in_place))
    })
    .await;
    assert!(stayed * 100 >= changed * 99, "{stayed} of {changed} updates needed no index");
}

#[tokio::test]
async fn whoever_cannot_be_done_harms_none_of_those_beside_him() {
    let world = World::new(1).await;
    let (a, b) = (world.account(0, 1_000, 0).await, world.account(0, 0, 0).await);
    let held = world.account(0, 1_000, 0).await;
    let admin = world.units[0].postgres.admin().await;
    // A defect of ours, which only the database notices.
    admin
        .batch_execute("ALTER TABLE postings ADD CONSTRAINT poison CHECK (amount_minor <> 13)")
        .await
        .unwrap();
    let transfers: Vec<Value> = (0..40).map(|n| item(&format!("p{n}"), &a, &b, 1 + n)).collect();
    let answer = bulk(&world, &a, &transfers).await;
    for (n, (status, code)) in briefs(&answer).into_iter().enumerate() {
        let expected = if n == 12 { (500, "internal") } else { (201, "") };
        assert_eq!((status, code.as_str()), expected, "{n}");
    }
    // An account somebody holds for long.
    admin.batch_execute("BEGIN").await.unwrap();
    admin.query("SELECT FROM accounts WHERE account = $1 FOR UPDATE", &[&held]).await.unwrap();
    let transfers = [item("h1", &a, &b, 1), item("h2", &held, &b, 1), item("h3", &b, &a, 1)];
    let answer = bulk(&world, &a, &transfers).await;
    assert_eq!(
        briefs(&answer),
        [(201, String::new()), (503, "unit.overloaded".to_owned()), (201, String::new())]
    );
    admin.batch_execute("COMMIT").await.unwrap();
    let answer = bulk(&world, &a, &transfers).await;
    assert_eq!(briefs(&answer), [201, 201, 201].map(|status| (status, String::new())));
    books::audit(&world).await;
}

/// Sends to an instance as its gateway does.
async fn send(http: &reqwest::Client, bank: &Bank, key: &str, from: &str, to: &str) -> (u16, bool, Value) {
    let url = format!("https://{}/v1/accounts/{from}/transfers", bank.address());
    let request = http
        .post(url)
        .bearer_auth(&*tokens::DEFAULT)
        .header("dujiang-unit", "unit-1")
        .header("dujiang-epoch", 1);
    let body = json!({"to": to, "amount": amount(1)});
    let answer = request.header("idempotency-key", key).json(&body).send().await.unwrap();
    let replayed = answer.headers().contains_key("idempotency-replayed");
    (answer.status().as_u16(), replayed, answer.json().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_has_one_outcome_over_two_instances() {
    let world = World::new(1).await;
    let (a, b) = (world.account(0, 30, 0).await, world.account(0, 0, 0).await);
    let site = &world.units[0];
    let mut second =
        Bank::new(world.folder.path(), "unit-1", "0-16383", &world.gateway.mesh(), site.postgres.port());
    second.start().await;
    let http = dujiang_sdk::testing::gateway_client();
    // Fifty orders, four times each, over both; there is money for thirty.
    let sent = (0..200).map(|n| {
        let (key, bank) = (format!("k{}", n % 50), if n / 50 % 2 == 0 { &site.bank } else { &second });
        let (http, a, b) = (&http, &a, &b);
        async move { (key.clone(), send(http, bank, &key, a, b).await) }
    });
    let mut by_key: BTreeMap<String, Vec<(u16, bool, Value)>> = BTreeMap::new();
    for (key, answer) in join_all(sent).await {
        by_key.entry(key).or_default().push(answer);
    }
    let mut done = 0;
    for (key, answers) in &by_key {
        let firsts = answers.iter().filter(|(_, replayed, _)| !replayed).count();
        assert_eq!(firsts, 1, "{key}: {answers:?}");
        assert!(answers.iter().all(|answer| answer.2 == answers[0].2), "{key}: {answers:?}");
        done += usize::from(answers[0].0 == 201);
    }
    assert_eq!((by_key.len(), done), (50, 30));
    assert_eq!((world.balance(&a).await, world.balance(&b).await), (0, 30));
    books::audit(&world).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_that_end_in_the_middle_lose_and_double_nothing() {
    let world = World::new(1).await;
    let mut accounts = Vec::new();
    for _ in 0..6 {
        accounts.push(world.account(0, 1_000, 0).await);
    }
    let admin = world.units[0].postgres.admin().await;
    let killed = async {
        for _ in 0..30 {
            // Whatever they are at: reading, writing, committing.
            let sql = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
                WHERE usename = 'bank' AND state <> 'idle' AND query NOT ILIKE '%advisory_lock%'";
            admin.query(sql, &[]).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    let orders: Vec<(String, usize)> = (0..300).map(|n| (format!("o{n}"), n)).collect();
    let order = |n: usize| (accounts[n % 6].as_str(), accounts[(n + 1 + n / 6 % 4) % 6].as_str());
    let all = join_all(orders.iter().map(|(key, n)| {
        let (from, to) = order(*n);
        world.transfer_once(key, from, to, 1)
    }));
    let (answers, ()) = tokio::join!(all, killed);
    // What was told holds; what is not known or was not done is learned by asking again.
    for ((key, n), answer) in orders.iter().zip(&answers) {
        let (from, to) = order(*n);
        assert!([201, 503, 504].contains(&answer.status), "{answer:?}");
        let last = world.transfer(key, from, to, 1).await;
        assert_eq!(last.status, 201);
        if answer.status == 201 {
            assert!(last.replayed && last.body == answer.body, "{key}: {answer:?} {last:?}");
        }
    }
    let audit = books::audit(&world).await;
    assert_eq!(audit.count("transfer", "completed"), 300);
}

#[tokio::test]
async fn no_answer_of_a_batch_comes_before_it_is_durable() {
    let mut world = World::durable().await;
    let (a, b) = (world.account(0, 100, 0).await, world.account(0, 0, 0).await);
    let done = world.transfer("done", &a, &b, 10).await;
    let refused = world.transfer("refused", &b, &a, 1_000).await;
    assert_eq!((done.status, refused.status), (201, 422));
    world.units[0].postgres.stop_standby();
    let admin = world.units[0].postgres.admin().await;
    let caller = world.gateway.caller();
    // A repetition of what is done, one of what was refused, what is new, and what is refused now.
    let requests =
        [("done", &a, &b, 10), ("refused", &b, &a, 1_000), ("new", &a, &b, 1), ("no", &a, &b, 500)];
    let path = |from: &str| format!("/v1/accounts/{from}/transfers");
    let sent = requests.map(|(key, from, to, minor)| {
        let body = json!({"to": to, "amount": amount(minor)}).to_string();
        let (caller, path) = (caller.clone(), path(from));
        async move { caller.call("POST", &path, Some(key), Some(body)).await }
    });
    let waiting = "SELECT FROM pg_stat_activity WHERE usename = 'bank' AND wait_event = 'SyncRep' LIMIT 1";
    let mut sent = std::pin::pin!(futures_util::future::select_all(sent.into_iter().map(Box::pin)));
    tokio::select! {
        answer = &mut sent => panic!("acknowledged while no standby holds it: {:?}", answer.0),
        () = until("the commit waits", || async {
            admin.query_opt(waiting, &[]).await.unwrap().map(drop)
        }) => {}
    }
    world.units[0].postgres.start_standby().await;
    let (first, _, rest) = sent.await;
    let mut answers = vec![first];
    answers.extend(join_all(rest).await);
    // Those whose time was up on the way learn it from the next one.
    for (key, from, to, minor) in requests {
        let expected = if matches!(key, "refused" | "no") { 422 } else { 201 };
        assert_eq!(world.transfer(key, from, to, minor).await.status, expected, "{key}");
    }
    assert!(answers.iter().all(|answer| [201, 422, 503, 504].contains(&answer.status)), "{answers:?}");
    let standby = world.units[0].postgres.standby_admin().await;
    let sql = "SELECT FROM postings WHERE split_part(idempotency_key, ' ', 2) IN ('done', 'new')";
    assert_eq!(standby.query(sql, &[]).await.unwrap().len(), 2);
    books::audit(&world).await;
}
