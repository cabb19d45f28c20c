//! Finds the users that version 0.1 deleted, so that their credentials and requests do not pass for a break-glass
//! certificate holder's (ADR 0137).
//!
//! Version 0.1 keeps no record of a deleted user, but commits an audit entry together with the deletion. Each server
//! reads the audit log in the store before it serves requests. It then follows the log, because another server may still
//! run version 0.1. For each deletion, the server writes the record that this version would have written, which all
//! checks of credentials and requests consult. Certificates are also checked against the findings in memory, which
//! cover the gaps in the log and the time until the next read.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_access::audit::{Entry, Head};
use dujiang_access::member;
use dujiang_access::person::{Person, SUPERVISOR};
use dujiang_control_core::accounts::{persons, users};
use dujiang_control_core::audit::{HEAD_KEY, PREFIX, key};
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::controller::Periodic;
use dujiang_control_core::{Cluster, UnfencedStore, codec};
use dujiang_service::lock;
use dujiang_store::{Error, Result, Store, Txn};
use jiff::Timestamp;

use crate::audit_history::COLLECTION;

pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of new audit entries that are read one by one. For more entries, the whole log is listed.
const SINGLE_READS_MAX: u64 = 1_000;
/// With at least this many audit entries in the store, older entries may have left the store before their time.
const FULL_LOG_ENTRIES: usize = COLLECTION.stored_max / 10 * 9;

/// The deletions of users that this server has found in the audit log.
#[derive(Debug, Default)]
pub(crate) struct DeletedUsers(Mutex<Findings>);

#[derive(Debug, Default)]
struct Findings {
    /// The sequence number of the newest audit entry that has been read.
    seq: u64,
    /// The time of the latest deletion, by user name.
    deleted_at: BTreeMap<String, Timestamp>,
    /// Audit entries up to this time could not be read, so any user may have been deleted until then.
    unknown_until: Option<Timestamp>,
    /// The cache from just before the audit log was last read.
    cache: Option<Arc<ResourceCache>>,
}

impl DeletedUsers {
    /// Reads the audit entries that are new since the last call.
    pub(crate) async fn refresh(&self, cluster: &Cluster) -> Result<()> {
        let cache = cluster.unguarded_snapshot();
        self.read_log(&*cluster.extension::<UnfencedStore>().0)
            .await?;

        lock(&self.0).cache = Some(cache);
        Ok(())
    }

    /// Reads the new audit entries, and records the deletions among them in `store`. A server calls this before it
    /// fills its cache, so that the first request already sees the records.
    pub(crate) async fn read_log(&self, store: &dyn Store) -> Result<()> {
        let known = lock(&self.0).seq;
        let (entries, mut read_through) = entries_after(store, known).await?;

        for (index, stored) in entries.iter().enumerate() {
            let Ok(decoded) = codec::decode::<Entry>(stored) else {
                lock(&self.0).unknown_until = Some(Timestamp::now());
                continue;
            };

            let entry = decoded.value;
            if index == 0 && entry.seq > known + 1 && entries.len() >= FULL_LOG_ENTRIES {
                let mut findings = lock(&self.0);
                findings.unknown_until = findings.unknown_until.max(Some(entry.at));
            }
            for name in unrecorded_deletions(&entry) {
                lock(&self.0).note_deletion(name, entry.at);

                // A full store must not keep the server from starting, because only a running server can compact it.
                if let Err(error) = record(store, name, entry.at).await {
                    tracing::warn!(%error, user = name, "cannot record a deleted user; retrying");
                    read_through = known;
                }
            }
        }

        lock(&self.0).seq = read_through;
        Ok(())
    }

    /// Adds to `person` a deletion that has left no record of its own.
    pub(crate) fn complete(&self, mut person: Person) -> Result<Person> {
        let findings = lock(&self.0);
        let mut deleted_at = findings.deleted_at.get(&person.name).copied();

        if let Some(account) = &person.account {
            // A restore can bring a deleted account back. That account is older than the deletion, and is valid.
            deleted_at = deleted_at.filter(|at| *at < account.created_at);
        } else if person.name != SUPERVISOR {
            deleted_at = deleted_at.max(findings.unknown_until);

            // The account may have disappeared so recently that the audit entry has not been read yet.
            if let Some(cache) = &findings.cache
                && let Some(account) = persons::cached(cache, &person.name)?.account
                && person.revoked_at < Some(account.created_at)
            {
                deleted_at = Some(Timestamp::MAX);
            }
        }

        person.revoked_at = person.revoked_at.max(deleted_at);
        Ok(person)
    }
}

impl Findings {
    fn note_deletion(&mut self, name: &str, at: Timestamp) {
        let latest = self.deleted_at.entry(name.to_owned()).or_insert(at);
        *latest = at.max(*latest);
    }
}

