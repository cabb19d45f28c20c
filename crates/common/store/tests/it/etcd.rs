//! etcd-specific behaviour: failed members, quota alarms and shared clusters.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use dujiang_pki::testing::TestCa;
use dujiang_service::ports::free_port;
use dujiang_store::{Batch, Error, EtcdStore, Result, Store, Txn, Watch};
use dujiang_types::Revision;
use tokio::process::Command;

use crate::suite::etcd::EtcdServer;

/// A timeout that is generous enough for a loaded machine.
const DEADLINE: std::time::Duration = std::time::Duration::from_secs(60);

async fn next(watch: &mut Watch) -> Result<Batch> {
    tokio::time::timeout(DEADLINE, watch.next()).await.unwrap()
}

#[tokio::test]
async fn skips_dead_member() {
    let server = EtcdServer::start().await;
    let dead = format!("https://127.0.0.1:{}", free_port());
    let store = EtcdStore::connect(&[&dead, &server.endpoint()], &server.client())
        .await
        .unwrap();
    let mut watch = store
        .watch("k", store.revision().await.unwrap())
        .await
        .unwrap();

    // Writes are retried too, because a request without a connection was never sent.
    for index in 0..100 {
        let outcome = store
            .transact(Txn::new().put(format!("k{index}"), "v"))
            .await
            .unwrap();
        assert_eq!(
            next(&mut watch).await.unwrap().revision,
            outcome.committed().unwrap()
        );
    }

    assert_eq!(store.list("k").await.unwrap().entries.len(), 100);
}

#[tokio::test]
#[ignore = "extended: waits for timeouts"]
async fn unreachable_cluster_times_out() {
    let dead = format!("https://127.0.0.1:{}", free_port());
    let identity = TestCa::default().identity("control");
    let rejected = tokio::time::timeout(DEADLINE, EtcdStore::connect(&[&dead], &identity))
        .await
        .unwrap();
    assert!(
        matches!(rejected, Err(Error::Unavailable { .. })),
        "{rejected:?}"
    );

    let mut server = EtcdServer::start().await;
    let store = Arc::new(server.connect().await);
    server.kill();
    let write = store.transact(Txn::new().put("a", "1"));
    let write = tokio::time::timeout(DEADLINE, write).await.unwrap();
    assert!(matches!(write, Err(Error::Unavailable { .. })), "{write:?}");
    let read = tokio::time::timeout(DEADLINE, store.get("a"))
        .await
        .unwrap();
    assert!(matches!(read, Err(Error::Unavailable { .. })), "{read:?}");
    // The client recovers when the server returns.
    server.restart().await;
    assert_eq!(store.get("a").await.unwrap(), None, "it was never sent");
    assert!(
        store
            .compare_and_set("a", Revision(0), "1".into())
            .await
            .unwrap()
            .committed()
            .is_some()
    );
    server.stop().await;
}

/// A member that is skipped, or defragmented before its compaction finishes, would raise the alarm again.
#[tokio::test]
#[ignore = "extended: fills etcd"]
async fn reclaim_clears_quota_alarm() {
    let servers = Box::pin(EtcdServer::start_two(2 << 20)).await;
    let store = servers[0].connect().await;
    // Compaction starts with the oldest keys, so these delay it by a second.
    let small = (0..100).fold(Txn::new(), |txn, number| {
        txn.put(format!("small-{number}"), "v")
    });
    assert!(store.transact(small).await.unwrap().committed().is_some());
    let write = || store.transact(Txn::new().put("k", vec![b'x'; 100 << 10]));
    let mut rejected = None;
    for _ in 0..100 {
        rejected = write().await.err();
        if rejected.is_some() {
            break;
        }
    }
    assert!(rejected.is_some(), "the quota was never reached");
    assert!(
        store
            .size()
            .await
            .unwrap()
            .alarms
            .iter()
            .any(|alarm| alarm == "NOSPACE")
    );

    store
        .compact(store.revision().await.unwrap())
        .await
        .unwrap();
    store.reclaim().await.unwrap();
    for server in &servers {
        let member = server.connect().await;
        let written = member
            .transact(Txn::new().put("k", vec![b'y'; 100 << 10]))
            .await
            .unwrap();
        assert!(written.committed().is_some());
        assert_eq!(member.size().await.unwrap().alarms, Vec::<String>::new());
    }
}

/// Writes a raw key with etcdctl.
async fn foreign_put(server: &EtcdServer, key: &[u8]) {
    let mut command = Command::new("etcdctl");
    command
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", &server.endpoint()]);
    command
        .args(server.files().client_options())
        .arg("put")
        .arg(OsStr::from_bytes(key))
        .arg("x");

    let done = tokio::time::timeout(DEADLINE, command.output())
        .await
        .unwrap();
    let done = done.expect("etcdctl; install it with: apt-get install etcd-client");
    assert!(
        done.status.success(),
        "{}",
        String::from_utf8_lossy(&done.stderr)
    );
}

#[tokio::test]
async fn shares_cluster() {
    let server = EtcdServer::start().await;
    let store = server.connect().await;
    let start = store.revision().await.unwrap();
    let mut watch = store.watch("", start).await.unwrap();
    foreign_put(&server, b"/dujian").await;
    foreign_put(&server, b"/dujiang0").await;

    let revision = store
        .compare_and_set("a", Revision(0), "1".into())
        .await
        .unwrap()
        .committed()
        .unwrap();
    assert_eq!(
        revision,
        Revision(start.0 + 3),
        "every program's writes count"
    );

    let listing = store.list("").await.unwrap();
    assert_eq!((listing.entries.len(), listing.revision), (1, revision));
    assert_eq!(next(&mut watch).await.unwrap().revision, revision);

    // An undecodable key in the namespace is an error, not skipped.
    foreign_put(&server, b"/dujiang/\xff").await;
    assert!(matches!(store.list("").await, Err(Error::Corrupt { .. })));
    assert!(matches!(next(&mut watch).await, Err(Error::Corrupt { .. })));
}
