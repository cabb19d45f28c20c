//! A temporary file for a request body. Its I/O runs on other threads, so that a slow disk delays no other request.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::task::{JoinHandle, spawn_blocking};

/// The number of bytes that the gateway reads from or writes to a request body's temporary file at once, and thus the
/// memory that a spooled body needs.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// A temporary file that holds a large request body, so that the request can be sent again. It has no name, and
/// disappears when it is dropped or the process ends.
pub(crate) struct SpoolFile {
    file: Arc<File>,
    /// The number of bytes of the request body that have been written to the temporary file.
    pub(crate) length: u64,
    read_offset: u64,
    pending_read: Option<JoinHandle<io::Result<Vec<u8>>>>,
}

impl SpoolFile {
    pub(crate) async fn create(dir: &Path) -> io::Result<Self> {
        let dir = dir.to_owned();
        let file = spawn_blocking(move || tempfile::tempfile_in(dir)).await??;

        Ok(Self {
            file: Arc::new(file),
            length: 0,
            read_offset: 0,
            pending_read: None,
        })
    }

    pub(crate) async fn append(&mut self, block: Vec<u8>) -> io::Result<()> {
        let file = self.file.clone();
        let offset = self.length;
        self.length += block.len() as u64;

        spawn_blocking(move || file.write_all_at(&block, offset)).await?
    }

    pub(crate) fn rewind(&mut self) {
        self.read_offset = 0;
        self.pending_read = None;
    }

    /// Polls for the next block of the request body from its temporary file; `None` at the end of the body.
    pub(crate) fn poll_block(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        let offset = self.read_offset;
        let remaining = usize::try_from(self.length - offset).unwrap_or(usize::MAX);
        if remaining == 0 {
            return Poll::Ready(Ok(None));
        }

        let read = self.pending_read.get_or_insert_with(|| {
            let file = self.file.clone();
            spawn_blocking(move || {
                let mut block = vec![0; remaining.min(BLOCK_BYTES)];
                file.read_exact_at(&mut block, offset).map(|()| block)
            })
        });
        let result = ready!(Pin::new(read).poll(cx));
        self.pending_read = None;

        let block = result??;
        self.read_offset += block.len() as u64;
        Poll::Ready(Ok(Some(block.into())))
    }
}
