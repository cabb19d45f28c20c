//! Reads a volume's disk image as it was at one moment, while a writer on any host keeps changing the image.
//!
//! The reader stores a request. The writer acknowledges the request in the volume's state, and from then on preserves
//! each block before the block's first change. Without a writer, the image itself is the snapshot.

use std::io;
use std::time::Duration;

use dujiang_assignment::VolumeState;
use tokio::time::{Instant, sleep};

use super::bucket::{
    BLOCK_BYTES, SNAPSHOT_REQUEST, VolumeBucket, block_name, preserved_block_name,
};
use super::image::STATE_AGE_MAX;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Snapshot<'a> {
    bucket: &'a VolumeBucket,
    id: &'a str,
    /// The volume's state when the snapshot began.
    pub(super) state: VolumeState,
}

impl<'a> Snapshot<'a> {
    /// Begins the snapshot `id`, and removes any snapshot that an interrupted backup has left.
    pub(super) async fn begin(bucket: &'a VolumeBucket, id: &'a str) -> io::Result<Self> {
        bucket.remove_snapshots().await?;
        bucket.put(SNAPSHOT_REQUEST, id.as_bytes()).await?;

        let mut snapshot = Self {
            bucket,
            id,
            state: bucket.state().await?,
        };
        let mut changed_at = Instant::now();
        while snapshot.state.writer.is_some()
            && !snapshot.is_acknowledged()
            && changed_at.elapsed() < 3 * STATE_AGE_MAX
        {
            sleep(POLL_INTERVAL).await;

            let state = bucket.state().await?;
            if state != snapshot.state {
                snapshot.state = state;
                changed_at = Instant::now();
            }
        }
        Ok(snapshot)
    }

    fn is_acknowledged(&self) -> bool {
        self.state.snapshot.as_deref() == Some(self.id)
    }

    pub(super) async fn block(&self, number: u64) -> io::Result<Vec<u8>> {
        // The writer stores the preserved block first. If the current block is too new, the second read finds the old one.
        let Some(current) = self.bucket.get_block(&block_name(number)).await? else {
            return Ok(vec![0; BLOCK_BYTES]);
        };
        let preserved = self
            .bucket
            .get_block(&preserved_block_name(self.id, number))
            .await?;

        Ok(preserved.unwrap_or(current))
    }

    /// Fails unless all blocks that were read so far belong to the snapshot.
    pub(super) async fn verify(&self) -> io::Result<()> {
        let state = self.bucket.state().await?;
        let is_preserved = self.is_acknowledged()
            && (&state.writer, &state.snapshot) == (&self.state.writer, &self.state.snapshot);
        let is_requested =
            self.bucket.get(SNAPSHOT_REQUEST).await?.as_deref() == Some(self.id.as_bytes());

        if is_requested && (is_preserved || state == self.state) {
            Ok(())
        } else if is_requested && state.writer == self.state.writer && !self.is_acknowledged() {
            Err(io::Error::other(
                "the volume's writer was too slow to prepare the snapshot; start another backup",
            ))
        } else {
            Err(io::Error::other(
                "the volume was mounted again during the backup; start another backup",
            ))
        }
    }
}