/// Reads the audit entries after the sequence number `known`, and possibly older ones. Also returns the sequence number
/// after which the next read starts.
async fn entries_after(store: &dyn Store, known: u64) -> Result<(Vec<dujiang_store::Entry>, u64)> {
    let newest = match codec::read::<Head>(store, HEAD_KEY).await {
        Ok(head) => head.map_or(0, |head| head.value.seq),
        // The server must start even if the newest sequence number is damaged, so that an operator can inspect the log.
        Err(Error::Corrupt { .. }) => return Ok((store.list(PREFIX).await?.entries, known)),
        Err(error) => return Err(error),
    };

    let mut entries = Vec::new();
    if known > 0 && (known..=known + SINGLE_READS_MAX).contains(&newest) {
        for seq in known + 1..=newest {
            entries.extend(store.get(&key(seq)).await?);
        }
    } else if newest > 0 {
        entries.extend(store.list(PREFIX).await?.entries);
    }

    Ok((entries, newest))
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

/// Writes the record that the user `name` was deleted at `deleted_at`, unless the store already has a revocation from
/// that time or later. The deletion's own audit entry explains the write.
async fn record(store: &dyn Store, name: &str, deleted_at: Timestamp) -> Result<()> {
    let person = persons::read(store, name).await?;
    // A restore can bring a deleted account back. That account is older than the deletion, and is valid.
    let is_restored = person.has(|account| account.created_at <= deleted_at);
    if is_restored || person.revoked_at >= Some(deleted_at) {
        return Ok(());
    }

    let txn = persons::record_deletion(store, Txn::new(), name, deleted_at).await?;
    store.transact(txn).await.map(drop)
}

/// The job with which every server follows the audit log.
pub(crate) fn follow(cluster: &Cluster) -> Periodic {
    let cluster = cluster.handle();
    Periodic::new(INTERVAL, move || {
        let cluster = cluster.clone();
        Box::pin(async move {
            let deleted_users = cluster.extension::<Arc<DeletedUsers>>();
            Ok(deleted_users.refresh(&cluster).await?)
        })
    })
}

#[cfg(test)]
mod tests {
    use dujiang_access::Action;
    use dujiang_access::audit::{AuditEvent, AuthMethod};
    use dujiang_access::person::{AccessEnded, BREAK_GLASS_LIFETIME};
    use dujiang_store::RedbStore;
    use serde_json::{Value, json};

    use super::*;
    use crate::audit::{self, AuditLog};

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Audits a change of the account `name` at second 200, and writes no other record, as version 0.1 does.
    async fn audit_change(log: &AuditLog, name: &str, after: Value) {
        let from = [127, 0, 0, 1].into();
        let event = AuditEvent {
            at: at(200),
            before: json!({users::key(name): {"disabled": true}}),
            after,
            ..audit::event(
                "root",
                AuthMethod::Certificate,
                from,
                Action::UsersWrite,
                name,
            )
        };
        let outcome = log.write(Txn::new(), event).await.unwrap();
        assert!(outcome.committed().is_some());
    }

    #[tokio::test]
    async fn certificate_of_a_user_deleted_without_a_record_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = RedbStore::open(&dir.path().join("store.redb")).await;
        let log = AuditLog::new(Arc::new(store.unwrap()));
        let deleted_users = DeletedUsers::default();
        let role_count = |name: &str, issued: i64| {
            let person = Person {
                name: name.to_owned(),
                account: None,
                revoked_at: None,
            };
            let person = deleted_users.complete(person).unwrap();
            let roles = person.certificate_roles(at(issued), BREAK_GLASS_LIFETIME);
            roles.map(|roles| roles.len())
        };
        let revoked = |name: &str| Err(AccessEnded::Revoked(name.to_owned()));

        // Before the upgrade, Li is deleted, and Wang is only changed.
        audit_change(&log, "li", json!({})).await;
        audit_change(&log, "wang", json!({"users/wang": {"disabled": false}})).await;
        deleted_users.read_log(log.store()).await.unwrap();
        assert_eq!(role_count("li", 100), revoked("li"));
        assert_eq!(role_count("li", 300), Ok(3));
        assert_eq!(role_count("wang", 100), Ok(3));

        // Requests, join tokens and database certificates are checked against the store's records alone.
        let li = persons::read(log.store(), "li").await.unwrap();
        let ended = Err(AccessEnded::Revoked("li".to_owned()));
        assert_eq!(li.check_request(at(100)), ended);
        assert_eq!(li.check_creator(at(100)), ended);
        let wang = persons::read(log.store(), "wang").await.unwrap();
        assert_eq!(wang.check_request(at(100)), Ok(()));

        // During the upgrade, an old server deletes Wang.
        audit_change(&log, "wang", json!({})).await;
        deleted_users.read_log(log.store()).await.unwrap();
        assert_eq!(role_count("wang", 100), revoked("wang"));
        assert_eq!(role_count("root", 100), Ok(3));

        // An unreadable entry could be the deletion of any user.
        audit_change(&log, "zhao", json!({})).await;
        let damage = Txn::new().put(key(4), codec::encode(&0).unwrap());
        let outcome = log.store().transact(damage).await.unwrap();
        assert!(outcome.committed().is_some());
        deleted_users.read_log(log.store()).await.unwrap();
        assert_eq!(role_count("zhao", 100), revoked("zhao"));
        assert_eq!(role_count(SUPERVISOR, 100), Ok(3));
    }
}
