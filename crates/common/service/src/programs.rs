//! Finds the programs that Dujiang starts.

use std::env;
use std::path::PathBuf;

use nix::unistd::{AccessFlags, access};

use crate::files;

/// Returns the executable file `name` beside the current executable, or else in `PATH`. An absolute `name` is taken as it
/// is. Relative entries of `PATH` are ignored, because the program may start in another working directory.
pub fn find(name: &str) -> Option<PathBuf> {
    let beside = env::current_exe().map(|own| files::parent(&own).to_owned());
    let path = env::var_os("PATH").unwrap_or_default();

    beside
        .into_iter()
        .chain(env::split_paths(&path))
        .map(|dir| dir.join(name))
        .find(|file| {
            file.is_absolute() && file.is_file() && access(file, AccessFlags::X_OK).is_ok()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_executable_files() {
        assert!(find("sh").is_some_and(|shell| shell.is_absolute()));
        assert_eq!(find("/bin/sh"), Some("/bin/sh".into()));
        for name in ["no-such-engine", "/etc/passwd", "/bin"] {
            assert_eq!(find(name), None, "{name}");
        }
    }
}
