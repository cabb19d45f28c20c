//! Fatal server errors.

use std::net::SocketAddr;
use std::path::PathBuf;

/// An error that keeps a control server from starting, or makes it stop.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum Error {
    /// The control server cannot listen on one of its addresses, for example because another process uses the port.
    #[error("cannot listen on {address}; is another control plane running there?")]
    Bind {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    /// The control server cannot open or access the control store.
    #[error("cannot access the store")]
    Store(#[from] dujiang_store::Error),
    /// The control server's TLS certificate or key cannot be loaded or used.
    #[error("cannot load the server's certificate")]
    Identity(#[from] dujiang_pki::Error),
    /// The control server cannot create an HTTP client for its outgoing requests.
    #[error("cannot create an HTTP client")]
    Client(#[source] reqwest::Error),
    /// The console would be served without TLS outside loopback.
    #[error(
        "cannot serve the console on {0} without TLS; use a loopback address or configure a certificate"
    )]
    ConsoleExposed(SocketAddr),
    /// The file with the web console's TLS certificate, chain and key cannot be used.
    #[error("{path} must be a PEM file with the console's certificate, its chain and its key")]
    ConsoleCertificate {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// Installing the signal handlers failed.
    #[error("cannot install signal handlers")]
    Signal(#[source] std::io::Error),
    /// A background task exited unexpectedly.
    #[error("the {task} task exited unexpectedly")]
    Ended {
        /// The name of the control server's background task that has exited.
        task: &'static str,
    },
}
