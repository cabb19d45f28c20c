//! The directories that have a key of their own: one for each replica, each durable cache and each set of members.
//!
//! On a host without encryption, these functions create no key, and erasing only deletes.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use dujiang_service::{files, lock};

use super::engines;

/// The subdirectories of the data directory whose own subdirectories each have a key.
pub(super) const PARENTS: [&str; 3] = ["units", "members", "durable-caches"];
/// The length of a master key of fscrypt, in bytes. AES-256-XTS takes two keys of 256 bits.
pub(super) const KEY_BYTES: usize = 64;
/// The beginning of the name of a directory that is being erased. The identifier of its key follows.
const ERASING_PREFIX: &str = ".erasing-";

/// The directory with the keys, each in a file that is named after the key's identifier. It exists only on a host whose
/// data is encrypted.
pub(super) fn keys_dir(data: &Path) -> PathBuf {
    data.join("disk-keys")
}

pub(super) fn new_key() -> io::Result<[u8; KEY_BYTES]> {
    let mut key = [0; KEY_BYTES];
    io::Read::read_exact(&mut fs::File::open("/dev/urandom")?, &mut key)?;
    Ok(key)
}

/// If the host whose data directory is `data` is encrypted, makes sure that `dir` exists and has a key of its own. Call
/// this before anything writes to `dir`.
///
/// # Errors
/// If `dir` already has unencrypted files, as after an operator has copied it into place. Nothing may use it then.
pub(crate) fn prepare(data: &Path, dir: &Path) -> io::Result<()> {
    static PREPARING: Mutex<()> = Mutex::new(());

    let keys = keys_dir(data);
    let _preparing = lock(&PREPARING);
    if !keys.try_exists()? || files::if_exists(engines::is_encrypted(dir))? == Some(true) {
        return Ok(());
    }

    fs::create_dir_all(dir)?;
    if fs::read_dir(dir)?.next().is_some() {
        return Err(io::Error::other(format!(
            "{} is not encrypted, although this host is; move the directory away",
            dir.display()
        )));
    }

    // The key is stored first, so that no crash leaves a directory without its key.
    let key = new_key()?;
    let identifier = engines::add_key(dir, &key)?;
    let encrypted = files::write_durably(&keys.join(&identifier), &key, files::MODE_SECRET);
    if encrypted.is_err() {
        // Each attempt on a full disk would otherwise leave one more key in the kernel.
        engines::remove_key(dir, &identifier)?;
    }

    encrypted.and_then(|()| engines::set_policy(dir, &identifier))
}

/// Deletes `dir`, and first destroys its key if it has one of its own.
///
/// The directory is renamed before that, so that a crash cannot leave a directory in use without its key.
/// [`finish_erasures`] completes an interrupted call.
pub(crate) fn erase(data: &Path, dir: &Path) -> io::Result<()> {
    if !keys_dir(data).try_exists()? || !engines::is_encrypted(dir)? {
        return files::remove_dir(dir);
    }

    let parent = files::parent(dir);
    let identifier = engines::key_of(dir)?;
    fs::rename(dir, parent.join(format!("{ERASING_PREFIX}{identifier}")))?;
    files::sync_dir(parent)?;

    finish_erasures(data)
}

/// Destroys the key of each directory that [`erase`] has renamed, and deletes the directory.
pub(crate) fn finish_erasures(data: &Path) -> io::Result<()> {
    for dir in subdirectories(data)? {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        let Some(identifier) = name.strip_prefix(ERASING_PREFIX) else {
            continue;
        };

        let key_file = keys_dir(data).join(identifier);
        overwrite(&key_file)?;
        files::remove_file(&key_file)?;

        files::remove_dir(&dir)?;
        // After a reboot, the kernel does not have the key.
        if let Err(error) = engines::remove_key(data, identifier) {
            tracing::debug!(%error, "cannot remove a key from the kernel");
        }
        tracing::info!(identifier, "destroyed the key of a purged directory");
    }

    Ok(())
}

/// Fills a key's file with zeros, if the file exists. ext4 overwrites a file's blocks in place, whereas deleting the file
/// would leave the key on the disk.
pub(super) fn overwrite(path: &Path) -> io::Result<()> {
    let Some(mut file) = files::if_exists(OpenOptions::new().write(true).open(path))? else {
        return Ok(());
    };

    let mut zeros = io::Read::take(io::repeat(0), file.metadata()?.len());
    io::copy(&mut zeros, &mut file)?;
    file.sync_all()
}

/// The directories of replicas, caches and members that hold files without encryption.
pub(crate) fn unencrypted_directories(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for dir in subdirectories(data)? {
        let has_files = || fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some());
        if files::if_exists(engines::is_encrypted(&dir))? == Some(false) && has_files() {
            found.push(dir);
        }
    }

    Ok(found)
}

fn subdirectories(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for parent in PARENTS {
        let entries = files::if_exists(fs::read_dir(data.join(parent)))?;
        for entry in entries.into_iter().flatten() {
            all.push(entry?.path());
        }
    }

    Ok(all)
}
