//! Makes the files that a request has written durable before its client gets the response.
//!
//! Few programs call `fsync` after an upload. On one server the page cache hides that, but here the program continues on
//! another host, which sees only what has reached the object store.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use dujiang_types::{Code, Problem};
use tokio::task::spawn_blocking;

/// The file system of an application's volume.
#[derive(Debug)]
pub(crate) struct VolumeSync(Arc<File>);

impl VolumeSync {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        File::open(dir).map(Arc::new).map(Self)
    }

    /// Waits until all earlier writes to the volume are durable. The kernel lets concurrent calls share one commit.
    pub(super) async fn sync(&self) -> Result<(), Problem> {
        let dir = Arc::clone(&self.0);
        let synced = spawn_blocking(move || nix::unistd::syncfs(&*dir).map_err(io::Error::from));

        let result = synced.await.map_err(io::Error::from).flatten();
        result.map_err(|error| {
            tracing::error!(%error, "cannot store the volume's changes");
            Problem::new(Code::OutcomeUnknown, "the application's volume has failed")
        })
    }
}
