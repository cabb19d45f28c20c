//! The audit log over time: its archiving, its continuation after a restore, and searches that span store and archive.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dujiang_access::api::AuditPage;
use dujiang_access::audit::{Entry, Head};
use dujiang_api::archive::Period;
use dujiang_api::status::Restored;
use dujiang_cluster::{Cluster, codec};
use dujiang_store::backup::BackupEntry;
use dujiang_types::tolerant;

use crate::archive::{self, Archive, Collection, Description, Record};
use crate::audit::{DIGITS, HEAD_KEY, PREFIX, key};
use crate::error::ApiResult;
use crate::visibility::Visibility;

/// Entries in one prefix listing of the store, and in one partition of the archive.
const BLOCK: u64 = 1_000;
const BLOCK_DIGITS: usize = DIGITS - 3;
/// Key of the sequence numbers after which a restore has skipped ahead.
pub(crate) const RESTORES_KEY: &str = "audit-restores";
/// After this time a search returns what it has, and where to continue.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);

pub(crate) const COLLECTION: Collection = Collection {
    name: "audit",
    stored_days: 35,
    stored_max: 10_000,
    is_indexed: false,
    describe,
};

fn block_name(seq: u64) -> String {
    format!("{:0BLOCK_DIGITS$}", seq / BLOCK)
}

fn describe(stored: &dujiang_store::Entry) -> dujiang_store::Result<Option<Description>> {
    let entry: Entry = codec::decode(stored)?.value;

    Ok(Some(Description {
        at: entry.at,
        scope: entry.scope,
        block: Some(block_name(entry.seq)),
        outlives: None,
    }))
}

/// Gives the records of a backup the audit log of the store that they replace, so that a restore erases no entry.
///
/// Returns false, and changes nothing, unless that log continues the backup's. The records are no longer sorted.
pub fn carry_audit_log(backup: &mut Vec<BackupEntry>, replaced: &[BackupEntry]) -> bool {
    // An entry has the fields of its head.
    let head_at = |records: &[BackupEntry], key: &str| {
        let record = records.iter().find(|record| record.key == key)?;
        tolerant::from_slice::<Head>(record.value.as_bytes()).ok()
    };
    let own = head_at(backup, HEAD_KEY).unwrap_or_default();
    let is_later = head_at(replaced, HEAD_KEY).is_some_and(|head| head.seq >= own.seq);

    let own_key = key(own.seq);
    let is_same_chain = match head_at(replaced, &own_key) {
        Some(entry) => entry.digest == own.digest,
        // It has moved to the archive, with all earlier ones.
        None => !replaced
            .iter()
            .any(|record| record.key.starts_with(PREFIX) && record.key < own_key),
    };
    if !is_later || !is_same_chain {
        return false;
    }

    let is_audit = |key: &str| key.starts_with(PREFIX) || key == HEAD_KEY || key == RESTORES_KEY;
    backup.retain(|record| !is_audit(&record.key));
    backup.extend(
        replaced
            .iter()
            .filter(|record| is_audit(&record.key))
            .cloned(),
    );
    true
}

/// Appends the entry of a restore to the contents of the restored store; see [`Head::resume`].
pub fn resume_audit_log(
    store: &mut BTreeMap<String, Bytes>,
    restored: &Restored,
) -> serde_json::Result<()> {
    let Some(head) = store.get(HEAD_KEY) else {
        return Ok(());
    };
    let head: Head = tolerant::from_slice(head)?;
    let mut restores: Vec<u64> = match store.get(RESTORES_KEY) {
        Some(value) => tolerant::from_slice(value)?,
        None => Vec::new(),
    };

    let entry = head.resume(restored);
    restores.push(head.seq);
    store.insert(key(entry.seq), serde_json::to_vec(&entry)?.into());
    store.insert(
        HEAD_KEY.to_owned(),
        serde_json::to_vec(&entry.head())?.into(),
    );
    store.insert(
        RESTORES_KEY.to_owned(),
        serde_json::to_vec(&restores)?.into(),
    );

    Ok(())
}

/// A search from newer entries to older ones.
pub(crate) struct Search<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) visibility: &'a Visibility,
    pub(crate) period: Option<&'a Period>,
    pub(crate) matches: &'a (dyn Fn(&Entry) -> bool + Sync),
}

/// Where to look once the store's consecutive entries end.
struct History {
    archive: Option<Archive>,
    /// The last sequence number of each archived block, and the last before each restore.
    ends: Vec<u64>,
}

