//! The log store: appends to the active segment, rotates segments and applies retention.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dujiang_api::telemetry::TelemetryRetention;
use dujiang_service::lock;
use jiff::Timestamp;
use tokio::sync::broadcast;

use crate::error::Error;
use crate::export_progress::{ExportProgress, ExportRegistry};
use crate::line::Line;
use crate::segment::{Segment, WriteBatch, Writer};

/// The number of segments into which the size and age limits are divided. Retention deletes whole segments, so this
/// sets its granularity.
const SEGMENTS: u32 = 16;
/// Batches buffered for a slow tail client before it misses lines.
const TAIL_BATCHES: usize = 256;

/// The size and age limits beyond which the log store deletes its oldest lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The most disk space that the log store should use, in bytes, including the index. The oldest segments are
    /// deleted beyond this size.
    pub bytes: u64,
    /// How long log lines are kept after they have arrived. Whole segments are deleted, so a line can stay somewhat
    /// longer.
    pub age: Duration,
}

impl Limits {
    /// The limits of a data center's `retention`, for a store on a disk of `disk_bytes`.
    pub fn new(retention: TelemetryRetention, disk_bytes: u64) -> Self {
        Self {
            bytes: retention.sizes(disk_bytes).logs << 30,
            age: Duration::from_secs(u64::from(retention.logs_days) * 24 * 60 * 60),
        }
    }
}

impl Default for Limits {
    /// Retains 4 GiB, which is about 15 million lines, for at most 14 days.
    fn default() -> Self {
        Self::new(TelemetryRetention::default(), 0)
    }
}

/// The log store's statistics: how many lines it has stored, its disk usage, and how many lines it deleted before they
/// were sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Lines stored since the store was opened.
    pub lines: u64,
    /// The disk space that all segments of the log store currently use, in bytes.
    pub bytes: u64,
    /// The number of lines that retention deleted before they were sent to a collector or an exporter. A line counts
    /// once for each receiver that missed it.
    pub unsent: u64,
}

/// Handle to a log store. Clones share the store.
#[derive(Debug, Clone)]
pub struct Logs(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    limits: Mutex<Limits>,
    writer: Mutex<Writer>,
    ingest_lock: Mutex<()>,
    tail: broadcast::Sender<Arc<[Line]>>,
    lines: AtomicU64,
    unsent: AtomicU64,
    /// The ID of the last block that each collector or exporter has acknowledged, by receiver name. Retention uses the
    /// IDs to count the undelivered lines that it deletes.
    receivers: Mutex<BTreeMap<String, i64>>,
    exports: ExportRegistry,
}

impl Logs {
    /// Opens or creates the log store in the dedicated directory `dir`. If the newest segments are corrupt, they are
    /// deleted. Segments with an unknown schema version are kept, and a new segment is started after them.
    pub fn open(dir: &Path, limits: Limits) -> Result<Self, Error> {
        let io_error = |source| Error::File {
            path: dir.to_owned(),
            source,
        };
        std::fs::create_dir_all(dir).map_err(io_error)?;

        let mut segments = Segment::all(dir).map_err(io_error)?;
        // Lines are appended to the newest segment, so a new segment must follow all segments of another release.
        let mut follows_ms = None;
        let start = |follows_ms: Option<i64>, positions: &BTreeMap<String, String>| {
            let created_ms = follows_ms.map_or_else(now, |last_ms| now().max(last_ms + 1));
            Segment::new(dir, created_ms).create(positions)
        };
        let writer = loop {
            let Some(segment) = segments.pop() else {
                break start(follows_ms, &BTreeMap::new())?;
            };
            match segment.writer() {
                Ok(writer) if follows_ms.is_some() => break start(follows_ms, &writer.positions)?,
                Ok(writer) => break writer,
                // After a rollback, for example. The segment is readable again after the next upgrade.
                Err(error @ Error::UnknownSchema { .. }) => {
                    tracing::warn!(%error, "skipping a log segment of another release");
                    follows_ms.get_or_insert(segment.created_ms);
                }
                // The segment is incomplete or corrupt. Sources are re-read from the previous segment's positions.
                Err(error) if error.is_corruption() => {
                    tracing::error!(%error, "removing a corrupt log segment");
                    segment.remove();
                }
                Err(error) => return Err(error),
            }
        };

        let inner = Inner {
            dir: dir.to_owned(),
            limits: Mutex::new(limits),
            writer: Mutex::new(writer),
            ingest_lock: Mutex::new(()),
            tail: broadcast::Sender::new(TAIL_BATCHES),
            lines: AtomicU64::new(0),
            unsent: AtomicU64::new(0),
            receivers: Mutex::default(),
            exports: ExportRegistry::default(),
        };

        Ok(Self(Arc::new(inner)))
    }

