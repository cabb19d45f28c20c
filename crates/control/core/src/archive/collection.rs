//! What is archived: collections of store entries that no longer change.

use dujiang_store::Entry;
use dujiang_types::{Revision, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::cache::ResourceCache;
use crate::visibility::Visibility;

/// The store entries under one prefix.
#[derive(Debug, Clone, Copy)]
pub struct Collection {
    /// The key prefix, without its slash.
    pub name: &'static str,
    /// Days for which an archived record also stays in the store.
    pub stored_days: u16,
    /// Beyond this many, the oldest archived records leave the store earlier.
    pub stored_max: usize,
    /// Whether each record also gets an object of its own, by which it is found without knowing its time.
    pub is_indexed: bool,
    /// Describes an entry; `None` while it can still change.
    pub describe: fn(&Entry) -> dujiang_store::Result<Option<Description>>,
}

impl Collection {
    /// The key prefix.
    pub fn prefix(&self) -> String {
        format!("{}/", self.name)
    }
}

/// What the archive knows about an entry.
#[derive(Debug, Clone, Default)]
pub struct Description {
    /// The time by which it is searched and retained.
    pub at: Timestamp,
    /// Its owner.
    pub scope: Scope,
    /// For a numbered log, the block that holds it instead of its month. Such entries leave the store in key order.
    pub block: Option<String>,
    /// The key of a resource that must leave the store first.
    pub outlives: Option<String>,
}

/// A store entry in the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Its key in the store.
    pub key: String,
    /// Its last revision in the store.
    pub revision: Revision,
    /// See [`Description::at`].
    pub at: Timestamp,
    scope: Scope,
    /// A name can pass to another tenant, above all after a restore that lost both the tenant and its tombstone.
    tenant_uid: Option<String>,
    /// The stored JSON, unchanged.
    value: String,
}

fn tenant_uid(cache: &ResourceCache, scope: &Scope) -> Option<String> {
    let tenant = scope.truncate(ScopeLevel::Tenant);
    if tenant.is_built_in() {
        return None;
    }

    let document = cache.record(&tenant.key()?)?.document()?;
    Some(document.metadata.uid.clone())
}

impl Record {
    /// Binds an entry to the tenant that now has the name in its scope.
    pub fn new(cache: &ResourceCache, entry: &Entry, description: &Description) -> Self {
        Self {
            key: entry.key.clone(),
            revision: entry.revision,
            at: description.at,
            scope: description.scope.clone(),
            tenant_uid: tenant_uid(cache, &description.scope),
            value: String::from_utf8_lossy(&entry.value).into_owned(),
        }
    }

    /// Whether its tenant's name now belongs to another tenant.
    pub fn is_of_former_tenant(&self, cache: &ResourceCache) -> bool {
        tenant_uid(cache, &self.scope).is_some_and(|uid| Some(uid) != self.tenant_uid)
    }

    /// Whether a caller may read it. Only the platform's staff read a former tenant's records.
    pub fn is_visible(&self, cache: &ResourceCache, visibility: &Visibility) -> bool {
        *visibility == Visibility::All
            || (visibility.includes(&self.scope) && !self.is_of_former_tenant(cache))
    }

    /// The entry as it was in the store.
    pub fn into_entry(self) -> Entry {
        Entry {
            key: self.key,
            value: self.value.into(),
            revision: self.revision,
            created: self.revision,
            lease: None,
        }
    }
}
