//! Downloads the packages of releases from the control plane, verifies their digests and unpacks them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::HostId;
use dujiang_api::error::chain;
use dujiang_api::instances::ReleaseRef;
use dujiang_artifact::{sha256_of_file, unpack};
use dujiang_client::{Client, Method};
use dujiang_service::{files, lock};
use tokio::io::AsyncWriteExt as _;
use tokio::task::{JoinHandle, spawn_blocking};

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(1_800);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Why a release is not on this host yet.
#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error("{}", chain(.0))]
    Download(std::io::Error),
    #[error("the package does not match its signed digest")]
    DigestMismatch,
    #[error(transparent)]
    Package(#[from] dujiang_artifact::ArtifactError),
    #[error("{0}")]
    Move(std::io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// A download that is retried until it succeeds or is dropped.
#[derive(Debug)]
struct Download {
    task: JoinHandle<()>,
    error: Arc<Mutex<Option<String>>>,
}

impl Drop for Download {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The downloads in progress, by target directory.
#[derive(Debug)]
pub(crate) struct Releases {
    control: Client,
    host: HostId,
    downloads: BTreeMap<PathBuf, Download>,
    /// Signals each completed download.
    pub(crate) completed: Arc<tokio::sync::Notify>,
}

impl Releases {
    pub(crate) fn new(control: Client, host: HostId) -> Self {
        Self {
            control,
            host,
            downloads: BTreeMap::new(),
            completed: Arc::default(),
        }
    }

    /// Succeeds if the release is unpacked in `dir`. Otherwise it is downloaded, and the error has the last failure.
    pub(super) fn ensure(
        &mut self,
        release: &ReleaseRef,
        dir: &Path,
    ) -> Result<(), Option<String>> {
        if dir.exists() {
            self.downloads.remove(dir);
            return Ok(());
        }

        let download = self.downloads.entry(dir.to_owned()).or_insert_with(|| {
            let control = self.control.clone();
            let host = self.host.clone();
            let release = release.clone();
            let dir = dir.to_owned();
            let completed = self.completed.clone();
            let error = Arc::<Mutex<Option<String>>>::default();
            let last_error = error.clone();
            let task = tokio::spawn(async move {
                while let Err(cause) = download(&control, &host, &release, &dir).await {
                    tracing::warn!(release = release.name, %cause, "cannot install a release");
                    *lock(&last_error) = Some(format!("cannot install {}: {cause}", release.name));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                completed.notify_one();
            });

            Download { task, error }
        });

        Err(lock(&download.error).clone())
    }

    /// Cancels the downloads of other directories.
    pub(super) fn retain(&mut self, wanted: &[PathBuf]) {
        self.downloads.retain(|dir, _| wanted.contains(dir));
    }
}

async fn download(
    control: &Client,
    host: &HostId,
    release: &ReleaseRef,
    dir: &Path,
) -> Result<(), InstallError> {
    let staging = dir.with_extension("partial");
    let dir = dir.to_owned();
    let expected = release.package_sha256.clone();
    let package = staging.join("package");
    let fetch = async {
        files::remove_dir(&staging).and_then(|()| std::fs::create_dir_all(&staging))?;
        let request = control
            .request(
                Method::GET,
                &format!("/v1/agents/{host}/releases/{}/content", release.name),
            )
            .timeout(DOWNLOAD_TIMEOUT);
        let mut response = request.send().await.map_err(std::io::Error::other)?;
        let mut file = tokio::fs::File::create(&package).await?;
        while let Some(chunk) = response.chunk().await.map_err(std::io::Error::other)? {
            file.write_all(&chunk).await?;
        }

        file.flush().await
    };

    fetch.await.map_err(InstallError::Download)?;
    let install = move || {
        if sha256_of_file(&package)? != expected {
            return Err(InstallError::DigestMismatch);
        }
        unpack(&package, &staging.join("files"))?;
        std::fs::rename(staging.join("files"), dir)
            .and_then(|()| files::remove_dir(&staging))
            .map_err(InstallError::Move)
    };

    spawn_blocking(install).await?
}