    /// The current size limit and age limit.
    pub fn limits(&self) -> Limits {
        *lock(&self.0.limits)
    }

    /// Changes the limits. The next write deletes the segments that exceed the new limits.
    pub fn set_limits(&self, limits: Limits) {
        *lock(&self.0.limits) = limits;
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        // A transaction that panicked was rolled back.
        lock(&self.0.writer)
    }

    /// Takes the lock that lets only one batch of log lines from other hosts be stored at a time, so that a retry
    /// cannot be stored together with its original.
    pub(crate) fn lock_ingest(&self) -> MutexGuard<'_, ()> {
        lock(&self.0.ingest_lock)
    }

    /// The log store's current statistics: the lines stored since it was opened, its disk usage, and the lines deleted
    /// before they were sent.
    pub fn counts(&self) -> Counts {
        Counts {
            lines: self.0.lines.load(Ordering::Relaxed),
            bytes: self
                .segments()
                .map_or(0, |segments| segments.iter().map(Segment::bytes).sum()),
            unsent: self.0.unsent.load(Ordering::Relaxed),
        }
    }

    /// The progress of each export to an external endpoint, by the exporter's name: `loki` or `otlp`.
    pub fn exports(&self) -> BTreeMap<&'static str, ExportProgress> {
        self.0.exports.all()
    }

    pub(crate) fn export_registry(&self) -> &ExportRegistry {
        &self.0.exports
    }

    fn receivers(&self) -> MutexGuard<'_, BTreeMap<String, i64>> {
        lock(&self.0.receivers)
    }

    pub(crate) fn record_ack(&self, receiver: &str, block: i64) {
        self.receivers().insert(receiver.to_owned(), block);
    }

    pub(crate) fn segments(&self) -> Result<Vec<Segment>, Error> {
        let dir = &self.0.dir;
        Segment::all(dir).map_err(|source| Error::File {
            path: dir.clone(),
            source,
        })
    }

    /// Stores and indexes log lines that were written on this host, and passes them to live tails. First deletes the
    /// segments that exceed the retention limits. Blocks on disk IO.
    pub fn append(&self, lines: Vec<Line>) -> Result<(), Error> {
        self.commit(WriteBatch {
            lines,
            local: true,
            ..WriteBatch::default()
        })
    }

    pub(crate) fn commit(&self, mut batch: WriteBatch) -> Result<(), Error> {
        if batch.lines.is_empty() && batch.positions.is_empty() {
            return Ok(());
        }

        let mut writer = self.writer();
        self.apply_retention(&mut writer)?;
        if let Err(error) = writer.append(&mut batch) {
            if error.is_corruption() {
                *writer = rotate(&writer, &self.0.dir)?;
                tracing::error!(%error, "abandoning a corrupt log segment");
            }
            return Err(error);
        }

        drop(writer);
        self.0.lines.fetch_add(
            u64::try_from(batch.lines.len()).unwrap_or_default(),
            Ordering::Relaxed,
        );
        if !batch.lines.is_empty() {
            // There may be no subscribers.
            let _ = self.0.tail.send(batch.lines.into());
        }

        Ok(())
    }

    /// Rotates the active segment if necessary and deletes segments beyond the limits.
    fn apply_retention(&self, writer: &mut Writer) -> Result<(), Error> {
        let Limits { bytes, age } = self.limits();
        let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        let segment = &writer.segment;
        if segment.bytes() > bytes / u64::from(SEGMENTS)
            || now() - segment.created_ms > age / i64::from(SEGMENTS)
        {
            *writer = rotate(writer, &self.0.dir)?;
        }

        let segments = self.segments()?;
        let mut sum: u64 = segments.iter().map(Segment::bytes).sum();
        for pair in segments.windows(2) {
            // A segment's lines all arrived before the next segment was created.
            if sum > bytes || now() - pair[1].created_ms > age {
                sum -= pair[0].bytes();
                self.evict(&pair[0]);
            }
        }

        Ok(())
    }

    fn evict(&self, segment: &Segment) {
        for (receiver, offset) in self.receivers().iter() {
            let unsent = segment.reader().and_then(|reader| {
                reader.map_or(Ok(0), |reader| reader.local_lines_after(*offset))
            });
            if let Ok(lines @ 1..) = unsent {
                tracing::warn!(receiver, lines, "retention deleted undelivered log lines");
                self.0.unsent.fetch_add(lines.into(), Ordering::Relaxed);
            }
        }
        segment.remove();
    }

    /// How far `source`, such as a log file or another host, had been read at the last commit, in that source's own
    /// encoding. `None` for an unknown source.
    pub(crate) fn position(&self, source: &str) -> Option<String> {
        self.writer().positions.get(source).cloned()
    }

    /// Subscribes to newly stored lines.
    pub fn tail(&self) -> broadcast::Receiver<Arc<[Line]>> {
        self.0.tail.subscribe()
    }
}

