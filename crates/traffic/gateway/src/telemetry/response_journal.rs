//! Journal of responses to idempotent writes. After data loss it shows which lost commits had been
//! acknowledged.
//!
//! A dedicated thread writes two size-limited, rotated files. Requests never block on it, so a missing record
//! means unknown, not unacknowledged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::SystemTime;

use dujiang_types::loss::{ROTATED_EXTENSION, ResponseRecord};
use dujiang_types::{Epoch, UnitId};
use jiff::Timestamp;

use crate::limits::{JOURNAL_BATCH_DELAY, JOURNAL_QUEUE};

/// The size at which the journal file is rotated, which is about 500,000 records.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The most queued entries that the response journal's writer adds to one write to the file, after the entry that woke
/// it.
const BATCH_MAX: usize = 1024;

/// The queue through which the gateway's workers pass response journal entries to the thread that writes the journal.
#[derive(Debug, Clone)]
pub(crate) struct JournalQueue(SyncSender<JournalEntry>);

/// One record of the response journal: the status that a client got for a write, with the write's idempotency key, unit
/// and epoch. After a data loss, it shows whether a lost write had been acknowledged.
#[derive(Debug)]
pub(crate) struct JournalEntry {
    pub(crate) at: SystemTime,
    pub(crate) unit: UnitId,
    pub(crate) epoch: Epoch,
    pub(crate) key: String,
    pub(crate) status: u16,
    pub(crate) written: Option<String>,
}

impl JournalQueue {
    /// Queues an entry for the response journal without blocking. Returns false if the queue is full and the entry was
    /// dropped.
    pub(crate) fn write(&self, entry: JournalEntry) -> bool {
        self.0.try_send(entry).is_ok()
    }
}

/// Opens the response journal's file for appending. Returns the queue into which workers put entries, and a writer
/// function that the caller must run on its own thread. The writer runs until the last queue handle is dropped.
pub(crate) fn open(
    path: &Path,
    threads: usize,
) -> io::Result<(JournalQueue, impl FnOnce() + Send + use<>)> {
    let mut journal = Journal::open(path)?;
    let (sender, receiver) = sync_channel(JOURNAL_QUEUE * threads);
    Ok((JournalQueue(sender), move || journal.write_all(&receiver)))
}

#[derive(Debug)]
struct Journal {
    path: PathBuf,
    file: File,
    bytes: u64,
    failing: bool,
}

impl Journal {
    fn open(path: &Path) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }

        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            file,
            bytes,
            failing: false,
        })
    }

    fn write_all(&mut self, entries: &Receiver<JournalEntry>) {
        let mut lines = Vec::new();
        while let Ok(first) = entries.recv() {
            std::thread::sleep(JOURNAL_BATCH_DELAY);
            lines.clear();
            for entry in std::iter::once(first).chain(entries.try_iter().take(BATCH_MAX)) {
                write_line(&mut lines, entry);
            }

            let result = self.append(&lines);
            if let Err(error) = &result
                && !self.failing
            {
                tracing::error!(%error, "cannot write the response journal");
            }

            self.failing = result.is_err();
        }
    }

    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.bytes >= FILE_BYTES_MAX {
            fs::rename(&self.path, self.path.with_extension(ROTATED_EXTENSION))?;
            *self = Self::open(&self.path)?;
        }
        self.file.write_all(lines)?;
        self.bytes += lines.len() as u64;
        Ok(())
    }
}

fn write_line(lines: &mut Vec<u8>, entry: JournalEntry) {
    let record = ResponseRecord {
        at: Timestamp::try_from(entry.at)
            .unwrap_or_default()
            .to_string(),
        unit: entry.unit,
        epoch: entry.epoch,
        key: entry.key,
        status: entry.status,
        written: entry.written,
    };

    // Writing strings and numbers to a vector cannot fail.
    let _ = serde_json::to_writer(&mut *lines, &record);
    lines.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_and_rotates() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gateway/responses.jsonl");
        let (queue, writer) = open(&path, 1).unwrap();
        let writer = std::thread::spawn(writer);
        let entry = |key: &str| JournalEntry {
            at: SystemTime::UNIX_EPOCH,
            unit: UnitId::new("unit-1").unwrap(),
            epoch: Epoch(3),
            key: key.to_owned(),
            status: 201,
            written: None,
        };
        assert!(queue.write(entry("a\"\n")));
        drop(queue);
        writer.join().unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let record: ResponseRecord = serde_json::from_str(text.trim_end()).unwrap();
        assert_eq!(
            (record.key.as_str(), record.status, record.epoch),
            ("a\"\n", 201, Epoch(3))
        );

        let mut journal = Journal::open(&path).unwrap();
        journal.bytes = FILE_BYTES_MAX;
        journal.append(b"next\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "next\n");
        assert_eq!(
            fs::read_to_string(path.with_extension(ROTATED_EXTENSION)).unwrap(),
            text
        );
    }
}
