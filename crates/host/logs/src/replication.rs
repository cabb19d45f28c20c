//! Exactly-once log replication from each host to the collectors.
//!
//! A sender must not lose or duplicate lines when a collector is down or a response is lost. The log store doubles as
//! the send queue, and an offset is the ID of a block, which increases monotonically.
//!
//! 1. The sender starts with an empty batch, to learn the receiver's offset for this sender.
//! 2. The sender sends the local lines after that offset, one batch at a time.
//! 3. The receiver stores a batch only if `after` equals its own offset, and commits the new offset with the lines.
//!    Every response carries the receiver's current offset.
//!
//! For example, a host in chengdu-1 sends blocks 41 to 45 with `after: 40`. The collector in chengdu-2 stores them, but
//! the response is lost. The collector ignores the retry and responds with 45, so the host continues with block 46.
//! Replication thus catches up after any outage within the retention period.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_service::retry::Retry;
use dujiang_types::error::chain;
use dujiang_types::{DcId, HostId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::error::RecvError;
use utoipa::ToSchema;

use crate::error::Error;
use crate::line::Line;
use crate::segment::WriteBatch;
use crate::store::Logs;

const BATCH_LINES: usize = 2_000;
/// A batch ends with the block of lines that takes its JSON beyond this size. The receiver accepts twice as much.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;
const BATCH_DELAY: Duration = Duration::from_millis(250);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(500);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// A batch of log lines that one host sends to a collector, with the offsets by which the collector detects a duplicate
/// or a gap.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LogBatch {
    /// The host that sends these log lines. It must be the host that the sender's certificate names.
    pub from: HostId,
    /// The offset that this batch follows. The receiver ignores the batch if its own offset differs.
    pub after: i64,
    /// The offset that the receiver acknowledges once it has stored this batch. The sender's next batch follows this
    /// offset.
    pub to: i64,
    /// The sender's log lines between the offsets `after` and `to`. Empty if the sender only asks for the receiver's
    /// offset.
    pub lines: Vec<Line>,
}

/// The authenticated sender of a batch. The server adds this extension to a request from the peer's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sender {
    /// The host that sends the log lines, according to its certificate. A batch in another host's name is refused.
    pub host: HostId,
    /// The sender's data center, according to its certificate. It replaces the data center in each received log line.
    pub dc: DcId,
    /// Whether the sender is a control host. Each line from any other host gets the field `source_host`, so that such a
    /// host cannot pose as the control plane or as another host.
    pub is_trusted: bool,
}

impl Sender {
    /// Records where a received line really comes from, whatever the line claims.
    pub(crate) fn attribute(&self, line: &mut Line, now: Timestamp) {
        line.dc.clone_from(&self.dc);
        line.limit_time(now);

        if !self.is_trusted {
            let host = self.host.as_str().into();
            line.fields.insert("source_host".to_owned(), host);
        }
    }
}

/// A collector's response to a batch of log lines, which tells the sender how far its logs have been stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AckOffset {
    /// The offset after which the sender must continue: the `to` of the last batch that was accepted from this sender,
    /// or 0 if there was none.
    pub offset: i64,
}

/// A destination to which a host sends its log lines in batches: another host's collector, or an external endpoint such
/// as Loki.
pub(crate) trait Receiver: Send + Sync {
    /// Sends a batch of log lines to this destination, and returns the acknowledged offset, after which the next batch
    /// must continue.
    fn send(&self, batch: &LogBatch) -> impl Future<Output = Result<i64, reqwest::Error>> + Send;

    fn name(&self) -> &str;
}

/// A telemetry collector on another host, as a destination to which this host sends its log lines.
struct PeerCollector {
    url: String,
    client: reqwest::Client,
}

impl Receiver for PeerCollector {
    async fn send(&self, batch: &LogBatch) -> Result<i64, reqwest::Error> {
        let response = self
            .client
            .post(&self.url)
            .timeout(TIMEOUT)
            .json(batch)
            .send()
            .await?;
        Ok(response
            .error_for_status()?
            .json::<AckOffset>()
            .await?
            .offset)
    }

    fn name(&self) -> &str {
        &self.url
    }
}

impl Logs {
    /// Replicates local lines to the collector at `url` until cancelled.
    pub async fn send_to(&self, from: HostId, url: &str, client: reqwest::Client) {
        let url = format!("{}/v1/logs", url.trim_end_matches('/'));
        // The response to the first, empty batch supplies the real offset.
        self.deliver(from, 0, &PeerCollector { url, client }).await;
    }

    /// Sends local lines after the offset `after` to `receiver`, one batch at a time, and retries failures until
    /// cancelled. The first batch is empty, and only fetches the receiver's offset.
    pub(crate) async fn deliver(&self, from: HostId, mut after: i64, receiver: &impl Receiver) {
        let mut batch = Some(LogBatch {
            from: from.clone(),
            after,
            to: after,
            lines: Vec::new(),
        });
        let new_retry = || Retry::doubling(BACKOFF_MIN, BACKOFF_MAX);
        let mut retry = new_retry();

        loop {
            // Subscribe before reading, so that no append is missed.
            let mut appended = self.tail();
            if let Some(batch) = &batch {
                match receiver.send(batch).await {
                    Ok(acked) => {
                        after = acked;
                        retry = new_retry();
                        self.record_ack(receiver.name(), acked);
                    }
                    Err(error) => {
                        tracing::warn!(error = chain(&error), "cannot send logs; retrying");
                        retry.pause().await;
                        continue;
                    }
                }
            }

            let logs = self.clone();
            let from = from.clone();
            let next = tokio::task::spawn_blocking(move || logs.next_batch(from, after)).await;
            batch = match next {
                Ok(Ok(next)) => next,
                Ok(Err(error)) => {
                    tracing::error!(error = chain(&error), "cannot read logs for replication");
                    tokio::time::sleep(BACKOFF_MAX).await;
                    None
                }
                Err(_) => return, // The runtime is shutting down.
            };

            if batch.is_none() {
                if let Err(RecvError::Closed) = appended.recv().await {
                    return;
                }
                tokio::time::sleep(BATCH_DELAY).await;
            }
        }
    }

