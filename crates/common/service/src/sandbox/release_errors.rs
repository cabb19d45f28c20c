//! Finds, in a program's error messages, the files of its release that the program could not change.

use std::fs;
use std::path::{Path, PathBuf};

use super::spec::APP_DIR;

/// `EACCES` and `EPERM`, as the C library and Node.js word them, in lower case.
const REFUSALS: [&str; 2] = ["permission denied", "operation not permitted"];
/// SQLite's message names no file.
const SQLITE_REFUSAL: &str = "attempt to write a readonly database";
const SQLITE_EXTENSIONS: [&str; 4] = ["db", "db3", "sqlite", "sqlite3"];
const SQLITE_DEPTH_MAX: usize = 3;
/// A message names such a file as the place of the error, or because the file cannot be executed.
const CODE_EXTENSIONS: [&str; 12] = [
    "", "bash", "cjs", "go", "jar", "js", "mjs", "php", "py", "rb", "sh", "ts",
];

/// The files in the directory `release` that the errors in `output` are about, relative to that directory.
pub(super) fn files_in(output: &str, release: &Path) -> Vec<PathBuf> {
    let is_refusal = |text: &str| {
        let text = text.to_ascii_lowercase();
        REFUSALS.iter().any(|refusal| text.contains(refusal))
    };

    let mut files = Vec::new();
    if is_refusal(output) {
        let lines = output.lines().filter(|line| is_refusal(line));
        let words =
            lines.flat_map(|line| line.split([' ', '\'', '"', '(', ')', ':', ',', '‘', '’']));
        files.extend(words.filter_map(|word| data_file(word, release)));
    }
    if output.contains(SQLITE_REFUSAL) {
        find_databases(release, Path::new(""), &mut files);
    }
    files
}

fn extension(path: &Path) -> &str {
    let extension = path.extension().and_then(|extension| extension.to_str());
    extension.unwrap_or_default()
}

fn data_file(word: &str, release: &Path) -> Option<PathBuf> {
    let path = Path::new(word);
    if CODE_EXTENSIONS.contains(&extension(path)) {
        return None;
    }

    // A link or `..` could lead to the host's files.
    let place = release.join(path.strip_prefix(APP_DIR).unwrap_or(path));
    let place = place.canonicalize().ok().filter(|place| place.is_file())?;
    place.strip_prefix(release).ok().map(Path::to_owned)
}

fn find_databases(release: &Path, dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(release.join(dir))
        .into_iter()
        .flatten()
        .flatten()
    {
        let Ok(kind) = entry.file_type() else {
            continue;
        };

        let path = dir.join(entry.file_name());
        let is_library = path.ends_with(".venv") || path.ends_with("node_modules");
        if kind.is_file() && SQLITE_EXTENSIONS.contains(&extension(&path)) {
            files.push(path);
        } else if kind.is_dir() && !is_library && path.iter().count() < SQLITE_DEPTH_MAX {
            find_databases(release, &path, files);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_file_that_a_message_is_about() {
        let dir = tempfile::tempdir().unwrap();
        let release = dir.path().canonicalize().unwrap().join("app");
        fs::create_dir_all(release.join("data")).unwrap();
        for name in ["data/a.json", "data/shop.db", "run.sh", "../host.conf"] {
            fs::write(release.join(name), "").unwrap();
        }

        for (output, expected) in [
            (
                "PermissionError: [Errno 13] Permission denied: 'data/a.json'",
                "data/a.json",
            ),
            (
                "Error: EACCES: permission denied, open '/app/data/a.json'",
                "data/a.json",
            ),
            (
                "java.io.FileNotFoundException: ./data/a.json (Permission denied)",
                "data/a.json",
            ),
            (
                "run.sh: line 3: data/a.json: Permission denied",
                "data/a.json",
            ),
            (
                "OperationalError: attempt to write a readonly database",
                "data/shop.db",
            ),
            ("sh: 1: ./run.sh: Permission denied", ""),
            ("reading data/a.json\nlogin: permission denied", ""),
            ("../host.conf: Permission denied", ""),
        ] {
            let files = files_in(output, &release);
            assert_eq!(
                files.iter().collect::<PathBuf>(),
                Path::new(expected),
                "{output}"
            );
        }
    }
}
