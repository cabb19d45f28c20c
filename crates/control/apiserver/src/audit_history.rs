//! The audit log over time: its archiving, its continuation after a restore, and searches that span store and archive.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dujiang_access::api::AuditPage;
use dujiang_access::audit::{Entry, Head};
use dujiang_api::backup::archive::Period;
use dujiang_control_core::archive::{self, Archive, Collection, Description, Record};
use dujiang_control_core::audit::{DIGITS, HEAD_KEY, PREFIX, RESTORES_KEY};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::visibility::Visibility;
use dujiang_control_core::{Cluster, codec};
use dujiang_types::Code;

/// The number of consecutive audit entries that form one block. A block is read with one listing of the store, and is
/// one partition of the archive.
const BLOCK: u64 = 1_000;
const BLOCK_DIGITS: usize = DIGITS - 3;
/// The time after which an audit search that reads the archive returns the entries found so far, with the position at
/// which to continue.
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

/// Converts the error of reading an audit record from the control store. A record that cannot be decoded may have been
/// tampered with, so its error names the record and the remedy.
fn read_error(error: dujiang_store::Error) -> ApiError {
    match error {
        dujiang_store::Error::Corrupt { key, detail } => {
            tracing::error!(key, detail, "a record of the audit log is damaged");
            let message = format!(
                "the audit log is damaged: the record {key} in the control store cannot be decoded ({detail}); \
                 report possible tampering to the security team, and put the record's earlier value back \
                 as the runbook RecordUnreadable describes"
            );
            ApiError::new(Code::Internal, message)
        }
        other => other.into(),
    }
}

/// Returns a sequence number above `seq` such that no entry lies between the two numbers, and that is in the block of the
/// next entry. `None` if neither the store nor the archive has a later entry.
pub(crate) async fn next_block(cluster: &Cluster, seq: u64) -> ApiResult<Option<u64>> {
    let listing = cluster.store().list(PREFIX).await?;
    let stored = listing.entries.iter();
    let mut candidates: Vec<u64> = stored
        .filter_map(|entry| entry.key[PREFIX.len()..].parse().ok())
        .collect();

    // The archive is read second, because entries move from the store to the archive.
    if let Some(archive) = archive::open_if_needed(cluster, COLLECTION.name, None).await? {
        let ends = archived_block_ends(&archive).await?.into_iter();
        let later = ends.filter(|end| *end > seq);
        candidates.extend(later.map(|end| (end - end % BLOCK).max(seq + 1)));
    }

    Ok(candidates.into_iter().filter(|next| *next > seq).min())
}

/// The last sequence number of each archived block.
async fn archived_block_ends(archive: &Archive) -> ApiResult<Vec<u64>> {
    let names = archive.list(COLLECTION.name).await?;
    let blocks = names.iter().filter_map(|name| name.parse::<u64>().ok());

    Ok(blocks
        .filter_map(|block| block.checked_mul(BLOCK)?.checked_add(BLOCK - 1))
        .collect())
}

/// A search of the audit log, in the store and in the archive, from newer entries to older ones. It finds only entries
/// that the caller may see.
pub(crate) struct Search<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) visibility: &'a Visibility,
    pub(crate) period: Option<&'a Period>,
    pub(crate) matches: &'a (dyn Fn(&Entry) -> bool + Sync),
}

/// The places where an audit search continues when the next older entry is not in the store.
struct History {
    archive: Option<Archive>,
    /// The last sequence number of each archived block, and the last before each restore.
    ends: Vec<u64>,
}

impl Search<'_> {
    /// Returns up to `limit` matching audit entries with sequence numbers below `before`, newest first. A page can be
    /// short or empty even though more pages follow.
    pub(crate) async fn page(&self, before: Option<u64>, limit: usize) -> ApiResult<AuditPage> {
        let started = Instant::now();
        let head = codec::read::<Head>(&**self.cluster.store(), HEAD_KEY)
            .await
            .map_err(read_error)?;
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

    /// Reads the audit entries that the control store still holds in the block of 1,000 that contains the sequence
    /// number `last`, up to and including `last`. They are keyed by sequence number.
    async fn stored_block(&self, last: u64) -> ApiResult<BTreeMap<u64, Entry>> {
        let prefix = format!("{PREFIX}{}", block_name(last));
        let listing = self.cluster.store().list(&prefix).await?;

        let mut entries = BTreeMap::new();
        for stored in &listing.entries {
            let entry: Entry = codec::decode(stored).map_err(read_error)?.value;
            if entry.seq <= last {
                entries.insert(entry.seq, entry);
            }
        }
        Ok(entries)
    }

    /// Adds the archived entries of a block, up to sequence number `last`, to the `entries` read from the store.
    /// Returns the sequence number at which the search continues, or 0 if nothing older exists.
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
            let cache = self.cluster.unguarded_snapshot();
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
        let restores = codec::read::<Vec<u64>>(&**self.cluster.store(), RESTORES_KEY)
            .await
            .map_err(read_error)?;
        let mut ends = restores.unwrap_or_default().value;

        let archive = archive::open_if_needed(self.cluster, COLLECTION.name, self.period).await?;
        if let Some(archive) = &archive {
            ends.extend(archived_block_ends(archive).await?);
        }

        Ok(History { archive, ends })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_record_is_named_with_the_remedy() {
        let error = read_error(dujiang_store::Error::Corrupt {
            key: "audit/000000000000002".to_owned(),
            detail: "missing field `seq`".to_owned(),
        });

        let text = format!("{error:?}");
        for expected in ["damaged", "audit/000000000000002", "RecordUnreadable"] {
            assert!(text.contains(expected), "{text}");
        }
    }
}