impl Search<'_> {
    /// Returns up to `limit` entries below `before`. A page that has a successor can be shorter, or empty.
    pub(crate) async fn page(&self, before: Option<u64>, limit: usize) -> ApiResult<AuditPage> {
        let started = Instant::now();
        let head = codec::read::<Head>(&**self.cluster.store(), HEAD_KEY).await?;
        let newest = head.map_or(0, |head| head.value.seq);

        let mut next = before.map_or(newest, |before| newest.min(before.saturating_sub(1)));
        let mut items = Vec::new();
        let mut history = None;

        // One more entry than the limit shows that another page follows.
        while next > 0 && items.len() <= limit {
            let mut entries = self.stored_block(next).await?;
            if entries.contains_key(&next) {
                while let Some(entry) = entries.remove(&next) {
                    items.extend(Some(entry).filter(|entry| self.selects(entry)));
                    next = next.saturating_sub(1);
                }
                continue;
            }

            if history.is_some() && started.elapsed() > SEARCH_TIME_MAX {
                break;
            }
            match self.complete_block(&mut history, next, &mut entries).await {
                Ok(older) => next = older,
                Err(error) if items.is_empty() => return Err(error),
                // Recent entries stay readable without the repository. The next page reports the error.
                Err(_) => break,
            }
            items.extend(
                entries
                    .into_values()
                    .rev()
                    .filter(|entry| self.selects(entry)),
            );
        }

        if items.len() > limit {
            next = items[limit].seq;
            items.truncate(limit);
        }
        Ok(AuditPage {
            items,
            next: (next > 0).then_some(next + 1),
        })
    }

    fn selects(&self, entry: &Entry) -> bool {
        self.visibility.includes(&entry.scope)
            && self.period.is_none_or(|period| period.contains(entry.at))
            && (self.matches)(entry)
    }

    /// The store's entries from the start of a block up to `last`.
    async fn stored_block(&self, last: u64) -> ApiResult<BTreeMap<u64, Entry>> {
        let prefix = format!("{PREFIX}{}", block_name(last));
        let listing = self.cluster.store().list(&prefix).await?;

        let mut entries = BTreeMap::new();
        for stored in &listing.entries {
            let entry: Entry = codec::decode(stored)?.value;
            if entry.seq <= last {
                entries.insert(entry.seq, entry);
            }
        }
        Ok(entries)
    }

    /// Adds a block's archived entries up to `last` to its stored ones. Returns where to continue, or 0.
    async fn complete_block(
        &self,
        history: &mut Option<History>,
        last: u64,
        entries: &mut BTreeMap<u64, Entry>,
    ) -> ApiResult<u64> {
        let loaded = match history.take() {
            Some(loaded) => loaded,
            None => self.history().await?,
        };
        let history = history.insert(loaded);

        let first = last - last % BLOCK;
        let older = if entries.is_empty() {
            history
                .ends
                .iter()
                .copied()
                .filter(|end| *end < first)
                .max()
        } else {
            first.checked_sub(1)
        };

        if let Some(archive) = &history.archive {
            let cache = self.cluster.cache();
            let mut collect = |record: Record| -> ApiResult<()> {
                if record.is_visible(&cache, self.visibility) {
                    let entry: Entry = codec::decode(&record.into_entry())?.value;
                    if entry.seq <= last {
                        entries.entry(entry.seq).or_insert(entry);
                    }
                }
                Ok(())
            };

            let partition = format!("{PREFIX}{}", block_name(last));
            Box::pin(archive.scan(&partition, self.period, &mut collect)).await?;
        }

        Ok(older.unwrap_or_default())
    }

    async fn history(&self) -> ApiResult<History> {
        let restores = codec::read::<Vec<u64>>(&**self.cluster.store(), RESTORES_KEY).await?;
        let mut ends = restores.unwrap_or_default().value;

        let archive = archive::open_if_needed(self.cluster, COLLECTION.name, self.period).await?;
        if let Some(archive) = &archive {
            for name in archive.list(COLLECTION.name).await? {
                let block = name.parse::<u64>().ok();
                ends.extend(
                    block.and_then(|block| block.checked_mul(BLOCK)?.checked_add(BLOCK - 1)),
                );
            }
        }

        Ok(History { archive, ends })
    }
}

#[cfg(test)]
mod tests {
    use dujiang_types::Revision;

    use super::*;

    /// A store with these entries of the chain `chain`.
    fn store(chain: &str, numbers: &[u64]) -> Vec<BackupEntry> {
        let record = |key: String, seq: u64| BackupEntry {
            key,
            revision: Revision(1),
            value: format!(r#"{{"seq":{seq},"digest":"{chain}{seq}","user":"li"}}"#),
        };
        let entries = numbers.iter().map(|seq| record(key(*seq), *seq));
        let head = numbers.last().map(|seq| record(HEAD_KEY.to_owned(), *seq));
        entries.chain(head).collect()
    }

    #[test]
    fn carries_only_a_continuation() {
        let backup = store("a", &[1, 2]);
        for (replaced, is_carried) in [
            (store("a", &[1, 2, 3]), true),
            (store("a", &[7, 8]), true),
            (store("a", &[1]), false),
            (store("a", &[1, 900]), false),
            (store("b", &[1, 2, 3]), false),
            (Vec::new(), false),
        ] {
            let mut records = backup.clone();
            assert_eq!(carry_audit_log(&mut records, &replaced), is_carried);
            assert_eq!(&records, if is_carried { &replaced } else { &backup });
        }
    }
}
