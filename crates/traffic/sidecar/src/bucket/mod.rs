//! The bucket endpoint: connects each of the program's connections to the nearest S3 gateway that is ready.
//!
//! An S3 gateway closes the connection after an error, so the retry of any S3 client can reach another gateway.

mod fuse;
pub(crate) mod mount;
mod open_files;
mod quota;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::storage::object_store::{READINESS_PATH, SECRET_KEY_HEADER};
use dujiang_pki::{AllowedPeers, Connector, Role};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use crate::context::{Context, accept};

/// The timeout for connecting to one S3 gateway. It allows for one SYN retransmission, the TLS handshake and the
/// readiness probe.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_BYTES_MAX: usize = 1_024;
/// The size of the copy buffer in each direction: one TLS record.
const BUFFER_BYTES: usize = 16 << 10;

/// An S3 gateway's answer to the readiness probe, from the best answer to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    Ready,
    /// The gateway's last probe of the store has succeeded, but a later request of this application has failed.
    Suspect,
    NotReady,
}

pub(crate) async fn serve(context: Arc<Context>, listener: TcpListener) {
    accept(listener, |mut client| {
        let context = context.clone();
        async move {
            if let Err(error) = Box::pin(relay(&context, &mut client)).await {
                tracing::warn!(%error, "the bucket is unavailable");
            }
        }
    })
    .await;
}

async fn relay(context: &Context, client: &mut TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    let connector = Connector::new(&context.identity, AllowedPeers::roles(&[Role::Gateway]))
        .map_err(io::Error::other)?;

    let secret_key = context.key.bucket_secret().0;

    // If none is ready, the nearest is used: a store that cannot be written can often still be read.
    let mut reachable = Vec::new();
    for address in context.bindings()?.s3_gateways {
        let Ok(Ok((stream, readiness))) =
            timeout(CONNECT_TIMEOUT, connect(&connector, address, &secret_key)).await
        else {
            continue;
        };

        reachable.push((stream, readiness));
        if readiness == Readiness::Ready {
            break;
        }
    }

    let chosen = reachable
        .into_iter()
        .min_by_key(|(_, readiness)| *readiness);
    let (mut gateway, _) = chosen.ok_or_else(|| io::Error::other("no S3 gateway is reachable"))?;
    let _ = copy_bidirectional_with_sizes(client, &mut gateway, BUFFER_BYTES, BUFFER_BYTES).await;
    Ok(())
}

/// Connects to an S3 gateway, and returns the connection and whether the gateway is ready. Every later request on the
/// connection must be signed with `secret_key`.
async fn connect(
    connector: &Connector,
    address: SocketAddr,
    secret_key: &str,
) -> io::Result<(TlsStream<TcpStream>, Readiness)> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;

    let mut stream = connector.connect(address.ip(), stream).await?;
    let probe = format!(
        "HEAD {READINESS_PATH} HTTP/1.1\r\nHost: {address}\r\n{SECRET_KEY_HEADER}: {secret_key}\r\n\r\n"
    );
    stream.write_all(probe.as_bytes()).await?;
    stream.flush().await?;

    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        if response.len() > PROBE_BYTES_MAX || stream.read_buf(&mut response).await? == 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }

    let readiness = match response.split(u8::is_ascii_whitespace).nth(1) {
        Some(b"200") => Readiness::Ready,
        Some(b"421") => Readiness::Suspect,
        _ => Readiness::NotReady,
    };
    Ok((stream, readiness))
}
