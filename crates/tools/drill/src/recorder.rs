//! Mirrors a drill's status to its operation in the background, because the drill may have taken the control plane down.

use std::time::Duration;

use dujiang_api::operation::{Operation, OperationStatus};
use dujiang_client::{Client, Error, Method};
use dujiang_service::retry::Retry;
use dujiang_types::Failure;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// The length in bytes to which an event's reason is cut. This keeps a hook's error message within the server's limit
/// for an event.
const REASON_BYTES_MAX: usize = 950;
/// How long a drill retries the upload of its final status while the control plane is unreachable.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// Copies a running drill's status to its operation in the control plane, and brings back requests to pause or cancel.
/// It works in the background, because the drill may have taken the control plane down.
pub(crate) struct Recorder {
    client: Client,
    name: String,
    /// The drill's latest status, which the background task uploads to the operation; `None` until the server has
    /// accepted the first status.
    status: watch::Sender<Option<OperationStatus>>,
    paused: watch::Sender<bool>,
}

impl Recorder {
    pub(crate) fn new(client: &Client, name: &str) -> Self {
        Self {
            client: client.clone(),
            name: name.to_owned(),
            status: watch::Sender::new(None),
            paused: watch::Sender::new(false),
        }
    }

    /// Queues a status for upload. The first status is uploaded at once, so that a drill that has expired or was
    /// cancelled never starts.
    pub(crate) async fn save(&self, status: &OperationStatus) -> Result<(), Failure> {
        if self.status.borrow().is_none() {
            self.put(status).await?;
        }
        self.publish(status);
        Ok(())
    }

    pub(crate) fn publish(&self, status: &OperationStatus) {
        self.status.send_replace(Some(status.clone()));
    }

    pub(crate) async fn wait_while_paused(&self) {
        // The sender is `self`, so the channel cannot close.
        let _ = self.paused.subscribe().wait_for(|paused| !paused).await;
    }

    /// Keeps a drill and its operation in step, and never returns. Uploads each new status of the drill, notes whether
    /// a user has paused the operation, and triggers `cancel` if the operation was cancelled.
    pub(crate) async fn sync(&self, cancel: &CancellationToken) -> ! {
        let mut uploaded = None;
        loop {
            sleep(SYNC_INTERVAL).await;
            let latest = self.status.borrow().clone();
            let remote = match &latest {
                Some(status) if latest != uploaded => self.put(status).await,
                _ => self.client.operation(&self.name).await,
            };

            // A rejected upload must not hide a cancellation.
            let remote = if remote.is_ok() {
                uploaded = latest;
                remote
            } else {
                self.client.operation(&self.name).await
            };

            if let Ok(Operation { status, .. }) = remote {
                self.paused.send_replace(status.paused);
                if status.abort.is_some() {
                    cancel.cancel();
                }
            }
        }
    }

    /// Uploads the drill's final status to its operation, and retries for a while if the control plane is unreachable.
    /// A failure is only printed on standard error.
    pub(crate) async fn flush(&self) {
        let Some(status) = self.status.borrow().clone() else {
            return;
        };

        let upload = || async { self.put(&status).await.map_err(Failure::from) };
        let retry = Retry::every(SYNC_INTERVAL).within(FLUSH_TIMEOUT);
        if let Err(failure) = retry.run(upload, Failure::is_unreachable).await {
            eprintln!(
                "cannot record the result of {}: {}",
                self.name,
                failure.message()
            );
        }
    }

    pub(crate) async fn put(&self, status: &OperationStatus) -> Result<Operation, Error> {
        let path = format!("/v1/operations/{}/status", self.name);
        let mut status = status.clone();
        for event in &mut status.events {
            event.reason = event
                .reason
                .char_indices()
                .take_while(|(offset, _)| *offset < REASON_BYTES_MAX)
                .map(|(_, character)| character)
                .collect();
        }

        self.client
            .request(Method::PUT, &path)
            .body(&status)
            .json()
            .await
    }
}
