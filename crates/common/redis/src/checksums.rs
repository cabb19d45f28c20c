//! Checksums of a durable cache's append-only files, so that a restarted server's damaged data loses each election.
//!
//! The engine checks the snapshot with which the files begin, but loads a changed or shortened command without a
//! complaint. The agent therefore extends a checksum for each file while the server appends, and compares the files
//! with these checksums when a new server process has loaded them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::libc::{O_NOFOLLOW, O_NONBLOCK};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::config::DATA_DIR;

/// The file with the checksums. It lies beside the data directory, where the server cannot write.
const RECORD_FILE: &str = "checksums";
/// How many new bytes of a file one update reads, so that no update delays the server's driver for long.
const UPDATE_BYTES_MAX: u64 = 64 << 20;

/// What is known about the beginning of one append-only file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Prefix {
    bytes: u64,
    crc: u32,
    /// Whether the file existed when damage was found. The data is damaged until every such file has been replaced.
    is_suspect: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Record {
    /// The last server process whose files were compared.
    run_id: String,
    /// The prefixes, by the sequence number of their file.
    files: BTreeMap<u64, Prefix>,
}

impl Record {
    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let run_id = lines.next()?.to_owned();
        let files = lines.map(|line| {
            let mut words = line.split(' ');
            let number = words.next()?.parse().ok()?;
            let prefix = Prefix {
                bytes: words.next()?.parse().ok()?,
                crc: words.next()?.parse().ok()?,
                is_suspect: words.next()?.parse().ok()?,
            };
            Some((number, prefix))
        });

        Some(Self {
            run_id,
            files: files.collect::<Option<_>>()?,
        })
    }

    fn store(&self, path: &Path) -> io::Result<()> {
        let mut text = format!("{}\n", self.run_id);
        for (number, prefix) in &self.files {
            let _ = writeln!(
                text,
                "{number} {} {} {}",
                prefix.bytes, prefix.crc, prefix.is_suspect
            );
        }

        let staged = path.with_extension("new");
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&staged)?;
        file.write_all(text.as_bytes())?;
        file.sync_data()?;
        fs::rename(staged, path)
    }

    /// Whether `files` have every recorded byte. A rewrite replaces files by a file with a higher number.
    fn matches(&self, files: &BTreeMap<u64, File>) -> bool {
        let is_intact = |(number, recorded): (&u64, &Prefix)| {
            files.get(number).is_none_or(|file| {
                let found = Prefix::default().extend(file, recorded.bytes);
                found.is_ok_and(|found| (found.bytes, found.crc) == (recorded.bytes, recorded.crc))
            })
        };

        self.files.keys().next_back() <= files.keys().next_back()
            && self.files.iter().all(is_intact)
    }
}

impl Prefix {
    /// Adds up to `bytes` further bytes of `file`.
    fn extend(mut self, mut file: &File, bytes: u64) -> io::Result<Self> {
        file.seek(SeekFrom::Start(self.bytes))?;
        let mut rest = file.take(bytes);
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc);
        let mut buffer = vec![0; 64 << 10];
        while let length @ 1.. = rest.read(&mut buffer)? {
            hasher.update(&buffer[..length]);
            self.bytes += length as u64;
        }

        self.crc = hasher.finalize();
        Ok(self)
    }
}

/// Opens the files to which the server appends commands, by their sequence number. The server's user owns the
/// directory, so anything but a regular file is left out.
fn open_files(dir: &Path) -> io::Result<BTreeMap<u64, File>> {
    let entries = match fs::read_dir(dir.join(DATA_DIR).join("appendonlydir")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        entries => entries?,
    };

    let mut options = OpenOptions::new();
    options.read(true).custom_flags(O_NOFOLLOW | O_NONBLOCK);
    let files = entries.flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let number = name
            .strip_prefix("appendonly.aof.")?
            .strip_suffix(".incr.aof")?;
        let file = options.open(entry.path()).ok()?;
        file.metadata()
            .ok()?
            .is_file()
            .then_some((number.parse().ok()?, file))
    });
    Ok(files.collect())
}

/// Compares the files of a new process with the record, and adds the new bytes. Returns whether the data is damaged.
fn update(dir: &Path, run_id: &str) -> io::Result<bool> {
    let path = dir.join(RECORD_FILE);
    let stored = fs::read_to_string(&path).ok();
    let stored = stored
        .as_deref()
        .and_then(Record::parse)
        .unwrap_or_default();
    let files = open_files(dir)?;
    let is_damaged = stored.run_id != run_id && !stored.matches(&files);

    let mut record = Record {
        run_id: run_id.to_owned(),
        files: BTreeMap::new(),
    };
    for (&number, file) in &files {
        let mut prefix = stored.files.get(&number).copied().unwrap_or_default();
        prefix.is_suspect |= is_damaged;

        let added = file.metadata()?.len().saturating_sub(prefix.bytes);
        if added > 0 && !prefix.is_suspect {
            // A power failure must not take back a byte that is recorded.
            file.sync_data()?;
            prefix = prefix.extend(file, added.min(UPDATE_BYTES_MAX))?;
        }
        record.files.insert(number, prefix);
    }

    if record != stored {
        record.store(&path)?;
    }
    Ok(is_damaged || record.files.values().any(|prefix| prefix.is_suspect))
}

/// The checksums of one server's files.
#[derive(Debug)]
pub(crate) struct Checksums {
    dir: PathBuf,
    /// The update that is running, and the process that it describes.
    running: Option<(String, JoinHandle<io::Result<bool>>)>,
}

impl Checksums {
    /// `dir` is the parent of the server's data directory.
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, running: None }
    }

    /// Brings the checksums up to date, and returns whether the process `run_id` has loaded damaged files that it has
    /// not yet replaced. If the call is cancelled, the next call continues its work.
    pub(crate) async fn update(&mut self, run_id: &str) -> io::Result<bool> {
        loop {
            let (described, job) = self.running.get_or_insert_with(|| {
                let dir = self.dir.clone();
                let id = run_id.to_owned();
                (id.clone(), spawn_blocking(move || update(&dir, &id)))
            });

            let is_current = described == run_id;
            let result = job.await;
            self.running = None;
            if is_current {
                return result?;
            }
        }
    }
}
