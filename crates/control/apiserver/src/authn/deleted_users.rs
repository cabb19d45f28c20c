//! Finds the users that version 0.1 deleted, so that their credentials and requests do not pass for a break-glass
//! certificate holder's.
//!
//! Version 0.1 kept no record of a deleted user, but committed an audit entry together with the deletion. The first server
//! that opens a store reads the audit log once. For each deletion, the server writes the record that is missing.
//!
//! The [`DeletionScan`] record says that the log has been read. An entry that was archived or damaged by then could be
//! the deletion of any user, so the record also says when the latest such gap ended.

use dujiang_access::audit::{Entry, Head};
use dujiang_access::member;
use dujiang_access::person::Person;
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::persons::{self, DeletionScan};
use dujiang_control_core::accounts::users;
use dujiang_control_core::audit::{HEAD_KEY, PREFIX};
use dujiang_control_core::cache::DELETION_SCAN_KEY;
use dujiang_control_core::codec::{self, Stored};
use dujiang_store::{Error, Result, Store, Txn};
use jiff::{SignedDuration, Timestamp};

use crate::audit_history::COLLECTION;

/// With at least this many audit entries in the store, older entries may have left the store before their time.
const FULL_LOG_ENTRIES: usize = COLLECTION.stored_max / 10 * 9;

/// The time of the latest deletion or gap that this server has found but could not write, for example because the store
/// is full. The next server that starts tries again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnsavedFindings(Option<Timestamp>);

/// What a search of the audit log has found about deleted users: the deletions that left no record, and the latest gap
/// in the log.
#[derive(Debug, Default)]
struct Findings {
    /// The name and time of each deletion that left no record, oldest first.
    deletions: Vec<(String, Timestamp)>,
    /// The end of the latest gap in the log.
    unknown_until: Option<Timestamp>,
}

/// Reads the audit log, unless a server has done so, and writes its deletions and gaps to `store`. Fails if the store
/// cannot be read.
///
/// A server calls this before it fills its cache, so that the first request already sees the records.
pub(crate) async fn scan(store: &dyn Store, now: Timestamp) -> Result<UnsavedFindings> {
    let stored = read_scan(store).await?;
    if stored.value.read_through > 0 {
        return Ok(UnsavedFindings(None));
    }

    let newest = newest_seq(store).await?;
    let findings = Findings::of(&store.list(PREFIX).await?.entries, newest, now);

    // A full store must not keep the server from starting, because only a running server can compact it.
    if let Err(error) = save(store, &stored, &findings, newest, now).await {
        tracing::warn!(%error, "cannot record the deletions of users");
        return Ok(UnsavedFindings(findings.latest()));
    }

    Ok(UnsavedFindings(None))
}

/// Adds to `person` the findings that this server could not write to the store. They count as a gap in the audit log.
pub(crate) fn complete(cluster: &Cluster, mut person: Person) -> Person {
    let UnsavedFindings(until) = cluster.extension();
    person.unknown_until = person.unknown_until.max(*until);
    person
}

impl Findings {
    /// Examines `entries`, which are all audit entries in the store, up to the sequence number `newest`.
    fn of(entries: &[dujiang_store::Entry], newest: u64, now: Timestamp) -> Self {
        let mut findings = Self::default();
        let mut position = 0;

        // The latest possible time of a missing entry. Unless the log is full, its start is archived only for its age.
        let mut missing_until = if entries.len() < FULL_LOG_ENTRIES {
            now - SignedDuration::from_hours(24 * i64::from(COLLECTION.stored_days))
        } else {
            now
        };

        for stored in entries {
            if let Ok(Stored { value: entry, .. }) = codec::decode::<Entry>(stored)
                && (position + 1..=newest).contains(&entry.seq)
            {
                if entry.resumes_after().unwrap_or(entry.seq - 1) > position {
                    let gap_end = entry.at.min(missing_until);
                    findings.unknown_until = findings.unknown_until.max(Some(gap_end));
                }

                for name in unrecorded_deletions(&entry) {
                    findings.deletions.push((name.to_owned(), entry.at));
                }
                position = entry.seq;
            }

            missing_until = now;
        }

        if position < newest {
            findings.unknown_until = Some(missing_until);
        }
        findings
    }

