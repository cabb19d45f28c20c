//! Interleavings of transactions on a real store.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use dujiang_api::Object;
use dujiang_api::operation::{Drain, Operation, OperationSpec, OperationState, OperationStatus};
use dujiang_api::resource::Empty;
use dujiang_api::unit::migration::MigrationSetSpec;
use dujiang_store::{
    Error, Layered, RedbStore, Result, Store, StoreLayer, Txn, TxnOutcome, resources,
};
use dujiang_types::{Revision, Scope};
use futures_util::future::join_all;
use tempfile::TempDir;

use super::{Cache, Transaction, TransactionalStore, transaction};

/// Can withhold one write from the store, and report its outcome as unknown.
#[derive(Debug)]
struct Unreliable {
    store: RedbStore,
    withholds: AtomicBool,
    withheld: Mutex<Txn>,
}

#[async_trait]
impl StoreLayer for Unreliable {
    fn inner(&self) -> &dyn Store {
        &self.store
    }

    async fn intercept(&self, txn: Txn) -> Result<TxnOutcome> {
        if self.withholds.swap(false, Ordering::Relaxed) {
            *self.withheld.lock().unwrap() = txn;
            return Err(Error::Closed);
        }
        self.store.transact(txn).await
    }
}

struct Fixture {
    backend: Arc<Layered<Unreliable>>,
    store: TransactionalStore,
    cache: Cache,
    term: Arc<AtomicU64>,
    _directory: TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let backend = Arc::new(Layered(Unreliable {
            store: RedbStore::open(&directory.path().join("store"))
                .await
                .unwrap(),
            withholds: AtomicBool::new(false),
            withheld: Mutex::default(),
        }));

        let term = Arc::new(AtomicU64::new(0));
        let shared = Arc::clone(&term);
        let read_term = Box::new(move || Some(Revision(shared.load(Ordering::Relaxed))));
        let cache = Cache::load(backend.clone(), dujiang_api::kinds::registry(), read_term)
            .await
            .unwrap();
        let follower = cache.clone();
        tokio::spawn(async move { follower.follow(&|_, _| {}).await });

        let store = TransactionalStore::new(backend.clone(), cache.clone());
        Self {
            backend,
            store,
            cache,
            term,
            _directory: directory,
        }
    }

    /// A transaction that has run `query`.
    async fn begin(&self, query: impl FnOnce(&crate::cache::Reader)) -> Transaction {
        let attempt = Transaction::new();
        query(&attempt.run(self.cache.read()).await.unwrap());
        attempt
    }

    async fn commits(&self, attempt: &Transaction, txn: Txn) -> bool {
        attempt
            .run(self.store.transact(txn))
            .await
            .unwrap()
            .committed()
            .is_some()
    }
}

fn scope(tenant: &str) -> Scope {
    format!("{tenant}/loans/dev").parse().unwrap()
}

/// Stores a resource that refers to the application of the same name.
fn create(tenant: &str, name: &str) -> Txn {
    let resource = Object::<MigrationSetSpec>::new(name, MigrationSetSpec::default(), Empty {})
        .in_scope(&scope(tenant));
    Txn::new().put(resource.key(), resources::encode(&resource).unwrap())
}

fn list_emei(reader: &crate::cache::Reader) {
    drop(reader.list_in::<MigrationSetSpec>(&"emei".parse().unwrap()));
}

#[tokio::test]
async fn concurrent_writers_fill_a_quota_exactly() {
    const QUOTA: usize = 5;
    let fixture = Fixture::new().await;
    let claim = async |number: usize| {
        if fixture
            .store
            .list("migrationsets/")
            .await
            .unwrap()
            .entries
            .len()
            >= QUOTA
        {
            return Ok(false);
        }
        let outcome = fixture
            .store
            .transact(create("emei", &format!("a{number}")))
            .await;
        outcome.unwrap().committed().map(|_| true).ok_or("conflict")
    };

    let claim = &claim;
    let results = join_all((0..20).map(|number| transaction(move || claim(number)))).await;
    assert_eq!(
        results.iter().filter(|result| result.unwrap()).count(),
        QUOTA
    );
}

