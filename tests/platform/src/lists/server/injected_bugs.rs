//! Deliberate consistency bugs, used to prove that the history checker detects them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::ValueEnum;

/// Minimum age of a stale read; longer than any transaction on a healthy platform.
const STALE_BY: Duration = Duration::from_millis(1_500);
/// Versions retained per list for stale reads.
const VERSIONS_MAX: usize = 512;

/// A consistency bug that can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InjectedBug {
    /// Read-modify-write without row locks.
    LostUpdate,
    /// Read-only requests return old data, like a lagging replica.
    StaleRead,
}

/// The bugs enabled in an instance. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct BugInjector {
    lost_update: bool,
    stale: Option<Arc<Mutex<ReadHistory>>>,
}

/// Timestamped list contents by owner and list.
type ReadHistory = BTreeMap<(String, i64), VecDeque<(Instant, Vec<i64>)>>;

impl BugInjector {
    /// Enables the given bugs.
    pub fn new(bugs: &[InjectedBug]) -> Self {
        Self {
            lost_update: bugs.contains(&InjectedBug::LostUpdate),
            stale: bugs.contains(&InjectedBug::StaleRead).then(Arc::default),
        }
    }

    pub(super) fn loses_updates(&self) -> bool {
        self.lost_update
    }

    /// Records `fresh` and returns an older version instead, if stale reads are enabled and one exists.
    pub(super) fn maybe_stale(&self, owner: &str, list: i64, fresh: Vec<i64>) -> Vec<i64> {
        let Some(history) = &self.stale else {
            return fresh;
        };

        let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
        let versions = history.entry((owner.to_owned(), list)).or_default();
        let now = Instant::now();
        let old = versions
            .iter()
            .rev()
            .find(|(at, _)| now.duration_since(*at) >= STALE_BY);
        let response = old.map_or_else(|| fresh.clone(), |(_, old)| old.clone());
        versions.push_back((now, fresh));
        if versions.len() > VERSIONS_MAX {
            versions.pop_front();
        }

        response
    }
}
