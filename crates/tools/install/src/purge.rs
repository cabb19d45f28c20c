//! Removes everything that a stopped platform has left on this machine.

use dujiang_agent::encryption::EncryptedDisk;
use dujiang_local::DataDir;
use dujiang_postgres::{Installation, shared_memory};
use dujiang_types::Failure;

/// Deletes the data directory, and any shared memory that killed databases have left. On an encrypted host, also
/// destroys the disk key.
pub fn purge(data: &DataDir) -> Result<(), Failure> {
    if let Ok(installation) = Installation::find() {
        for dir in data.replica_dirs() {
            shared_memory::release_all(&installation, &dir);
        }
    }

    let disk = EncryptedDisk::of(data.path());
    if disk.exists() {
        let destroyed = disk.destroy();
        return destroyed
            .map_err(|error| Failure::because("cannot delete the encrypted data", &error));
    }

    data.purge()
}
