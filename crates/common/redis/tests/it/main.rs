//! Runs the election, the driver and the relay against real servers and a stock client.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod backup;
mod fixture;
mod iteration;

use std::process::Stdio;
use std::time::Duration;

use dujiang_api::storage::cache::REPLICATED;
use dujiang_redis::executable;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::fixture::{Fixture, version};

#[tokio::test]
async fn switchovers_fail_no_command_and_lose_nothing() {
    let mut cache = Fixture::start().await;
    let mut client = Command::new("/usr/bin/python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/clients.py"))
        .args([cache.port.to_string(), cache.key.token()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut output = BufReader::new(client.stdout.take().unwrap()).lines();
    assert_eq!(output.next_line().await.unwrap().unwrap(), "ready");

    // The application's key is rotated, so the open connections need another password at the next primary.
    for trusted in [vec![1, 2], vec![2, 1], vec![2]] {
        cache
            .keys
            .send_replace(trusted.iter().copied().map(version).collect());
        cache.step().await;
        for number in [1, 2] {
            assert_eq!(cache.admits(number).await, trusted.contains(&number));
        }
    }

    // The primary's host is drained.
    cache.members[0].state.is_leaving = true;
    cache.wait_for_primary(1).await;
    cache.members[0].state.is_leaving = false;

    // The new primary's agent seals it, as before a shutdown, but it stays the best server.
    let epoch = cache.status.epoch;
    cache.members[1].driver.seal().await.unwrap();
    cache
        .run_until(|cache| cache.status.confirmed_epoch > epoch)
        .await;

    drop(client.stdin.take());
    assert!(client.wait().await.unwrap().success());
}

#[tokio::test]
async fn restarted_primary_replaces_no_newer_data() {
    let mut cache = Fixture::start().await;
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
    assert_eq!(cache.send(&["INCR count", "WAIT 1 0"]).await, [":1", ":1"]);

    // It returns empty.
    cache.members[0].process.kill().await.unwrap();
    cache.members[0].erase();
    cache.members[0].restart();
    cache.wait_for_primary(1).await;
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
    assert_eq!(cache.send(&["INCR count", "WAIT 1 0"]).await, [":2", ":1"]);

    // The next one returns after a failover, with old data.
    cache.members[1].process.kill().await.unwrap();
    cache.failover_after_ms = 0;
    cache.wait_for_primary(0).await;
    assert_eq!(cache.send(&["INCR count"]).await, [":3"]);

    cache.members[1].restart();
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
    assert_eq!(cache.send(&["INCR count"]).await, [":4"]);
}

#[tokio::test]
async fn no_write_is_acknowledged_before_the_replica_has_it() {
    let mut cache = Fixture::start().await;
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
    assert_eq!(cache.send(&["INCR count"]).await, [":1"]);

    cache.members[1].signal("STOP").await;
    let mut clients = Vec::new();
    for (commands, early_replies) in [
        ("BLMOVE jobs started LEFT LEFT 0", vec![]),
        ("RPUSH jobs job", vec![]),
        ("PING\r\nINCR count\r\nGET count\r\nQUIT", vec!["+PONG"]),
        ("MULTI\r\nINCR count\r\nEXEC", vec!["+OK", "+QUEUED"]),
        (
            "*3\r\n$4\r\nEVAL\r\n$42\r\nredis.call('INCR','count') error('failed')\r\n$1\r\n0",
            vec![],
        ),
    ] {
        clients.push((cache.open(commands).await, early_replies));
    }

    let executed = async {
        while cache.peek(&["GET", "count"]).await != "4"
            || cache.peek(&["LLEN", "started"]).await != "1"
        {}
    };
    timeout(Duration::from_secs(60), executed).await.unwrap();

    // No reader may see these writes either, not even through an error.
    for (read, name) in [("STRLEN count", "strlen"), ("HGET started field", "hget")] {
        clients.push((cache.open(&format!("PING\r\n{read}")).await, vec!["+PONG"]));
        let counter = format!("cmdstat_{name}:");
        let answered = async {
            while !cache
                .peek(&["INFO", "commandstats"])
                .await
                .contains(&counter)
            {}
        };
        timeout(Duration::from_secs(60), answered).await.unwrap();
    }

    // Both servers die, so that nothing in the replica's socket survives. The primary's disk is lost.
    for member in &mut cache.members {
        member.process.kill().await.unwrap();
    }
    cache.members[0].erase();
    cache.members.iter_mut().for_each(fixture::Member::restart);
    cache.wait_for_primary(1).await;

    for (mut client, early_replies) in clients {
        let mut replies = Vec::new();
        while let Some(line) = client.next_line().await.unwrap() {
            replies.push(line);
        }
        assert_eq!(replies, early_replies);
    }
    assert_eq!(cache.send(&["INCR count"]).await, [":2"]);
}

#[tokio::test]
async fn read_needs_no_replica_while_no_write_is_pending() {
    let mut cache = Fixture::start().await;
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
    assert_eq!(cache.send(&["INCR count"]).await, [":1"]);

    // The message advances the primary's offset, as its regular pings do.
    cache.members[1].signal("STOP").await;
    let reads = cache.send(&["PUBLISH news a", "GET count", "EXISTS other"]);
    assert_eq!(reads.await, [":0", "$1", "1", ":0"]);
}

/// Stores a value, and kills all servers. Changes one byte of the value in the files of the `damaged` servers.
async fn change_a_byte(damaged: &[usize]) -> Fixture {
    let mut cache = Fixture::start().await;
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
    cache.send(&["SET balance 1000.00"]).await;
    cache.step().await;

    for member in &mut cache.members {
        member.process.kill().await.unwrap();
    }
    for index in damaged {
        let change = |file: &mut Vec<u8>| {
            let start = file.windows(7).position(|text| text == b"1000.00");
            file[start.unwrap()] = b'9';
        };
        cache.members[*index].damage(change);
    }
    cache.members.iter_mut().for_each(fixture::Member::restart);
    cache
}

#[tokio::test]
async fn changed_byte_loses_the_election_after_a_power_failure() {
    let mut cache = change_a_byte(&[0]).await;
    cache.wait_for_primary(1).await;
    assert_eq!(cache.send(&["GET balance"]).await, ["$7", "1000.00"]);
    assert_eq!(
        cache.status.last_repair.as_ref().unwrap().host.as_str(),
        "a"
    );

    cache
        .run_until(|cache| {
            cache.members[0]
                .state
                .report
                .as_ref()
                .is_some_and(|report| !report.is_damaged)
        })
        .await;
    assert_eq!(cache.peek(&["GET", "balance"]).await, "1000.00");
}

#[tokio::test]
async fn cache_without_an_intact_copy_waits_for_a_decision() {
    let mut cache = change_a_byte(&[0, 1]).await;
    let epoch = cache.status.epoch;
    cache
        .run_until(|cache| {
            cache.members.iter().all(|member| {
                member
                    .state
                    .report
                    .as_ref()
                    .is_some_and(|report| report.is_damaged)
            })
        })
        .await;
    assert_eq!(cache.status.epoch, epoch);
    assert!(
        cache.status.conditions[0]
            .reason
            .contains("has damaged files")
    );

    cache.unclean_failover = true;
    cache.wait_for_primary(0).await;
    cache
        .run_until(|cache| {
            cache.members[0]
                .state
                .report
                .as_ref()
                .is_some_and(|report| !report.is_damaged)
        })
        .await;
}

#[tokio::test]
async fn shortened_primary_copies_its_replica() {
    shorten_primary(&[0]).await;
}

#[tokio::test]
async fn shortened_primary_loses_the_comparison_after_a_power_failure() {
    shorten_primary(&[0, 1]).await;
}

async fn shorten_primary(killed: &[usize]) {
    let mut cache = Fixture::start().await;
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
    for _ in 0..10 {
        cache.send(&["INCR count"]).await;
    }

    for index in killed {
        cache.members[*index].process.kill().await.unwrap();
    }
    cache.members[0].damage(|file| file.truncate(file.len() - 400));
    for index in killed {
        cache.members[*index].restart();
    }

    cache.wait_for_primary(1).await;
    assert_eq!(cache.send(&["INCR count"]).await, [":11"]);
    let reason = &cache.status.conditions[0].reason;
    assert!(
        reason.contains("the damaged data on a was replaced"),
        "{reason}"
    );
}

#[tokio::test]
async fn power_failure_of_all_servers_loses_no_transaction() {
    let mut cache = Fixture::start().await;
    cache
        .send(&["INCR count", "MULTI", "INCR count", "INCR count", "EXEC"])
        .await;

    let epoch = cache.status.epoch;
    for member in &mut cache.members {
        member.process.kill().await.unwrap();
        member.restart();
    }

    cache
        .run_until(|cache| cache.status.confirmed_epoch > epoch)
        .await;
    assert_eq!(cache.send(&["INCR count"]).await, [":4"]);
}

#[tokio::test]
#[ignore = "extended: waits for timeouts"]
async fn isolated_primary_fences_itself() {
    let mut cache = Fixture::start().await;
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;
    let is_open = |cache: &Fixture| {
        cache.members[0]
            .state
            .report
            .as_ref()
            .is_none_or(|report| report.is_open)
    };

    cache.has_leader = false;
    cache.step().await;
    assert!(
        is_open(&cache),
        "it needs no leader while it has its replica"
    );

    cache.members[1].process.kill().await.unwrap();
    cache.run_until(|cache| !is_open(cache)).await;

    cache.has_leader = true;
    cache.step().await;
    cache.wait_for_primary(0).await;
    assert_eq!(cache.send(&["INCR count"]).await, [":1"]);
}

#[tokio::test]
async fn redis_cli_accepts_the_url_of_a_program() {
    let cache = Fixture::start().await;
    for (password, expected) in [(cache.key.token(), "1"), ("wrong".to_owned(), "NOAUTH")] {
        let url = format!("redis://:{password}@127.0.0.1:{}", cache.port);
        let mut client = Command::new(executable().replace("-server", "-cli"));
        let output = client
            .args(["-u", &url, "INCR", "count"])
            .output()
            .await
            .unwrap();
        let reply = String::from_utf8_lossy(&output.stdout);
        assert!(reply.starts_with(expected), "{reply}");
    }
}

#[tokio::test]
async fn large_command_needs_authentication() {
    let cache = Fixture::start().await;
    let mut stranger = TcpStream::connect(("127.0.0.1", cache.port)).await.unwrap();
    stranger.write_all(b"*1\r\n$66000000\r\n").await.unwrap();
    let closed = timeout(Duration::from_secs(60), stranger.read(&mut [0])).await;
    assert_eq!(closed.unwrap().unwrap(), 0);

    // The command directly follows `AUTH`, in the same write.
    let value = "a".repeat(1 << 20);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}", value.len());
    assert_eq!(cache.send(&[&set, "STRLEN k"]).await, [":1048576"]);
}

#[tokio::test]
#[ignore = "extended: writes 300 MB"]
async fn full_append_only_file_stops_writes_until_it_is_rewritten() {
    let mut cache = Fixture::start().await;
    let overwrite = format!("SET key {}", "x".repeat(60_000));
    for _ in 0..51 {
        assert_eq!(cache.send(&[overwrite.as_str(); 100]).await, [""; 0]);
    }

    cache.step().await;
    let refusal = cache.send(&["INCR count"]).await;
    assert!(refusal[0].starts_with("-NOREPLICAS"), "{refusal:?}");

    let resumes = async {
        while cache.send(&["INCR count"]).await != [":1"] {
            cache.step().await;
        }
    };
    timeout(Duration::from_secs(60), resumes).await.unwrap();
}