#[tokio::test]
async fn scope_query_conflicts_only_within_its_subtree() {
    let fixture = Fixture::new().await;
    for (tenant, commits) in [("qingshen", true), ("emei2", true), ("emei", false)] {
        let attempt = fixture.begin(list_emei).await;
        assert!(
            fixture
                .commits(&Transaction::new(), create(tenant, "other"))
                .await
        );
        assert_eq!(
            fixture.commits(&attempt, create("emei", "own")).await,
            commits,
            "{tenant}"
        );
    }
}

#[tokio::test]
async fn deletion_and_new_reference_exclude_each_other() {
    let target = format!("applications/{}", scope("emei").id_of("web"));
    for deletion_is_first in [true, false] {
        let fixture = Fixture::new().await;
        assert!(
            fixture
                .commits(&Transaction::new(), Txn::new().put(&*target, "{}"))
                .await
        );

        let deletion = fixture
            .begin(|reader| assert_eq!(reader.dependents(&target).len(), 0))
            .await;
        let creation = fixture
            .begin(|reader| assert!(reader.record(&target).is_some()))
            .await;
        let delete = fixture.commits(&deletion, Txn::new().delete(&*target));
        let refer = fixture.commits(&creation, create("emei", "web"));

        let outcomes = if deletion_is_first {
            [delete.await, refer.await]
        } else {
            [refer.await, delete.await]
        };
        assert_eq!(outcomes, [true, false]);
    }
}

#[tokio::test]
async fn operation_query_conflicts_with_a_start_but_not_with_progress() {
    let fixture = Fixture::new().await;
    for (dc, commits) in [("a", false), ("a", true), ("b", true)] {
        let attempt = fixture
            .begin(|reader| drop(reader.unfinished(|other| other.spec.target.name == "a")))
            .await;

        let spec = OperationSpec::new(&Drain {
            dc: dc.parse().unwrap(),
        });
        let status = OperationStatus {
            state: OperationState::Running,
            ..OperationStatus::default()
        };
        let operation = Operation::new(dc, spec, status);
        let write = Txn::new().put(operation.key(), resources::encode(&operation).unwrap());
        assert!(fixture.commits(&Transaction::new(), write).await);

        assert_eq!(
            fixture.commits(&attempt, create("emei", "own")).await,
            commits
        );
    }
}

#[tokio::test]
async fn write_with_unknown_outcome_and_its_rival_never_both_commit() {
    for arrives_early in [true, false] {
        let fixture = Fixture::new().await;
        let first = fixture.begin(list_emei).await;
        let rival = fixture.begin(list_emei).await;

        fixture.backend.0.withholds.store(true, Ordering::Relaxed);
        assert!(
            first
                .run(fixture.store.transact(create("emei", "first")))
                .await
                .is_err()
        );
        let withheld = fixture.backend.0.withheld.lock().unwrap().clone();
        let arrives = async {
            fixture
                .backend
                .transact(withheld)
                .await
                .unwrap()
                .committed()
                .is_some()
        };

        if arrives_early {
            assert!(arrives.await);
            assert!(!fixture.commits(&rival, create("emei", "rival")).await);
        } else {
            let retry = fixture.begin(list_emei).await;
            assert!(fixture.commits(&retry, create("emei", "rival")).await);
            assert!(!arrives.await);
        }
    }
}

#[tokio::test]
async fn transaction_does_not_survive_its_term() {
    let fixture = Fixture::new().await;
    let attempt = fixture.begin(list_emei).await;
    fixture.term.store(7, Ordering::Relaxed);

    assert!(!fixture.commits(&attempt, create("emei", "own")).await);
    assert!(
        fixture
            .commits(&fixture.begin(list_emei).await, create("emei", "own"))
            .await
    );
}

#[tokio::test]
async fn relisting_yields_only_the_differences() {
    let fixture = Fixture::new().await;
    let attempt = fixture.begin(list_emei).await;
    for name in ["kept", "removed"] {
        assert!(
            fixture.commits(&attempt, create("emei", name)).await,
            "own writes are no conflict"
        );
    }

    let before = fixture.cache.current().await.unwrap();
    let mut listing = fixture.backend.list("").await.unwrap();
    let removed = listing.entries.pop().unwrap();
    let mut after = crate::cache::ResourceCache::clone(&before);
    after.replace_all(&dujiang_api::kinds::registry(), &listing);

    let changes = after.changes_since(&before);
    assert!(matches!(&changes[..], [change] if change.key == removed.key && change.new.is_none()));
    assert_eq!(after.list_in::<MigrationSetSpec>(&scope("emei")).len(), 1);
}
