//! Copies a container's output to an instance's log file, from where the host's collector ships it.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dujiang_service::lock;
use dujiang_service::process::{RateLimit, append_log};
use futures_util::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};
use jiff::{SignedDuration, Timestamp};
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, LogStart};
use crate::refusals;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How much of a line is read. It exceeds the length at which the rate limit truncates a line, with a note.
const LINE_BYTES_MAX: u64 = 257 << 10;
const FLOOD_STEP_BYTES: u64 = 64 << 10;
/// The pause after each `FLOOD_STEP_BYTES` of dropped output. It bounds the CPU time that a flood costs the agent.
const FLOOD_PAUSE: Duration = Duration::from_millis(5);

/// Identifies the container whose log is copied from Kubernetes, by namespace, Pod and container name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogSource {
    pub(crate) namespace: String,
    pub(crate) pod: String,
    pub(crate) container: String,
}

/// The paths that a container's output names as not writable.
type RefusedWrites = Arc<Mutex<Vec<String>>>;

/// A task that copies a container's log until the value is dropped.
pub(crate) struct Follower {
    task: JoinHandle<()>,
    refused: RefusedWrites,
}

impl Follower {
    /// Appends a container's log, from the time `since` on, to the file at `path`. Continues across restarts of the
    /// container. The log has the same rate limit as that of a process.
    pub(crate) fn start(
        cluster: Cluster,
        source: LogSource,
        path: PathBuf,
        since: Instant,
    ) -> Self {
        let copier = Copier::new(path);
        Self {
            refused: Arc::clone(&copier.refused),
            task: tokio::spawn(follow(cluster, source, copier, since)),
        }
    }

    pub(crate) fn refused_writes(&self) -> Vec<String> {
        lock(&self.refused).clone()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn follow(cluster: Cluster, source: LogSource, mut copier: Copier, since: Instant) {
    loop {
        // The node's own timestamp is exact, however far the copy lags and whatever this host's clock says.
        let start = match copier.copied_until {
            Some(time) => LogStart::At(time - SignedDuration::from_secs(1)),
            None => LogStart::SecondsAgo(since.elapsed().as_secs() + 2),
        };
        let result = match cluster
            .logs(&source.namespace, &source.pod, &source.container, start)
            .await
        {
            Ok(stream) => copier.copy(stream).await,
            Err(error) => Err(io::Error::other(error)),
        };

        if let Err(error) = result {
            tracing::debug!(pod = source.pod, %error, "the log stream has ended");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Splits a line into the kubelet's timestamp and the container's text. The timestamp has the offset of the node's time
/// zone, such as `+08:00`.
fn split_timestamp(line: &[u8]) -> Option<(Timestamp, &[u8])> {
    let mut fields = line.trim_ascii_end().splitn(2, |byte| *byte == b' ');
    let time = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    Some((time, fields.next().unwrap_or_default()))
}

struct Copier {
    path: PathBuf,
    limit: RateLimit,
    /// The time for the rate limit. It follows the lines' timestamps, so that a backlog is not taken for a flood.
    clock: Instant,
    /// The kubelet's timestamp of the last line that was read.
    copied_until: Option<Timestamp>,
    refused: RefusedWrites,
}

impl Copier {
    fn new(path: PathBuf) -> Self {
        let clock = Instant::now();
        Self {
            path,
            limit: RateLimit::new(clock),
            clock,
            copied_until: None,
            refused: RefusedWrites::default(),
        }
    }

    /// Copies the lines of one response, except those that an earlier response has had.
    async fn copy(&mut self, stream: impl AsyncBufRead) -> io::Result<()> {
        let mut stream = pin!(stream);
        let mut line = Vec::new();
        let earlier = self.copied_until;
        // The rest of a line that was cut at `LINE_BYTES_MAX` is dropped, because the rest has no timestamp.
        let mut is_rest_of_line = false;
        let mut dropped_bytes = 0;

        while (&mut stream)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .await?
            > 0
        {
            if !is_rest_of_line
                && let Some((time, text)) = split_timestamp(&line)
                && Some(time) > earlier
            {
                let gap = time.duration_since(self.copied_until.unwrap_or(time));
                self.clock += Duration::try_from(gap).unwrap_or_default();
                let logged = self.limit.filter(&[text, b"\n"].concat(), self.clock);
                append(&self.path, &logged)?;
                refusals::add_paths(&String::from_utf8_lossy(&logged), &mut lock(&self.refused));
                self.copied_until = Some(time);
            }

            if is_rest_of_line || self.limit.is_skipping() {
                dropped_bytes += line.len() as u64;
            }
            if dropped_bytes >= FLOOD_STEP_BYTES {
                dropped_bytes = 0;
                tokio::time::sleep(FLOOD_PAUSE).await;
            }

            is_rest_of_line = !line.ends_with(b"\n");
            line.clear();
        }

        // The container has exited, and its last lines usually explain why.
        let limit = std::mem::replace(&mut self.limit, RateLimit::new(self.clock));
        append(&self.path, &limit.finish())
    }
}

fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if bytes.is_empty() {
        return Ok(());
    }
    append_log(path, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn copied(responses: &[&str]) -> String {
        let dir = tempfile::tempdir().unwrap();
        let mut copier = Copier::new(dir.path().join("shop-0.log"));
        for response in responses {
            copier.copy(response.as_bytes()).await.unwrap();
        }
        std::fs::read_to_string(copier.path).unwrap()
    }

    #[tokio::test]
    async fn copies_each_line_once_in_any_time_zone() {
        let first = "2027-01-05T18:00:00.000000001+08:00 one\n2027-01-05T18:00:00.500000000+08:00 two words\n";
        // As text, the last two timestamps sort before the first two.
        let second = "2027-01-05T18:00:00.500000000+08:00 two words\n\
                      2027-01-05T10:00:01.000000000Z three\n\
                      2027-01-05T05:00:02.000000000-05:00 four\n";

        assert_eq!(
            copied(&[first, second]).await,
            "one\ntwo words\nthree\nfour\n"
        );
    }

    #[tokio::test]
    async fn drops_a_flood_and_keeps_its_last_line() {
        let line = format!("2027-01-05T10:00:00Z {}\n", "x".repeat(60_000));
        let flood = line.repeat(80) + "2027-01-05T10:00:01Z out of memory\n";

        let limited = copied(&[&flood]).await;
        assert!(
            limited.ends_with("being dropped]\n[10 lines of output were dropped]\nout of memory\n")
        );
    }

    #[tokio::test]
    async fn keeps_a_backlog_that_was_written_slowly() {
        let text = "x".repeat(100_000);
        let lines: Vec<_> = (0..60)
            .map(|second| format!("2027-01-05T10:00:{second:02}Z {text}\n"))
            .collect();
        assert_eq!(copied(&[&lines.concat()]).await.len(), 60 * 100_001);
    }

    #[tokio::test]
    async fn notes_where_it_truncates_a_line() {
        let long = "x".repeat(300 << 10);
        let log = copied(&[&format!(
            "2027-01-05T10:00:00Z {long}\n2027-01-05T10:00:01Z next\n"
        )])
        .await;
        assert!(log.ends_with("x [the line exceeds 256 KiB; the rest is omitted]\nnext\n"));
    }
}
