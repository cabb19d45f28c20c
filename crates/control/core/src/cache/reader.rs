//! Queries of a snapshot that are recorded in the current transaction.

use std::sync::Arc;

use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::settings::SettingsSpec;
use dujiang_api::status::Restored;
use dujiang_api::{Document, Kind, Object};
use dujiang_store::resources;
use dujiang_types::{Revision, Scope};

use super::index;
use super::record::Record;
use super::snapshot::{Documents, Objects, RESTORE_KEY, ResourceCache};
use super::transaction::Transaction;

/// A view of a [`ResourceCache`] snapshot that records its queries in the transaction in which the reader was created.
/// That transaction commits only if no other transaction has changed the results, so the narrowest query causes the
/// fewest retries.
#[derive(Clone)]
pub struct Reader {
    snapshot: Arc<ResourceCache>,
    transaction: Option<Transaction>,
}

impl Reader {
    pub(super) fn new(snapshot: Arc<ResourceCache>) -> Self {
        Self {
            snapshot,
            transaction: Transaction::current(),
        }
    }

    /// The store revision at which all queries run.
    pub fn revision(&self) -> Revision {
        self.snapshot.revision
    }

    pub(super) fn track_key(&self, key: String) -> &ResourceCache {
        if let Some(transaction) = &self.transaction {
            let mut state = transaction.reading(&self.snapshot);
            let read = state.reads.keys.entry(key).or_insert(self.revision());
            *read = self.revision().min(*read);
        }
        &self.snapshot
    }

    pub(super) fn track_prefix(&self, prefix: String) -> &ResourceCache {
        if let Some(transaction) = &self.transaction {
            let mut state = transaction.reading(&self.snapshot);
            let read = state
                .reads
                .prefixes
                .entry(prefix)
                .or_insert(self.revision());
            *read = self.revision().min(*read);
        }
        &self.snapshot
    }

    /// Returns the record with this store key, and records the read in the transaction. See [`ResourceCache::record`].
    pub fn record(&self, key: &str) -> Option<&Record> {
        self.track_key(key.to_owned()).record(key)
    }

    /// Returns the records under a key prefix, and records the read in the transaction. See [`ResourceCache::records`].
    pub fn records<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a Record> + use<'a> {
        self.track_prefix(prefix.to_owned()).records(prefix)
    }

    /// Returns the records of the kind `plural` in `scope` and the scopes below it, and records the read in the
    /// transaction.
    pub fn records_in<'a>(
        &'a self,
        plural: &str,
        scope: &Scope,
    ) -> impl Iterator<Item = &'a Record> + use<'a> {
        self.records(&index::within(scope, plural))
    }

    /// Returns one resource by id, and records the read in the transaction. See [`ResourceCache::get`].
    pub fn get<K: Kind>(&self, id: &str) -> Option<&Object<K>> {
        self.track_key(K::key(id)).get(id)
    }

    /// Like [`Self::get`], but fails if the resource is corrupt.
    pub fn find<K: Kind>(&self, id: &str) -> dujiang_store::Result<Option<Object<K>>> {
        let record = self.record(&K::key(id));
        record
            .map(|record| resources::decode(&record.entry))
            .transpose()
    }

    /// Returns the platform's settings, and records the read in the transaction. See [`ResourceCache::settings`].
    pub fn settings(&self) -> &SettingsSpec {
        self.track_prefix(SettingsSpec::key("")).settings()
    }

    /// Returns the last restore of the store, and records the read in the transaction. See [`ResourceCache::restored`].
    pub fn restored(&self) -> Option<&Restored> {
        self.track_key(RESTORE_KEY.to_owned()).restored.as_ref()
    }

    /// Returns all resources of a kind, and records the read in the transaction. See [`ResourceCache::list`].
    pub fn list<K: Kind>(&self) -> Objects<'_, K> {
        self.track_prefix(K::key("")).list()
    }

    /// Returns a kind's resources within `scope`, and records the read in the transaction. See
    /// [`ResourceCache::list_in`].
    pub fn list_in<K: Kind>(&self, scope: &Scope) -> Objects<'_, K> {
        self.track_prefix(index::within(scope, K::PLURAL))
            .list_in(scope)
    }

    /// Returns a kind's untyped resources within `scope`, and records the read in the transaction. See
    /// [`ResourceCache::documents_in`].
    pub fn documents_in(&self, plural: &str, scope: &Scope) -> Documents<'_> {
        self.track_prefix(index::within(scope, plural))
            .documents_in(plural, scope)
    }

    /// Returns the resources of kind `K` that depend on `target`, and records the read in the transaction. See
    /// [`ResourceCache::referring`].
    pub fn referring<K: Kind>(&self, target: &str) -> Objects<'_, K> {
        self.track_prefix(index::dependents(target) + &K::key(""))
            .referring(target)
    }

    /// Returns one untyped resource, and records the read in the transaction. See [`ResourceCache::document`].
    pub fn document(&self, plural: &str, id: &str) -> Option<&Document> {
        self.record(&format!("{plural}/{id}"))?.document()
    }

    /// Returns all untyped resources of a kind, and records the read in the transaction. See
    /// [`ResourceCache::documents`].
    pub fn documents(&self, plural: &str) -> Documents<'_> {
        self.track_prefix(format!("{plural}/")).documents(plural)
    }

    /// Returns the resources that depend on `target`, and records the read in the transaction. See
    /// [`ResourceCache::dependents`].
    pub fn dependents(&self, target: &str) -> Documents<'_> {
        self.track_prefix(index::dependents(target))
            .dependents(target)
    }

    /// Finds the operation that `requester` submitted with this `Idempotency-Key`, so that a retry returns the same
    /// operation. `None` if there is none, or if the operation has left the control store.
    pub fn operation_with_key(&self, requester: &str, key: &str) -> Option<&Operation> {
        self.records(&index::idempotency(requester, key))
            .find_map(Record::object::<OperationSpec>)
    }

    /// Returns the unfinished operations that `filter` selects, and records the query in the transaction. The filter
    /// may read only the metadata, the spec and `status.state`.
    pub fn unfinished(
        &self,
        filter: impl Fn(&Operation) -> bool + Send + 'static,
    ) -> Vec<&Operation> {
        let operations = self.snapshot.operations.values();
        let selected = operations.filter(|operation| filter(operation)).collect();

        if let Some(transaction) = &self.transaction {
            let mut state = transaction.reading(&self.snapshot);
            state
                .reads
                .operations
                .push((Box::new(filter), self.revision()));
        }
        selected
    }
}
