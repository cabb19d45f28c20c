//! The procedures use `Replica`, and `Replica` never calls them.
//!
//! The check for import cycles cannot see this, because the methods of `Replica` are spread over many files.

use std::fs;
use std::path::{Path, PathBuf};

/// The modules whose types borrow a replica.
const PROCEDURES: [&str; 7] = [
    "backup",
    "dump",
    "import",
    "logical",
    "masking",
    "reconciliation",
    "rewind",
];

/// The Rust files below `dir`.
fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }

    found
}

#[test]
fn replica_neither_contains_nor_calls_a_procedure() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut checked = 0;

    for path in sources(&src) {
        let source = fs::read_to_string(&path).unwrap();
        if !source.contains("impl Replica {") {
            continue;
        }

        let module = path.strip_prefix(&src).unwrap().with_extension("");
        for procedure in PROCEDURES {
            let is_tangled =
                module.starts_with(procedure) || source.contains(&format!("crate::{procedure}::"));
            assert!(
                !is_tangled,
                "{} has methods of `Replica`, so it must neither use nor belong to `{procedure}`",
                path.display()
            );
        }
        checked += 1;
    }

    assert!(checked > 0, "no file has methods of `Replica`");
}
