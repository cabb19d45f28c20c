//! Backs up and restores a cache on real servers.

use std::process::Command;

use dujiang_api::storage::cache::REPLICATED;
use dujiang_redis::{Error, Scratch, executable};
use tempfile::TempDir;

use crate::fixture::Fixture;

async fn load(backup: &[u8]) -> Result<(Scratch, TempDir), Error> {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = Command::new(executable());
    engine.current_dir(dir.path());

    Ok((
        Box::pin(Scratch::load(dir.path(), backup, engine)).await?,
        dir,
    ))
}

#[tokio::test]
async fn restore_returns_every_key_to_every_server() {
    let mut cache = Fixture::start().await;
    cache
        .run_until(|cache| cache.status.meets(REPLICATED))
        .await;

    // One value is larger than the pieces in which it is copied, and the keys fill more than one scan.
    let mut commands = Vec::new();
    for first in (0..30_000).step_by(3000) {
        let members: Vec<String> = (first..first + 3000)
            .map(|number| format!("{number:x}-member"))
            .collect();
        commands.push(format!("SADD large {}", members.join(" ")));
    }
    let pairs: Vec<String> = (0..600).map(|number| format!("key-{number} 1")).collect();
    commands.push(format!("MSET {}", pairs.join(" ")));
    cache
        .send(&commands.iter().map(String::as_str).collect::<Vec<_>>())
        .await;

    let session = "SET session token PXAT 99999999999999";
    cache
        .send(&[
            "INCR count",
            session,
            "XADD jobs 1-1 a b",
            "SELECT 15",
            "RPUSH queue a b",
        ])
        .await;

    let mut backup = Vec::new();
    let bytes = Box::pin(cache.members[0].driver.back_up(&mut backup)).await;
    assert_eq!(bytes.unwrap(), backup.len() as u64);
    cache
        .send(&["INCR count", "DEL large", "SET later 1"])
        .await;

    let mut changed = backup.clone();
    changed[backup.len() / 2] ^= 1;
    for damaged in [&changed, &backup[..backup.len() - 1]] {
        assert!(matches!(load(damaged).await, Err(Error::UnreadableBackup)));
    }

    let (mut scratch, _dir) = load(&backup).await.unwrap();
    assert_eq!(scratch.verify().await.unwrap(), 605);
    let refused = Box::pin(cache.members[0].driver.restore(&mut scratch)).await;
    assert!(matches!(refused, Err(Error::NotLocked)));

    // A command during the restore is held, and then finds the restored keys.
    cache.status.is_incomplete = true;
    cache
        .run_until(|cache| {
            cache.members[0]
                .state
                .report
                .as_ref()
                .is_some_and(|report| report.is_locked)
        })
        .await;
    let mut held = cache.open("INCR count").await;
    let restored = Box::pin(cache.members[0].driver.restore(&mut scratch)).await;
    assert_eq!(restored.unwrap(), 605);

    // The lock outlives the primary.
    cache.members[0].process.kill().await.unwrap();
    cache.failover_after_ms = 0;
    cache
        .run_until(|cache| {
            cache.members[1]
                .state
                .report
                .as_ref()
                .is_some_and(|report| report.is_locked)
        })
        .await;

    cache.status.is_incomplete = false;
    cache.wait_for_primary(1).await;
    cache.step().await;
    assert_eq!(held.next_line().await.unwrap().unwrap(), ":2");

    let reads = [
        "SCARD large",
        "EXISTS later",
        "PEXPIRETIME session",
        "XLEN jobs",
        "SELECT 15",
        "LLEN queue",
    ];
    assert_eq!(
        cache.send(&reads).await,
        [":30000", ":0", ":99999999999999", ":1", ":2"]
    );
}
