//! What is wrong in a manifest, where, and what would be right.

use std::fmt;
use std::path::PathBuf;

use serde::Serialize;

use super::tree::Place;

/// One mistake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Mistake {
    /// Where.
    #[serde(flatten)]
    pub at: Place,
    /// What is wrong.
    pub wrong: String,
    /// What would be right.
    pub right: String,
}

/// Collects the mistakes of one file.
#[derive(Debug, Default)]
pub struct Mistakes {
    list: Vec<Mistake>,
}

impl Mistakes {
    /// Notes a mistake.
    pub fn add(&mut self, at: Place, wrong: impl Into<String>, right: impl Into<String>) {
        self.list.push(Mistake { at, wrong: wrong.into(), right: right.into() });
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.list.len()
    }

    /// True if there are none.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// All of them, in the order of the file.
    pub fn into_sorted(mut self) -> Vec<Mistake> {
        self.list.sort_by_key(|mistake| mistake.at);
        self.list
    }
}

/// A manifest that was refused: every mistake in it.
#[derive(Debug, thiserror::Error)]
pub struct Refused {
    /// The file.
    pub file: PathBuf,
    /// What is wrong, in the order of the file.
    pub mistakes: Vec<Mistake>,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, mistake) in self.mistakes.iter().enumerate() {
            let Mistake { at, wrong, right } = mistake;
            let end = if n + 1 == self.mistakes.len() { "" } else { "\n" };
            write!(f, "{}:{}:{}: {wrong}; {right}{end}", self.file.display(), at.line, at.column)?;
        }
        Ok(())
    }
}
