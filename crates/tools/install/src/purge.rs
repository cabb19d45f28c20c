//! Removes everything that a stopped platform has left on this machine.

use dujiang_agent::encryption::EncryptedDisk;
use dujiang_local::DataDir;
use dujiang_postgres::{Installation, shared_memory};
use dujiang_types::Failure;

/// Deletes the data directory, and any shared memory that killed databases have left. On an encrypted host, also
/// destroys the disk key.
pub fn purge(data: &DataDir, disk: &EncryptedDisk) -> Result<(), Failure> {
    if let Ok(installation) = Installation::find() {
        for dir in data.replica_dirs() {
            shared_memory::release_all(&installation, &dir);
        }
    }

    if disk.exists() {
        return purge_encrypted(disk);
    }

    data.purge()
}

/// Destroys the disk key of an encrypted host, and deletes its data, even if that data is locked.
pub fn purge_encrypted(disk: &EncryptedDisk) -> Result<(), Failure> {
    let destroyed = disk.destroy();
    destroyed.map_err(|error| Failure::because("cannot delete the encrypted data", &error))
}
