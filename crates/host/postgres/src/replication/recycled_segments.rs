//! Takes a standby's recycled WAL segments out of the way of its promotion.
//!
//! A promotion deletes the preallocated files of the old timeline, and syncs the directory after each
//! (`RemoveNonParentXlogFiles` in PostgreSQL's `xlog.c`). A busy standby has hundreds, which would take seconds.

use std::path::PathBuf;
use std::{fs, io};

use dujiang_service::files;
use dujiang_service::trash::Trash;

use crate::replica::Replica;
use crate::wal;

impl Replica {
    fn recycled_dir(&self) -> PathBuf {
        self.settings.dir.join("recycled-wal")
    }

    /// Reads the headers of the recycled WAL segments into the page cache, so that a promotion need not wait for the disk
    /// to identify those segments.
    pub(crate) async fn cache_recycled_segments(&self) {
        let pg_wal = self.pg_wal();
        // A restartpoint may rename a file meanwhile. The promotion then reads the remaining headers.
        let _ = tokio::task::spawn_blocking(move || wal::recycled_segments(&pg_wal)).await;
    }

    /// Moves the recycled WAL segments out of `pg_wal`, to be deleted later. The server must be detached or stopped,
    /// because a WAL receiver could be opening one of those files.
    pub(crate) async fn set_aside_recycled_segments(&self) {
        let pg_wal = self.pg_wal();
        let dir = self.recycled_dir();
        let rename_all = move || -> io::Result<()> {
            for name in wal::recycled_segments(&pg_wal)? {
                files::create_private_dir(&dir)?;
                fs::rename(pg_wal.join(&name), dir.join(&name))?;
            }
            Ok(())
        };

        // PostgreSQL deletes what is left.
        if let Ok(Err(error)) = self.run_blocking(move |_| Ok(rename_all())).await {
            tracing::warn!(unit = %self.settings.unit, %error, "cannot move the recycled WAL segments");
        }
    }

    /// Starts deleting, in the background, the recycled WAL segments that were moved out of `pg_wal` so that they would
    /// not slow down a promotion. Blocks on the disk.
    pub fn discard_recycled_segments(&self) -> io::Result<()> {
        Trash::within(&self.settings.dir).discard(&self.recycled_dir())
    }
}
