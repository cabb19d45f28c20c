//! Size-based rotation of process log files.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const LOG_BYTES_MAX: u64 = 16 << 20;

/// Opens in append mode, which tolerates several writers and truncation.
pub(super) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// The last lines of a log, within its last 2 KiB; empty if it is unreadable.
pub fn tail(path: &Path) -> String {
    let mut bytes = [0; 2 << 10];
    let length = File::open(path)
        .and_then(|file| file.read_at(&mut bytes, file.metadata()?.len().saturating_sub(2 << 10)))
        .unwrap_or(0);
    let text = String::from_utf8_lossy(&bytes[..length]);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(6)..].join("\n")
}

/// Rotates a log above 16 MiB to `.1` by copy and truncate. Lines written between the two steps are lost.
pub fn rotate(path: &Path) -> io::Result<()> {
    rotate_beyond(path, LOG_BYTES_MAX)
}

fn rotate_beyond(path: &Path, bytes_max: u64) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(meta) if meta.len() > bytes_max => {
            let mut rotated = path.as_os_str().to_owned();
            rotated.push(".1");
            fs::copy(path, PathBuf::from(rotated))?;
            OpenOptions::new().write(true).open(path)?.set_len(0)
        }
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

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
}
