//! Tails a directory of log files into the store.
//!
//! File offsets are committed with the lines, so a restart neither loses nor duplicates any.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dujiang_types::DcId;
use dujiang_types::error::chain;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::parse::{self, Origin};
use crate::segment::WriteBatch;
use crate::store::Logs;

/// How often log files are polled. The value keeps the ingestion delay under two seconds, including the writers'
/// buffering. Each poll that finds a line costs a commit in every data center.
const POLL_INTERVAL: Duration = Duration::from_millis(750);
/// How long the reading of log files pauses after their lines could not be stored, for example because the disk is
/// full.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Bytes read per file and poll, so that one busy file cannot starve the others.
const CHUNK_BYTES: u64 = 1 << 20;
/// How much text is read from log files before the lines are committed to the store, even if the poll has further files
/// to read.
const BATCH_BYTES: usize = 4 << 20;
/// Length of the prefix that fingerprints a file; it includes the first timestamp.
const HEAD_BYTES: u64 = 64;

/// How far a log file has been read, together with a fingerprint that detects a rotation of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    /// The first bytes of the log file. If the file now starts with other bytes, it has been rotated.
    head: Vec<u8>,
    offset: u64,
    /// Whether `offset` is inside a line that was longer than a chunk.
    #[serde(default)]
    is_inside_line: bool,
}

impl Logs {
    /// Ingests the `*.log` files in a directory until cancelled.
    pub async fn follow(&self, dc: DcId, dir: PathBuf) {
        // The files as they were before the last poll that read everything.
        let mut ingested = Vec::new();
        loop {
            let logs = self.clone();
            let dc = dc.clone();
            let dir = dir.clone();
            let before = std::mem::take(&mut ingested);
            let read = tokio::task::spawn_blocking(move || -> Result<_, Error> {
                let current = versions(&dir);
                let has_more = current != before && logs.poll_files(&dc, &dir)?;
                Ok((!has_more).then_some(current))
            });

            let delay = match read.await {
                Ok(Ok(None)) => continue,
                Ok(Ok(Some(current))) => {
                    ingested = current;
                    POLL_INTERVAL
                }
                Ok(Err(error)) => {
                    tracing::error!(error = chain(&error), "cannot store logs; retrying");
                    RETRY_DELAY
                }
                Err(_) => return, // The runtime is shutting down.
            };

            tokio::time::sleep(delay).await;
        }
    }

    /// Reads the new lines of each log file in `dir` once, and stores them together with the new read positions.
    /// Returns true if a file may have more unread data.
    fn poll_files(&self, dc: &DcId, dir: &Path) -> Result<bool, Error> {
        let mut batch = WriteBatch {
            local: true,
            ..WriteBatch::default()
        };
        let mut bytes = 0;
        let mut more = false;

        for (name, path) in files(dir) {
            let source = format!("file {}", path.display());
            let last = self
                .position(&source)
                .and_then(|text| serde_json::from_str(&text).ok())
                .unwrap_or_default();
            let read = match read_new(&path, &last) {
                Ok(read) => read,
                Err(error) => {
                    tracing::warn!(%error, path = %path.display(), "cannot read the log file");
                    continue;
                }
            };

            if read.position == last {
                continue;
            }

            more |= read.more;
            bytes += read.text.len();

            let now = Timestamp::now();
            for mut line in parse::read(&Origin::new(dc, &name), &read.text, now) {
                line.limit_time(now);
                batch.lines.push(line);
            }

            let position = serde_json::to_string(&read.position).expect("positions serialize");
            batch.positions.insert(source, position);
            if bytes >= BATCH_BYTES {
                self.commit(std::mem::replace(
                    &mut batch,
                    WriteBatch {
                        local: true,
                        ..WriteBatch::default()
                    },
                ))?;
                bytes = 0;
            }
        }

        self.commit(batch)?;
        Ok(more)
    }
}

