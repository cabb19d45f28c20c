//! Keeps the host's disk key encrypted for the platform's current recovery keys.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::disk::save_recovery_copy;
use crate::assignment::{ResourceCache, wait_for_change};

const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Writes the recovery copy when the agent starts, and after each rotation of the recovery key. Never returns.
pub(crate) async fn follow_recovery_keys(
    data: PathBuf,
    mut resources: watch::Receiver<ResourceCache>,
) {
    let mut saved = Vec::new();
    loop {
        let wanted = resources.borrow_and_update().platform.recovery_keys.clone();
        // The list is empty until an assignment has announced a key.
        if wanted != saved && !wanted.is_empty() {
            let data = data.clone();
            match spawn_blocking(move || save_recovery_copy(&data, &wanted).map(|()| wanted)).await
            {
                Ok(Ok(keys)) => saved = keys,
                error => tracing::warn!(?error, "cannot store the disk key for the recovery key"),
            }
        }

        wait_for_change(&mut resources, RETRY_INTERVAL).await;
    }
}
