//! A log segment: one SQLite file with the lines of an ingestion period and their FTS5 index.
//!
//! Line IDs start with the timestamp, so the index yields the newest lines first without sorting. Retention
//! deletes whole segments.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use jiff::Timestamp;
use rusqlite::{Connection, OpenFlags, OptionalExtension as _, Transaction};

use crate::block::{self, Block};
use crate::error::Error;
use crate::filter::Filter;
use crate::line::Line;
use crate::tokenizer;

/// The version of a segment's SQLite schema. A segment with another version is neither read nor written, and is kept
/// until retention removes it. Version 0 means that the segment's creation was interrupted.
const SCHEMA_VERSION: i64 = 1;
/// The number of low bits of a line ID that distinguish lines of the same microsecond. The higher bits hold the Unix
/// time in microseconds, which fits until the year 2255.
const ID_BITS: u32 = 10;
/// The number of sequence bits in a block ID. The higher bits hold the segment's creation time, so block IDs keep
/// increasing even if all segments are lost.
const BLOCK_BITS: u32 = 20;
/// WAL pages (8 KiB) between checkpoints. Each checkpoint's fsync competes with the databases on this host.
const CHECKPOINT_PAGES: u32 = 4_096;
/// How many decompressed blocks of log lines a search keeps in memory. Several are needed, because lines from several
/// data centers interleave in time.
const CACHED_BLOCKS: usize = 16;

const SCHEMA: &str = "
    create table line (id integer primary key, block integer not null);
    create table block (id integer primary key, own integer not null, lines blob not null);
    create table position (source text primary key, position text not null) without rowid;
    create virtual table words using fts5
        (text, content = '', columnsize = 0, tokenize = \"ascii tokenchars '=_'\");";

/// The path and creation time of a log segment: one SQLite file with the lines that arrived in one period.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Segment {
    /// When the segment was created, in Unix milliseconds. The value is also the segment's file name.
    pub(crate) created_ms: i64,
    path: PathBuf,
}

/// A log line that was read from a segment, with its ID in that segment. IDs are ordered by the lines' timestamps.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StoredLine {
    pub(crate) id: i64,
    pub(crate) line: Line,
}

/// The log lines that a search has found in one segment, one of the database files that store the lines.
pub(crate) struct Matches {
    pub(crate) lines: Vec<StoredLine>,
    /// If the search ran out of time, the ID of the last line examined: lines with lower IDs were not searched.
    /// Otherwise `None`.
    pub(crate) unseen_below: Option<i64>,
}

impl Segment {
    pub(crate) fn new(dir: &Path, created_ms: i64) -> Self {
        Self {
            created_ms,
            path: dir.join(format!("{created_ms:013}.db")),
        }
    }

    /// Lists the segments in a directory, oldest first.
    pub(crate) fn all(dir: &Path) -> std::io::Result<Vec<Self>> {
        let mut segments = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            let stem = path
                .file_stem()
                .and_then(|stem| stem.to_str())
                .and_then(|stem| stem.parse().ok());
            if let Some(created_ms) = stem
                && path.extension().is_some_and(|extension| extension == "db")
            {
                segments.push(Self { created_ms, path });
            }
        }

