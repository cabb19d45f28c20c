//! A restored store continues at higher revisions than the one it replaces.

use std::sync::Arc;

use bytes::Bytes;
use dujiang_store::{Error, Event, RedbStore, Store, Txn};
use dujiang_types::Revision;

use crate::suite::etcd::EtcdServer;

/// A timeout that is generous enough for a loaded machine.
const DEADLINE: std::time::Duration = std::time::Duration::from_secs(60);
const FIRST: Revision = Revision(1 << 50);

/// Entries that exceed one etcd transaction in both count and size.
fn entries() -> Vec<(String, Bytes)> {
    let value = |index: usize| {
        Bytes::from(vec![
            b'x';
            if index.is_multiple_of(50) {
                300 * 1024
            } else {
                index
            }
        ])
    };
    (0..300)
        .map(|index| (format!("k{index:03}"), value(index)))
        .collect()
}

async fn assert_restored(store: Arc<dyn Store>) {
    let listing = store.list("").await.unwrap();
    let is: Vec<_> = listing
        .entries
        .iter()
        .map(|entry| (entry.key.clone(), entry.value.clone()))
        .collect();
    assert_eq!(is, entries());
    assert!(
        listing
            .entries
            .iter()
            .all(|entry| FIRST <= entry.revision && entry.revision <= listing.revision)
    );
    assert_eq!(store.revision().await.unwrap(), listing.revision);

    // Watches from before the restore must list again.
    for after in [Revision(0), Revision(7), Revision(FIRST.0 - 1)] {
        let rejected = match store.watch("k", after).await {
            Err(error) => error,
            Ok(mut watch) => watch.next().await.unwrap_err(),
        };
        assert!(
            matches!(rejected, Error::Compacted { .. }),
            "{after}: {rejected}"
        );
    }

    let mut watch = store.watch("k", listing.revision).await.unwrap();
    let entry = &listing.entries[1];
    let stale = store
        .compare_and_set(&entry.key, Revision(3), "new".into())
        .await
        .unwrap();
    assert!(
        stale.committed().is_none(),
        "an old revision matches nothing"
    );

    let absent = store
        .transact(Txn::new().check("new", Revision(0)).put("new", "1"))
        .await
        .unwrap();
    assert!(absent.committed().is_some());

    let written = store
        .compare_and_set(&entry.key, entry.revision, "new".into())
        .await
        .unwrap();
    let written = written.committed().unwrap();
    assert!(written > listing.revision);

    let batch = tokio::time::timeout(DEADLINE, watch.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(batch.revision, written);
    assert!(matches!(&batch.events[..], [Event::Put(put)] if put.revision == written));

    store.compact(Revision(5)).await.unwrap();
    store.compact(written).await.unwrap();
    store.reclaim().await.unwrap();

    let size = store.size().await.unwrap();
    assert!(
        size.bytes > 0 && size.bytes < size.quota_bytes && size.alarms.is_empty(),
        "{size:?}"
    );
}

#[tokio::test]
async fn redb_continues_at_higher_revision() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store.redb");
    RedbStore::create_with(&path, FIRST, entries())
        .await
        .unwrap();
    assert_restored(Arc::new(RedbStore::open(&path).await.unwrap())).await;
    assert!(
        RedbStore::create_with(&path, FIRST, entries())
            .await
            .is_err(),
        "an existing file is not replaced"
    );
}

#[tokio::test]
async fn etcd_continues_at_higher_revision() {
    let mut server = EtcdServer::start().await;
    let mut store = server.connect().await;
    store.fill(FIRST, &entries()).await.unwrap();
    assert!(
        store.fill(FIRST, &entries()).await.is_err(),
        "the cluster must be empty"
    );

    drop(store);
    assert_restored(Arc::new(server.connect().await)).await;

    server.stop().await;
    server.restart().await;

    let store = server.connect().await;
    assert!(
        store.revision().await.unwrap() > FIRST,
        "the offset is persistent"
    );

    server.kill();
}
