//! Stores results as JSON Lines so that an interrupted run can resume. Only results of the same commit, machine
//! and profile are combined.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Placeholder for an unidentified commit. Its results are never resumed.
pub const UNKNOWN: &str = "unknown";

/// The code and machine that produced a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Commit hash, plus a hash of any uncommitted changes.
    pub commit: String,
    /// Description of the hardware and kernel.
    pub machine: String,
    /// The build profile of the binaries under test, such as `release`.
    pub profile: String,
}

/// A line of the file.
#[derive(Serialize, Deserialize)]
struct Line<T> {
    #[serde(flatten)]
    origin: Origin,
    #[serde(flatten)]
    result: T,
}

/// Results of one origin, in order of completion.
#[derive(Debug)]
pub struct ResultLog<T> {
    file: File,
    origin: Origin,
    results: Vec<T>,
}

impl<T: Serialize + DeserializeOwned> ResultLog<T> {
    /// Opens the log. With `resume`, keeps the existing results of `origin`.
    pub fn open(path: &Path, origin: &Origin, resume: bool) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }

        let text = if resume && path.exists() {
            fs::read_to_string(path)?
        } else {
            String::new()
        };

        // A killed run may leave a truncated last line; that case runs again.
        let lines = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Line<T>>(line).ok());
        let same = lines.filter(|line| line.origin == *origin && origin.commit != UNKNOWN);
        let results: Vec<T> = same.map(|line| line.result).collect();
        let temporary = path.with_extension("new");
        let mut log = Self {
            file: File::create(&temporary)?,
            origin: origin.clone(),
            results: Vec::new(),
        };

        for item in results {
            log.add(item)?;
        }

        // The rename is atomic, so a crash before it loses nothing.
        fs::rename(&temporary, path)?;
        Ok(log)
    }

    /// The origin of all results.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Results so far.
    pub fn results(&self) -> &[T] {
        &self.results
    }

    /// Appends a result.
    pub fn add(&mut self, result: T) -> io::Result<()> {
        let line = Line {
            origin: self.origin.clone(),
            result,
        };
        let mut bytes = serde_json::to_vec(&line)?;
        bytes.push(b'\n');
        self.file.write_all(&bytes)?;
        self.results.push(line.result);

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Number {
        number: usize,
    }

    /// Opens the log, appends its length and returns all results.
    fn numbers(path: &Path, commit: &str, machine: &str, resume: bool) -> Vec<usize> {
        let origin = Origin {
            commit: commit.to_owned(),
            machine: machine.to_owned(),
            profile: "debug".to_owned(),
        };
        let mut log = ResultLog::<Number>::open(path, &origin, resume).unwrap();
        log.add(Number {
            number: log.results().len(),
        })
        .unwrap();

        log.results().iter().map(|item| item.number).collect()
    }

    #[test]
    fn resumes_only_same_origin() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("made/numbers.jsonl");
        assert_eq!(numbers(&path, "a", "m", true), [0]);
        assert_eq!(numbers(&path, "a", "m", true), [0, 1]);

        // Simulate a torn write.
        let mut text = fs::read_to_string(&path).unwrap();
        text.truncate(text.len() - 3);
        fs::write(&path, &text).unwrap();
        assert_eq!(numbers(&path, "a", "m", true), [0, 1]);
        assert_eq!(numbers(&path, "a", "another", true), [0]);
        assert_eq!(numbers(&path, "b", "another", true), [0]);
        assert_eq!(numbers(&path, "b", "another", false), [0]);

        for _ in 0..2 {
            assert_eq!(
                numbers(&path, UNKNOWN, "m", true),
                [0],
                "an unknown commit is never resumed"
            );
        }
    }
}
