//! Binds the port of one of the agent's servers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dujiang_service::retry;
use tokio::net::TcpListener;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Binds `address`, and retries until it is free, because the previous agent may still hold the address.
pub(super) async fn bind(address: SocketAddr) -> TcpListener {
    let log = |error: io::Error| tracing::error!(%address, %error, "cannot listen");
    retry::forever(RETRY_DELAY, || TcpListener::bind(address), log).await
}