        segments.sort();
        Ok(segments)
    }

    /// Whether every block of log lines in this segment has a higher ID than `block`.
    pub(crate) fn begins_after(&self, block: i64) -> bool {
        self.created_ms << BLOCK_BITS > block
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files()
            .iter()
            .filter_map(|path| path.metadata().ok())
            .map(|meta| meta.len())
            .sum()
    }

    pub(crate) fn remove(&self) {
        for path in self.files() {
            if let Err(error) = std::fs::remove_file(&path)
                && error.kind() != std::io::ErrorKind::NotFound
            {
                tracing::warn!(%error, path = %path.display(), "cannot remove the log segment");
            }
        }
    }

    fn files(&self) -> [PathBuf; 3] {
        ["db", "db-wal", "db-shm"].map(|extension| self.path.with_extension(extension))
    }

    fn error(&self) -> impl Fn(rusqlite::Error) -> Error + use<> {
        let path = self.path.clone();
        move |source| Error::Segment {
            path: path.clone(),
            source,
        }
    }

    fn corrupt(&self, error: &dyn std::fmt::Display) -> Error {
        Error::Corrupt {
            path: self.path.clone(),
            what: error.to_string(),
        }
    }

    /// Opens the segment for reading; `None` if it has been removed, or if its schema version is unknown.
    pub(crate) fn reader(&self) -> Result<Option<Reader<'_>>, Error> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        match Connection::open_with_flags(&self.path, flags) {
            Ok(db) if schema_version(&db).is_ok_and(is_unknown_schema) => Ok(None),
            Ok(db) => Ok(Some(Reader { segment: self, db })),
            Err(_) if !self.path.exists() => Ok(None),
            Err(error) => Err(self.error()(error)),
        }
    }

    /// Creates the segment's SQLite file, and opens it for appending. `positions`, which record how far each log source
    /// has been read, are stored in the same transaction as the schema.
    pub(crate) fn create(&self, positions: &BTreeMap<String, String>) -> Result<Writer, Error> {
        let create = || {
            let mut db = Connection::open(&self.path)?;
            db.execute_batch("pragma page_size = 8192; pragma journal_mode = wal;")?;
            let transaction = db.transaction()?;
            transaction.execute_batch(SCHEMA)?;
            put_positions(&transaction, positions)?;
            transaction.pragma_update(None, "user_version", SCHEMA_VERSION)?;
            transaction.commit()
        };
        create().map_err(self.error())?;

        self.writer()
    }

    /// Opens the segment for appending.
    pub(crate) fn writer(&self) -> Result<Writer, Error> {
        let open = || {
            let db = Connection::open(&self.path)?;
            db.pragma_update(None, "synchronous", "normal")?;
            db.pragma_update(None, "wal_autocheckpoint", CHECKPOINT_PAGES)?;
            Ok((schema_version(&db)?, db))
        };
        let (layout, db) = open().map_err(self.error())?;

        if is_unknown_schema(layout) {
            return Err(Error::UnknownSchema {
                path: self.path.clone(),
                version: layout,
            });
        }
        if layout != SCHEMA_VERSION {
            return Err(self.corrupt(&format!(
                "schema version {layout}, expected {SCHEMA_VERSION}"
            )));
        }

        let last = db.query_row("select max(id) from block", (), |row| {
            row.get::<_, Option<i64>>(0)
        });
        let block = last
            .map_err(self.error())?
            .unwrap_or(self.created_ms << BLOCK_BITS);
        let positions = positions(&db).map_err(self.error())?;

        Ok(Writer {
            segment: self.clone(),
            db,
            block,
            positions,
        })
    }
}

fn positions(db: &Connection) -> rusqlite::Result<BTreeMap<String, String>> {
    let mut read = db.prepare("select source, position from position")?;
    read.query_map((), |row| Ok((row.get(0)?, row.get(1)?)))?
        .collect()
}

/// The newest log segment, opened for appending lines.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) segment: Segment,
    db: Connection,
    /// The ID of the last block of log lines that was written to the segment. The next block gets the following ID.
    block: i64,
    /// How far each source, such as a log file or another host, has been read, by source name. Exporters store their
    /// offsets here too.
    pub(crate) positions: BTreeMap<String, String>,
}

/// Log lines to store, together with how far their sources have been read. Both are committed in one transaction, so
/// that a restart neither loses nor duplicates a line.
#[derive(Debug, Default)]
pub(crate) struct WriteBatch {
    pub(crate) lines: Vec<Line>,
    /// Whether the log lines were written on this host, rather than received from another host. Only local lines are
    /// replicated and exported.
    pub(crate) local: bool,
    /// How far each source, such as a log file, has been read once this batch is stored, by source name.
    pub(crate) positions: BTreeMap<String, String>,
}

