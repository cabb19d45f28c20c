//! The workload journal: every attempt is recorded before it is sent and again when it ends.
//!
//! The format is JSON Lines. A line reaches the operating system before its request is sent, so even a killed
//! workload has recorded everything the application may have executed. Several runs can append to one
//! journal.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_service::lock;
use dujiang_types::{DcId, Failure, UnitId};
use jiff::Timestamp;
use nix::time::ClockId;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The version of the file format of the workload journal, in which drills and loads record their requests. Each header
/// line of the journal has this version.
pub const FORMAT: u32 = 2;

/// The journal that drills and loads of an application append to by default.
pub fn default_path(data: &Path, application: &str) -> PathBuf {
    data.join(format!("journal-{application}.jsonl"))
}

/// A random prefix for the idempotency keys of a new run.
pub fn new_run() -> String {
    uuid::Uuid::new_v4().simple().to_string()[..10].to_owned()
}

/// The journal's clock, which all processes of a host share: `CLOCK_MONOTONIC` in microseconds.
pub fn now_us() -> u64 {
    let now = Duration::from(
        ClockId::CLOCK_MONOTONIC
            .now()
            .expect("Linux has a monotonic clock"),
    );
    u64::try_from(now.as_micros()).unwrap_or(u64::MAX)
}

/// One line of a workload's journal, the file in which clients record every attempt to send a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum Line {
    /// The first line that one run of a workload writes. The attempts of that run follow this line.
    Header(Header),
    /// The line that is written just before a client makes an attempt to send a request.
    Sent(Sent),
    /// An attempt has ended, possibly with an unknown outcome.
    Ended(Ended),
}

/// The first journal line of a workload's run, which records the run's name, seed and start time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The version of the journal format that the run wrote; see [`FORMAT`].
    pub format: u32,
    /// The name of this run, which is the prefix of all its idempotency keys.
    pub run: String,
    /// The seed from which the workload's random choices in this run follow.
    pub seed: u64,
    /// The wall-clock time at which the run opened the journal.
    pub at: Timestamp,
}

/// The journal line that is written just before an attempt is sent. From then on, the application may have executed the
/// request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// Idempotency key; the same for all attempts of one operation.
    pub key: String,
    /// Which attempt of the operation this is, counted from 1.
    pub attempt: u32,
    /// The request, in a form that the application defines.
    pub request: Value,
    /// Whether the request is a write. Only an acknowledged write ends a write gap (an interval without successful
    /// writes).
    pub write: bool,
    /// Unit that owns the slot of the request.
    pub unit: UnitId,
    /// The wall-clock time at which the attempt was sent.
    pub at: Timestamp,
    /// The send time on `CLOCK_MONOTONIC`, in microseconds.
    pub at_us: u64,
}

/// The journal line that is written when an attempt to send a request has ended, with its outcome and timing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// The idempotency key of the operation to which this attempt belongs.
    pub key: String,
    /// Which attempt of the operation has ended, counted from 1.
    pub attempt: u32,
    /// The data center of the gateway to which the attempt was sent; `None` if no gateway accepted the connection.
    pub gateway: Option<DcId>,
    /// The data centers whose gateways refused the connection before this attempt reached a gateway or gave up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_gateways: Vec<DcId>,
    /// Unit that owns the slot of the request.
    pub unit: UnitId,
    /// The wall-clock time at which the attempt ended.
    pub at: Timestamp,
    /// The time at which the attempt was sent, on `CLOCK_MONOTONIC`, in microseconds.
    pub sent_us: u64,
    /// The end time on `CLOCK_MONOTONIC`, in microseconds.
    pub at_us: u64,
    /// The result of the attempt, as the client saw it.
    pub outcome: Outcome,
}

/// The result of an attempt as the client saw it: acknowledged, rejected or unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "lowercase")]
pub enum Outcome<R = Value> {
    /// The application confirmed success, with a receipt that it defines.
    Acknowledged(R),
    /// The request was rejected, so this attempt definitely had no effect.
    Rejected {
        /// The error code in the problem details with which the request was rejected.
        code: String,
        /// The rejection concerns only this attempt, and a retry may succeed.
        transient: bool,
    },
    /// The request may or may not have been executed.
    Unknown {
        /// A description of the error or unexpected response that left the outcome unknown.
        reason: String,
    },
}

impl<R: Serialize> Outcome<R> {
    /// Whether the attempt got no final answer: its outcome is unknown, or it was rejected in a way that a retry may
    /// overcome. Such an attempt counts as a failure of the platform, even if a later retry succeeds.
    pub fn is_failure(&self) -> bool {
        matches!(
            self,
            Self::Unknown { .. }
                | Self::Rejected {
                    transient: true,
                    ..
                }
        )
    }

    /// Converts the outcome to the form that the journal stores, in which the application's typed receipt is plain
    /// JSON.
    pub fn erase(self) -> Outcome {
        match self {
            Self::Acknowledged(receipt) => Outcome::Acknowledged(serde_json::json!(receipt)),
            Self::Rejected { code, transient } => Outcome::Rejected { code, transient },
            Self::Unknown { reason } => Outcome::Unknown { reason },
        }
    }
}