    /// The time of the latest deletion or gap; `None` if nothing was found.
    fn latest(&self) -> Option<Timestamp> {
        let deleted_at = self.deletions.iter().map(|(_, at)| *at).max();
        deleted_at.max(self.unknown_until)
    }
}

/// Reads the stored result of the scan. If the record is missing or damaged, the whole log must be read again.
async fn read_scan(store: &dyn Store) -> Result<Stored<DeletionScan>> {
    let Some(entry) = store.get(DELETION_SCAN_KEY).await? else {
        return Ok(Stored::default());
    };

    Ok(codec::decode(&entry).unwrap_or_else(|_| Stored {
        value: DeletionScan::default(),
        revision: entry.revision,
    }))
}

/// Reads the sequence number of the newest audit entry; 0 if there is none.
async fn newest_seq(store: &dyn Store) -> Result<u64> {
    match codec::read::<Head>(store, HEAD_KEY).await {
        Ok(head) => Ok(head.map_or(0, |head| head.value.seq)),
        // The server must start even if the head is damaged, so that an operator can inspect the log.
        Err(Error::Corrupt { .. }) => {
            let entries = store.list(PREFIX).await?.entries;
            let numbers = entries
                .iter()
                .filter_map(|entry| entry.key[PREFIX.len()..].parse::<u64>().ok());
            Ok(numbers.max().unwrap_or_default())
        }
        Err(error) => Err(error),
    }
}

/// The names of the platform's users whose accounts `entry` deletes without writing a record of the deletion.
fn unrecorded_deletions(entry: &Entry) -> Vec<&str> {
    let is_written = |key: String| entry.after.get(key).is_some();
    let changed = entry.before.as_object().into_iter().flatten();
    changed
        .filter_map(|(key, _)| key.strip_prefix(users::PREFIX))
        .filter(|name| member::tenant_of(name).is_none() && !is_written(users::key(name)))
        .filter(|name| !is_written(format!("{}{name}", persons::DELETED_PREFIX)))
        .collect()
}

/// Writes the `findings` in the audit entries up to `newest`, and then the record of the scan. If another server has
/// changed the `stored` record in the meantime, that server's record stays.
async fn save(
    store: &dyn Store,
    stored: &Stored<DeletionScan>,
    findings: &Findings,
    newest: u64,
    now: Timestamp,
) -> Result<()> {
    for (name, deleted_at) in &findings.deletions {
        record_deletion(store, name, *deleted_at).await?;
    }

    let new = DeletionScan {
        // The position 0 would ask for another scan. Version 0.1 cannot write the first entry of a log that is still empty.
        read_through: newest.max(1),
        unknown_until: stored.value.unknown_until.max(findings.unknown_until),
        saved_at: now,
    };
    let txn = Txn::new()
        .check(DELETION_SCAN_KEY, stored.revision)
        .put(DELETION_SCAN_KEY, codec::encode(&new)?);
    store.transact(txn).await.map(drop)
}

