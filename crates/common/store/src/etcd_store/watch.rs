//! Resumable etcd watches with backpressure.
//!
//! A task reads etcd's stream into a small buffer. When the buffer is full it drops the stream and later
//! resumes from the last delivered batch, so a slow reader neither consumes memory nor blocks the connection.

use std::time::Duration;

use dujiang_types::Revision;
use etcd_client::{EventType, WatchClient, WatchOptions, WatchResponse};
use futures_util::stream::unfold;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::call::{self, CALL_TIMEOUT, is_too_large};
use super::convert::{self, RevisionOffset, entry, store_key};
use crate::{Batch, Error, Event, Result, Store, Watch};

/// How many revisions' changes an etcd watch buffers for its reader. This is enough to absorb a scheduling pause.
const BATCHES_MAX: usize = 64;
/// How many places must be free in a watch's buffer before the watch resumes after its reader fell behind. It waits for
/// this many because each resumption discards some data.
const BATCHES_RESUME: usize = BATCHES_MAX / 2;
/// How long a watch waits after its stream from etcd breaks, before it resumes the stream.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

struct Follower {
    store: Box<dyn Store>,
    client: WatchClient,
    base: RevisionOffset,
    prefix: String,
    /// The revision up to which all changes have been passed to the reader. A broken etcd stream is resumed after this
    /// revision.
    after: Revision,
    reader: Sender<Result<Batch>>,
}

/// Why one etcd watch stream ended, which decides whether and when the watch is resumed.
enum End {
    /// The watch's reader was dropped, so the watch ends.
    Dropped,
    /// The buffer is full because the reader does not keep up. The watch resumes once half of the buffer is free.
    Full,
    /// The connection or the etcd member failed. The watch resumes after a short pause.
    Broken(Error),
    /// The watch cannot be resumed, for example because its revision was compacted.
    Lost(Error),
}

/// Starts a watch for the changes under `prefix` after the revision `after`, which must not exceed the store's
/// revision.
pub(super) fn start(
    store: Box<dyn Store>,
    client: WatchClient,
    base: RevisionOffset,
    prefix: &str,
    after: Revision,
) -> Watch {
    let (reader, batches) = mpsc::channel(BATCHES_MAX);
    tokio::spawn(
        Follower {
            store,
            client,
            base,
            prefix: prefix.to_owned(),
            after,
            reader,
        }
        .run(),
    );

    Watch::new(unfold(batches, async |mut batches| {
        batches.recv().await.map(|batch| (batch, batches))
    }))
}

impl Follower {
    async fn run(mut self) {
        let reader = self.reader.clone();
        loop {
            let end = tokio::select! {
                () = reader.closed() => return,
                end = self.follow() => end,
            };
            match end {
                End::Dropped => return,
                End::Full => {
                    if reader.reserve_many(BATCHES_RESUME).await.is_err() {
                        return;
                    }
                }
                End::Broken(error) => {
                    warn!(
                        error = &error as &dyn std::error::Error,
                        prefix = self.prefix,
                        "watch broke; resuming"
                    );
                    sleep(RETRY_PAUSE).await;
                }
                End::Lost(error) => {
                    // The reader may already be dropped.
                    reader.send(Err(error)).await.unwrap_or_default();
                    return;
                }
            }
        }
    }

    /// Opens an etcd watch after the last delivered revision, and passes its changes to the reader. Returns why the
    /// stream ended, which decides whether the watch is resumed.
    async fn follow(&mut self) -> End {
        // After a restore the store's revision may be lower than the reader's, and etcd would wait without an
        // error.
        match self.store.revision().await {
            Ok(revision) if revision < self.after => {
                return End::Lost(Error::Compacted { oldest: revision });
            }
            Ok(_) => {}
            Err(error) => return End::Broken(error),
        }

        // Start at the last revision seen, not at the next revision. etcd would serve a stream that begins exactly at a
        // compacted revision, although it may have dropped a deletion made there.
        let options = WatchOptions::new()
            .with_range(convert::range_end(&self.prefix))
            .with_start_revision(self.base.to_etcd(self.after).max(1))
            // Use periodic progress notifications: before etcd 3.4.25 and 3.5.8, a requested notification could
            // overtake events.
            .with_progress_notify();
        let mut client = self.client.clone();

        let watching = timeout(
            CALL_TIMEOUT,
            client.watch(convert::key(&self.prefix), Some(options)),
        );
        let Ok(watching) = watching.await else {
            return End::Broken(
                call::Failure::TimedOut {
                    action: "watch",
                    limit: CALL_TIMEOUT,
                }
                .into(),
            );
        };

        let mut stream = match watching {
            Ok(stream) => stream,
            Err(error) => return End::Broken(Error::unavailable("watch", error)),
        };
        loop {
            let response = match stream.message().await {
                Ok(Some(response)) => response,
                Ok(None) => return End::Broken(Error::Closed),
                // The backlog exceeds the message size limit.
                Err(error) if is_too_large(&error) => return self.lost().await,
                Err(error) => return End::Broken(Error::unavailable("watch", error)),
            };
            if let Some(end) = self.deliver(&response) {
                return end;
            }
        }
    }

    async fn lost(&self) -> End {
        match self.store.revision().await {
            Ok(oldest) => End::Lost(Error::Compacted { oldest }),
            Err(error) => End::Broken(error),
        }
    }

    /// Passes the changes in one etcd watch response to the reader, as one batch per revision. Returns `None` if the
    /// stream can continue, or else the reason why it must end.
    fn deliver(&mut self, response: &WatchResponse) -> Option<End> {
        if response.compact_revision() > 0 {
            let oldest = self.base.to_store(response.compact_revision());
            return Some(End::Lost(Error::Compacted { oldest }));
        }

        if response.canceled() {
            let reason = std::io::Error::other(response.cancel_reason().to_owned());
            return Some(End::Broken(Error::unavailable("watch", reason)));
        }

        if response.events().is_empty() && !response.created() {
            let header = response.header();
            let progress =
                header.map_or(self.after, |header| self.base.to_store(header.revision()));
            debug!(prefix = self.prefix, %progress, "watch progress");
            self.after = self.after.max(progress);
        }

        let batches = match batches(response, self.after, self.base) {
            Ok(batches) => batches,
            Err(error) => return Some(End::Lost(error)),
        };
        for batch in batches {
            let revision = batch.revision;
            match self.reader.try_send(Ok(batch)) {
                Ok(()) => self.after = revision,
                Err(TrySendError::Full(_)) => return Some(End::Full),
                Err(TrySendError::Closed(_)) => return Some(End::Dropped),
            }
        }

        None
    }
}

/// Groups the events of a response by revision, omitting revisions up to `after`. etcd never splits a revision over two
/// responses.
fn batches(response: &WatchResponse, after: Revision, base: RevisionOffset) -> Result<Vec<Batch>> {
    let mut batches: Vec<Batch> = Vec::new();
    for event in response.events() {
        let Some(kv) = event.kv() else { continue };
        let revision = base.to_store(kv.mod_revision());
        if revision <= after {
            continue;
        }

        let event = match event.event_type() {
            EventType::Put => Event::Put(entry(kv, base)?),
            EventType::Delete => Event::Delete {
                key: store_key(kv)?,
            },
        };

        match batches.last_mut() {
            Some(batch) if batch.revision == revision => batch.events.push(event),
            _ => batches.push(Batch {
                revision,
                events: vec![event],
            }),
        }
    }

    for batch in &mut batches {
        batch
            .events
            .sort_by(|left, right| left.key().cmp(right.key()));
    }

    Ok(batches)
}