impl Writer {
    pub(crate) fn append(&mut self, batch: &mut WriteBatch) -> Result<(), Error> {
        let error = self.segment.error();
        // FTS5 inserts are much cheaper in ID order.
        batch.lines.sort_by_key(|line| line.time);

        let transaction = self.db.transaction().map_err(&error)?;
        let block = insert(&transaction, batch, self.block).map_err(&error)?;
        transaction.commit().map_err(&error)?;
        self.block = block;
        self.positions.append(&mut batch.positions);
        Ok(())
    }
}

fn insert(
    transaction: &Transaction<'_>,
    batch: &WriteBatch,
    mut block: i64,
) -> rusqlite::Result<i64> {
    let mut exists = transaction.prepare("select exists (select 1 from line where id = ?1)")?;
    let mut gap = transaction.prepare(
        "select id + 1 from line as l where id >= ?1 and not exists (select 1 from line where id = l.id + 1)
         order by id limit 1",
    )?;
    let mut lines = Vec::with_capacity(batch.lines.len());
    let mut last = i64::MIN;

    for line in &batch.lines {
        let mut id = first_id(line.time).max(last.saturating_add(1));
        if exists.query_row([id], |row| row.get(0))? {
            id = gap.query_row([id], |row| row.get(0))?;
        }
        last = id;
        lines.push((id, line));
    }

    let mut add_words = transaction.prepare("insert into words (rowid, text) values (?1, ?2)")?;
    for (id, line) in &lines {
        add_words.execute((id, tokenizer::indexed(line)))?;
    }

    let mut add_block =
        transaction.prepare("insert into block (id, own, lines) values (?1, ?2, ?3)")?;
    let mut add_line = transaction.prepare("insert into line (id, block) values (?1, ?2)")?;
    for (ids, bytes) in block::pack(&lines) {
        block += 1;
        add_block.execute((block, batch.local, bytes))?;
        for id in ids {
            add_line.execute((id, block))?;
        }
    }

    put_positions(transaction, &batch.positions)?;
    Ok(block)
}

fn schema_version(db: &Connection) -> rusqlite::Result<i64> {
    db.query_row("pragma user_version", (), |row| row.get(0))
}

fn is_unknown_schema(version: i64) -> bool {
    ![0, SCHEMA_VERSION].contains(&version)
}

fn put_positions(
    transaction: &Transaction<'_>,
    positions: &BTreeMap<String, String>,
) -> rusqlite::Result<()> {
    let mut put = transaction
        .prepare("insert or replace into position (source, position) values (?1, ?2)")?;
    positions
        .iter()
        .try_for_each(|position| put.execute(position).map(drop))
}

/// The lowest ID that a log line with this timestamp can have. Line IDs are ordered by time, so this converts a time to
/// a bound on IDs.
pub(crate) fn first_id(time: Timestamp) -> i64 {
    // Clamping preserves the order of out-of-range timestamps.
    time.as_microsecond().clamp(0, i64::MAX >> ID_BITS) << ID_BITS
}

/// A log segment, one SQLite file of the log store, opened for searching and reading its lines.
pub(crate) struct Reader<'p> {
    segment: &'p Segment,
    db: Connection,
}