/// Writes the record that the user `name` was deleted at `deleted_at`, unless the store already has a revocation from
/// that time or later. The deletion's own audit entry explains the write.
async fn record_deletion(store: &dyn Store, name: &str, deleted_at: Timestamp) -> Result<()> {
    let person = match persons::read(store, name).await {
        // Every check of this name fails already, and the other deletions must still be recorded.
        Err(Error::Corrupt { .. }) => return Ok(()),
        person => person?,
    };

    // A restore by an earlier version keeps the audit log, but can bring a deleted account back. That account is older
    // than the deletion, and is valid.
    let is_restored = person.has(|account| account.created_at <= deleted_at);
    if is_restored || person.revoked_at >= Some(deleted_at) {
        return Ok(());
    }

    let txn = persons::record_deletion(store, Txn::new(), name, deleted_at).await?;
    store.transact(txn).await.map(drop)
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use dujiang_access::Action;
    use dujiang_access::audit::{AuditEvent, AuthMethod};
    use dujiang_access::person::AccessEnded;
    use dujiang_api::status::Restored;
    use dujiang_control_core::audit::key;
    use dujiang_store::{Layered, RedbStore, StoreLayer, TxnOutcome};
    use dujiang_types::Revision;
    use serde_json::{Value, json};

    use super::*;
    use crate::audit;

    /// The number of seconds after which an audit entry is archived for its age.
    const STORED_S: i64 = 35 * 24 * 60 * 60;
    /// The second at which the tests scan the log.
    const NOW: i64 = 1_000;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// An audit event at `second` that changes the account `name`. If `after` is empty, the account is deleted.
    fn change(name: &str, second: i64, after: Value) -> AuditEvent {
        let from = [127, 0, 0, 1].into();
        let via = AuthMethod::Certificate;
        AuditEvent {
            at: at(second),
            before: json!({users::key(name): {"disabled": true}}),
            after,
            ..audit::event("root", via, from, Action::UsersWrite, name)
        }
    }

    /// A store whose audit log is written as version 0.1 writes it, without other records.
    struct Fixture {
        store: RedbStore,
        head: Head,
        _dir: tempfile::TempDir,
    }

    impl Fixture {
        async fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let store = RedbStore::open(&dir.path().join("store.redb")).await;
            Self {
                store: store.unwrap(),
                head: Head::default(),
                _dir: dir,
            }
        }

        async fn commit(&self, txn: Txn) {
            let outcome = self.store.transact(txn).await.unwrap();
            assert!(outcome.committed().is_some());
        }

        async fn append(&mut self, entry: &Entry) {
            self.head = entry.head();
            let txn = Txn::new()
                .put(key(entry.seq), codec::encode(entry).unwrap())
                .put(HEAD_KEY, codec::encode(&self.head).unwrap());
            self.commit(txn).await;
        }

        async fn delete(&mut self, name: &str, second: i64) {
            let entry = self.head.next(change(name, second, json!({})));
            self.append(&entry).await;
        }

        /// Appends `count` entries that delete nobody.
        async fn work(&mut self, count: usize, second: i64) {
            let event = change("wang", second, json!({"users/wang": {"disabled": false}}));
            let mut txn = Txn::new();
            for index in 1..=count {
                let entry = self.head.next(event.clone());
                self.head = entry.head();
                txn = txn.put(key(entry.seq), codec::encode(&entry).unwrap());

                if index % 120 == 0 || index == count {
                    let head = codec::encode(&self.head).unwrap();
                    self.commit(std::mem::take(&mut txn).put(HEAD_KEY, head))
                        .await;
                }
            }
        }

        /// Scans the log as a server does that has just started.
        async fn start(&self, second: i64) {
            let unsaved = scan(&self.store, at(second)).await.unwrap();
            assert_eq!(unsaved, UnsavedFindings(None));
        }

        async fn person(&self, name: &str) -> Person {
            persons::read(&self.store, name).await.unwrap()
        }

        async fn gap_end(&self) -> Option<Timestamp> {
            self.person("anybody").await.unknown_until
        }
    }

    #[tokio::test]
    async fn deletions_by_the_old_version_get_a_record() {
        let mut log = Fixture::new().await;
        log.delete("li", 200).await;
        log.work(1, 200).await;
        log.start(NOW).await;

        let li = log.person("li").await;
        let revoked = Err(AccessEnded::Revoked("li".to_owned()));
        assert_eq!(li.check_request(at(100)), revoked);
        assert_eq!(li.check_creator(at(100)), revoked);
        assert_eq!(li.check_present(at(300)), Ok(()));
        assert_eq!(log.person("wang").await.check_request(at(100)), Ok(()));
        assert_eq!(log.gap_end().await, None);
    }

    #[tokio::test]
    async fn full_log_is_a_gap_only_if_unread_entries_have_left() {
        let mut log = Fixture::new().await;
        log.work(1, 100).await;
        log.delete("li", 200).await;
        log.work(FULL_LOG_ENTRIES, 300).await;
        log.start(NOW).await;
        log.commit(Txn::new().delete(key(1)).delete(key(2))).await;
        log.start(NOW).await;
        assert_eq!(log.gap_end().await, None);

        // In a store that no server has scanned, the missing entries are unread.
        log.commit(Txn::new().delete(DELETION_SCAN_KEY)).await;
        log.start(NOW).await;
        assert_eq!(log.gap_end().await, Some(at(300)));
    }

    #[tokio::test]
    async fn entries_that_left_for_their_age_are_an_old_gap() {
        let mut log = Fixture::new().await;
        log.work(1, 100).await;
        log.work(1, STORED_S + 400).await;
        log.commit(Txn::new().delete(key(1))).await;

        log.start(STORED_S + 500).await;
        assert_eq!(log.gap_end().await, Some(at(500)));
    }

    #[tokio::test]
    async fn damaged_entry_is_a_gap_that_does_not_move() {
        let mut log = Fixture::new().await;
        log.work(2, 100).await;
        log.work(1, 200).await;
        log.commit(Txn::new().put(key(2), "0")).await;
        log.start(NOW).await;
        assert_eq!(log.gap_end().await, Some(at(200)));

        // A damaged result fails closed, until the next scan has found the gap again.
        log.commit(Txn::new().put(DELETION_SCAN_KEY, "0")).await;
        assert_eq!(log.gap_end().await, Some(Timestamp::MAX));
        log.start(NOW).await;
        assert_eq!(log.gap_end().await, Some(at(200)));

        // No later entry limits the time of the newest one.
        log.work(1, 300).await;
        log.commit(Txn::new().put(key(4), "0").delete(DELETION_SCAN_KEY))
            .await;
        for second in [NOW, NOW + 1] {
            log.start(second).await;
            assert_eq!(log.gap_end().await, Some(at(NOW)));
        }
    }

    #[tokio::test]
    async fn log_is_scanned_once() {
        let mut log = Fixture::new().await;
        log.start(1).await;
        log.work(3, 100).await;
        log.commit(Txn::new().delete(key(1)).delete(key(2))).await;

        let before = log.store.revision().await.unwrap();
        log.start(NOW).await;
        assert_eq!(log.store.revision().await.unwrap(), before);
        assert_eq!(log.gap_end().await, None);
    }

    #[tokio::test]
    async fn restore_is_no_gap_and_brings_an_account_back() {
        let mut log = Fixture::new().await;
        log.delete("li", 200).await;
        log.delete("li", 400).await;

        // The backup has the second account named Li.
        let account = json!({
            "display": "", "roles": ["administrator"], "disabled": false, "password": "", "must_change": false,
            "generation": uuid::Uuid::nil(), "created_at": at(300),
        });
        log.commit(Txn::new().put(users::key("li"), account.to_string()))
            .await;
        let restore = log.head.resume(&Restored {
            at: at(500),
            taken_at: at(350),
            revision: Revision(1),
            requested_by: "root".to_owned(),
            approved_by: None,
            lag: [].into(),
        });
        log.append(&restore).await;

        log.start(NOW).await;
        assert_eq!(log.gap_end().await, None);
        assert_eq!(log.person("li").await.revoked_at, Some(at(200)));
    }

    /// A store that refuses every write.
    #[derive(Debug)]
    struct Full<'a>(&'a RedbStore);

    #[async_trait]
    impl StoreLayer for Full<'_> {
        fn inner(&self) -> &dyn Store {
            self.0
        }

        async fn intercept(&self, _: Txn) -> Result<TxnOutcome> {
            let detail = "full".to_owned();
            Err(Error::Invalid { detail })
        }
    }

    #[tokio::test]
    async fn deletion_that_cannot_be_written_is_kept_and_retried() {
        let mut log = Fixture::new().await;
        log.delete("li", 200).await;

        let full = Layered(Full(&log.store));
        let unsaved = scan(&full, at(NOW)).await.unwrap();
        assert_eq!(unsaved, UnsavedFindings(Some(at(200))));

        log.start(NOW).await;
        assert_eq!(log.person("li").await.revoked_at, Some(at(200)));
    }
}