fn now() -> i64 {
    Timestamp::now().as_millisecond()
}

/// Creates the log segment that follows `last`, and opens it for appending. The new segment inherits the record of how
/// far each source has been read.
fn rotate(last: &Writer, dir: &Path) -> Result<Writer, Error> {
    Segment::new(dir, now().max(last.segment.created_ms + 1)).create(&last.positions)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::filter::Filter;
    use crate::line::Level;
    use crate::search::{Cursor, Page};
    use crate::testing::line;

    const LONG: Duration = Duration::from_secs(60);

    fn messages(page: &Page) -> Vec<&str> {
        page.lines
            .iter()
            .map(|line| line.message.as_str())
            .collect()
    }

    fn search(logs: &Logs, query: &str, before: Option<&str>, limit: usize) -> Page {
        let before = before.map_or(Cursor::END, |before| before.parse().unwrap());
        logs.search(&Filter::parse(query).unwrap(), before, limit, LONG)
            .unwrap()
    }

    #[test]
    fn pages_newest_first_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        let logs = Logs::open(dir.path(), Limits::default()).unwrap();
        let mut tail = logs.tail();

        // Three lines share a timestamp, and one arrives late.
        let lines = ["a one", "a two", "b three"].map(|text| line("2026-12-18T10:00:01Z", text));
        logs.append(lines.to_vec()).unwrap();
        logs.append(vec![
            line("2026-12-18T10:00:00Z", "a late"),
            line("2026-12-18T10:00:02Z", "a new"),
        ])
        .unwrap();
        assert_eq!(tail.try_recv().unwrap().as_ref(), lines);

        drop(logs);
        let logs = Logs::open(dir.path(), Limits::default()).unwrap();
        assert_eq!(
            messages(&search(&logs, "", None, 9)),
            ["a new", "b three", "a two", "a one", "a late"]
        );

        let page = search(&logs, "a", None, 2);
        assert_eq!((messages(&page), page.more), (vec!["a new", "a two"], true));

        let page = search(&logs, "a", page.next.as_deref(), 2);
        assert_eq!(
            (messages(&page), page.more, &page.next),
            (vec!["a one", "a late"], false, &None)
        );
    }

    #[test]
    fn enforces_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        let limits = Limits {
            bytes: 2 << 20,
            age: LONG,
        };
        let logs = Logs::open(dir.path(), Limits::default()).unwrap();
        logs.set_limits(limits);
        let lines = |round: i32| {
            let text =
                |index: i32| format!("round{round} {}", i64::from(round * 7919 + index).pow(2));
            (0..1_000)
                .map(|index| line("2026-12-18T10:00:00Z", &text(index)))
                .collect::<Vec<_>>()
        };

        logs.record_ack("a slow one", 0);
        for round in 0..20 {
            logs.append(lines(round)).unwrap();
            assert!(
                logs.counts().bytes < limits.bytes * 3 / 2,
                "{} in round {round}",
                logs.counts().bytes
            );
        }

        assert!(logs.counts().unsent > 1_000, "{:?}", logs.counts());
        assert_eq!(search(&logs, "round0", None, 1).lines, []);
        assert_eq!(search(&logs, "round19", None, 1_001).lines.len(), 1_000);
    }

    #[test]
    fn corruption_loses_only_one_segment() {
        let dir = tempfile::tempdir().unwrap();
        let logs = Logs::open(dir.path(), Limits::default()).unwrap();
        let read = |logs: &Logs, to: &str| {
            let positions = [("file".to_owned(), to.to_owned())].into();
            logs.commit(WriteBatch {
                lines: vec![line("2026-12-18T10:00:00Z", to)],
                local: true,
                positions,
            })
            .unwrap();
        };
        read(&logs, "first");

        let next = rotate(&logs.writer(), dir.path()).unwrap();
        *logs.writer() = next;
        read(&logs, "second");
        assert_eq!(messages(&search(&logs, "", None, 9)), ["second", "first"]);

        drop(logs);
        let newest = Segment::all(dir.path()).unwrap().pop().unwrap();
        std::fs::write(
            dir.path().join(format!("{:013}.db", newest.created_ms)),
            "x".repeat(9000),
        )
        .unwrap();

        let logs = Logs::open(dir.path(), Limits::default()).unwrap();
        assert_eq!(logs.position("file").as_deref(), Some("first"));
        assert_eq!(messages(&search(&logs, "", None, 9)), ["first"]);
    }

    #[test]
    fn keeps_a_segment_of_another_release() {
        let dir = tempfile::tempdir().unwrap();
        let write = |message: &str| {
            let logs = Logs::open(dir.path(), Limits::default()).unwrap();
            logs.commit(WriteBatch {
                lines: vec![line("2026-12-18T10:00:00Z", message)],
                local: true,
                positions: BTreeMap::new(),
            })
            .unwrap();
            logs
        };
        drop(write("first"));

        let created_ms = Segment::all(dir.path()).unwrap()[0].created_ms;
        let set_version = |version: i64| {
            let db = rusqlite::Connection::open(dir.path().join(format!("{created_ms:013}.db")));
            db.unwrap()
                .pragma_update(None, "user_version", version)
                .unwrap();
        };
        set_version(2);
        let logs = write("second");
        assert_eq!(messages(&search(&logs, "", None, 9)), ["second"]);

        set_version(1);
        assert_eq!(messages(&search(&logs, "", None, 9)), ["second", "first"]);
    }

    fn some_line() -> impl Strategy<Value = Line> {
        let word = prop::sample::select(vec![
            "pay", "refused", "unit-1", "unit-2", "失败", "503", "a.b",
        ]);
        let segments = (
            0..4_i64,
            prop::collection::vec(word.clone(), 0..4),
            word,
            0..3_usize,
            any::<bool>(),
        );

        segments.prop_map(|(second, words, value, level, with_unit)| {
            let mut line = line("2026-12-18T10:00:00Z", &words.join(" "));
            line.time += jiff::SignedDuration::from_secs(second);
            line.level = Level::ALL[level + 2];
            if !with_unit {
                line.unit = None;
            }
            line.fields = [("status".to_owned(), value.into())].into();
            line
        })
    }

    fn some_query() -> impl Strategy<Value = String> {
        let terms = vec![
            "pay",
            "-pay",
            "refused",
            "\"pay refused\"",
            "-\"refused pay\"",
            "unit-1",
            "-unit-1",
            "unit=unit-1",
            "失败",
            "败",
            "status=503",
            "-status=503",
            "status=unit",
            "level=warn",
            "-level=error",
            "status",
            "a.b",
            "process=shop",
        ];
        prop::collection::vec(prop::sample::select(terms), 0..4).prop_map(|terms| terms.join(" "))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn index_agrees_with_full_scan(
            batches in prop::collection::vec(prop::collection::vec(some_line(), 1..12), 1..5),
            queries in prop::collection::vec(some_query(), 12),
            limit in 1..8_usize,
        ) {
            let dir = tempfile::tempdir().unwrap();
            let logs = Logs::open(dir.path(), Limits::default()).unwrap();
            for (number, batch) in batches.iter().enumerate() {
                if number % 2 == 1 {
                    let next = rotate(&logs.writer(), dir.path()).unwrap();
                    *logs.writer() = next;
                }
                logs.append(batch.clone()).unwrap();
            }
            let key = |line: &Line| serde_json::to_string(line).unwrap();
            for query in queries {
                let filter = Filter::parse(&query).unwrap();
                let mut expected: Vec<Line> = batches.iter().flatten().filter(|line| filter.matches(line)).cloned().collect();
                let mut actual = Vec::new();
                let mut before = None;
                loop {
                    let page = search(&logs, &query, before.as_deref(), limit);
                    actual.extend(page.lines);
                    before = page.next;
                    if before.is_none() { break }
                }
                prop_assert!(actual.is_sorted_by(|a, b| a.time >= b.time));
                expected.sort_by_key(key);
                actual.sort_by_key(key);
                prop_assert_eq!(actual, expected, "{}", query);
            }
        }
    }
}