impl Reader<'_> {
    /// The ID of the segment's newest log line whose ID is within `range`. `None` if there is no such line.
    pub(crate) fn newest(&self, range: &Range<i64>) -> Result<Option<i64>, Error> {
        let sql = "select max(id) from line where id >= ?1 and id < ?2";
        self.db
            .query_row(sql, (range.start, range.end), |row| row.get(0))
            .map_err(self.segment.error())
    }

    /// Returns up to `limit` log lines that match `filter` and whose IDs are within `range`, newest first. Stops early
    /// once `deadline` has passed, and then reports where it stopped.
    pub(crate) fn search(
        &self,
        filter: &Filter,
        range: &Range<i64>,
        limit: usize,
        deadline: Instant,
    ) -> Result<Matches, Error> {
        let error = self.segment.error();
        let index = filter.for_index();
        let sql = if index.is_some() {
            "select rowid from words where words match ?3 and rowid >= ?1 and rowid < ?2 order by rowid desc"
        } else {
            "select id from line where id >= ?1 and id < ?2 and ?3 is null order by id desc"
        };
        let mut candidates = self.db.prepare(sql).map_err(&error)?;
        let mut candidates = candidates
            .query((range.start, range.end, index))
            .map_err(&error)?;
        let mut blocks = BlockCache::new(self)?;

        let mut result = Matches {
            lines: Vec::new(),
            unseen_below: None,
        };
        while result.lines.len() < limit
            && let Some(row) = candidates.next().map_err(&error)?
        {
            let id = row.get(0).map_err(&error)?;
            let line = blocks.line(id)?;
            if filter.matches(&line) {
                result.lines.push(StoredLine { id, line });
            }

            if Instant::now() > deadline {
                result.unseen_below = Some(id);
                break;
            }
        }

        Ok(result)
    }

    /// Counts the lines of local origin in the blocks whose ID is above `after`. With a receiver's offset as `after`,
    /// these are the lines that the receiver still lacks.
    pub(crate) fn local_lines_after(&self, after: i64) -> Result<u32, Error> {
        let sql = "select count(*) from line join block on block.id = line.block where own and block > ?1";
        self.db
            .query_row(sql, [after], |row| row.get(0))
            .map_err(self.segment.error())
    }

    /// The ID and the lines of the first block of local origin whose ID is above `after`, for replication. `None` if
    /// the segment has no such block.
    pub(crate) fn local_block_after(&self, after: i64) -> Result<Option<(i64, Vec<Line>)>, Error> {
        let sql = "select id, lines from block where id > ?1 and own order by id limit 1";
        let read = self.db.query_row(sql, [after], |row| {
            Ok((row.get(0)?, row.get::<_, Vec<u8>>(1)?))
        });
        let Some((id, bytes)) = read.optional().map_err(self.segment.error())? else {
            return Ok(None);
        };

        let lines = Block::unpack(&bytes).and_then(|block| block.lines());
        Ok(Some((
            id,
            lines.map_err(|error| self.segment.corrupt(&error))?,
        )))
    }
}

/// Reads log lines from a segment's compressed blocks, and keeps the decompressed blocks for the lines that are read
/// next.
struct BlockCache<'r> {
    segment: &'r Segment,
    block_of: rusqlite::Statement<'r>,
    read: rusqlite::Statement<'r>,
    blocks: BTreeMap<i64, Block>,
}

impl<'r> BlockCache<'r> {
    fn new(reader: &'r Reader<'_>) -> Result<Self, Error> {
        let prepare = |sql| reader.db.prepare(sql).map_err(reader.segment.error());
        Ok(Self {
            segment: reader.segment,
            block_of: prepare("select block from line where id = ?1")?,
            read: prepare("select lines from block where id = ?1")?,
            blocks: BTreeMap::new(),
        })
    }

    fn line(&mut self, id: i64) -> Result<Line, Error> {
        let error = self.segment.error();
        let number: i64 = self
            .block_of
            .query_row([id], |row| row.get(0))
            .map_err(&error)?;
        if !self.blocks.contains_key(&number) {
            if self.blocks.len() == CACHED_BLOCKS {
                // Searches run backwards in time, so evict the newest block.
                self.blocks.pop_last();
            }

            let bytes: Vec<u8> = self
                .read
                .query_row([number], |row| row.get(0))
                .map_err(&error)?;
            let block = Block::unpack(&bytes).map_err(|error| self.segment.corrupt(&error))?;
            self.blocks.insert(number, block);
        }

        self.blocks[&number]
            .line(id)
            .map_err(|error| self.segment.corrupt(&error))
    }
}
