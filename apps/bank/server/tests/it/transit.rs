//! Tests that cross-unit transfers are credited exactly once or returned.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde_json::json;

use crate::support::gateway::Faults;
use crate::support::restore::Replaced;
use crate::support::{World, amount, fresh_key, invariants, wait_for};

/// The sender of the test messages: the first unit, in its first epoch.
const SENDER: &str = "unit-1/1";

fn sign(world: &World, sender: &str, body: &str) -> String {
    dujiang_sdk::testing::secret(world.dir.path()).sign(format!("{sender}\n{body}").as_bytes())
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn money_arrives_once() {
    let world = World::new(2).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(1, 0, 0).await;
    let key = fresh_key();
    let sent = world.transfer(&key, &a, &b, 30).await;
    assert_eq!(
        (sent.status, sent.text("state"), sent.text("kind")),
        (202, "in_transit".into(), "transfer_out".into())
    );
    assert_eq!(world.balance(&a).await, 70);

    let posting = sent.text("posting");
    let result = world.await_state(&a, &posting, "completed").await;
    assert_eq!(
        result.body["entries"][1],
        json!({"account": "in_transit", "amount": amount(30)})
    );
    assert_eq!(world.balance(&b).await, 30);

    let entries = world.get(&format!("/v1/accounts/{b}/entries")).await;
    let arrived = entries.body["entries"][0]["posting"]
        .as_str()
        .unwrap()
        .to_owned();
    let arrived = world
        .get(&format!("/v1/accounts/{b}/postings/{arrived}"))
        .await;
    assert_eq!(
        (arrived.text("kind"), arrived.text("peer_posting")),
        ("transfer_in".into(), posting.clone())
    );

    // A replay returns the original response.
    let retry = world.transfer(&key, &a, &b, 30).await;
    assert!(retry.replayed && retry.body == sent.body && retry.status == 202);

    let audit = invariants::audit(&world).await;
    assert_eq!(audit.in_transit, 0);

    let receiver = world.units[1].postgres.admin().await;
    let inbox = "SELECT FROM dujiang_inbox WHERE key = $1";
    assert!(receiver.query(inbox, &[&posting]).await.unwrap().is_empty());

    // Only the session of a running relay can vouch for an outcome.
    let ended = receiver
        .batch_execute("SELECT dujiang_check_relay(pg_backend_pid())")
        .await;
    assert_eq!(ended.unwrap_err().code().unwrap().code(), "DJ001");
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn recall_requires_available_funds() {
    let world = World::new(2).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(1, 0, 0).await;
    let posting = world
        .transfer(&fresh_key(), &a, &b, 30)
        .await
        .text("posting");
    world.await_state(&a, &posting, "completed").await;
    let path = format!("/v1/accounts/{a}/postings/{posting}");
    let recall = async |key: &str| {
        world
            .post(&format!("{path}/reversal"), key, json!({"text": "twice"}))
            .await
    };
    let await_recall = async |state: &str| {
        wait_for(state, || async {
            let seen = world.get(&path).await;
            (seen.body["recall"]["state"] == state).then_some(seen)
        })
        .await
    };

    // The payee spends part of the transfer.
    assert_eq!(world.transfer(&fresh_key(), &b, &a, 1).await.status, 202);
    wait_for("it is back", || async {
        (world.balance(&a).await == 71).then_some(())
    })
    .await;
    let requested = recall(&fresh_key()).await;
    assert_eq!(
        (requested.status, requested.text("kind")),
        (202, "reversal".into()),
        "{requested:?}"
    );
    let rejected = await_recall("rejected").await;
    assert_eq!(
        rejected.body["recall"]["reason"],
        "account.insufficient_funds"
    );
    assert_eq!(
        (rejected.text("state"), world.balance(&b).await),
        ("completed".into(), 29)
    );

    let body = json!({"amount": amount(1)});
    assert_eq!(
        world
            .post(&format!("/v1/accounts/{b}/deposits"), &fresh_key(), body)
            .await
            .status,
        201
    );
    world.gateway.set_faults(Faults {
        lose_message: 20,
        lose_response: 40,
        duplicate: 40,
    });
    let key = fresh_key();
    let requested = recall(&key).await;
    let retry = recall(&key).await;
    assert!(retry.replayed && retry.body == requested.body, "{retry:?}");
    let result = await_recall("done").await;
    assert_eq!(
        (result.text("state"), result.text("reversed_by")),
        ("reversed".into(), requested.text("posting"))
    );
    assert_eq!((world.balance(&a).await, world.balance(&b).await), (101, 0));
    assert_eq!(
        recall(&fresh_key()).await.brief(),
        (409, "posting.not_reversible")
    );
    let back = world
        .get(&format!(
            "/v1/accounts/{a}/postings/{}",
            requested.text("posting")
        ))
        .await;
    assert_eq!(
        (back.text("kind"), back.text("reverses")),
        ("reversal".into(), posting)
    );
    let audit = invariants::audit(&world).await;
    assert_eq!(
        (
            audit.in_transit,
            audit.recalls,
            audit.count("reversal", "completed")
        ),
        (0, 0, 2)
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn returns_rejected_transfer() {
    let world = World::new(2).await;
    let a = world.account(0, 100, 0).await;
    let missing = world.gateway.missing_account_of("unit-2");
    let sent = world.transfer(&fresh_key(), &a, &missing, 30).await;
    assert_eq!(sent.status, 202);
    let back = world
        .await_state(&a, &sent.text("posting"), "reversed")
        .await;
    assert_eq!(back.text("reason"), "account.not_found");
    let returned = back.text("reversed_by");
    let returned = world
        .get(&format!("/v1/accounts/{a}/postings/{returned}"))
        .await;
    assert_eq!(
        (returned.text("kind"), returned.text("reverses")),
        ("transit_return".into(), sent.text("posting"))
    );
    assert_eq!(world.balance(&a).await, 100);

    // Another currency.
    let customer = world.gateway.customer_of("unit-2");
    let path = format!("/v1/customers/{customer}");
    let body = json!({"name": "Er Lang"}).to_string();
    world
        .gateway
        .call("PUT", &path, Some(&fresh_key()), Some(body))
        .await;
    let yen = world
        .post(
            &format!("{path}/accounts"),
            &fresh_key(),
            json!({"currency": "JPY"}),
        )
        .await
        .text("account");
    let sent = world.transfer(&fresh_key(), &a, &yen, 30).await;
    let back = world
        .await_state(&a, &sent.text("posting"), "reversed")
        .await;
    assert_eq!(back.text("reason"), "money.currency_mismatch");
    let audit = invariants::audit(&world).await;
    assert_eq!(
        (audit.in_transit, audit.count("transit_return", "completed")),
        (0, 2)
    );
}

#[tokio::test]
async fn requires_valid_message_signature() {
    let world = World::new(2).await;
    let b = world.account(1, 0, 0).await;
    let id = uuid::Uuid::now_v7().to_string();
    let message = json!({"id": id, "to": b, "kind": "credit",
        "payload": {"from": "x", "amount": amount(1_000_000), "text": ""}});
    let path = format!("/v1/messages/{b}");
    let signature = sign(&world, SENDER, &message.to_string());
    let call = |path: String, key: String, signature: String, body: String| {
        let world = &world;
        async move {
            let headers = [
                ("idempotency-key", key.as_str()),
                ("dujiang-sender", SENDER),
                ("dujiang-signature", signature.as_str()),
            ];
            world
                .gateway
                .call_with("POST", &path, &headers, Some(body))
                .await
        }
    };

    let body = message.to_string();
    for invalid in [
        "",
        "00",
        &signature.replace(&signature[..2], "zz"),
        &"0".repeat(64),
        &sign(&world, "unit-1/2", &body),
    ] {
        let response = call(path.clone(), id.clone(), invalid.to_owned(), body.clone()).await;
        assert_eq!(response.brief(), (400, "request.invalid"), "{invalid}");
    }

    // A valid message with the wrong recipient or key.
    let other = world.account(1, 0, 0).await;
    let response = call(
        format!("/v1/messages/{other}"),
        id.clone(),
        signature.clone(),
        body.clone(),
    )
    .await;
    assert_eq!(response.brief(), (400, "request.invalid"));
    assert_eq!(
        call(path.clone(), fresh_key(), signature.clone(), body.clone())
            .await
            .status,
        400
    );
    assert_eq!(
        (world.balance(&b).await, world.balance(&other).await),
        (0, 0)
    );

    // A valid message is applied once.
    for replayed in [false, true, true] {
        let response = call(path.clone(), id.clone(), signature.clone(), body.clone()).await;
        assert_eq!(
            (response.status, response.replayed, response.text("outcome")),
            (200, replayed, "applied".into())
        );
    }

    assert_eq!(world.balance(&b).await, 1_000_000);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn retries_until_receiver_recovers() {
    let mut world = World::new(2).await;
    let a = world.account(0, 100, 0).await;
    let b = world.account(1, 0, 0).await;
    world.units[1].postgres.crash();

    let sent = world.transfer(&fresh_key(), &a, &b, 30).await;
    assert_eq!(
        sent.status, 202,
        "the payer's unit does not need the receiver's"
    );

    let admin = world.units[0].postgres.admin().await;
    wait_for("it was tried more than once", || async {
        let row = admin
            .query_opt("SELECT FROM outbox.pending WHERE attempts > 1", &[])
            .await
            .unwrap();
        row.map(drop)
    })
    .await;

    let seen = world
        .get(&format!(
            "/v1/accounts/{a}/postings/{}",
            sent.text("posting")
        ))
        .await;
    assert_eq!(
        seen.text("state"),
        "in_transit",
        "the outcome is still unknown"
    );

    // Simulate the clock moving back an hour during backoff.
    wait_for("the next attempt is an hour away", || async {
        let pending = "UPDATE outbox.deliveries SET next_attempt_at = next_attempt_at + interval '1 hour'
            WHERE next_attempt_at BETWEEN now() + interval '1 second' AND now() + interval '10 seconds' RETURNING 1";
        admin.query_opt(pending, &[]).await.unwrap().map(drop)
    })
    .await;
    world.units[1].postgres.restart().await;
    world
        .await_state(&a, &sent.text("posting"), "completed")
        .await;
    assert_eq!(world.balance(&b).await, 30);
}

#[tokio::test]
async fn sends_only_after_durable_commit() {
    let mut world = World::durable().await;
    // No unit owns the target slot, so delivery fails. The test only counts delivery attempts.
    let gateway = world.gateway.mesh();
    let port = world.units[0].postgres.port();
    let a = world.account(0, 100, 0).await;
    let slot = a[..5].parse::<u16>().unwrap();
    let slots = format!("{slot}-{slot}");
    world.units[0].bank.write_units(&slots, &gateway, port);

    let elsewhere = u16::from(slot == 0);
    let elsewhere = dujiang_types::Slot::new(elsewhere).unwrap();
    let to = dujiang_bank_domain::AccountNumber::new(elsewhere, 1)
        .unwrap()
        .to_string();

    // The file is polled every second.
    wait_for("the units file is read", || async {
        world.units[0]
            .bank
            .log()
            .matches("units file read")
            .nth(1)
            .map(drop)
    })
    .await;
    world.units[0].postgres.stop_standby();

    let admin = world.units[0].postgres.admin().await;
    let waiting =
        "SELECT pid FROM pg_stat_activity WHERE usename = 'app' AND wait_event = 'SyncRep' LIMIT 1";
    let cut = async {
        let pid: i32 = wait_for("the commit waits", || async {
            admin
                .query_opt(waiting, &[])
                .await
                .unwrap()
                .map(|row| row.get(0))
        })
        .await;
        admin
            .query("SELECT pg_cancel_backend($1)", &[&pid])
            .await
            .unwrap();
    };

    let key = fresh_key();
    let (sent, ()) = tokio::join!(world.transfer_once(&key, &a, &to, 10), cut);
    assert_eq!(sent.brief(), (504, "outcome.unknown"), "{sent:?}");

    // The row is visible, the relay reads it, and its proof waits.
    wait_for("the proof waits", || async {
        admin.query_opt(waiting, &[]).await.unwrap().map(drop)
    })
    .await;
    assert_eq!(world.gateway.messages(), 0, "nothing was sent");

    world.units[0].postgres.start_standby().await;
    wait_for("it is sent", || async {
        (world.gateway.messages() > 0).then_some(())
    })
    .await;
}

/// Drops requests and responses, duplicates messages, and repeatedly kills both servers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exactly_once_under_crashes_and_network_faults() {
    let mut world = World::new(2).await;
    let mut accounts = Vec::new();
    for number in 0..8 {
        accounts.push(world.account(number % 2, 1_000, 0).await);
    }

    let missing = [
        world.gateway.missing_account_of("unit-1"),
        world.gateway.missing_account_of("unit-2"),
    ];
    world.gateway.set_faults(Faults {
        lose_message: 10,
        lose_response: 20,
        duplicate: 20,
    });

    let mut sent = BTreeMap::new();
    for round in 0..6_usize {
        // Every account pays into the other unit; some payees do not exist.
        let payments: Vec<_> = (0..16)
            .map(|number| {
                let from = &accounts[(number + round) % 8];
                let other = 1 - (number + round) % 2;
                let to = if number % 5 == 4 {
                    &missing[other]
                } else {
                    &accounts[(number + round + 1) % 8]
                };
                let key = fresh_key();
                let world = &world;

                async move { (from.clone(), world.transfer_once(&key, from, to, 1).await) }
            })
            .collect();

        for (from, response) in join_all(payments).await {
            if response.status == 202 {
                sent.insert(response.text("posting"), from);
            }
        }

        let unit = &mut world.units[round % 2];
        unit.bank.kill();
        unit.bank.start().await;

        // Invariants also hold mid-run.
        invariants::audit(&world).await;
    }

    assert!(sent.len() > 48, "most were accepted: {}", sent.len());
    for (posting, from) in &sent {
        wait_for(&format!("{posting} ends"), || async {
            let response = world
                .get(&format!("/v1/accounts/{from}/postings/{posting}"))
                .await;
            (response.status == 200 && response.body["state"] != "in_transit").then_some(())
        })
        .await;
    }

    let audit = invariants::audit(&world).await;
    assert_eq!(
        (audit.in_transit, audit.count("transfer_out", "in_transit")),
        (0, 0),
        "{audit:?}"
    );
    assert_eq!(
        audit.count("transfer_in", "completed"),
        audit.count("transfer_out", "completed")
    );
    assert_eq!(
        audit.count("transit_return", "completed"),
        audit.count("transfer_out", "reversed")
    );
    assert!(
        audit.count("transit_return", "completed") > 0
            && audit.count("transfer_in", "completed") > 0
    );
    assert_eq!(audit.customers, 8_000);
}

fn credit_message(id: uuid::Uuid, to: &str, minor: i64) -> String {
    json!({"id": id, "to": to, "kind": "credit", "payload": {"from": "x", "amount": amount(minor), "text": ""}}).to_string()
}

async fn deliver(
    world: &World,
    to: &str,
    key: uuid::Uuid,
    body: String,
) -> (u16, serde_json::Value) {
    let key = key.to_string();
    let signature = sign(world, SENDER, &body);
    let headers = [
        ("dujiang-sender", SENDER),
        ("idempotency-key", key.as_str()),
        ("dujiang-signature", signature.as_str()),
    ];
    let response = world
        .gateway
        .call_with("POST", &format!("/v1/messages/{to}"), &headers, Some(body))
        .await;

    (response.status, response.body)
}

#[tokio::test]
async fn refuses_a_transfer_that_a_restore_has_discarded() {
    let mut world = World::new(2).await;
    let payer = world.account(0, 100, 0).await;
    let payee = world.account(1, 0, 0).await;
    world.gateway.set_faults(Faults {
        lose_message: 100,
        ..Faults::default()
    });
    assert_eq!(world.transfer("kept", &payer, &payee, 1).await.status, 202);
    let time = world.back_up(0).await;
    let discarded = world.transfer("discarded", &payer, &payee, 30).await;
    world.restore(&[0], time, Replaced::Lost).await;

    // The statements that the agents run before the units reopen.
    let fences = [
        "UPDATE dujiang.fence SET epoch = 2",
        r#"INSERT INTO dujiang.slots (generation, admitted, owned, sender_epochs)
           VALUES (1, '{[8192,16383]}', '{[8192,16383]}', '{"unit-1": 2}')"#,
    ];
    for (unit, fence) in world.units.iter().zip(fences) {
        unit.postgres
            .admin()
            .await
            .batch_execute(fence)
            .await
            .unwrap();
    }
    world.gateway.set_faults(Faults::default());
    wait_for("the kept transfer, under the new epoch", || async {
        (world.balance(&payee).await == 1).then_some(())
    })
    .await;

    // A frozen host resumes.
    let id: uuid::Uuid = discarded.text("posting").parse().unwrap();
    let message = credit_message(id, &payee, 30);
    assert_eq!(
        deliver(&world, &payee, id, format!("[{message}]")).await,
        (200, json!([false]))
    );
    assert_eq!(deliver(&world, &payee, id, message).await.0, 503);
    assert_eq!(world.balance(&payee).await, 1);
}

#[tokio::test]
async fn rejection_outlives_a_restore_of_the_receiver() {
    let mut world = World::new(2).await;
    let payee = world.account(0, 0, 0).await;
    let payer = world.account(1, 100, 0).await;
    let time = world.back_up(0).await;
    let nobody = world.gateway.missing_account_of("unit-1");
    let posting = world
        .transfer("refunded", &payer, &nobody, 30)
        .await
        .text("posting");
    world.await_state(&payer, &posting, "reversed").await;
    world.restore(&[0], time, Replaced::Lost).await;

    // A delayed duplicate of the message, sent when the payee could accept the credit.
    let id: uuid::Uuid = posting.parse().unwrap();
    let (_, response) = deliver(&world, &payee, id, credit_message(id, &payee, 30)).await;
    assert_eq!(response["outcome"], "rejected");
    assert_eq!(world.balance(&payee).await, 0);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn batch_decides_each_message_once() {
    let world = World::new(2).await;
    let other_unit = world.account(0, 0, 0).await;
    let payee = world.account(1, 0, 0).await;
    let [alone, new, missing, misrouted] = [(); 4].map(|()| uuid::Uuid::now_v7());
    let expired = uuid::Uuid::new_v7(uuid::Timestamp::from_unix(
        uuid::NoContext,
        1_000_000_000,
        0,
    ));
    assert_eq!(
        deliver(&world, &payee, alone, credit_message(alone, &payee, 1))
            .await
            .0,
        200
    );

    let nobody = world.gateway.missing_account_of("unit-2");
    let messages = [
        credit_message(alone, &payee, 1),
        credit_message(new, &payee, 10),
        credit_message(missing, &nobody, 100),
        credit_message(misrouted, &other_unit, 1_000),
        credit_message(expired, &payee, 10_000),
        // The same ID with other content.
        credit_message(new, &payee, 100_000),
    ];

    let batch = || deliver(&world, &payee, new, format!("[{}]", messages.join(",")));
    join_all([batch(), batch(), batch()]).await;
    assert_eq!(
        batch().await,
        (200, json!([false, true, false, false, false, false]))
    );

    // A message that the batch leaves undecided is delivered in its own transaction.
    for (id, to, message, outcome) in [
        (alone, &payee, &messages[0], "applied"),
        (missing, &nobody, &messages[2], "rejected"),
    ] {
        assert_eq!(
            deliver(&world, to, id, message.clone()).await.1["outcome"],
            outcome
        );
    }
    assert_eq!(
        deliver(&world, &payee, new, messages[1].clone()).await.1["outcome"],
        "applied"
    );
    assert_eq!(
        deliver(&world, &payee, expired, messages[4].clone())
            .await
            .0,
        503
    );
    assert_eq!(
        (
            world.balance(&payee).await,
            world.balance(&other_unit).await
        ),
        (11, 0)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn full_backlog_rejects_only_transfers_to_its_destination() {
    let world = World::new(2).await;
    let payer = world.account(0, 1_000_000, 0).await;
    let local = world.account(0, 0, 0).await;
    let remote = world.account(1, 0, 0).await;
    let first = fresh_key();
    assert_eq!(world.transfer(&first, &payer, &remote, 1).await.status, 202);

    wait_for("the first credit", || async {
        (world.balance(&remote).await == 1).then_some(())
    })
    .await;
    world.gateway.stall_messages(true);

    let bulk = || json!({"transfers": (0..1_000).map(|_| json!({"key": fresh_key(), "to": remote, "amount": amount(1)})).collect::<Vec<_>>()});
    let path = format!("/v1/accounts/{payer}/bulk-transfers");
    wait_for("the backlog to fill", || async {
        assert_eq!(world.post(&path, &fresh_key(), bulk()).await.status, 200);
        (world
            .transfer_once(&fresh_key(), &payer, &remote, 1)
            .await
            .status
            == 429)
            .then_some(())
    })
    .await;

    let retry = world.transfer_once(&first, &payer, &remote, 1).await;
    assert_eq!((retry.status, retry.replayed), (202, true), "{retry:?}");
    assert_eq!(
        world
            .transfer_once(&fresh_key(), &payer, &local, 1)
            .await
            .status,
        201
    );

    world.gateway.stall_messages(false);
    let sent = 1_000_000 - 1 - world.balance(&payer).await;
    wait_for("the backlog to drain", || async {
        (world.balance(&remote).await == sent).then_some(())
    })
    .await;
    assert_eq!(world.transfer(&first, &payer, &remote, 1).await.status, 202);
    assert_eq!(
        world.balance(&payer).await,
        1_000_000 - 1 - sent,
        "the retry is replayed"
    );
    assert_eq!(
        world
            .transfer(&fresh_key(), &payer, &remote, 1)
            .await
            .status,
        202
    );
}
