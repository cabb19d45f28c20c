//! Tells each sidecar the unique number of its instance.
//!
//! The numbers are in a file, because a process restarts when its arguments or variables change. An upgrade of the control
//! plane, which allocates the first numbers, would otherwise restart all instances of an application at once.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_api::application::instances::UniqueNumbers;
use dujiang_service::files;

/// The numbers of one application's programs, by working directory.
type Numbers = BTreeMap<PathBuf, u16>;

/// The numbers of the programs that this host should run, by the directory of their application.
#[derive(Debug, Default)]
pub(super) struct NumberFiles(BTreeMap<PathBuf, Numbers>);

impl NumberFiles {
    pub(super) fn insert(&mut self, dir: &Path, workdir: PathBuf, number: Option<u16>) {
        let numbers = self.0.entry(dir.to_owned()).or_default();
        numbers.extend(number.map(|number| (workdir, number)));
    }

    /// Writes the files that differ from `earlier` or are missing.
    pub(super) fn write(&self, earlier: &Self) {
        for (dir, numbers) in &self.0 {
            let path = dir.join(UniqueNumbers::FILE);
            if (earlier.0.get(dir) != Some(numbers) || !path.exists())
                && let Err(error) = files::write_json(&path, numbers)
            {
                tracing::error!(path = %path.display(), %error, "cannot write the numbers of instances");
                // Outdated numbers may belong to another host by now.
                let _ = files::remove_file(&path);
            }
        }
    }
}
