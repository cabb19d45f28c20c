//! The S3 gateway, which stands between applications and the object store.
//!
//! ```text
//! program ─► sidecar ═► S3 gateway ═► SeaweedFS, or an existing S3 service
//! ```
//!
//! Only the gateway has the store's credentials. The sidecar's certificate selects the bucket, and the program's
//! signature must match the sidecar's key. The gateway never forwards a request unchanged: it builds a new request from
//! the parts that it understands.
//!
//! The gateway also creates, measures and erases buckets according to a file that its agent writes, so it needs no
//! control plane.

pub mod archive;
mod bucket;
mod checksum;
mod chunked;
mod connection_key;
mod documents;
mod error;
mod gateway;
mod listing;
mod monitor;
mod paths;
mod payload;
mod proxy;
mod request;
#[cfg(test)]
mod tests;
mod upstream;
mod whole_checksum;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dujiang_pki::{Acceptor, AllowedPeers, Identity, Role, TlsListener};
use dujiang_service::http::{Limits, Server};
use futures_util::future::LocalBoxFuture;
use tokio::net::TcpListener;

use crate::connection_key::KeyedListener;
use crate::gateway::Gateway;

const LIMITS: Limits = Limits {
    connections: 8_192,
    drain_timeout: Duration::from_secs(5),
    ..Limits::DEFAULT
};

/// The settings with which the S3 gateway is started: its listen address, its certificate, and its directory.
#[derive(Debug, Clone)]
pub struct Options {
    /// The address on which the S3 gateway accepts connections from sidecars. SeaweedFS is expected on the same IP
    /// address.
    pub listen: SocketAddr,
    /// The certificate and key with which the S3 gateway accepts mutual TLS connections. It uses the same certificate
    /// as the host's gateway.
    pub identity: Identity,
    /// The directory with the gateway's assignment file and its report file.
    pub dir: PathBuf,
}

/// Runs the S3 gateway until `shutdown` completes: serves sidecars' requests, probes the object store, and creates,
/// measures and erases buckets. Fails if the assignment or the store's credentials cannot be read, or the address is in
/// use.
pub fn run(
    options: Options,
    shutdown: LocalBoxFuture<'_, ()>,
) -> LocalBoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        let gateway = Arc::new(Gateway::open(options.dir, options.listen.ip())?);

        let peers = AllowedPeers::roles(&[Role::Application, Role::Agent]);
        let acceptor = Acceptor::new(&options.identity, peers).map_err(io::Error::other)?;
        let listener = TlsListener::mutual(TcpListener::bind(options.listen).await?, acceptor)
            .close_on_expiry();
        let server = Server::new(proxy::router(Arc::clone(&gateway)), LIMITS);

        tokio::select! {
            () = server.serve(KeyedListener(listener), shutdown) => {}
            () = monitor::probe_store(&gateway) => {}
            () = monitor::maintain_buckets(&gateway) => {}
        }
        Ok(())
    })
}
