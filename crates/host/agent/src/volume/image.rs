//! The writer of a volume's disk image. Like a disk with a write cache, it makes writes durable at the next flush.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::time::Duration;

use dujiang_assignment::VolumeState;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{Instant, sleep_until};

use super::bucket::{BLOCK_BYTES, CONCURRENCY, VolumeBucket, block_name, preserved_block_name};

/// The most blocks in memory, which take 16 MiB.
const CACHED_MAX: usize = 256;
/// A writer updates the state before a flush, unless the state is newer than this. A backup relies on that to tell a
/// slow writer from a dead writer.
pub(super) const STATE_AGE_MAX: Duration = Duration::from_secs(5);

pub(super) struct Image {
    bucket: VolumeBucket,
    state: VolumeState,
    state_written_at: Instant,
    cache: BTreeMap<u64, Vec<u8>>,
    /// The cached blocks that have changed since the last flush.
    dirty: BTreeSet<u64>,
    /// The blocks that the current snapshot already has.
    preserved: BTreeSet<u64>,
}

/// Splits `length` bytes at `offset` into a range within each block.
fn spans(offset: u64, length: usize) -> impl Iterator<Item = (u64, Range<usize>)> {
    let start = usize::try_from(offset % BLOCK_BYTES as u64).unwrap_or_default();
    let end = start + length;
    let ranges = (0..end)
        .step_by(BLOCK_BYTES)
        .map(move |base| start.saturating_sub(base)..BLOCK_BYTES.min(end - base));

    (offset / BLOCK_BYTES as u64..).zip(ranges)
}

impl Image {
    /// Becomes the writer of the image. The caller must hold the singleton lease, so the last writer has been killed.
    ///
    /// A write of that writer can still take effect during `late_write`, but only as the rename of an upload, and that
    /// upload keeps its old name until then. Without such an upload, nothing has to be waited for.
    pub(super) async fn open(bucket: VolumeBucket, late_write: Duration) -> io::Result<Self> {
        let quiet_at = Instant::now() + late_write;
        if !bucket.unfinished_uploads().await?.is_empty() {
            tracing::info!("waiting for the last writer's unfinished writes");
            sleep_until(quiet_at).await;
        }

        let state = VolumeState {
            writer: Some(uuid::Uuid::new_v4().to_string()),
            snapshot: None,
            ..bucket.state().await?
        };
        let state_written_at = Instant::now();
        bucket.put_state(&state).await?;

        Ok(Self {
            bucket,
            state,
            state_written_at,
            cache: BTreeMap::new(),
            dirty: BTreeSet::new(),
            preserved: BTreeSet::new(),
        })
    }

    pub(super) fn state(&self) -> &VolumeState {
        &self.state
    }

    pub(super) async fn read(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut data = Vec::with_capacity(length);
        for (number, range) in spans(offset, length) {
            data.extend_from_slice(&self.block(number, true).await?[range]);
        }
        Ok(data)
    }

    pub(super) async fn write(&mut self, offset: u64, mut data: &[u8]) -> io::Result<()> {
        for (number, range) in spans(offset, data.len()) {
            let (part, rest) = data.split_at(range.len());
            self.block(number, part.len() < BLOCK_BYTES).await?[range].copy_from_slice(part);
            self.dirty.insert(number);
            data = rest;
        }
        Ok(())
    }

    /// Stores all written blocks.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        if self.state_written_at.elapsed() >= STATE_AGE_MAX {
            self.put_state(self.state.clone()).await?;
        }

        let writes = stream::iter(&self.dirty).map(|number| self.store(*number));
        writes
            .buffer_unordered(CONCURRENCY)
            .try_collect::<()>()
            .await?;

        let stored = std::mem::take(&mut self.dirty);
        if self.state.snapshot.is_some() {
            self.preserved.extend(stored);
        }
        Ok(())
    }

    /// Flushes, and then changes the state. A new value of `snapshot` begins that snapshot.
    pub(super) async fn update(&mut self, change: impl FnOnce(&mut VolumeState)) -> io::Result<()> {
        self.flush().await?;

        let mut state = self.state.clone();
        change(&mut state);
        if state.snapshot != self.state.snapshot {
            self.preserved.clear();
        }
        self.put_state(state).await
    }

    async fn put_state(&mut self, mut state: VolumeState) -> io::Result<()> {
        if self.bucket.state().await?.writer != self.state.writer {
            return Err(io::Error::other("another host has mounted the volume"));
        }

        state.sequence += 1;
        self.state_written_at = Instant::now();
        self.bucket.put_state(&state).await?;
        self.state = state;
        Ok(())
    }

    /// The cached block. Without `needs_content`, the caller overwrites the whole block, which is therefore not read.
    async fn block(&mut self, number: u64, needs_content: bool) -> io::Result<&mut Vec<u8>> {
        if !self.cache.contains_key(&number) {
            if self.cache.len() >= CACHED_MAX {
                self.flush().await?;
                self.cache.clear();
            }
            if needs_content {
                self.cache.insert(number, self.load(number).await?);
            }
        }

        Ok(self
            .cache
            .entry(number)
            .or_insert_with(|| vec![0; BLOCK_BYTES]))
    }

    async fn load(&self, number: u64) -> io::Result<Vec<u8>> {
        let stored = self.bucket.get_block(&block_name(number)).await?;
        Ok(stored.unwrap_or_else(|| vec![0; BLOCK_BYTES]))
    }

    async fn store(&self, number: u64) -> io::Result<()> {
        if let Some(snapshot) = &self.state.snapshot
            && !self.preserved.contains(&number)
        {
            self.bucket
                .put(
                    &preserved_block_name(snapshot, number),
                    &self.load(number).await?,
                )
                .await?;
        }

        self.bucket
            .put(&block_name(number), &self.cache[&number])
            .await
    }
}
