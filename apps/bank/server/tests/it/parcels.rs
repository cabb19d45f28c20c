//! Tests of parcels: each transfer in one is credited or refunded exactly once, whatever happens to the parcel.

use crate::support::gateway::Faults;
use crate::support::restore::Replaced;
use crate::support::{World, become_maintenance, invariants, wait_for};

const ROWS: &str = "SELECT coalesce(kind, 'parcel') FROM outbox.messages ORDER BY position";

/// Two units whose relays run, with a payer in the first and a payee in the second. The outbox is empty.
async fn world() -> (World, String, String) {
    let world = World::new(2).await;
    let payer = world.account(0, 1_001, 0).await;
    let payee = world.account(1, 0, 0).await;
    let first = world.transfer_all(&payer, &[(&payee, 1)]).await;
    complete(&world, &payer, &first).await;

    world.column(0, "DELETE FROM outbox.messages").await;
    (world, payer, payee)
}

async fn complete(world: &World, payer: &str, postings: &[String]) {
    for posting in postings {
        world.await_state(payer, posting, "completed").await;
    }
}

/// Sends 20 and 30 in a parcel that stays pending until the gateway forwards messages again.
async fn stalled_parcel(world: &World, payer: &str, payee: &str) -> Vec<String> {
    world.gateway.stall_messages(true);
    let postings = world.transfer_all(payer, &[(payee, 20), (payee, 30)]).await;
    assert_eq!(
        world
            .column(0, "SELECT destination FROM pending_parcels")
            .await
            .len(),
        1
    );
    postings
}

async fn assert_balances(world: &World, payer: &str, payee: &str, sent: i64) {
    let balances = (world.balance(payer).await, world.balance(payee).await);
    assert_eq!(balances, (1_000 - sent, 1 + sent));
    assert_eq!(invariants::audit(world).await.in_transit, 0);
}

#[tokio::test]
async fn transfers_of_a_batch_share_one_row_and_are_in_transit_until_it_arrives() {
    let (world, payer, payee) = world().await;
    let postings = stalled_parcel(&world, &payer, &payee).await;
    assert_eq!(world.column(0, ROWS).await, ["parcel"]);

    for posting in &postings {
        let shown = world
            .get(&format!("/v1/accounts/{payer}/postings/{posting}"))
            .await;
        assert_eq!(shown.text("state"), "in_transit");
    }

    world.gateway.stall_messages(false);
    complete(&world, &payer, &postings).await;
    assert_balances(&world, &payer, &payee, 50).await;
}

#[tokio::test]
async fn rejected_transfer_is_refunded_and_its_neighbours_arrive_once() {
    let (world, payer, payee) = world().await;
    let missing = world.gateway.missing_account_of("unit-2");
    let mut postings = world
        .transfer_all(&payer, &[(&payee, 20), (&missing, 7), (&payee, 30)])
        .await;

    world
        .await_state(&payer, &postings.remove(1), "reversed")
        .await;
    complete(&world, &payer, &postings).await;
    assert_eq!(world.column(0, ROWS).await, ["credit"; 3]);
    assert_balances(&world, &payer, &payee, 50).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn unpacked_message_has_the_bytes_of_a_message_that_was_sent_alone() {
    let (world, payer, payee) = world().await;
    world
        .column(0, r#"UPDATE customers SET name = '李 "冰" \ /'"#)
        .await;
    let alone = world.transfer_all(&payer, &[(&payee, 20)]).await;
    complete(&world, &payer, &alone).await;

    let rebuilt = "
        SELECT contents.body FROM outbox.messages AS sent,
            parcel_contents(jsonb_populate_record(sent, jsonb_build_object('body', json_build_array(id)::text))) AS contents";
    let stored = world.column(0, "SELECT body FROM outbox.messages").await;
    assert_eq!((stored.len(), world.column(0, rebuilt).await), (1, stored));
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn parcel_survives_lost_responses_and_the_loss_of_its_relay() {
    let (mut world, payer, payee) = world().await;
    let mut postings = stalled_parcel(&world, &payer, &payee).await;
    world.units[0].bank.kill();
    world.gateway.stall_messages(false);
    world.units[0].bank.start().await;

    world.gateway.set_faults(Faults {
        lose_response: 30,
        lose_message: 20,
        duplicate: 30,
    });
    for _ in 0..10 {
        postings.extend(world.transfer_all(&payer, &[(payee.as_str(), 1); 3]).await);
    }

    complete(&world, &payer, &postings).await;
    assert_balances(&world, &payer, &payee, 80).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn late_parcel_leaves_the_time_of_each_delivery() {
    let (world, payer, payee) = world().await;
    let postings = stalled_parcel(&world, &payer, &payee).await;
    world
        .column(
            0,
            "UPDATE outbox.messages SET created_at = created_at - interval '1 hour'",
        )
        .await;
    world.gateway.stall_messages(false);
    complete(&world, &payer, &postings).await;

    let late = "SELECT id::text FROM outbox.history WHERE settled_by > created_at + interval '1 hour' ORDER BY id";
    assert_eq!(world.column(0, late).await, postings);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn restored_receiver_books_a_delivered_parcel_again() {
    let (mut world, payer, payee) = world().await;
    let time = world.back_up(1).await;
    let postings = world
        .transfer_all(&payer, &[(&payee, 20), (&payee, 30)])
        .await;
    complete(&world, &payer, &postings).await;

    world.restore(&[1], time, Replaced::Lost).await;
    assert_balances(&world, &payer, &payee, 50).await;
    assert_eq!(
        world
            .column(
                1,
                "SELECT details ->> 'debtor' FROM detailed_postings WHERE kind = 'transfer_in'"
            )
            .await,
        ["Li Bing"; 3]
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn restored_sender_delivers_the_parcels_of_both_databases() {
    let (mut world, payer, payee) = world().await;
    let mut postings = stalled_parcel(&world, &payer, &payee).await;
    let time = world.back_up(0).await;
    postings.extend(
        world
            .transfer_all(&payer, &[(&payee, 4), (&payee, 5)])
            .await,
    );

    world.restore(&[0], time, Replaced::Kept).await;
    world.gateway.stall_messages(false);
    complete(&world, &payer, &postings).await;
    assert_balances(&world, &payer, &payee, 59).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn split_leaves_a_parcelled_transfer_to_its_payers_unit() {
    let (world, payer, payee) = world().await;
    let postings = stalled_parcel(&world, &payer, &payee).await;
    let admin = world.units[0].postgres.admin().await;
    become_maintenance(&admin).await;
    let own = format!("'{{[{0},{0}]}}'::int4multirange", &payer[..5]);
    let others = format!("'{{[0,8192)}}' - {own}");

    for (kept, lost, expected) in [(&own, &others, &postings[..]), (&others, &own, &[])] {
        let split = format!("BEGIN; SELECT prepare_split({kept}, {lost}, false)");
        admin.batch_execute(&split).await.unwrap();
        let rows = admin
            .query("SELECT id::text FROM outbox.pending ORDER BY id", &[])
            .await
            .unwrap();
        let pending: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
        assert_eq!(pending, expected);
        admin.batch_execute("ROLLBACK").await.unwrap();
    }

    world.gateway.stall_messages(false);
    wait_for("the credits", || async {
        (world.balance(&payee).await == 51).then_some(())
    })
    .await;
}
