//! Lets the runs of a project's applications share one build.
//!
//! For example, the run of `orders` builds all modules of a commit, and records that commit in the work directory. The
//! run of `stock` finds the same commit there, and only packages its own module. A second run of `orders` builds again.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use dujiang_artifact::read_text;
use dujiang_release::release::Provenance;
use dujiang_service::files;
use serde::{Deserialize, Serialize};

const RECORD_FILE: &str = "built.json";

/// The record of a source tree in which all steps have succeeded.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BuiltTree {
    pub(crate) provenance: Provenance,
    /// The applications that have been packaged from the tree.
    pub(crate) packaged: BTreeSet<String>,
}

impl BuiltTree {
    /// Returns the record in `work` if a run of `application` at `commit` can reuse the tree. The record is removed in
    /// any case, so that the next run builds again if this run fails or is killed.
    pub(crate) fn take(work: &Path, commit: &str, application: &str) -> io::Result<Option<Self>> {
        let path = work.join(RECORD_FILE);
        let record = read_text(&path)
            .ok()
            .and_then(|text| serde_json::from_str::<Self>(&text).ok());
        files::remove_file(&path)?;

        Ok(record.filter(|tree| {
            tree.provenance.commit == commit && !tree.packaged.contains(application)
        }))
    }

    pub(crate) fn save(&self, work: &Path) -> io::Result<()> {
        // After a power failure, the record must not describe files that never reached the disk.
        rustix::fs::syncfs(fs::File::open(work)?)?;
        fs::write(work.join(RECORD_FILE), serde_json::to_vec(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_reused_only_by_another_application_at_the_same_commit() {
        let dir = tempfile::tempdir().unwrap();
        let tree = BuiltTree {
            provenance: Provenance {
                commit: "a".to_owned(),
                committed_at: jiff::Timestamp::UNIX_EPOCH,
                image: None,
            },
            packaged: ["orders".to_owned()].into(),
        };
        let is_reused = |commit, name| BuiltTree::take(dir.path(), commit, name).unwrap().is_some();

        for (commit, name, expected) in [
            ("a", "stock", true),
            ("b", "stock", false),
            ("a", "orders", false),
        ] {
            fs::write(
                dir.path().join(RECORD_FILE),
                serde_json::to_vec(&tree).unwrap(),
            )
            .unwrap();
            assert_eq!(is_reused(commit, name), expected);
            assert!(!is_reused("a", "stock"));
        }
    }
}
