//! Removes everything that a stopped platform has left on this machine.

use dujiang_local::DataDir;
use dujiang_postgres::{Installation, shared_memory};
use dujiang_types::Failure;

/// Deletes the data directory, and any shared memory that killed databases have left.
pub fn purge(data: &DataDir) -> Result<(), Failure> {
    if let Ok(installation) = Installation::find() {
        for dir in data.replica_dirs() {
            shared_memory::release_all(&installation, &dir);
        }
    }

    data.purge()
}
