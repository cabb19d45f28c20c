//! Serves watches from the event history in the redb file.
//!
//! A watch holds only its position and one page, so a slow reader uses no extra memory and eventually gets a
//! compaction error.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use dujiang_types::Revision;
use futures_util::stream::{Stream, try_unfold};
use redb::{Database, ReadableDatabase, ReadableTable};

use super::shared::Shared;
use super::tables::{
    HISTORY, META, META_COMPACTED, META_REVISION, RedbResult, event, event_bytes, meta,
};
use crate::{Batch, Error, Result};

/// Bytes of events per page. A revision is never split, so a page can exceed this by one transaction.
const PAGE_BYTES_MAX: u64 = 1024 * 1024;

/// A portion of the embedded store's change history that a watch has read from the file, but has not yet passed on.
struct Page {
    batches: VecDeque<Batch>,
    /// The last revision that this page covers.
    end: Revision,
}

/// Returns the stream behind a watch on the embedded store: the changes under `prefix` after the revision `after`, read
/// from the file's history. The stream does not keep the file open when the store is dropped.
pub(super) fn follow(
    shared: &Arc<Shared>,
    prefix: String,
    after: Revision,
) -> impl Stream<Item = Result<Batch>> + Send + 'static {
    let revisions = shared.revisions();
    let page = Page {
        batches: VecDeque::new(),
        end: after,
    };
    try_unfold(
        (Arc::downgrade(shared), revisions, page),
        move |(shared, mut revisions, mut page)| {
            let prefix = prefix.clone();
            async move {
                loop {
                    if let Some(batch) = page.batches.pop_front() {
                        return Ok(Some((batch, (shared, revisions, page))));
                    }
                    if *revisions.borrow_and_update() > page.end {
                        let prefix = prefix.clone();
                        let end = page.end;
                        let shared = shared.upgrade().ok_or(Error::Closed)?;
                        page = shared
                            .read(move |database| read_page(database, &prefix, end))
                            .await??;
                    } else if revisions.changed().await.is_err() {
                        return Err(ended(&shared));
                    }
                }
            }
        },
    )
}

fn ended(shared: &Weak<Shared>) -> Error {
    shared
        .upgrade()
        .map_or(Error::Closed, |shared| shared.terminal_error())
}

/// Rejects a watch whose start revision is compacted or in the future.
pub(super) fn check_start(database: &Database, after: Revision) -> RedbResult<Result<()>> {
    let transaction = database.begin_read()?;
    let table = transaction.open_table(META)?;
    let compacted = meta(&table, META_COMPACTED)?;
    let revision = meta(&table, META_REVISION)?;
    let kept = compacted <= after.0 && after.0 <= revision;
    Ok(if kept {
        Ok(())
    } else {
        Err(Error::Compacted {
            oldest: Revision(compacted),
        })
    })
}

fn read_page(database: &Database, prefix: &str, after: Revision) -> RedbResult<Result<Page>> {
    let transaction = database.begin_read()?;
    let table = transaction.open_table(META)?;
    let compacted = meta(&table, META_COMPACTED)?;
    if after.0 < compacted {
        return Ok(Err(Error::Compacted {
            oldest: Revision(compacted),
        }));
    }

    let mut page = Page {
        batches: VecDeque::new(),
        end: after,
    };
    let mut bytes = 0;
    for row in transaction.open_table(HISTORY)?.range((after.0 + 1, 0)..)? {
        let (position, row) = row?;
        let revision = position.value().0;
        let row = row.value();
        if page.end.0 < revision && bytes >= PAGE_BYTES_MAX {
            return Ok(Ok(page));
        }

        page.end = Revision(revision);
        if !row.0.starts_with(prefix) {
            continue;
        }

        bytes += event_bytes(row.0, row.3);
        match page.batches.back_mut() {
            Some(batch) if batch.revision == page.end => batch.events.push(event(revision, row)),
            _ => page.batches.push_back(Batch {
                revision: page.end,
                events: vec![event(revision, row)],
            }),
        }
    }

    page.end = Revision(meta(&table, META_REVISION)?);
    Ok(Ok(page))
}
