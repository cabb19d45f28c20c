//! The directory of the control store of a platform with a single control server.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Creates the store's directory if necessary, and lets only its owner enter it, because the store holds password
/// hashes. An existing directory is restricted too: version 0.1 made it readable for every user.
pub fn make_private_dir(dir: &Path) -> io::Result<()> {
    // The ancestors keep the default mode, because the PostgreSQL user must traverse the data directory.
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o700))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_and_existing_directories_become_private() {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("control");
        let mode = || fs::metadata(&dir).unwrap().permissions().mode() & 0o777;

        make_private_dir(&dir).unwrap();
        assert_eq!(mode(), 0o700);

        fs::set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
        make_private_dir(&dir).unwrap();
        assert_eq!(mode(), 0o700);
    }
}
