//! Typed resources over a store.

use std::sync::Arc;

use dujiang_api::operation::{Drain, Operation, OperationSpec, OperationStatus};
use dujiang_store::{Error, RedbStore, Resources, Txn, TxnOutcome, resources};
use dujiang_types::{DcId, Revision};

fn operation(name: &str) -> Operation {
    Operation::new(
        name,
        OperationSpec::new(&Drain {
            dc: DcId::new("a").unwrap(),
        }),
        OperationStatus::default(),
    )
}

async fn open() -> (tempfile::TempDir, Resources) {
    let dir = tempfile::tempdir().unwrap();
    let store = RedbStore::open(dir.path().join("store.redb"))
        .await
        .unwrap();
    (dir, Resources::new(Arc::new(store)))
}

/// The saved resource, or the current one after a conflict.
#[expect(clippy::result_large_err, reason = "both outcomes are operations")]
async fn save(
    resources: &Resources,
    operation: &Operation,
) -> Result<Operation, Option<Operation>> {
    let mut txn = Txn::new();
    txn.save(operation).unwrap();
    match resources.store().transact(txn).await.unwrap() {
        TxnOutcome::Committed(revision) => Ok(operation.clone().with_revision(revision)),
        TxnOutcome::Conflict { current, .. } => {
            Err(current.map(|entry| resources::decode(&entry).unwrap()))
        }
    }
}

#[tokio::test]
async fn revision_comes_from_store() {
    let (_dir, resources) = open().await;
    assert_eq!(resources.get::<OperationSpec>("op-1").await.unwrap(), None);

    let created = save(&resources, &operation("op-1")).await.unwrap();
    assert!(created.metadata.revision > Revision(0));

    let mut read: Operation = resources.get("op-1").await.unwrap().unwrap();
    assert_eq!(read, created);

    read.status.paused = true;
    let updated = save(&resources, &read).await.unwrap();
    assert!(updated.metadata.revision > created.metadata.revision);

    let entry = resources
        .store()
        .get("operations/op-1")
        .await
        .unwrap()
        .unwrap();
    let json: serde_json::Value = serde_json::from_slice(&entry.value).unwrap();
    assert_eq!(
        (&json["metadata"]["revision"], &json["status"]["paused"]),
        (&0.into(), &true.into())
    );
    assert_eq!(resources::decode::<OperationSpec>(&entry).unwrap(), updated);
}

#[tokio::test]
async fn rejects_stale_revision() {
    let (_dir, resources) = open().await;
    let created = save(&resources, &operation("op-1")).await.unwrap();
    assert_eq!(
        save(&resources, &operation("op-1")).await,
        Err(Some(created.clone()))
    );

    let updated = save(&resources, &created).await.unwrap();
    assert_eq!(save(&resources, &created).await, Err(Some(updated.clone())));

    for (version, deleted) in [(&created, false), (&updated, true)] {
        let outcome = resources
            .store()
            .delete_if(&version.key(), version.metadata.revision)
            .await
            .unwrap();
        assert_eq!(outcome.committed().is_some(), deleted);
    }

    assert_eq!(save(&resources, &updated).await, Err(None));
}

#[tokio::test]
async fn saves_and_lists_several() {
    let (_dir, resources) = open().await;
    let mut txn = Txn::new().put("units/a", "{}");
    for name in ["op-2", "op-1"] {
        txn.save(&operation(name)).unwrap();
    }

    let revision = resources
        .store()
        .transact(txn)
        .await
        .unwrap()
        .committed()
        .unwrap();
    let expected = ["op-1", "op-2"].map(|name| operation(name).with_revision(revision));
    assert_eq!(resources.list::<OperationSpec>().await.unwrap(), expected);
}

#[tokio::test]
async fn rejects_corrupt_resource() {
    let (_dir, resources) = open().await;
    let other = resources::encode(&operation("op-2")).unwrap();
    for value in [
        other,
        "{}".into(),
        "not json".into(),
        vec![0xff_u8, 0xfe].into(),
    ] {
        resources
            .store()
            .transact(Txn::new().put("operations/op-1", value))
            .await
            .unwrap()
            .committed()
            .unwrap();

        let result = resources.get::<OperationSpec>("op-1").await;
        assert!(
            matches!(&result, Err(Error::Corrupt { key, .. }) if key == "operations/op-1"),
            "{result:?}"
        );
        assert!(resources.list::<OperationSpec>().await.is_err());
    }
}
