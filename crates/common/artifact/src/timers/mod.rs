//! Finds the timers in a program's own code, which every instance of the program would run, and the generators of ids
//! that tell only few instances apart.
//!
//! Libraries are not searched, and a scheduler among the dependencies counts only if the program's own code uses it.
//! Many libraries contain a timer for their housekeeping, which is right in every instance.

mod class_file;
pub mod commands;
mod found;
mod java;
mod loops;
mod sources;

use std::path::Path;

pub use self::found::{ScheduledMethod, Scheduler, Timers};

/// The name of the file in a release's metadata that holds [`Timers`] as JSON.
pub const TIMERS_FILE: &str = "timers.dujiang.json";

/// Directories whose code is not the program's own, or is not started in production.
const SKIPPED_DIRS: [&str; 11] = [
    "__tests__",
    "docs",
    "example",
    "examples",
    "node_modules",
    "site-packages",
    "test",
    "test-classes",
    "tests",
    "third_party",
    "vendor",
];

/// Searches the files of the project in `dir` that have the relative `paths`. Returns the content of [`TIMERS_FILE`],
/// or `None` if there is nothing to record.
pub fn find_timers<'a>(dir: &Path, paths: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let paths: Vec<&str> = paths.into_iter().filter(|path| is_own(path)).collect();

    let mut search = found::Search::default();
    java::search(dir, &paths, &mut search);
    sources::search(dir, &paths, &mut search);

    let timers = search.finish();
    (timers != Timers::default()).then(|| serde_json::json!(timers).to_string())
}

fn is_own(path: &str) -> bool {
    // The directories of a Java package can have any name, such as `com/example`.
    let mut dirs = path
        .split('/')
        .take_while(|dir| !matches!(*dir, "classes" | "java" | "com" | "org"));
    !dirs.any(|dir| SKIPPED_DIRS.contains(&dir))
}