    /// Reads the next batch of this host's own log lines after the offset `after`, for sending to a collector or an
    /// exporter. `None` if there are no new lines.
    fn next_batch(&self, from: HostId, after: i64) -> Result<Option<LogBatch>, Error> {
        let mut batch = LogBatch {
            from,
            after,
            to: after,
            lines: Vec::new(),
        };
        let segments = self.segments()?;
        let mut bytes = 0;

        for (number, segment) in segments.iter().enumerate() {
            if segments
                .get(number + 1)
                .is_some_and(|next| !next.begins_after(after))
            {
                continue;
            }

            let Some(reader) = segment.reader()? else {
                continue;
            };

            while let Some((block, mut lines)) = reader.local_block_after(batch.to)? {
                bytes += serde_json::to_vec(&lines).map_or(0, |json| json.len());
                batch.to = block;
                batch.lines.append(&mut lines);
                if batch.lines.len() >= BATCH_LINES || bytes >= BATCH_BYTES_MAX {
                    return Ok(Some(batch));
                }
            }
        }

        Ok((batch.to > after).then_some(batch))
    }

    /// Stores a batch of log lines from another host, unless the batch is a duplicate or would leave a gap. Either way,
    /// returns the offset from which the sender must continue. Blocks on the disk.
    pub(crate) fn ingest(&self, batch: LogBatch) -> Result<AckOffset, Error> {
        let source = format!("collector {}", batch.from);
        // A retry can arrive while the original is still being written.
        let _guard = self.lock_ingest();
        let acked = self
            .position(&source)
            .and_then(|text| text.parse().ok())
            .unwrap_or(0);
        if batch.after != acked || batch.to <= acked {
            return Ok(AckOffset { offset: acked });
        }

        let positions = BTreeMap::from([(source, batch.to.to_string())]);
        self.commit(WriteBatch {
            lines: batch.lines,
            local: false,
            positions,
        })?;
        Ok(AckOffset { offset: batch.to })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Limits;
    use crate::testing::line;

    #[test]
    fn received_line_cannot_hide_its_origin_or_stay_the_newest() {
        let sender = Sender {
            host: "guiyang-1b".parse().unwrap(),
            dc: "guiyang-1".parse().unwrap(),
            is_trusted: false,
        };
        let mut forged = line("2099-01-01T00:00:00Z", "m");
        forged
            .fields
            .insert("source_host".to_owned(), "chengdu-1a".into());

        sender.attribute(&mut forged, "2026-12-18T10:00:00Z".parse().unwrap());
        assert_eq!(forged.dc, sender.dc);
        assert_eq!(
            forged.to_string(),
            "2026-12-18T10:00:00.000Z  INFO m claimed_time=2099-01-01T00:00:00Z source_host=guiyang-1b unit=unit-1"
        );
    }

    #[test]
    fn ingests_exactly_once() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [source, replica] = dirs
            .each_ref()
            .map(|dir| Logs::open(dir.path(), Limits::default()).unwrap());
        let dc: HostId = "chengdu-1".parse().unwrap();
        let next = |after| source.next_batch(dc.clone(), after).unwrap();
        assert_eq!(next(0), None);

        source
            .append(vec![line("2026-12-18T10:00:00Z", "one")])
            .unwrap();
        source
            .commit(WriteBatch {
                lines: vec![line("2026-12-18T10:00:00Z", "of others")],
                ..WriteBatch::default()
            })
            .unwrap();

        let first = next(0).unwrap();
        let acked = replica.ingest(first.clone()).unwrap().offset;
        assert_eq!((acked, first.lines.len()), (first.to, 1));

        source
            .append(vec![line("2026-12-18T10:00:01Z", "two")])
            .unwrap();

        let second = next(acked).unwrap();
        // Duplicate and out-of-order batches return the current offset.
        assert_eq!(replica.ingest(first.clone()).unwrap().offset, acked);

        let early = LogBatch {
            after: second.to,
            to: second.to + 1,
            ..second.clone()
        };
        assert_eq!(replica.ingest(early).unwrap().offset, acked);
        assert_eq!(
            replica.ingest(second).unwrap().offset,
            next(acked).unwrap().to
        );
        assert_eq!(replica.counts().lines, 2);

        // Replicated lines are not forwarded.
        assert_eq!(
            replica.next_batch("chengdu-2".parse().unwrap(), 0).unwrap(),
            None
        );
    }

    #[test]
    fn long_lines_end_a_batch_early() {
        let dir = tempfile::tempdir().unwrap();
        let logs = Logs::open(dir.path(), Limits::default()).unwrap();
        // JSON needs six bytes for each control character.
        let long = line("2026-12-18T10:00:00Z", &"\u{1}".repeat(BATCH_BYTES_MAX / 6));
        let short = line("2026-12-18T10:00:01Z", "short");
        logs.append(vec![long]).unwrap();
        logs.append(vec![short]).unwrap();

        let batch = logs.next_batch("chengdu-1".parse().unwrap(), 0).unwrap();
        assert_eq!(batch.unwrap().lines.len(), 1);
    }
}
