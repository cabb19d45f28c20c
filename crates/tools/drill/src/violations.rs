//! Records invariant violations for the test runner, so that one found by a drill subprocess fails the run
//! even if no test inspects its result.

use std::fmt::Debug;
use std::path::Path;
use std::{env, fs};

use uuid::Uuid;

/// `scripts/verify` creates this directory and fails if it is not empty at the end.
const DIR_ENV: &str = "DUJIANG_VIOLATIONS";

/// Records violations with the current command line. Does nothing outside a test run.
pub fn record<T: Debug>(violations: &[T]) {
    let Some(dir) = env::var_os(DIR_ENV).filter(|_| !violations.is_empty()) else {
        return;
    };

    let test = env::args().collect::<Vec<_>>().join(" ");
    let file = Path::new(&dir).join(Uuid::new_v4().to_string());
    if let Err(error) = fs::write(file, format!("{test}: {violations:#?}\n")) {
        eprintln!("cannot record a violation: {error}");
    }
}
