//! Tests that a restore neither creates nor loses money, and issues no identifier twice.

mod events;
mod lost_postings;
mod payouts;

use jiff::civil::date;
use serde_json::json;

use crate::clearing::pay;
use crate::end_of_day::{await_closed, cut_off};
use crate::officers::{self, approve, staff};
use crate::support::gateway::Faults;
use crate::support::restore::Replaced;
use crate::support::{ApiResponse, World, amount, fresh_key, invariants, tokens, wait_for};

const DISCARDED: (u16, &str) = (409, "idempotency.discarded");

/// Transfers, waits for the credit, and returns the posting.
async fn send(world: &World, key: &str, from: &str, to: &str, minor: i64) -> String {
    let posting = world.transfer(key, from, to, minor).await.text("posting");
    world.await_state(from, &posting, "completed").await;
    posting
}

async fn recall(world: &World, from: &str, posting: &str) {
    let path = format!("/v1/accounts/{from}/postings/{posting}/reversal");
    let requested = world
        .post(&path, &fresh_key(), json!({"text": "twice"}))
        .await;
    assert_eq!(requested.status, 202, "{requested:?}");
    world.await_state(from, posting, "reversed").await;
}

async fn deposit(world: &World, key: &str, account: &str, minor: i64) -> ApiResponse {
    let path = format!("/v1/accounts/{account}/deposits");
    world
        .post(&path, key, json!({"amount": amount(minor)}))
        .await
}

/// Runs a query in the first unit, and returns the first column of each row.
async fn column(world: &World, sql: &str) -> Vec<String> {
    world.column(0, sql).await
}

async fn execute(world: &World, unit: usize, sql: &str) {
    let admin = world.units[unit].postgres.admin().await;
    admin.batch_execute(sql).await.unwrap();
}

async fn close_day_and_audit(world: &World) {
    cut_off(world, date(2026, 1, 5)).await;
    await_closed(world, date(2026, 1, 5)).await;
    let (code, findings) = world.units[0].bank.audit().await;
    assert_eq!(code, Some(0), "{findings}");
}

