//! Tells each sidecar the unique number of its instance.
//!
//! The numbers are in a file, because a process restarts when its arguments or variables change. An upgrade of the control
//! plane, which allocates the first numbers, would otherwise restart all instances of an application at once.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_api::application::instances::UniqueNumbers;
use dujiang_service::files;

/// The distance to the further numbers of commands. Allocated numbers are lower, unless an application has thousands of
/// instances.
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

    /// Gives a command its number in `earlier`, or else one of the `candidates` that no other command has. Returns false if
    /// no number is free.
    pub(super) fn insert_command(
        &mut self,
        dir: &Path,
        workdir: PathBuf,
        mut candidates: impl Iterator<Item = u16>,
        earlier: &Self,
    ) -> bool {
        let mut running = earlier.0.get(dir).cloned().unwrap_or_default();
        running.extend(self.0.get(dir).cloned().unwrap_or_default());
        let kept = running.get(&workdir).copied();
        let number =
            kept.or_else(|| candidates.find(|number| !running.values().any(|used| used == number)));
        self.insert(dir, workdir, number);
        number.is_some()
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

/// The numbers that a command can get. Numbers beyond the `allocated` ones would repeat a worker of a generator of ids.
pub(super) fn for_commands(allocated: &[u16], has_generator: bool) -> impl Iterator<Item = u16> {
    let last_offset = if has_generator { 0 } else { u16::MAX };
    (0..=last_offset)
        .step_by(COMMAND_STRIDE.into())
        .flat_map(move |offset| {
            allocated
                .iter()
                .filter_map(move |number| number.checked_add(offset))
        })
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
                files.insert_command(dir, task.into(), for_commands(&[4, 5], false), &earlier);
            }
            assert!(files.0[dir].values().eq(&expected), "{files:?}");
        }
    }

    #[test]
    fn command_with_a_generator_waits_for_an_allocated_number() {
        let dir = Path::new("shop");
        let mut files = NumberFiles::default();
        let mut apply = |tasks: &[&str]| -> Vec<bool> {
            let earlier = std::mem::take(&mut files);
            let start = |task: &&str| {
                files.insert_command(dir, task.into(), for_commands(&[4, 5], true), &earlier)
            };
            tasks.iter().map(start).collect()
        };

        assert_eq!(apply(&["a", "b", "c"]), [true, true, false]);
        // The number of an ended command is free from the following pass on.
        assert_eq!(apply(&["b", "c"]), [true, false]);
        assert_eq!(apply(&["b", "c"]), [true, true]);
    }
}
