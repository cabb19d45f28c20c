//! Writes conditional on a fencing token.

use std::sync::{Arc, Mutex};

use dujiang_store::fenced::{Fenced, FencingToken};
use dujiang_store::{Check, Error, RedbStore, Store, Txn};
use dujiang_types::Revision;

#[tokio::test]
async fn lost_token_blocks_only_writes() {
    let dir = tempfile::tempdir().unwrap();
    let backend: Arc<dyn Store> = Arc::new(
        RedbStore::open(dir.path().join("store.redb"))
            .await
            .unwrap(),
    );
    let mine = backend
        .transact(Txn::new().put("leader", "a"))
        .await
        .unwrap()
        .committed()
        .unwrap();
    let token = Arc::new(Mutex::new(FencingToken::Conditional(Check {
        key: "leader".to_owned(),
        revision: mine,
    })));
    let current = Arc::clone(&token);
    let store = Fenced::new(Arc::clone(&backend), move || {
        current.lock().unwrap().clone()
    });

    assert!(
        store
            .transact(Txn::new().put("x", "1"))
            .await
            .unwrap()
            .committed()
            .is_some()
    );
    let conflict = store
        .compare_and_set("x", Revision(0), "2".into())
        .await
        .unwrap();
    assert_eq!(
        conflict.committed(),
        None,
        "the transaction's own checks still apply"
    );

    // Another server takes over unnoticed.
    let _ = backend
        .transact(Txn::new().put("leader", "b"))
        .await
        .unwrap();
    assert!(matches!(
        store.transact(Txn::new().put("x", "3")).await,
        Err(Error::Fenced)
    ));
    let entry = store.get("x").await.unwrap().unwrap();
    assert_eq!(entry.value, "1");
    assert!(matches!(
        store.delete_if("x", entry.revision).await,
        Err(Error::Fenced)
    ));

    *token.lock().unwrap() = FencingToken::Lost;
    assert!(matches!(
        store.transact(Txn::new().put("x", "4")).await,
        Err(Error::Fenced)
    ));
    *token.lock().unwrap() = FencingToken::Exclusive;
    assert!(
        store
            .transact(Txn::new().put("x", "5"))
            .await
            .unwrap()
            .committed()
            .is_some()
    );
    assert_eq!(store.list("x").await.unwrap().entries.len(), 1);
}
