//! Records ledger invariant violations for the test runner, so that one found by a subprocess, such as a drill, fails the
//! run even if no test inspects that subprocess's result.

use std::fmt::Debug;
use std::path::Path;
use std::{env, fs};

use uuid::Uuid;

/// Names the folder it is written to. `scripts/test` makes it, and fails if there is anything in it at the end.
const FOLDER_ENV: &str = "DUJIANG_VIOLATIONS";

/// Writes down what was seen, if anything, and who saw it. Not for what a test has planted.
pub fn keep<T: Debug>(seen: &[T]) {
    let Some(folder) = env::var_os(FOLDER_ENV).filter(|_| !seen.is_empty()) else { return };
    let test = env::args().collect::<Vec<_>>().join(" ");
    let file = Path::new(&folder).join(Uuid::new_v4().to_string());
    if let Err(error) = fs::write(file, format!("{test}: {seen:#?}\n")) {
        eprintln!("a violation cannot be written down: {error}");
    }
}
