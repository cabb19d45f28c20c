//! Conflict detection: compares what a transaction has read with what other transactions have written since.
//!
//! For example, two requests each read that a tenant runs 9 of its 10 allowed machines, and each adds a machine. The
//! first request commits. Its write falls under a prefix that the second request has read, so the second request is
//! repeated, sees 10 machines, and is refused.
//!
//! This is backward validation (Kung and Robinson, "On Optimistic Methods for Concurrency Control", 1981). The
//! validation can run in memory because only the leader commits transactions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_types::Revision;

use super::record::{Change, Record};

/// The number of completed commits that are remembered for conflict detection. A transaction during which more commits
/// complete is retried.
const COMMITS_MAX: usize = 1_024;

/// Identifies one attempt at a transaction.
pub(super) type TransactionId = u64;
/// Identifies a commit that the store has not answered yet.
pub(super) type Ticket = u64;
/// A query for unfinished operations that a transaction has made. It is kept to detect whether a concurrent write
/// changes the query's result.
pub(super) type OperationFilter = Box<dyn Fn(&Operation) -> bool + Send>;

/// Everything that a transaction has read, each query with the store revision at which it first ran. At commit, a later
/// write that affects one of these queries is a conflict.
#[derive(Default)]
pub(super) struct ReadSet {
    pub(super) keys: BTreeMap<String, Revision>,
    /// The prefixes of store keys or index keys that the transaction has scanned. A prefix also covers records that did
    /// not exist at the time of the scan.
    pub(super) prefixes: BTreeMap<String, Revision>,
    pub(super) operations: Vec<(OperationFilter, Revision)>,
}

impl ReadSet {
    fn oldest(&self) -> Option<Revision> {
        let operations = self.operations.iter().map(|(_, revision)| revision);
        self.keys
            .values()
            .chain(self.prefixes.values())
            .chain(operations)
            .min()
            .copied()
    }

    /// Whether a write at revision `written` changes the result of a query that ran before it.
    fn is_invalidated_by(&self, write: &Footprint, written: Revision) -> bool {
        let has_prefix = |prefix: &str| {
            write.key.starts_with(prefix)
                || write.index_keys.iter().any(|key| key.starts_with(prefix))
        };

        self.keys
            .get(&write.key)
            .is_some_and(|read| *read < written)
            || self
                .prefixes
                .iter()
                .any(|(prefix, read)| *read < written && has_prefix(prefix))
            || self
                .operations
                .iter()
                .any(|(filter, read)| *read < written && write.operations.iter().any(filter))
    }
}

/// The keys and operation states by which a query could have found a written record, before or after the write.
#[derive(Debug)]
pub(super) struct Footprint {
    key: String,
    index_keys: Vec<String>,
    /// The old and new versions of an operation whose state this write changes. Empty for progress within a state,
    /// which affects no lock.
    operations: Vec<Operation>,
}

impl Footprint {
    pub(super) fn of(change: &Change) -> Self {
        let versions = || change.old.iter().chain(&change.new);
        let state =
            |record: Option<&Arc<Record>>| Some(record?.object::<OperationSpec>()?.status.state);

        let mut operations = Vec::new();
        if state(change.old.as_ref()) != state(change.new.as_ref()) {
            operations.extend(
                versions()
                    .filter_map(|record| record.object::<OperationSpec>())
                    .cloned(),
            );
        }

        Self {
            key: change.key.clone(),
            index_keys: versions()
                .flat_map(|record| record.index_keys.clone())
                .collect(),
            operations,
        }
    }
}

/// The writes of one commit, as they are remembered to detect conflicts with transactions that ran at the same time.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) transaction: TransactionId,
    pub(super) writes: Vec<Footprint>,
}

/// The error for a transaction that must be repeated, because a concurrent write has changed what the transaction read.
#[derive(Debug)]
pub(super) struct Conflict {
    /// The conflicting commit, if the store has not answered it yet. A retry before that commit ends would conflict
    /// again.
    pub(super) in_flight: Option<Ticket>,
}

/// The commits that the store has not answered yet, and the latest completed ones. A new commit is checked against them
/// for conflicts with what its transaction has read.
#[derive(Debug, Default)]
pub(super) struct CommitLog {
    in_flight: BTreeMap<Ticket, Commit>,
    completed: VecDeque<(Revision, Commit)>,
    /// The highest revision whose commit has been dropped from `completed`. A transaction that read before this
    /// revision can no longer be validated.
    horizon: Revision,
    last_ticket: Ticket,
}

impl CommitLog {
    /// Checks that no other transaction has changed what `reads` contains, and then registers the commit as in flight.
    /// Returns the ticket to pass to [`Self::end`]. The order of these calls is the serialization order.
    pub(super) fn begin(&mut self, reads: &ReadSet, commit: Commit) -> Result<Ticket, Conflict> {
        let after_all_reads = Revision(u64::MAX);
        let oldest = reads.oldest().unwrap_or(after_all_reads);
        let invalidates = |other: &Commit, revision: Revision| {
            revision > oldest
                && other.transaction != commit.transaction
                && other
                    .writes
                    .iter()
                    .any(|write| reads.is_invalidated_by(write, revision))
        };

        for (ticket, other) in &self.in_flight {
            if invalidates(other, after_all_reads) {
                return Err(Conflict {
                    in_flight: Some(*ticket),
                });
            }
        }

        if oldest < self.horizon
            || self
                .completed
                .iter()
                .any(|(revision, other)| invalidates(other, *revision))
        {
            return Err(Conflict { in_flight: None });
        }

        self.last_ticket += 1;
        self.in_flight.insert(self.last_ticket, commit);
        Ok(self.last_ticket)
    }

    /// Ends the in-flight commit `ticket`. With a `revision`, the commit succeeded and is remembered for conflict
    /// detection. With `None`, it failed or its outcome is unknown, and it is dropped.
    pub(super) fn end(&mut self, ticket: Ticket, revision: Option<Revision>) {
        let commit = self.in_flight.remove(&ticket);
        self.completed.extend(revision.zip(commit));

        if self.completed.len() > COMMITS_MAX
            && let Some((forgotten, _)) = self.completed.pop_front()
        {
            self.horizon = self.horizon.max(forgotten);
        }
    }

    pub(super) fn is_in_flight(&self, ticket: Ticket) -> bool {
        self.in_flight.contains_key(&ticket)
    }

    /// Forgets all revisions, after the store was replaced by one that counts from a lower number.
    pub(super) fn rewind(&mut self) {
        self.completed.clear();
        self.horizon = Revision(0);
    }
}