/// Writes a journal. Shared by all tasks of a load.
#[derive(Debug)]
pub struct JournalWriter {
    path: PathBuf,
    file: Mutex<File>,
}

impl JournalWriter {
    /// Opens the journal, appending to what an earlier load has written, and writes the header.
    pub fn open(path: &Path, run: &str, seed: u64) -> Result<Self, Failure> {
        let fail = |error: io::Error| {
            Failure::because(
                format!("cannot open the journal {}", path.display()),
                &error,
            )
        };
        let mut file = OpenOptions::new()
            .create(true)
            .read(true)
            .append(true)
            .open(path)
            .map_err(fail)?;

        terminate_last_line(&mut file).map_err(fail)?;
        let writer = Self {
            path: path.to_owned(),
            file: Mutex::new(file),
        };
        let header = Header {
            format: FORMAT,
            run: run.to_owned(),
            seed,
            at: Timestamp::now(),
        };
        writer.write(&Line::Header(header))?;

        Ok(writer)
    }

    /// Appends one line and hands it to the operating system.
    pub fn write(&self, line: &Line) -> Result<(), Failure> {
        let fail = |error: io::Error| {
            Failure::because(
                format!("cannot write the journal {}", self.path.display()),
                &error,
            )
        };
        let mut text = serde_json::to_vec(line).map_err(|error| fail(error.into()))?;
        text.push(b'\n');

        // One write per line, so that lines do not interleave and a kill truncates only the last.
        lock(&self.file).write_all(&text).map_err(fail)
    }
}

/// Terminates a line that a killed run left incomplete.
fn terminate_last_line(file: &mut File) -> io::Result<()> {
    if file.metadata()?.len() == 0 {
        return Ok(());
    }

    file.seek(SeekFrom::End(-1))?;
    let mut last = [0];
    file.read_exact(&mut last)?;
    if last == *b"\n" {
        Ok(())
    } else {
        file.write_all(b"\n")
    }
}

/// Reads a workload's journal, and calls `visit` for each line. A truncated line, as a killed run leaves, is skipped at
/// the end of a run, and is an error anywhere else.
pub fn scan(path: &Path, mut visit: impl FnMut(Line)) -> Result<(), Failure> {
    let fail = |error: io::Error| {
        Failure::because(
            format!("cannot read the journal {}", path.display()),
            &error,
        )
    };
    let mut reader = BufReader::new(File::open(path).map_err(fail)?);
    let mut truncated: Option<(usize, serde_json::Error)> = None;
    let mut text = Vec::new();

    for number in 1.. {
        text.clear();
        if reader.read_until(b'\n', &mut text).map_err(fail)? == 0 {
            break;
        }

        let parsed = serde_json::from_slice::<Line>(&text);
        if let Some((line, source)) = truncated.take()
            && !matches!(parsed, Ok(Line::Header(_)))
        {
            return Err(Failure::because(
                format!("{}:{line} is not a journal line", path.display()),
                &source,
            ));
        }

        match parsed {
            Ok(line) => visit(line),
            Err(source) => truncated = Some((number, source)),
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{acknowledged, attempt, unknown};

    fn read(path: &Path) -> Result<Vec<Line>, Failure> {
        let mut lines = Vec::new();
        scan(path, |line| lines.push(line)).map(|()| lines)
    }

    #[test]
    fn appends_after_truncated_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = attempt("a-1", 1, (0, 1), acknowledged());
        let first = JournalWriter::open(file.path(), "a", 1).unwrap();
        lines
            .iter()
            .cycle()
            .take(3)
            .for_each(|line| first.write(line).unwrap());
        file.as_file()
            .set_len(file.as_file().metadata().unwrap().len() - 7)
            .unwrap();
        assert_eq!(read(file.path()).unwrap()[1..], lines);

        JournalWriter::open(file.path(), "b", 1)
            .unwrap()
            .write(&lines[0])
            .unwrap();
        let all = read(file.path()).unwrap();
        assert_eq!(all[1..3], lines);
        assert!(
            matches!(all[3..], [Line::Header(_), Line::Sent(_)]),
            "{all:?}"
        );
    }

    #[test]
    fn rejects_corrupt_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let writer = JournalWriter::open(file.path(), "a", 1).unwrap();
        lock(&writer.file).write_all(b"{\"event\":\n").unwrap();
        writer
            .write(&attempt("a-1", 1, (0, 1), unknown())[0])
            .unwrap();
        assert!(
            read(file.path())
                .unwrap_err()
                .message()
                .contains(":2 is not a journal line")
        );
    }

    #[test]
    fn parses_documented_example() {
        let lines = include_str!("../../../../docs/applications/hooks.md")
            .lines()
            .filter(|line| line.starts_with("{\"event\""));
        assert_eq!(lines.flat_map(serde_json::from_str::<Line>).count(), 3);
    }
}
