//! Looks up the [`Person`] whom a credential or a request names, and remembers deleted users.

use std::collections::BTreeMap;

use dujiang_access::member;
use dujiang_access::person::{Account, Person};
use dujiang_api::operation::Operation;
use dujiang_store::{Entry, Result, Store, Txn};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::accounts::users::{self, User};
use crate::cache::{DELETION_SCAN_KEY, ResourceCache};
use crate::codec;

/// Key prefix of [`DeletedUser`] records.
pub const DELETED_PREFIX: &str = crate::cache::DELETED_USERS_PREFIX;
/// How long the record of a deleted user is kept. The time exceeds the longest lifetime of any credential, which is 366
/// days for a service account's token.
const RETENTION: SignedDuration = SignedDuration::from_hours(367 * 24);
/// The maximum number of expired records of deleted users that are cleaned up in the transaction that deletes another
/// user.
const PRUNE_MAX: usize = 32;

/// The record of a deleted user. Without this record, the user's certificates would pass as break-glass certificates.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeletedUser {
    at: Timestamp,
}

/// The result of searching the audit log for the users that version 0.1 deleted without a [`DeletedUser`] record. The
/// store has one such record, under [`DELETION_SCAN_KEY`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionScan {
    /// The sequence number of an audit entry. Each deletion up to that entry has a record, or lies in a gap. 0 until a
    /// server has read the log.
    pub read_through: u64,
    /// The end of the latest gap: a period whose audit entries had left the store, or were damaged, before any server
    /// read them. `None` if there has been no gap.
    pub unknown_until: Option<Timestamp>,
    /// When this record was written.
    pub saved_at: Timestamp,
}

fn deleted_key(name: &str) -> String {
    format!("{DELETED_PREFIX}{name}")
}

/// Reads from the store what decides whether the credentials and requests of the person `name` are still valid: the
/// account, if one exists, and when the person's access was last revoked. A name without an account is not an error.
pub async fn read(store: &dyn Store, name: &str) -> Result<Person> {
    // In this order, a concurrent deletion is seen in at least one of the two records.
    let user = store.get(&users::key(name)).await?;
    let deleted = store.get(&deleted_key(name)).await?;
    let scan = store.get(DELETION_SCAN_KEY).await?;
    decode(name, user.as_ref(), deleted.as_ref(), scan.as_ref())
}

/// Like [`read`], looks up a person's account and last revocation, but in the cache. This also works while the store is
/// unavailable.
pub fn cached(cache: &ResourceCache, name: &str) -> Result<Person> {
    let entry = |key: &str| cache.record(key).map(|record| &record.entry);
    let user = entry(&users::key(name));
    let deleted = entry(&deleted_key(name));
    decode(name, user, deleted, entry(DELETION_SCAN_KEY))
}

/// For each user of the platform whose access has ended, the time before which the user's operator certificates are void.
pub fn ended_certificates(cache: &ResourceCache) -> BTreeMap<String, Timestamp> {
    let names = [users::PREFIX, DELETED_PREFIX]
        .into_iter()
        .flat_map(|prefix| {
            let records = cache.records(prefix);
            records.filter_map(move |record| record.entry.key.strip_prefix(prefix))
        });

    // A tenant's member cannot hold an operator certificate.
    names
        .filter(|name| member::tenant_of(name).is_none())
        .filter_map(|name| {
            let end = match cached(cache, name) {
                Ok(person) if !person.has(|account| account.is_disabled) => person.revoked_at?,
                _ => Timestamp::MAX,
            };
            Some((name.to_owned(), end))
        })
        .collect()
}

fn decode(
    name: &str,
    user: Option<&Entry>,
    deleted: Option<&Entry>,
    scan: Option<&Entry>,
) -> Result<Person> {
    let user = user.map(codec::decode::<User>).transpose()?;
    let user = user.map(|stored| stored.value);
    let deleted = deleted.map(codec::decode::<DeletedUser>).transpose()?;
    let deleted_at = deleted.map(|stored| stored.value.at);

    // A damaged record could hide any gap, but must not lock out the users who have accounts. The next server that
    // starts replaces it.
    let unknown_until = match scan.map(codec::decode::<DeletionScan>) {
        None => None,
        Some(Ok(scan)) => scan.value.unknown_until,
        Some(Err(_)) => Some(Timestamp::MAX),
    };

    Ok(Person {
        name: name.to_owned(),
        unknown_until,
        revoked_at: deleted_at.max(user.as_ref().and_then(|user| user.revoked_at)),
        account: user.map(|user| Account {
            roles: user.roles,
            is_disabled: user.disabled,
            is_service: user.service,
            created_at: user.created_at,
            demoted_at: user.demoted_at,
        }),
    })
}

/// Returns when an operation was requested, which is the time of its first event.
pub fn requested_at(operation: &Operation) -> Timestamp {
    let first = operation.status.events.first();
    first.map_or_default(|event| event.at)
}

/// Adds a record to `txn` that remembers the deletion of the user `name`, so that the user's certificates do not pass
/// as break-glass certificates. Also removes some expired records of this kind. For a tenant's member, `txn` is
/// returned unchanged.
pub async fn record_deletion(
    store: &dyn Store,
    mut txn: Txn,
    name: &str,
    now: Timestamp,
) -> Result<Txn> {
    // A member without an account has no access anyway, and tenants must not be able to accumulate records.
    if member::tenant_of(name).is_some() {
        return Ok(txn);
    }

    let key = deleted_key(name);
    let is_outdated = |entry: &&Entry| {
        let record = codec::decode::<DeletedUser>(entry);
        entry.key != key && record.is_ok_and(|record| record.value.at + RETENTION < now)
    };
    let listing = store.list(DELETED_PREFIX).await?;
    for entry in listing.entries.iter().filter(is_outdated).take(PRUNE_MAX) {
        txn = txn.delete(&*entry.key);
    }

    Ok(txn.put(key, codec::encode(&DeletedUser { at: now })?))
}
