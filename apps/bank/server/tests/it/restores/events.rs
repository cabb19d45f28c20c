//! Tests that a consumer of the event feed ends with the postings that the ledger has.

use std::collections::{BTreeMap, BTreeSet};

use super::{column, deposit, execute, send};
use crate::support::restore::Replaced;
use crate::support::{World, fresh_key, wait_for};

/// A consumer that follows the manual.
#[derive(Default)]
struct Consumer {
    cursor: i64,
    postings: BTreeMap<i64, String>,
    retractions: BTreeSet<i64>,
    /// The cursor of the last retraction.
    kept_through: i64,
}

impl Consumer {
    /// Reads the feed until the consumer has exactly the postings of the first unit.
    async fn agrees(&mut self, world: &World, account: &str) {
        let last = column(world, "SELECT greatest(max(first_entry), (SELECT max(event) FROM restores))::text FROM postings").await;
        while self.cursor < last[0].parse().unwrap() {
            let path = format!(
                "/v1/accounts/{account}/events?limit=1&after={}",
                self.cursor
            );
            let event = wait_for("the next event", || async {
                world.get(&path).await.body.get(0).cloned()
            })
            .await;

            self.cursor = event["id"].as_str().unwrap().parse().unwrap();
            if let Some(posting) = event["data"]["posting"].as_str() {
                self.postings.insert(self.cursor, posting.to_owned());
            } else if event["type"] == "dujiang.bank.events-retracted"
                && self.retractions.insert(self.cursor)
            {
                self.kept_through = event["data"]["after"].as_i64().unwrap();
                self.cursor = self.kept_through;
                self.postings.split_off(&(self.cursor + 1));
            }
        }

        let ledger = column(
            world,
            "SELECT posting::text FROM postings ORDER BY first_entry",
        )
        .await;
        assert_eq!(self.postings.values().cloned().collect::<Vec<_>>(), ledger);
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn restore_retracts_the_events_that_it_discards() {
    let mut world = World::new(2).await;
    let own = world.account(0, 1_000, 0).await;
    let neighbour = world.account(0, 0, 0).await;
    let remote = world.account(1, 0, 0).await;
    let age = "SET session_replication_role = replica; UPDATE postings SET created_at = created_at - interval '1 hour'";
    execute(&world, 0, age).await;
    deposit(&world, "recent", &own, 5).await;
    let time = world.back_up(0).await;

    let mut consumer = Consumer::default();
    send(&world, "replayed", &own, &remote, 300).await;
    send(&world, &fresh_key(), &own, &neighbour, 100).await;
    consumer.agrees(&world, &own).await;
    assert_eq!(consumer.postings.len(), 4);

    world.restore(&[0], time, Replaced::Kept).await;
    consumer.agrees(&world, &own).await;
    assert_eq!(consumer.postings.len(), 3);
    assert_eq!(
        consumer.postings.keys().next(),
        Some(&consumer.kept_through),
        "old events stay"
    );

    // Nothing lists what a promotion without proof has lost.
    send(&world, &fresh_key(), &own, &neighbour, 100).await;
    consumer.agrees(&world, &own).await;
    world.force_promote(time).await;
    consumer.agrees(&world, &own).await;
    assert_eq!(
        (consumer.postings.len(), consumer.retractions.len()),
        (3, 2)
    );
}
