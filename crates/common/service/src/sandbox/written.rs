//! Finds the files that a program writes into its working directory, where its next restart discards them.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Weak;
use std::time::Duration;
use std::{env, io, thread};

use super::volume::Volume;
use crate::files;
use crate::process::{ENV_RECORD, WRITTEN_EXTENSION};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const FILES_MAX: usize = 3;
const PATH_CHARS_MAX: usize = 100;
/// The most searches for one program. A search runs only when the program's disk usage has changed.
const SEARCHES_MAX: usize = 200;

/// Up to three files that the program of the process with the record `record` has written into its working directory.
pub fn read_written_files(record: &Path) -> Vec<String> {
    let list = files::read_json(&record.with_extension(WRITTEN_EXTENSION));
    list.unwrap_or_default().unwrap_or_default()
}

/// Starts a thread that writes the list for [`read_written_files`], once the program has written a file to `volume`.
pub(super) fn watch(volume: Weak<Volume>) -> io::Result<()> {
    let Some(record) = env::var_os(ENV_RECORD).map(PathBuf::from) else {
        return Ok(());
    };
    let list = record.with_extension(WRITTEN_EXTENSION);
    files::remove_file(&list)?;

    let watch = move || -> Option<()> {
        let mut used_bytes = 0;
        for _ in 0..SEARCHES_MAX {
            let searched_bytes = used_bytes;
            while used_bytes == searched_bytes {
                thread::sleep(POLL_INTERVAL);
                used_bytes = volume.upgrade()?.used_bytes().ok()?;
            }

            let found = search(&*volume.upgrade()?).ok()?;
            if !found.is_empty() {
                return files::write_json(&list, &found).ok();
            }
        }
        None
    };
    thread::Builder::new()
        .name("written".to_owned())
        .spawn(watch)
        .map(drop)
}

/// The search uses `find`, which copes with a tree whose directories turn into symbolic links.
fn search(volume: &Volume) -> io::Result<Vec<String>> {
    let mut find = Command::new("/usr/bin/find")
        .arg(volume.changes_path())
        .args([
            "-name",
            "__pycache__",
            "-prune",
            "-o",
            "-type",
            "f",
            "!",
            "-name",
            "*.pid",
            "-printf",
            "%P\n",
        ])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;

    let lines = find.stdout.take().map(|out| BufReader::new(out).lines());
    let printable = |line: String| {
        line.chars()
            .filter(|character| !character.is_control())
            .take(PATH_CHARS_MAX)
            .collect()
    };
    let found = lines
        .into_iter()
        .flatten()
        .map_while(Result::ok)
        .take(FILES_MAX)
        .map(printable)
        .collect();

    find.kill()?;
    find.wait()?;
    Ok(found)
}