/// The paths of the `*.log` files in `dir`, keyed by file name without the extension.
fn files(dir: &Path) -> BTreeMap<String, PathBuf> {
    let entries = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let logs = entries.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    logs.filter_map(|path| Some((path.file_stem()?.to_str()?.to_owned(), path)))
        .collect()
}

/// The name, size and modification time of each log file in `dir`. A poll is skipped while these values are unchanged.
fn versions(dir: &Path) -> Vec<(String, u64, SystemTime)> {
    let version = |(name, path): (String, PathBuf)| {
        let metadata = path.metadata().ok()?;
        Some((name, metadata.len(), metadata.modified().ok()?))
    };
    files(dir).into_iter().filter_map(version).collect()
}

/// Text newly read from a log file, with the position after that text, and whether more data may be waiting.
struct Chunk {
    text: String,
    position: Position,
    more: bool,
}

/// Reads the next complete lines of the log file at `path` after the position `last`. If the file has been rotated,
/// first finishes the former file, which has the suffix `.1`.
fn read_new(path: &Path, last: &Position) -> io::Result<Chunk> {
    let mut file = File::open(path)?;
    if is_same(&mut file, last)? {
        return read_from(file, last);
    }

    let mut rotated = path.as_os_str().to_owned();
    rotated.push(".1");
    if let Ok(mut file) = File::open(rotated) {
        // A different fingerprint means several rotations, so this file is entirely unread.
        let from = if is_same(&mut file, last)? {
            last.clone()
        } else {
            Position::default()
        };
        let read = read_from(file, &from)?;

        if read.position.offset > from.offset {
            return Ok(Chunk { more: true, ..read });
        }
    }

    read_from(file, &Position::default())
}

fn is_same(file: &mut File, last: &Position) -> io::Result<bool> {
    let size = file.metadata()?.len();
    let mut head = Vec::new();
    file.seek(SeekFrom::Start(0))?;
    file.take(last.head.len() as u64).read_to_end(&mut head)?;
    Ok(size >= last.offset && head == last.head)
}

fn read_from(mut file: File, from: &Position) -> io::Result<Chunk> {
    let mut head = Vec::new();
    file.seek(SeekFrom::Start(0))?;
    (&file).take(HEAD_BYTES).read_to_end(&mut head)?;

    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(from.offset))?;
    (&file).take(CHUNK_BYTES).read_to_end(&mut bytes)?;

    let full = bytes.len() as u64 == CHUNK_BYTES;
    // Leave an incomplete line for the next poll, unless it fills the chunk.
    let end = match bytes.iter().rposition(|byte| *byte == b'\n') {
        Some(end) => end + 1,
        None if full => bytes.len(),
        None => 0,
    };
    let complete = &bytes[..end];

    // The rest of a long line is dropped. A tenant chooses that text, which must not be parsed as an entry of its own.
    let start = if from.is_inside_line {
        let newline = complete.iter().position(|byte| *byte == b'\n');
        newline.map_or(end, |newline| newline + 1)
    } else {
        0
    };
    let text = String::from_utf8_lossy(&complete[start..]).into_owned();
    let is_inside_line = complete
        .last()
        .map_or(from.is_inside_line, |byte| *byte != b'\n');

    Ok(Chunk {
        text,
        position: Position {
            head,
            offset: from.offset + end as u64,
            is_inside_line,
        },
        more: full,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_reads_the_rest_of_a_long_line_as_an_entry() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("postgres-shop.log");
        let filler = "A".repeat(usize::try_from(CHUNK_BYTES).unwrap());
        std::fs::write(&path, format!("{filler}{filler}forged\nnext\n")).unwrap();

        let mut position = Position::default();
        let mut texts = Vec::new();
        for _ in 0..4 {
            let chunk = read_new(&path, &position).unwrap();
            position = chunk.position;
            texts.push(chunk.text);
        }

        assert_eq!(texts[0].len(), filler.len());
        assert_eq!(texts[1..], ["", "next\n", ""]);
    }
}
