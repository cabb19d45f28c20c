//! Table definitions and row formats of the redb file.

use bytes::Bytes;
use dujiang_types::Revision;
use redb::{ReadableTable, TableDefinition};

use crate::{Entry, Event, LeaseId};

/// A redb result. After an error the file must be reopened.
pub(super) type RedbResult<T> = Result<T, redb::Error>;

/// A row of the entries table: the revision of the write, the revision of the key's creation, the lease (0 for none),
/// and the value.
pub(super) type EntryRow = (u64, u64, u64, &'static [u8]);
/// The redb table that holds the current value, revisions and lease of each key in the store.
pub(super) const ENTRIES: TableDefinition<&str, EntryRow> = TableDefinition::new("entries");

/// A row of the history table: the key, the revision of the key's creation (0 if the key was deleted), the lease (0 for
/// none), and the value.
pub(super) type EventRow = (&'static str, u64, u64, &'static [u8]);
/// The events by revision and their number within the revision. Complete above [`META_COMPACTED`].
pub(super) const HISTORY: TableDefinition<(u64, u32), EventRow> = TableDefinition::new("history");

/// Lease TTLs in seconds. Deadlines are held in memory.
pub(super) const LEASES: TableDefinition<u64, u32> = TableDefinition::new("leases");
/// The keys that are bound to each lease, as pairs of lease ID and key.
pub(super) const LEASE_KEYS: TableDefinition<(u64, &str), ()> = TableDefinition::new("lease_keys");

/// The table of the store's own counters by name, such as its current revision and the file's format version.
pub(super) const META: TableDefinition<&str, u64> = TableDefinition::new("meta");
/// The key in the meta table that holds the version of the file's layout.
pub(super) const META_FORMAT: &str = "format";
/// The key in the meta table that holds the store's current revision.
pub(super) const META_REVISION: &str = "revision";
/// The key in the meta table that holds the last compacted revision. The history of changes is complete above that
/// revision.
pub(super) const META_COMPACTED: &str = "compacted";
/// The key in the meta table that holds the size of the history in bytes, as [`event_bytes`] counts it.
pub(super) const META_HISTORY_BYTES: &str = "history_bytes";
/// The key in the meta table that holds the ID of the last lease granted.
pub(super) const META_LEASE: &str = "lease";

/// The version of the redb file's layout that this code reads and writes. A file with any other version is refused.
pub(super) const FORMAT: u64 = 1;
/// The revision of a store that was never written to. etcd starts at the same revision.
pub(super) const FIRST_REVISION: u64 = 1;

/// Reads one of the store's counters, such as its revision, from the meta table. A missing counter reads as 0.
pub(super) fn meta(table: &impl ReadableTable<&'static str, u64>, name: &str) -> RedbResult<u64> {
    Ok(table.get(name)?.map_or(0, |number| number.value()))
}

/// Builds a store entry from its key and its row in the entries table.
pub(super) fn entry(key: &str, (revision, created, lease, value): (u64, u64, u64, &[u8])) -> Entry {
    Entry {
        key: key.to_owned(),
        value: Bytes::copy_from_slice(value),
        revision: Revision(revision),
        created: Revision(created),
        lease: lease_of(lease),
    }
}

/// Converts a row of the history table into the change that a watch reports at `revision`: a deletion if the row's
/// creation revision is 0, and otherwise a put.
pub(super) fn event(revision: u64, (key, created, lease, value): (&str, u64, u64, &[u8])) -> Event {
    if created == 0 {
        Event::Delete {
            key: key.to_owned(),
        }
    } else {
        Event::Put(entry(key, (revision, created, lease, value)))
    }
}

/// The accounted size of an event: key, value and 64 bytes of overhead.
pub(super) fn event_bytes(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len() + 64) as u64
}

fn lease_of(number: u64) -> Option<LeaseId> {
    (number != 0).then_some(LeaseId(number))
}
