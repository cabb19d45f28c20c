//! The store's data model: entries, events and transactions.

use std::fmt;

use bytes::Bytes;
use dujiang_types::Revision;

/// The ID of a lease in the control store. The keys that are bound to a lease are deleted when it expires or is
/// revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One key of the control store with its value, the revisions of its creation and last change, and its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The full key, including its prefix.
    pub key: String,
    /// The value, which the store does not interpret.
    pub value: Bytes,
    /// Revision of the write that set the value.
    pub revision: Revision,
    /// Revision at which the key was last created.
    pub created: Revision,
    /// The lease whose expiry or revocation deletes this key; `None` if the key is bound to no lease.
    pub lease: Option<LeaseId>,
}

/// All entries under a prefix at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// The entries, ascending by key.
    pub entries: Vec<Entry>,
    /// The snapshot's revision. A watch from it misses no event.
    pub revision: Revision,
}

/// A change of one key in the control store, as a watch reports it: the key was written or deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The key was created or overwritten. The entry has its new value and revision.
    Put(Entry),
    /// The key was deleted, or its lease ended.
    Delete {
        /// The full key, including its prefix.
        key: String,
    },
}

impl Event {
    /// The key that changed.
    pub fn key(&self) -> &str {
        match self {
            Self::Put(entry) => &entry.key,
            Self::Delete { key } => key,
        }
    }
}

/// A precondition of a store transaction: one key must have a certain revision, or must not exist. Otherwise nothing is
/// written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The key whose revision is compared.
    pub key: String,
    /// The revision that the key's entry must have. Revision 0 requires that the key does not exist.
    pub revision: Revision,
}

/// One write of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Creates the key with `value`, or overwrites the key's existing value.
    Put {
        /// The full key, including its prefix.
        key: String,
        /// The value, which the store does not interpret.
        value: Bytes,
        /// The lease the key is bound to from now on; `None` unbinds it.
        lease: Option<LeaseId>,
    },
    /// Sets the key, without a lease, if it exists with a bytewise lower value. The maximum wins regardless
    /// of arrival order.
    Raise {
        /// The full key, including its prefix.
        key: String,
        /// The new value, which is compared bytewise with the stored value.
        value: Bytes,
    },
    /// Deletes the key. If it does not exist nothing happens.
    Delete {
        /// The full key, including its prefix.
        key: String,
    },
}

impl Write {
    /// The key that this write sets or deletes.
    pub fn key(&self) -> &str {
        match self {
            Self::Put { key, .. } | Self::Raise { key, .. } | Self::Delete { key } => key,
        }
    }
}

/// An atomic set of checks and writes. All writes get the same revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Txn {
    /// The preconditions of the transaction, all of which must hold.
    pub checks: Vec<Check>,
    /// Applied if all checks hold. Keys must be distinct and use at most one lease.
    pub writes: Vec<Write>,
}

impl Txn {
    /// Creates a store transaction without any checks or writes, to which the builder methods add them.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires the key to have `revision`, or not to exist if it is 0.
    #[must_use]
    pub fn check(mut self, key: impl Into<String>, revision: Revision) -> Self {
        self.checks.push(Check {
            key: key.into(),
            revision,
        });
        self
    }

    /// Adds a write to the transaction that creates or overwrites `key` with `value`. The key is then bound to no
    /// lease.
    #[must_use]
    pub fn put(mut self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.writes.push(Write::Put {
            key: key.into(),
            value: value.into(),
            lease: None,
        });
        self
    }

    /// Adds a write to the transaction that sets `key` to `value`, and binds the key to `lease`, so that the key is
    /// deleted when the lease ends. A transaction can use only one lease.
    #[must_use]
    pub fn put_leased(
        mut self,
        key: impl Into<String>,
        value: impl Into<Bytes>,
        lease: LeaseId,
    ) -> Self {
        self.writes.push(Write::Put {
            key: key.into(),
            value: value.into(),
            lease: Some(lease),
        });
        self
    }

    /// Adds a [`Write::Raise`] to the transaction: the key is set only if it exists with a bytewise lower value, so
    /// that the highest of several concurrent values wins.
    #[must_use]
    pub fn raise(mut self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.writes.push(Write::Raise {
            key: key.into(),
            value: value.into(),
        });
        self
    }

    /// Adds a write to the transaction that deletes `key`. Deleting a key that does not exist has no effect.
    #[must_use]
    pub fn delete(mut self, key: impl Into<String>) -> Self {
        self.writes.push(Write::Delete { key: key.into() });
        self
    }

    /// The lease to which the transaction's writes bind keys, if any.
    pub fn lease(&self) -> Option<LeaseId> {
        self.writes.iter().find_map(|write| match write {
            Write::Put { lease, .. } => *lease,
            Write::Raise { .. } | Write::Delete { .. } => None,
        })
    }
}

/// How a transaction of the control store ended: it was committed, or a revision check failed and nothing was written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "a conflict means that nothing was written"]
pub enum TxnOutcome {
    /// All writes are applied and durable. The value is the revision of the writes. If nothing had to change (no
    /// writes, or only deletes of missing keys), it is the store's current revision.
    Committed(Revision),
    /// A revision check of the transaction failed, so nothing was written.
    Conflict {
        /// The key of the first check that did not hold.
        key: String,
        /// The current entry of the key whose check failed; `None` if the key does not exist.
        current: Option<Entry>,
    },
}

impl TxnOutcome {
    /// The transaction's revision, or `None` after a conflict.
    pub fn committed(&self) -> Option<Revision> {
        match self {
            Self::Committed(revision) => Some(*revision),
            Self::Conflict { .. } => None,
        }
    }
}
