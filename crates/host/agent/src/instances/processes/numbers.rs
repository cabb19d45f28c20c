//! Tells each sidecar the unique number of its instance.
//!
//! The numbers are in a file, because a process restarts when its arguments or variables change. An upgrade of the control
//! plane, which allocates the first numbers, would otherwise restart all instances of an application at once.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_api::application::instances::UniqueNumbers;
use dujiang_service::files;

/// The distance to the further numbers of commands. Allocated numbers are lower, unless an application has thousands of
/// instances. The distance is a multiple of 1,024, so that a command's Snowflake ids stay apart from those of other hosts.
const COMMAND_STRIDE: u16 = 8_192;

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

    /// Gives a command its number in `earlier`, or else one of the `allocated` numbers that no other command has.
    pub(super) fn insert_command(
        &mut self,
        dir: &Path,
        workdir: PathBuf,
        allocated: &[u16],
        earlier: &Self,
    ) {
        let mut running = earlier.0.get(dir).cloned().unwrap_or_default();
        running.extend(self.0.get(dir).cloned().unwrap_or_default());

        let kept = running.get(&workdir).copied();
        self.insert(
            dir,
            workdir,
            kept.or_else(|| for_command(allocated, &running)),
        );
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

/// Chooses a number that none of the `running` commands has. Commands beyond the `allocated` numbers get higher numbers.
fn for_command(allocated: &[u16], running: &Numbers) -> Option<u16> {
    (0..=u16::MAX)
        .step_by(COMMAND_STRIDE.into())
        .flat_map(|offset| {
            allocated
                .iter()
                .filter_map(move |number| number.checked_add(offset))
        })
        .find(|number| !running.values().any(|used| used == number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_commands_get_distinct_numbers() {
        let dir = Path::new("shop");
        let mut files = NumberFiles::default();
        for (tasks, expected) in [
            (["b", "c", "d"], [4, 5, 8_196]),
            (["a", "c", "d"], [8_197, 5, 8_196]),
        ] {
            let earlier = std::mem::take(&mut files);
            for task in tasks {
                files.insert_command(dir, task.into(), &[4, 5], &earlier);
            }
            assert!(files.0[dir].values().eq(&expected), "{files:?}");
        }
    }
}
