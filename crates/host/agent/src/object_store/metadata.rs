//! A client of the etcd cluster that has SeaweedFS's metadata, through etcd's JSON gateway.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dujiang_api::storage::object_store::ports;
use dujiang_assignment::StorageAssignment;
use dujiang_pki::StorageKey;
use dujiang_types::error::chain;
use serde_json::Value;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Metadata {
    client: reqwest::Client,
    server: SocketAddr,
}

impl Metadata {
    /// The client with which the host at `own` calls the member at `server`.
    pub(super) fn new(
        assignment: &StorageAssignment,
        own: IpAddr,
        server: IpAddr,
    ) -> io::Result<Self> {
        let key = StorageKey(assignment.key.clone());
        let builder = key.http_client(own).map_err(io::Error::other)?;
        Ok(Self {
            client: builder
                .timeout(REQUEST_TIMEOUT)
                .build()
                .map_err(io::Error::other)?,
            server: SocketAddr::new(server, ports::ETCD),
        })
    }

    /// Calls a method such as `kv/put`.
    pub(super) async fn call(&self, method: &str, body: Value) -> io::Result<Value> {
        let request = self
            .client
            .post(format!("https://{}/v3/{method}", self.server));
        let answer = async {
            request
                .json(&body)
                .send()
                .await?
                .error_for_status()?
                .json()
                .await
        };
        answer.await.map_err(io::Error::other)
    }
}

/// Repeats `attempt` until it succeeds, which takes as long as the cluster has no quorum.
pub(super) async fn insist<F: Future<Output = io::Result<()>>>(attempt: impl Fn() -> F) {
    while let Err(error) = attempt().await {
        tracing::debug!(
            error = chain(&error),
            "the object store's metadata is not available yet"
        );
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
