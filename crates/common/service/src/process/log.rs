//! Size-based rotation of process log files. A log has one predecessor, `NAME.1`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::exception::{is_frame, is_span, last_exception};
use crate::files;
use crate::sync::lock;

/// The size at which a writer renames its log. It is below [`COPY_AT_BYTES`], so such a log is never copied.
pub(super) const RENAME_AT_BYTES: u64 = 8 << 20;
/// The size at which [`rotate`] copies and truncates a log.
const COPY_AT_BYTES: u64 = 16 << 20;

/// Opens or creates a log file in append mode, which tolerates several writers and truncation.
pub(super) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

fn predecessor(path: &Path) -> PathBuf {
    let mut rotated = path.as_os_str().to_owned();
    rotated.push(".1");
    rotated.into()
}

/// Returns the last six lines of a log file, and at most 2 KiB; empty if the file is unreadable.
///
/// Trace spans and stack frames are left out. A program writes both when it exits, and they would hide the cause of the
/// exit.
pub fn tail(path: &Path) -> String {
    let text = read_end(path, 0, 64 << 10);
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !is_span(line) && !is_frame(line))
        .collect();

    let mut tail = lines[lines.len().saturating_sub(6)..].join("\n");
    tail.split_off(tail.ceil_char_boundary(tail.len().saturating_sub(2 << 10)))
}

/// The exception with which a log ends, in the part after `offset`.
pub(super) fn exception_after(path: &Path, offset: u64) -> Option<String> {
    last_exception(&read_end(path, offset, 256 << 10))
}

/// The last `bytes_max` bytes of a log, without the bytes before `offset`; empty if the file is unreadable.
fn read_end(path: &Path, offset: u64, bytes_max: usize) -> String {
    let mut bytes = vec![0; bytes_max];
    let read = File::open(path).and_then(|file| {
        let length = file.metadata()?.len();
        // A log that is shorter than `offset` has been rotated.
        let offset = if offset <= length { offset } else { 0 };
        file.read_at(
            &mut bytes,
            offset.max(length.saturating_sub(bytes_max as u64)),
        )
    });

    String::from_utf8_lossy(&bytes[..read.unwrap_or(0)]).into_owned()
}

/// Appends to a log that no other process has open. A log above 8 MiB is renamed first.
pub fn append_log(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // Two threads that both renamed would replace the predecessor with an almost empty file.
    static APPENDING: Mutex<()> = Mutex::new(());
    let _appending = lock(&APPENDING);

    let mut file = open(path)?;
    if file.metadata()?.len() > RENAME_AT_BYTES {
        file = rename(path, &file)?;
    }

    file.write_all(bytes)
}

/// Rotates a log by renaming the file at `path`, which is open as `current`, to `NAME.1`. Returns a new, empty log with
/// the same permissions. This needs no free disk blocks.
pub(super) fn rename(path: &Path, current: &File) -> io::Result<File> {
    fs::rename(path, predecessor(path))?;

    let file = open(path)?;
    file.set_permissions(current.metadata()?.permissions())?;
    Ok(file)
}

/// Removes a log file and its rotated copy `NAME.1`, if they exist.
pub fn remove_log(path: &Path) -> io::Result<()> {
    files::remove_file(&predecessor(path))?;
    files::remove_file(path)
}

/// Rotates a log above 16 MiB whose writer cannot reopen it, such as etcd's, by copy and truncate.
///
/// Lines written between the two steps are lost, and so is everything beyond the first 32 MiB. If the copy fails, as on a
/// full disk, the log is still truncated, and the copy's error is returned.
pub fn rotate(path: &Path) -> io::Result<()> {
    rotate_beyond(path, COPY_AT_BYTES)
}

fn rotate_beyond(path: &Path, bytes_max: u64) -> io::Result<()> {
    if files::if_exists(fs::metadata(path))?.is_none_or(|meta| meta.len() <= bytes_max) {
        return Ok(());
    }

    let log = OpenOptions::new().read(true).write(true).open(path)?;
    let copied = File::create(predecessor(path))
        .and_then(|mut copy| io::copy(&mut (&log).take(2 * bytes_max), &mut copy));

    log.set_len(0)?;
    copied.map(drop)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn rotates_while_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let mut writer = open(&path).unwrap();
        writer.write_all(b"first\n").unwrap();
        rotate_beyond(&path, 100).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"first\n");

        rotate_beyond(&path, 3).unwrap();
        writer.write_all(b"second\n").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"second\n");
        assert_eq!(fs::read(dir.path().join("a.log.1")).unwrap(), b"first\n");
    }

    #[test]
    fn copies_a_bounded_part_of_a_sparse_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        open(&path).unwrap().set_len(1 << 30).unwrap();

        rotate_beyond(&path, 100).unwrap();
        assert_eq!(predecessor(&path).metadata().unwrap().len(), 200);
    }

    #[test]
    fn truncates_on_a_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        fs::write(&path, "first\n").unwrap();
        symlink("/dev/full", predecessor(&path)).unwrap();

        let error = rotate_beyond(&path, 3).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(path.metadata().unwrap().len(), 0);
    }

    #[test]
    fn append_renames_a_large_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        open(&path).unwrap().set_len(RENAME_AT_BYTES + 1).unwrap();
        let inode = path.metadata().unwrap().ino();

        append_log(&path, b"next\n").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"next\n");
        assert_eq!(predecessor(&path).metadata().unwrap().ino(), inode);
    }
}
