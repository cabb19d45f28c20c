//! Downloads a package from the control server that has it, and verifies its digest.

use std::io;
use std::path::Path;
use std::time::Duration;

use dujiang_artifact::sha256_of_file;
use dujiang_client::{Client, Method};
use dujiang_service::files;
use dujiang_types::error::chain;
use tokio::io::{AsyncWriteExt as _, BufWriter};
use tokio::task::spawn_blocking;

const TIMEOUT: Duration = Duration::from_secs(1_800);
const BUFFER_BYTES: usize = 1 << 20;

/// The reason why a package could not be downloaded and verified.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DownloadError {
    #[error("{}", chain(.0))]
    Transfer(io::Error),
    #[error("the package does not match its signed digest")]
    DigestMismatch,
    #[error(transparent)]
    Package(#[from] dujiang_artifact::ArtifactError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Downloads `path` into the file `target` from the first control server that can serve it, and verifies the file
/// against the digest `sha256`.
pub(crate) async fn download(
    control: &Client,
    path: &str,
    sha256: &str,
    target: &Path,
) -> Result<(), DownloadError> {
    // Try every server: only one has an uploaded source, and a server that was down may still lack a release.
    let mut result = Err(io::ErrorKind::NotFound.into());
    for server in control.per_endpoint() {
        result = transfer(&server, path, target, TIMEOUT).await;
        if result.is_ok() {
            break;
        }
    }
    result.map_err(DownloadError::Transfer)?;

    let target = target.to_owned();
    if spawn_blocking(move || sha256_of_file(&target)).await?? != sha256 {
        return Err(DownloadError::DigestMismatch);
    }
    Ok(())
}

/// Writes the response of one server into the file `target`, without verifying it.
pub(crate) async fn transfer(
    server: &Client,
    path: &str,
    target: &Path,
    limit: Duration,
) -> io::Result<()> {
    let request = server.request(Method::GET, path).timeout(limit);
    let mut response = request.send().await.map_err(io::Error::other)?;

    tokio::fs::create_dir_all(files::parent(target)).await?;
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, tokio::fs::File::create(target).await?);
    while let Some(chunk) = response.chunk().await.map_err(io::Error::other)? {
        file.write_all(&chunk).await?;
    }

    file.flush().await
}
