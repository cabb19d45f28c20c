//! The disk key, which encrypts a host's data directory: its creation, its two stored copies, and the unlocking at boot.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_local::data_dir::DataDir;
use dujiang_pki::{Recipient, SealingKey};
use dujiang_service::files;

use super::directories::{KEY_BYTES, PARENTS, keys_dir, new_key, overwrite};
use super::engines;

const BOUND_KEY_FILE: &str = "key.jwe";
const RECOVERY_KEY_FILE: &str = "key.recovery";
/// The disk key itself, within the encrypted data directory. It is needed to bind the key again.
const OWN_KEY_FILE: &str = "host";
/// The only file that a locked data directory shows. It also keeps `init` and `join` from installing a host there.
const LOCKED_FILE: &str = "LOCKED";
const LOCKED_TEXT: &str = "This host's data is encrypted. `dujiang disk unlock` mounts it here.\n";
/// The backing directory has this entry if the directory is the root of a file system.
const LOST_AND_FOUND: &str = "lost+found";

/// Why a host's data cannot be encrypted or unlocked.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EncryptionError {
    #[error(
        "{0} is not empty, and existing files cannot be encrypted; drain and remove the host, and install it again"
    )]
    NotEmpty(PathBuf),
    #[error("{0} is not encrypted")]
    NotEncrypted(PathBuf),
    #[error(
        "this binding would keep the key on the disk itself; use the Clevis pin tpm2, tang, pkcs11 or sss"
    )]
    UnsafeBinding,
    #[error(
        "cannot use fscrypt in {0}; it needs Linux 5.4, the package xfsprogs, and ext4 with `tune2fs -O encrypt DEVICE`"
    )]
    Unsupported(PathBuf, #[source] io::Error),
    #[error("Clevis cannot bind or recover the disk key; check the TPM or the Tang servers")]
    Clevis(#[source] io::Error),
    #[error("the recovery key does not open the disk key")]
    Recovery(#[source] dujiang_pki::Error),
    #[error("the key does not belong to {0}")]
    WrongKey(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What must be present for the host to unlock its disk: a Clevis pin, such as `tpm2` or `tang`, with its configuration.
#[derive(Debug, Clone)]
pub struct Binding {
    /// The name of the Clevis pin.
    pub pin: String,
    /// The pin's configuration in JSON, as `clevis-encrypt-PIN(1)` describes it.
    pub config: String,
}

impl Binding {
    /// Encrypts `key`, and proves that it can be decrypted again without a person.
    fn bind(&self, key: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let names_local_pin = ["\"null\"", "\"file\""]
            .iter()
            .any(|pin| self.config.contains(pin));
        if !["tpm2", "tang", "pkcs11", "sss"].contains(&self.pin.as_str()) || names_local_pin {
            return Err(EncryptionError::UnsafeBinding);
        }

        let bound = engines::run("clevis", &["encrypt", &self.pin, &self.config], &[], key)
            .map_err(EncryptionError::Clevis)?;
        if unbind(&bound)? != key {
            let cause = io::Error::other("it has returned another key");
            return Err(EncryptionError::Clevis(cause));
        }
        Ok(bound)
    }
}

fn unbind(bound: &[u8]) -> Result<Vec<u8>, EncryptionError> {
    engines::run("clevis", &["decrypt"], &[], bound).map_err(EncryptionError::Clevis)
}

/// A host's data directory together with its backing directory. All methods block, and need root.
#[derive(Debug, Clone)]
pub struct EncryptedDisk {
    data: PathBuf,
    backing: PathBuf,
}

impl EncryptedDisk {
    /// Locates the backing directory of the data directory `data`, which is `data` with the suffix `.encrypted`.
    pub fn of(data: &Path) -> Self {
        let data: PathBuf = data.components().collect();
        let mut backing = data.clone().into_os_string();
        backing.push(".encrypted");

        Self {
            data,
            backing: backing.into(),
        }
    }

    /// Encrypts an empty or missing data directory, and unlocks it. On a host that is already encrypted, replaces the
    /// binding and keeps all data, for example after the Tang servers have changed their keys.
    pub fn encrypt(&self, binding: &Binding) -> Result<(), EncryptionError> {
        let bound_file = self.backing.join(BOUND_KEY_FILE);
        let key = if bound_file.try_exists()? {
            self.unlock(None)?;
            fs::read(keys_dir(&self.data).join(OWN_KEY_FILE))?
        } else {
            self.create_directories()?;
            let key = new_key()?.to_vec();
            // A file system without fscrypt is refused before anything depends on it.
            self.add_key(&key)?;
            key
        };

        files::write_durably(&bound_file, &binding.bind(&key)?, files::MODE_SECRET)?;
        self.mount(&key)
    }

    /// Makes the data directory usable after a boot, with Clevis or else with the platform's `recovery` key. Can be repeated.
    pub fn unlock(&self, recovery: Option<&SealingKey>) -> Result<(), EncryptionError> {
        let bound = files::if_exists(fs::read(self.backing.join(BOUND_KEY_FILE)))?;
        let bound = bound.ok_or_else(|| EncryptionError::NotEncrypted(self.data.clone()))?;
        let own = files::if_exists(fs::read(keys_dir(&self.data).join(OWN_KEY_FILE)))?;

        let key = match (own, recovery) {
            (Some(key), _) => key,
            (None, Some(recovery)) => {
                let sealed = fs::read(self.backing.join(RECOVERY_KEY_FILE))?;
                recovery.open(&sealed).map_err(EncryptionError::Recovery)?
            }
            (None, None) => unbind(&bound)?,
        };
        self.mount(&key)
    }

    /// Whether the host has a disk key, even if its data is locked now.
    pub fn exists(&self) -> bool {
        self.backing.join(BOUND_KEY_FILE).exists()
    }

    /// Whether the host has a disk key, but its data is not mounted.
    pub fn is_locked(&self) -> bool {
        self.exists() && self.data.join(LOCKED_FILE).exists()
    }

    /// Irreversibly destroys the disk key, and deletes all data. The data directory is then empty and not encrypted.
    /// Also works on a locked host, and an interrupted call can be repeated.
    pub fn destroy(&self) -> Result<(), EncryptionError> {
        for name in [RECOVERY_KEY_FILE, BOUND_KEY_FILE] {
            overwrite(&self.backing.join(name))?;
        }

        // The caller may still hold a lock file in the data directory.
        let host = self.backing.join("host");
        if files::if_exists(is_same_directory(&host, &self.data))? == Some(true) {
            let options = ["--lazy", "--recursive"];
            engines::run("umount", &options, &[&self.data], &[])?;
        }
        for parent in PARENTS {
            let mounted = host.join(parent);
            if files::if_exists(is_same_directory(&self.backing.join(parent), &mounted))?
                == Some(true)
            {
                engines::run("umount", &["--lazy"], &[&mounted], &[])?;
            }
        }

        for entry in fs::read_dir(&self.backing)? {
            let path = entry?.path();
            if path.ends_with(LOST_AND_FOUND) || path.ends_with(BOUND_KEY_FILE) {
                continue;
            }

            if path.is_dir() {
                files::remove_dir(&path)?;
            } else {
                files::remove_file(&path)?;
            }
        }

        // These two files go last, because they tell a repeated call that something is left.
        files::remove_file(&self.backing.join(BOUND_KEY_FILE))?;
        Ok(files::remove_file(&self.data.join(LOCKED_FILE))?)
    }

    fn create_directories(&self) -> Result<(), EncryptionError> {
        for (dir, allowed) in [(&self.data, LOCKED_FILE), (&self.backing, LOST_AND_FOUND)] {
            fs::create_dir_all(dir)?;
            for entry in fs::read_dir(dir)? {
                if entry?.file_name() != allowed {
                    return Err(EncryptionError::NotEmpty(dir.clone()));
                }
            }
        }

        // Programs must reach the files only through the data directory, which sandboxes know how to hide.
        Ok(files::restrict_dir(&self.backing)?)
    }

    fn add_key(&self, key: &[u8]) -> Result<String, EncryptionError> {
        engines::add_key(&self.backing, key)
            .map_err(|error| EncryptionError::Unsupported(self.backing.clone(), error))
    }

    /// Adds all keys to the kernel, and mounts the directories. Each step is skipped if it is already done.
    fn mount(&self, key: &[u8]) -> Result<(), EncryptionError> {
        let identifier = self.add_key(key)?;
        let host = self.backing.join("host");
        fs::create_dir_all(&host)?;
        if !engines::is_encrypted(&host)? {
            engines::set_policy(&host, &identifier)?;
        }
        if engines::key_of(&host)? != identifier {
            return Err(EncryptionError::WrongKey(host));
        }

        // The installer accepts only a directory that is empty or that it has initialized itself.
        let keys = keys_dir(&host);
        if !keys.join(OWN_KEY_FILE).try_exists()? {
            DataDir::create(&host)
                .map_err(|failure| io::Error::other(failure.message().to_owned()))?;
            files::create_private_dir(&keys)?;
            files::write_durably(&keys.join(OWN_KEY_FILE), key, files::MODE_SECRET)?;
        }

        for entry in fs::read_dir(&keys)? {
            let stored = fs::read(entry?.path())?;
            // A crash can leave a temporary file, or a key that was being destroyed.
            if stored.len() == KEY_BYTES && stored != [0; KEY_BYTES] {
                self.add_key(&stored)?;
            }
        }

        // The data directory appears last and at once, so that the agent never sees it without its subdirectories.
        for parent in PARENTS {
            bind(&self.backing.join(parent), &host.join(parent))?;
        }
        fs::create_dir_all(&self.data)?;
        let notice = self.data.join(LOCKED_FILE);
        if !is_same_directory(&host, &self.data)? && !notice.try_exists()? {
            files::write_durably(&notice, LOCKED_TEXT.as_bytes(), files::MODE_PUBLIC)?;
        }
        Ok(bind(&host, &self.data)?)
    }
}

fn is_same_directory(first: &Path, second: &Path) -> io::Result<bool> {
    let identity = |dir: &Path| fs::metadata(dir).map(|meta| (meta.dev(), meta.ino()));
    Ok(identity(first)? == identity(second)?)
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(source)?;
    fs::create_dir_all(target)?;
    if !is_same_directory(source, target)? {
        engines::run("mount", &["--rbind"], &[source, target], &[])?;
    }
    Ok(())
}

/// Stores the disk key for the platform's recovery keys, so that the data outlasts the TPM and the Tang servers. Does
/// nothing on a host without encryption.
pub(super) fn save_recovery_copy(data: &Path, recipients: &[Recipient]) -> io::Result<()> {
    let Some(key) = files::if_exists(fs::read(keys_dir(data).join(OWN_KEY_FILE)))? else {
        return Ok(());
    };

    let sealed = dujiang_pki::seal(recipients, &key).map_err(io::Error::other)?;
    let file = EncryptedDisk::of(data).backing.join(RECOVERY_KEY_FILE);
    files::write_durably(&file, &sealed, files::MODE_SECRET)
}

/// Whether the host has a copy of its disk key for the recovery key; `None` if the host has no disk key of its own.
pub(crate) fn has_recovery_copy(data: &Path) -> Option<bool> {
    let file = EncryptedDisk::of(data).backing.join(RECOVERY_KEY_FILE);
    keys_dir(data).exists().then(|| file.exists())
}
