//! A client that iterates over keys, or waits for a stream's entries, misses nothing when the primary changes.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_api::storage::cache::REPLICATED;
use tokio::io::{AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::fixture::Fixture;

const TIMEOUT: Duration = Duration::from_secs(60);
/// So many that every collection is a hash table, which the server returns in pages.
const ITEMS: usize = 1000;

async fn wait_for_replica(cache: &mut Fixture) {
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
}

/// Sends `QUIT`, and returns the lines of all remaining replies.
async fn finish(mut client: Lines<BufReader<TcpStream>>) -> Vec<String> {
    client.get_mut().write_all(b"QUIT\r\n").await.unwrap();
    let mut lines = Vec::new();
    while let Some(line) = timeout(TIMEOUT, client.next_line()).await.unwrap().unwrap() {
        lines.push(line);
    }
    lines
}

struct Iteration {
    command: &'static str,
    is_transaction: bool,
    cursor: u64,
    seen: BTreeSet<String>,
}

impl Iteration {
    /// Reads the next page in a pipeline on a new connection, as a pool may.
    async fn advance(&mut self, cache: &Fixture) {
        let scan = format!("{} {} COUNT 300", self.command, self.cursor);
        let lines = if self.is_transaction {
            cache
                .send(&["MULTI", "HKEYS none", &scan, "PING", "EXEC"])
                .await
        } else {
            cache.send(&["HKEYS none", &scan, "PING"]).await
        };

        self.cursor = lines.iter().find_map(|line| line.parse().ok()).unwrap();
        assert!(self.cursor < 1 << 53, "{}", self.cursor);
        self.seen
            .extend(lines.into_iter().filter(|line| line.starts_with("item:")));
    }
}

#[tokio::test]
async fn scans_miss_nothing_when_the_primary_changes() {
    let mut cache = Fixture::start().await;
    wait_for_replica(&mut cache).await;
    for (command, before, after) in [
        ("MSET", "", " 1"),
        ("HSET hash", "", " 1"),
        ("SADD set", "", ""),
        ("ZADD zset", "1 ", ""),
    ] {
        let items: Vec<String> = (0..ITEMS)
            .map(|item| format!("{before}item:{item}{after}"))
            .collect();
        cache
            .send(&[&format!("{command} {}", items.join(" "))])
            .await;
    }

    let mut iterations = Vec::new();
    for command in ["SCAN", "HSCAN hash", "SSCAN set", "ZSCAN zset"] {
        for is_transaction in [false, true] {
            let mut iteration = Iteration {
                command,
                is_transaction,
                cursor: 0,
                seen: BTreeSet::new(),
            };
            iteration.advance(&cache).await;
            assert_ne!(iteration.cursor, 0, "{command}");
            iterations.push(iteration);
        }
    }

    // This transaction is queued on the old primary, and runs on the new primary.
    let commands = format!("MULTI\r\nSCAN {} COUNT 9999", iterations[0].cursor);
    let mut client = cache.open(&commands).await;
    for expected in ["+OK", "+QUEUED"] {
        assert_eq!(client.next_line().await.unwrap().unwrap(), expected);
    }

    cache.members[0].state.is_leaving = true;
    cache.wait_for_primary(1).await;
    cache.members[0].state.is_leaving = false;
    wait_for_replica(&mut cache).await;

    client.get_mut().write_all(b"EXEC\r\n").await.unwrap();
    let lines = finish(client).await;
    let items = lines.iter().filter(|line| line.starts_with("item:"));
    assert_eq!(items.count(), ITEMS);

    for mut iteration in iterations {
        // The iteration starts again only once, and then takes about four pages.
        for _ in 0..10 {
            if iteration.cursor != 0 {
                iteration.advance(&cache).await;
            }
        }
        let result = (iteration.cursor, iteration.seen.len());
        assert_eq!(result, (0, ITEMS), "{}", iteration.command);
    }
}

#[tokio::test]
async fn blocked_xread_gets_the_entries_that_precede_its_resending() {
    let mut cache = Fixture::start().await;
    wait_for_replica(&mut cache).await;
    cache.send(&["XADD orders 1-1 state old"]).await;

    let client = cache.open("XREAD BLOCK 0 STREAMS orders refunds $ $").await;
    let blocked = async { while !cache.peek(&["CLIENT", "LIST"]).await.contains("cmd=xread") {} };
    timeout(TIMEOUT, blocked).await.unwrap();

    // The agent's user stands in for a writer that reaches the next primary before the reader does.
    let epoch = cache.status.epoch;
    cache.members[0].driver.seal().await.unwrap();
    for (stream, id) in [("orders", "2-1"), ("refunds", "3-1")] {
        assert_eq!(cache.peek(&["XADD", stream, id, "state", "new"]).await, id);
    }
    cache
        .run_until(|cache| cache.status.confirmed_epoch > epoch)
        .await;
    wait_for_replica(&mut cache).await;

    let mut lines = finish(client).await;
    lines.retain(|line| line.ends_with("-1"));
    assert_eq!(lines, ["2-1", "3-1"]);
}
