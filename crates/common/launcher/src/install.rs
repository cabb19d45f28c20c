//! Copies the launcher from the sidecar's image to a volume that the program's container mounts.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

use dujiang_launcher::{INSTALL_DIR, LINKER_FILE, PROGRAM_FILE};

/// Copies this executable, its shared libraries and the dynamic linker to [`INSTALL_DIR`].
pub(crate) fn install() -> io::Result<()> {
    let executable = env::current_exe()?;
    let dir = Path::new(INSTALL_DIR);
    fs::copy(&executable, dir.join(PROGRAM_FILE))?;

    // With this variable, the dynamic linker lists the libraries instead of running the program; see ld.so(8).
    let listing = Command::new(&executable)
        .env("LD_TRACE_LOADED_OBJECTS", "1")
        .output()?;

    for (name, path) in libraries(&String::from_utf8_lossy(&listing.stdout)) {
        fs::copy(path, dir.join(name))?;
    }
    Ok(())
}

/// The installed name and the present path of each file in the dynamic linker's listing, whose lines look like this:
///
/// ```text
/// libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x00007f1c2a000000)
/// /lib64/ld-linux-x86-64.so.2 (0x00007f1c2a400000)
/// ```
fn libraries(listing: &str) -> BTreeSet<(&str, &str)> {
    listing
        .lines()
        .filter_map(
            |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
                [name, "=>", path, _] => Some((name, path)),
                [path, _] if path.starts_with('/') => Some((LINKER_FILE, path)),
                _ => None,
            },
        )
        .collect()
}