/// The serial part of an account number.
fn serial(account: &str) -> &str {
    &account[5..17]
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn one_unit_books_again_what_the_other_has_acted_on() {
    let mut world = World::new(2).await;
    let own = world.account(0, 1_000, 0).await;
    let neighbour = world.account(0, 0, 0).await;
    let remote = world.account(1, 500, 0).await;
    let sent_before = send(&world, "sent-before", &own, &remote, 1).await;
    let received_before = send(&world, "received-before", &remote, &own, 2).await;
    let holds = format!("/v1/accounts/{own}/holds");
    let body = json!({"amount": amount(50), "seconds": 3_600});
    let hold = world.post(&holds, "hold", body).await.text("hold");
    let time = world.back_up(0).await;

    let sent = send(&world, "sent", &own, &remote, 300).await;
    send(&world, "received", &remote, &own, 40).await;
    recall(&world, &own, &sent_before).await;
    recall(&world, &remote, &received_before).await;
    let recalled = send(&world, "recalled", &own, &remote, 7).await;
    recall(&world, &own, &recalled).await;

    let capture = format!("{holds}/{hold}/capture");
    let captured = world.post(&capture, "capture", json!({"to": remote})).await;
    world
        .await_state(&own, &captured.text("posting"), "completed")
        .await;
    send(&world, "local", &own, &neighbour, 100).await;
    let mut newest = world.account(0, 0, 0).await;

    for replaced in [Replaced::Kept, Replaced::Lost, Replaced::Lost] {
        let report = world.restore(&[0], time, replaced).await.remove(0);
        assert_eq!(report.replayed["transfer_out"], 3, "{report}");
        assert_eq!(report.unresolved, u64::from(replaced == Replaced::Lost));
        if replaced == Replaced::Lost {
            world.dismiss_gap(&own).await;
        }

        let retry = world.transfer("sent", &own, &remote, 300).await;
        assert!(retry.replayed && retry.text("posting") == sent, "{retry:?}");
        let second = world
            .post(&capture, &fresh_key(), json!({"to": remote}))
            .await;
        assert_eq!(second.code(), "hold.ended");

        if replaced == Replaced::Kept {
            assert_eq!(report.discarded["posting"], 1, "{report}");
            assert_eq!(report.discarded["account"], 1, "{report}");
            let retry = world.transfer("local", &own, &neighbour, 100).await;
            assert_eq!(retry.brief(), DISCARDED);
            let retry = world.post(&capture, "capture", json!({"to": remote})).await;
            assert_eq!(retry.body, captured.body);
        }

        assert_eq!(world.balance(&own).await, 690);
        assert_eq!(world.balance(&remote).await, 810);
        let audit = invariants::audit(&world).await;
        assert_eq!((audit.in_transit, audit.customers), (0, 1_500));

        let opened = world.account(0, 0, 0).await;
        assert!(serial(&opened) > serial(&newest), "{opened} after {newest}");
        newest = opened;
    }

    // End of day crosses the gap in the entry numbers, and the auditor accepts the replayed postings.
    close_day_and_audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn discrepancies_block_only_their_accounts_until_corrected() {
    let mut world = World::new(2).await;
    let payer = world.account(0, 100, 0).await;
    let bystander = world.account(0, 100, 0).await;
    let remote = world.account(1, 0, 0).await;
    let time = world.back_up(0).await;

    assert_eq!(deposit(&world, "cash", &payer, 900).await.status, 201);
    send(&world, "spent", &payer, &remote, 600).await;
    let vanished = world.account(0, 0, 0).await;
    send(&world, "to-vanished", &remote, &vanished, 30).await;

    // The second restore inherits the discrepancies and the tombstones of the first.
    for _ in 0..2 {
        world.restore(&[0], time, Replaced::Kept).await;
        let open = "SELECT kind || ' ' || amount_minor FROM discrepancies ORDER BY amount_minor";
        let expected = ["unreconciled -600", "unreconciled 30", "cash 900"];
        assert_eq!(column(&world, open).await, expected);
        assert_eq!(
            deposit(&world, "cash", &payer, 900).await.brief(),
            DISCARDED
        );
    }

    let blocked = world.transfer("blocked", &payer, &bystander, 1).await;
    assert!(blocked.status >= 400, "{blocked:?}");
    send(&world, "unaffected", &bystander, &remote, 1).await;
    assert_eq!(invariants::audit(&world).await.unreconciled, -570);

    let other_account = format!("'{bystander}'");
    for (minor, to, expected) in [
        (-600, "NULL", "account.insufficient_funds"),
        (900, "NULL", "done"),
        (900, "NULL", "posting.not_found"),
        (-600, "NULL", "done"),
        (30, "NULL", "account.not_found"),
        (30, other_account.as_str(), "done"),
    ] {
        let book = format!(
            "SELECT coalesce(resolve_discrepancy(discrepancy, 'book', {to}, 'li'), 'done') FROM discrepancies WHERE amount_minor = {minor}"
        );
        assert_eq!(column(&world, &book).await, [expected], "{minor}");
    }

    send(&world, "released", &payer, &bystander, 400).await;
    let audit = invariants::audit(&world).await;
    assert_eq!((audit.unreconciled, audit.customers), (0, 1_100));
    close_day_and_audit(&world).await;
}

#[tokio::test]
async fn copies_of_different_instants_agree() {
    let mut world = World::new(2).await;
    let early = world.account(0, 1_000, 0).await;
    let late = world.account(1, 1_000, 0).await;
    let time = world.back_up(0).await;
    send(&world, "out", &early, &late, 100).await;
    send(&world, "in", &late, &early, 10).await;
    world.back_up(1).await;

    send(&world, "after-both", &early, &late, 1).await;
    world.gateway.set_faults(Faults {
        lose_message: 100,
        ..Faults::default()
    });
    let pending = world.transfer("pending", &late, &early, 5).await;

    world.restore(&[0, 1], time, Replaced::Kept).await;
    world.gateway.set_faults(Faults::default());

    let retry = world.transfer("after-both", &early, &late, 1).await;
    assert_eq!(retry.brief(), DISCARDED);
    let tombstones = "SELECT key FROM dujiang_inbox WHERE request_hash = ''";
    assert_eq!(column(&world, tombstones).await, [pending.text("posting")]);

    assert_eq!(world.balance(&early).await, 910);
    assert_eq!(world.balance(&late).await, 1_090);
    assert_eq!(invariants::audit(&world).await.in_transit, 0);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn messages_in_transit_arrive_once() {
    let mut world = World::new(2).await;
    let own = world.account(0, 1_000, 0).await;
    let remote = world.account(1, 1_000, 0).await;
    world.gateway.set_faults(Faults {
        lose_response: 100,
        ..Faults::default()
    });
    let mut sent = vec![(&own, world.transfer("before", &own, &remote, 1).await)];
    let time = world.back_up(0).await;

    sent.push((&own, world.transfer("out", &own, &remote, 10).await));
    sent.push((&remote, world.transfer("in", &remote, &own, 100).await));
    wait_for("the credits", || async {
        (world.balance(&own).await + world.balance(&remote).await == 2_000).then_some(())
    })
    .await;

    world.gateway.set_faults(Faults {
        lose_message: 100,
        ..Faults::default()
    });
    sent.push((&own, world.transfer("unsent", &own, &remote, 500).await));

    world.restore(&[0], time, Replaced::Kept).await;
    world.gateway.set_faults(Faults::default());
    for (payer, response) in sent {
        world
            .await_state(payer, &response.text("posting"), "completed")
            .await;
    }

    assert_eq!(world.balance(&own).await, 589);
    assert_eq!(world.balance(&remote).await, 1_411);
    assert_eq!(invariants::audit(&world).await.in_transit, 0);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn transfer_that_may_reach_the_legacy_system_stays_debited() {
    let mut world = World::new(1).await;
    let own = world.account(0, 1_000, 0).await;
    let time = world.back_up(0).await;
    world.gateway.set_faults(Faults {
        lose_message: 100,
        ..Faults::default()
    });
    let sent = world
        .transfer("out", &own, "6210330000000000001", 400)
        .await;

    world.restore(&[0], time, Replaced::Kept).await;

    assert_eq!(world.balance(&own).await, 600);
    let pending = column(
        &world,
        "SELECT id::text FROM outbox.pending WHERE kind = 'credit'",
    )
    .await;
    assert_eq!(pending, [sent.text("posting")]);
}

#[tokio::test]
async fn interbank_payments_are_neither_lost_nor_repeated() {
    let mut world = World::with_clearing().await;
    let payer = world.account(0, 10_000, 0).await;
    let payee = world.account(0, 0, 0).await;
    let time = world.back_up(0).await;

    let refunded = format!("back-{payee}");
    let mut payments = Vec::new();
    for (to, state) in [
        ("6222-0", "completed"),
        ("6222-5", "reversed"),
        ("6222-9", "in_transit"),
        (refunded.as_str(), "completed"),
    ] {
        let posting = pay(&world, to, &payer, to, 100).await.text("posting");
        world.await_state(&payer, &posting, state).await;
        payments.push((to, posting));
    }
    wait_for("the refund", || async {
        (world.balance(&payee).await == 100).then_some(())
    })
    .await;

    let records = "
        SELECT concat_ws(' ', posting, kind, state, reason) FROM postings
        UNION ALL SELECT concat_ws(' ', posting, next_attempt IS NULL) FROM payments_out
        UNION ALL SELECT payments_in::text FROM payments_in
        UNION ALL SELECT payment_outcomes::text FROM payment_outcomes
        UNION ALL SELECT concat_ws(' ', reference, namespace, slot, content) FROM payment_claims
        UNION ALL SELECT concat_ws(' ', account, default_gl, sum(amount_minor)) FROM entries GROUP BY account, default_gl
        ORDER BY 1";
    let before = column(&world, records).await;
    world.restore(&[0], time, Replaced::Kept).await;
    assert_eq!(column(&world, records).await, before);
    close_day_and_audit(&world).await;

    // Without any record, a retry has the `TxId` by which the clearing system recognizes it.
    world.restore(&[0], time, Replaced::Lost).await;
    world.dismiss_gap(&payer).await;
    for (to, posting) in payments {
        assert_eq!(
            pay(&world, to, &payer, to, 100).await.text("posting"),
            posting
        );
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn shared_data_blocks_and_the_journal_survive() {
    let mut world = World::new(2).await;
    let account = world.account(0, 100, 0).await;
    world.account(1, 0, 0).await;
    let time = world.back_up(0).await;

    let blocks = format!("/v1/accounts/{account}/blocks");
    for reason in ["authority", "bank"] {
        let body =
            json!({"scope": "debits", "reason": reason, "note": "order", "until": "2026-03-01"});
        let placed = world.post(&blocks, reason, body).await;
        assert!(placed.status < 300, "{placed:?}");
    }

    let broadcast = "
        INSERT INTO announced_rates VALUES ('current', '2026-02-01', '0.1%', '2026-01-05');
        UPDATE members SET name = 'Renamed', revision = 2 WHERE member = '0002'";
    let other = world.units[1].postgres.admin().await;
    other.batch_execute(broadcast).await.unwrap();

    let journal = "SELECT concat(number, digest) FROM journal ORDER BY number";
    let before = column(&world, journal).await;
    let report = world.restore(&[0], time, Replaced::Kept).await.remove(0);
    assert_eq!(report.discarded["action"], 2, "{report}");
    assert_eq!(column(&world, journal).await, before);
    world.units[0].bank.journal(&["verify"]).await.unwrap();

    let kept = "
        SELECT string_agg(reason, ' ' ORDER BY block) FROM account_blocks
        UNION ALL SELECT rate FROM announced_rates WHERE first_day = '2026-02-01'
        UNION ALL SELECT name FROM members WHERE member = '0002'
        UNION ALL SELECT (next_number(1) > 2)::text";
    assert_eq!(
        column(&world, kept).await,
        ["authority bank", "0.1%", "Renamed", "true"]
    );

    let slot = dujiang_types::slot_of("汇款-1".as_bytes())
        .get()
        .to_string();
    assert_eq!(
        column(&world, "SELECT key_slot('汇款-1')::text").await,
        [slot]
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn gap_suspends_writes_until_lost_payments_are_entered_again() {
    let mut world = World::with_clearing().await;
    let payer = world.account(0, 21_000, 0).await;
    staff(&world).await;
    let time = world.back_up(0).await;

    let withdrawals = format!("/v1/accounts/{payer}/cash-withdrawals");
    let payments = format!("/v1/accounts/{payer}/payments");
    let cash = json!({"amount": amount(700)});
    let payment = |minor| json!({"bank": "102651000015", "account": "6222-0", "name": "Er Lang", "amount": amount(minor)});
    assert_eq!(
        world.post(&withdrawals, "cash", cash.clone()).await.status,
        201
    );
    let paid = pay(&world, "paid", &payer, "6222-0", 100)
        .await
        .text("posting");
    let order = officers::send(&world, "POST", "li", "order", &payments, payment(20_000)).await;
    let approved = approve(&world, "wang", &order).await;
    assert!(
        approved.body["response"]["posting"].is_string(),
        "{approved:?}"
    );

    world.restore(&[0], time, Replaced::Lost).await;
    assert_eq!(world.balance(&payer).await, 21_000);
    for key in ["cash", "second"] {
        let refused = world.post_once(&withdrawals, key, cash.clone()).await;
        assert_eq!(refused.brief(), (503, "restore.gap_open"));
    }

    // The till and the officer know their keys.
    let scopes = "cash:write payments:write gaps:write";
    let channel = tokens::scoped("channel", "0000", "counter", scopes);
    let repeated = world
        .send(&channel, "POST", &withdrawals, "cash", cash.clone())
        .await;
    assert_eq!(repeated.status, 201, "{repeated:?}");

    let teller = tokens::scoped("officer", "0001", "li", scopes);
    let original = approved.body["response"]["posting"].as_str().unwrap();
    let headers = [("idempotency-key", "order"), ("original-posting", original)];
    let order = world
        .gateway
        .with_token(&teller)
        .call_with(
            "POST",
            &payments,
            &headers,
            Some(payment(20_000).to_string()),
        )
        .await;
    assert_eq!(
        approve(&world, "wang", &order).await.body["response"],
        approved.body["response"]
    );

    // The clearing statement has only the ID.
    let caller = world.gateway.with_token(&channel);
    let mistyped = format!("00000000{}", &paid[8..]);
    let mut misdirected = payment(100);
    misdirected["account"] = json!("9999-0");
    for (original, body, code) in [
        (Some(paid.as_str()), misdirected, "request.invalid"),
        (None, payment(100), "restore.gap_open"),
        (Some(mistyped.as_str()), payment(100), "request.invalid"),
        (Some(paid.as_str()), payment(10), "request.invalid"),
    ] {
        let mut headers = vec![("idempotency-key", "statement")];
        headers.extend(original.map(|id| ("original-posting", id)));
        let refused = caller
            .call_with("POST", &payments, &headers, Some(body.to_string()))
            .await;
        assert_eq!(refused.code(), code);
    }

    for key in ["statement", "statement-again"] {
        let headers = [
            ("idempotency-key", key),
            ("original-posting", paid.as_str()),
        ];
        let booked = caller
            .call_with("POST", &payments, &headers, Some(payment(100).to_string()))
            .await;
        assert_eq!(booked.text("posting"), paid);
    }

    world.dismiss_gap(&payer).await;
    assert!(
        world
            .post(&withdrawals, "cash", cash.clone())
            .await
            .replayed
    );
    assert!(pay(&world, "paid", &payer, "6222-0", 100).await.replayed);
    let second = world.post(&withdrawals, "second", cash).await;
    assert_eq!(second.code(), "account.insufficient_funds");
    assert_eq!(world.balance(&payer).await, 200);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn lost_numbers_are_not_issued_again() {
    let mut world = World::new(1).await;
    let account = world.account(0, 0, 0).await;
    let time = world.back_up(0).await;

    let path = "/v1/products/personal-current";
    let issue = async |world: &World| {
        let product = world.get(path).await.body["versions"][0].take();
        let added = world
            .post(&format!("{path}/versions"), "version", product)
            .await;
        let launch = json!({"version": added.body["number"], "from": "2026-01-06"});
        let launched = world
            .post(&format!("{path}/launches"), "launch", launch)
            .await;
        assert_eq!(
            (added.status, launched.status),
            (201, 201),
            "{added:?} {launched:?}"
        );
        world
            .put("/v1/members/0002", "member", json!({"name": "Renamed"}))
            .await;
        let block =
            json!({"scope": "debits", "reason": "bank", "note": "order", "until": "2026-03-01"});
        world
            .post(&format!("/v1/accounts/{account}/blocks"), "block", block)
            .await;

        let numbers = "
            SELECT 'journal ' || max(number) FROM journal
            UNION ALL SELECT 'block ' || max(block) FROM account_blocks
            UNION ALL SELECT 'version ' || max(version) FROM product_versions
            UNION ALL SELECT 'revision ' || max(revision) FROM members";
        column(world, numbers).await
    };
    let lost = issue(&world).await;
    let summary = world.units[0].bank.journal(&["verify"]).await.unwrap();
    let checkpoint = summary.split_whitespace().next_back().unwrap();

    world.restore(&[0], time, Replaced::Lost).await;
    world.dismiss_gap(&account).await;
    for number in issue(&world).await {
        assert!(!lost.contains(&number), "{number}");
    }

    let bank = &world.units[0].bank;
    let count = column(&world, "SELECT count(*)::text FROM journal")
        .await
        .remove(0);
    let intact = bank.journal(&["verify"]).await.unwrap();
    assert!(
        intact.contains(&format!("intact, {count} records")),
        "{intact}"
    );
    let error = bank
        .journal(&["verify", "--checkpoint", checkpoint])
        .await
        .unwrap_err();
    assert!(error.contains("lies in the gap"), "{error}");
    close_day_and_audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn withdrawn_authority_does_not_return() {
    let mut world = World::new(1).await;
    let payee = world.account(0, 0, 0).await;
    let mandated = world.account(0, 100, 0).await;
    let blocked = world.account(0, 100, 0).await;
    let closing = world.account(0, 100, 0).await;
    let dissolved = world.account(0, 100, 0).await;
    let grant = format!(
        "UPDATE customers SET kind = 'company', state = 'active';
         INSERT INTO relations SELECT customer, 1, 'authorised_signatory', 0, 'wang', '{{}}', '2026-01-01', NULL, 'wang' FROM customers;
         INSERT INTO officers VALUES ('0001', 'li', 'Li', 'teller', '0001', true, 1);
         INSERT INTO holds VALUES (gen_random_uuid(), '{mandated}', 1, 'CNY', '', 'hold', now() + interval '1 day')"
    );
    execute(&world, 0, &grant).await;
    let time = world.back_up(0).await;

    let signatory = tokens::token("customer", "", "wang");
    let transfers = format!("/v1/accounts/{mandated}/transfers");
    let transfer = json!({"to": payee, "amount": amount(1)});
    assert_eq!(
        world
            .post_as(&signatory, &transfers, transfer.clone())
            .await
            .status,
        201
    );

    // On a later business day than the restored one.
    let withdraw = format!(
        "UPDATE business_day SET day = '2026-01-08';
         UPDATE relations SET until_day = '2026-01-07';
         SELECT block_debits('{blocked}', 'fraud', NULL);
         UPDATE accounts SET state = 'closing' WHERE account = '{closing}';
         UPDATE customers SET state = 'ended' WHERE customer = (SELECT customer FROM accounts WHERE account = '{dissolved}');
         UPDATE officers SET active = false, revision = 2;
         INSERT INTO officer_usage VALUES ('0001', 'li', '2026-01-08', gen_random_uuid(), gen_random_uuid(), 'transfer', 'CNY', 70);
         UPDATE holds SET state = 'released'"
    );
    execute(&world, 0, &withdraw).await;

    // The second restore finds what the first has carried over.
    for _ in 0..2 {
        world.restore(&[0], time, Replaced::Kept).await;
        assert_eq!(
            world
                .post_as(&signatory, &transfers, transfer.clone())
                .await
                .status,
            403
        );
        for account in [&blocked, &closing, &dissolved] {
            let refused = world.transfer(&fresh_key(), account, &payee, 1).await;
            assert_eq!(refused.code(), "account.blocked", "{account}");
        }

        let states = "SELECT active::text FROM officers UNION ALL SELECT state FROM holds";
        assert_eq!(column(&world, states).await, ["false", "released"]);
        let used = "SELECT amount_minor::text FROM officer_usage";
        assert_eq!(column(&world, used).await, ["70"]);
        send(&world, &fresh_key(), &mandated, &payee, 100).await;
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn wrong_clocks_hide_no_posting() {
    let mut world = World::new(2).await;
    let own = world.account(0, 100, 0).await;
    let remote = world.account(1, 0, 0).await;
    let time = world.back_up(0).await;
    send(&world, "sent", &own, &remote, 30).await;

    let backdate = "UPDATE postings SET created_at = created_at - interval '1 hour'";
    let slow_clock = "
        ALTER FUNCTION pg_catalog.clock_timestamp RENAME TO true_timestamp;
        CREATE FUNCTION pg_catalog.clock_timestamp() RETURNS timestamptz LANGUAGE sql RETURN true_timestamp() - interval '1 hour'";
    execute(&world, 1, backdate).await;
    execute(&world, 1, slow_clock).await;
    world.restore(&[0], time, Replaced::Kept).await;
    assert_eq!(world.balance(&own).await, 70);

    // A clock that has been corrected since cannot be measured.
    execute(&world, 0, backdate).await;
    let error = world
        .try_restore(&[0], time, Replaced::Kept)
        .await
        .unwrap_err()
        .chain();
    assert!(error.contains("a clock was wrong"), "{error}");
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn check_covers_payees_and_all_history() {
    let mut world = World::new(2).await;
    let own = world.account(0, 100, 0).await;
    let remote = world.account(1, 0, 0).await;
    let stranger = world.account(1, 0, 0).await;
    send(&world, "sent", &own, &remote, 30).await;
    let time = world.back_up(0).await;

    let old_credit = "
        INSERT INTO postings SELECT (jsonb_populate_record(NULL::postings, to_jsonb(credit) || jsonb_build_object(
            'posting', gen_random_uuid(), 'first_entry', 0,
            'peer_posting', '01700000-0000-7000-8000-000000000000', 'created_at', '2020-02-01'))).*
        FROM detailed_postings AS credit WHERE kind = 'transfer_in'";
    execute(&world, 1, old_credit).await;
    world.restore(&[0], time, Replaced::Kept).await;
    assert_eq!(
        column(&world, "SELECT kind FROM discrepancies").await,
        ["mismatch"]
    );
    assert_eq!(world.balance(&own).await, 70);
    assert_eq!(
        world.transfer_once("next", &own, &remote, 1).await.code(),
        "restore.gap_open"
    );

    execute(
        &world,
        1,
        &format!(
            "SET session_replication_role = replica; UPDATE postings SET account = '{stranger}'"
        ),
    )
    .await;
    let error = world
        .try_restore(&[0], time, Replaced::Kept)
        .await
        .unwrap_err()
        .chain();
    assert!(error.contains("the units disagree"), "{error}");
}

#[tokio::test]
async fn promotion_replays_transfers_and_lets_no_money_leave() {
    let mut world = World::new(2).await;
    let own = world.account(0, 1_000, 0).await;
    let remote = world.account(1, 500, 0).await;
    let path = |suffix: &str| format!("/v1/accounts/{own}/{suffix}");
    let hold = json!({"amount": amount(50), "seconds": 3_600});
    let held = world
        .post(&path("holds"), "hold", hold.clone())
        .await
        .text("hold");
    let time = world.back_up(0).await;

    let cash = json!({"amount": amount(600)});
    let withdrawals = path("cash-withdrawals");
    assert_eq!(
        world.post(&withdrawals, "cash", cash.clone()).await.status,
        201
    );
    let sent = send(&world, "sent", &own, &remote, 300).await;
    send(&world, "received", &remote, &own, 40).await;

    let report = world.force_promote(time).await;
    assert_eq!(report.unresolved, 2, "{report}");
    assert_eq!(world.balance(&own).await, 740);

    let payment = json!({"bank": "102651000015", "account": "6222-0", "name": "Er Lang", "amount": amount(1)});
    for (route, body) in [
        (withdrawals.clone(), cash.clone()),
        (
            path("transfers"),
            json!({"to": remote, "amount": amount(1)}),
        ),
        (path("payments"), payment),
        (path("holds"), hold),
        (
            path(&format!("holds/{held}/capture")),
            json!({"to": remote}),
        ),
    ] {
        let refused = world.post_once(&route, "cash", body).await;
        assert_eq!(refused.brief(), (503, "restore.gap_open"), "{route}");
    }
    send(&world, "unaffected", &remote, &own, 5).await;

    let till = tokens::scoped("channel", "0000", "counter", "cash:write gaps:write");
    let entered = world
        .send(&till, "POST", &withdrawals, "cash", cash.clone())
        .await;
    assert_eq!(entered.status, 201, "{entered:?}");
    world.dismiss_gap(&own).await;

    // The list stays open until a check has read the loss report. Officers cannot dismiss that.
    let open = "SELECT discrepancy::text FROM discrepancy_list WHERE kind = 'incomplete'";
    let unread = column(&world, open).await;
    assert_eq!(unread.len(), 1);
    let [maker, approver] = ["gu", "shen"].map(|name| tokens::token("officer", "0000", name));
    let resolution = path(&format!("discrepancies/{}/resolution", unread[0]));
    let dismissal = json!({"resolution": "dismiss", "text": "nothing was lost"});
    let order = world.post_as(&maker, &resolution, dismissal).await;
    let approval = format!("{}/approval", order.text("location"));
    let refused = world.post_as(&approver, &approval, json!({})).await;
    assert!(
        refused.body.to_string().contains("nobody has read"),
        "{refused:?}"
    );

    let checker = tokens::token("channel", "0000", "tests");
    let changes = json!({"add": [], "close": unread});
    world
        .post_as(&checker, &path("discrepancies"), changes)
        .await;
    assert_eq!(
        column(&world, "SELECT open_discrepancies()::text").await,
        ["0"]
    );

    assert!(world.post(&withdrawals, "cash", cash).await.replayed);
    let retry = world.transfer("sent", &own, &remote, 300).await;
    assert_eq!(retry.text("posting"), sent);
    let audit = invariants::audit(&world).await;
    assert_eq!((audit.in_transit, audit.customers), (0, 900));
    close_day_and_audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn promotion_raises_a_mismatch_if_a_fast_clock_hides_lost_transfers() {
    for is_lost in [false, true] {
        let mut world = World::new(2).await;
        let own = world.account(0, 1_000, 0).await;
        let remote = world.account(1, 500, 0).await;
        send(&world, "kept", &own, &remote, 10).await;
        let time = world.back_up(0).await;
        if is_lost {
            send(&world, "lost", &own, &remote, 300).await;
        }

        // The lost primary's clock was an hour ahead of its peer's.
        let backdate = "SET session_replication_role = replica; UPDATE postings SET created_at = created_at - interval '1 hour'";
        let peer = world.units[1].postgres.admin().await;
        peer.batch_execute(backdate).await.unwrap();

        let report = world.force_promote(time).await;
        assert_eq!(report.unresolved, if is_lost { 3 } else { 2 }, "{report}");
    }
}
