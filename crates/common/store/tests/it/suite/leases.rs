//! Leases and the keys bound to them.

use std::time::Duration;

use dujiang_store::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use dujiang_store::{Error, LeaseId, Txn};
use tokio::time::{Instant, sleep};

use super::{Fixture, commit, describe, next, put, within};

pub(crate) async fn expiry_deletes_keys(fixture: Fixture) {
    let store = &fixture.store;
    let granted = Instant::now();
    let lease = store.grant(LEASE_TTL_MIN).await.unwrap();
    let txn = Txn::new()
        .put_leased("s/b", "1", lease)
        .put_leased("s/a", "1", lease)
        .put("s/c", "1");
    let created = commit(store, txn).await;
    assert_eq!(store.get("s/a").await.unwrap().unwrap().lease, Some(lease));
    assert_eq!(store.get("s/c").await.unwrap().unwrap().lease, None);

    let mut watch = store.watch("s/", created).await.unwrap();
    let batch = next(&mut watch).await;
    assert!(
        granted.elapsed() >= LEASE_TTL_MIN,
        "a lease never ends early"
    );
    assert_eq!(describe(&batch), ["s/a", "s/b"], "both in one revision");
    assert!(batch.revision > created);
    let left: Vec<_> = store
        .list("s/")
        .await
        .unwrap()
        .entries
        .into_iter()
        .map(|entry| entry.key)
        .collect();
    assert_eq!(left, ["s/c"]);

    let not_found =
        |outcome| matches!(outcome, Err(Error::LeaseNotFound(missing)) if missing == lease);
    assert!(not_found(store.keep_alive(lease).await));
    assert!(not_found(store.revoke(lease).await));
    assert!(not_found(
        store
            .transact(Txn::new().put_leased("s/d", "1", lease))
            .await
            .map(drop)
    ));
    assert_eq!(store.get("s/d").await.unwrap(), None);
}

pub(crate) async fn keep_alive_extends_lease(fixture: Fixture) {
    // Long enough that a loaded machine does not miss it, and kept alive for longer than that.
    let ttl = Duration::from_secs(6);
    let store = &fixture.store;
    let lease = store.grant(ttl).await.unwrap();
    let created = commit(store, Txn::new().put_leased("leader", "me", lease)).await;
    let kept_until = Instant::now() + ttl + ttl / 2;
    while Instant::now() < kept_until {
        store.keep_alive(lease).await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }

    assert_eq!(
        store.get("leader").await.unwrap().unwrap().revision,
        created
    );

    let mut watch = store.watch("leader", created).await.unwrap();
    assert_eq!(describe(&next(&mut watch).await), ["leader"]);
    assert!(matches!(
        store.keep_alive(lease).await,
        Err(Error::LeaseNotFound(_))
    ));
}

pub(crate) async fn revoke_deletes_keys(fixture: Fixture) {
    let store = &fixture.store;
    let lease = store.grant(LEASE_TTL_MAX).await.unwrap();
    let other = store.grant(LEASE_TTL_MAX).await.unwrap();
    assert_ne!(lease, other);

    let created = commit(store, Txn::new().put_leased("a", "1", lease)).await;
    put(store, "b", "1").await;
    commit(store, Txn::new().put_leased("c", "1", other)).await;
    store.revoke(lease).await.unwrap();
    assert_eq!(store.get("a").await.unwrap(), None);
    assert!(store.get("b").await.unwrap().is_some());
    assert!(store.get("c").await.unwrap().is_some());

    let mut watch = store.watch("a", created).await.unwrap();
    assert_eq!(describe(&next(&mut watch).await), ["a"]);
    assert!(matches!(
        store.revoke(lease).await,
        Err(Error::LeaseNotFound(_))
    ));

    store.keep_alive(other).await.unwrap();
    // A lease without keys ends without a revision.
    let revision = store.revision().await.unwrap();
    let empty = store.grant(LEASE_TTL_MAX).await.unwrap();
    store.revoke(empty).await.unwrap();
    assert_eq!(store.revision().await.unwrap(), revision);
}

pub(crate) async fn last_write_sets_lease(fixture: Fixture) {
    let store = &fixture.store;
    let first = store.grant(LEASE_TTL_MAX).await.unwrap();
    let second = store.grant(LEASE_TTL_MAX).await.unwrap();
    commit(
        store,
        Txn::new()
            .put_leased("freed", "1", first)
            .put_leased("handed-on", "1", first),
    )
    .await;
    commit(
        store,
        Txn::new()
            .put_leased("deleted", "1", first)
            .put_leased("kept", "1", first),
    )
    .await;
    put(store, "freed", "2").await;
    commit(store, Txn::new().put_leased("handed-on", "2", second)).await;
    commit(store, Txn::new().delete("deleted")).await;
    put(store, "deleted", "2").await;
    store.revoke(first).await.unwrap();

    let left = store.list("").await.unwrap().entries;
    let left: Vec<_> = left
        .iter()
        .map(|entry| (entry.key.as_str(), entry.lease))
        .collect();
    assert_eq!(
        left,
        [
            ("deleted", None),
            ("freed", None),
            ("handed-on", Some(second))
        ]
    );
}

pub(crate) async fn rejects_unknown_lease(fixture: Fixture) {
    let store = &fixture.store;
    let unknown = LeaseId(4711);
    let before = store.revision().await.unwrap();
    let txn = Txn::new().put("a", "1").put_leased("b", "1", unknown);
    let rejected = within("a response", store.transact(txn)).await;
    assert!(
        matches!(rejected, Err(Error::LeaseNotFound(lease)) if lease == unknown),
        "{rejected:?}"
    );
    assert!(matches!(
        store.keep_alive(unknown).await,
        Err(Error::LeaseNotFound(_))
    ));
    assert!(matches!(
        store.revoke(unknown).await,
        Err(Error::LeaseNotFound(_))
    ));

    let mixed = Txn::new()
        .put_leased("a", "1", LeaseId(1))
        .put_leased("b", "1", LeaseId(2));
    assert!(matches!(
        store.transact(mixed).await,
        Err(Error::Invalid { .. })
    ));

    let endless = store.grant(LEASE_TTL_MAX + Duration::from_secs(1)).await;
    assert!(matches!(endless, Err(Error::Invalid { .. })));
    assert_eq!(store.revision().await.unwrap(), before);
}
