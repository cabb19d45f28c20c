//! Downloads the packages of releases from the control plane, verifies their digests and unpacks them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::instances::ReleaseRef;
use dujiang_artifact::{flush, unpack};
use dujiang_client::Client;
use dujiang_service::{files, lock};
use dujiang_types::HostId;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::download::{DownloadError, download};

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Why a release is not on this host yet.
#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error(transparent)]
    Download(#[from] DownloadError),
    #[error(transparent)]
    Package(#[from] dujiang_artifact::ArtifactError),
    #[error("{0}")]
    Move(std::io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// The background download of one release's package, with its last error. The download is retried until it succeeds,
/// and is cancelled when this value is dropped.
#[derive(Debug)]
struct Download {
    task: JoinHandle<()>,
    error: Arc<Mutex<Option<String>>>,
    /// The release that the next attempt requests. Releases with the same package share a directory, and the control
    /// plane serves only a release that is still assigned to this host.
    release: Arc<Mutex<ReleaseRef>>,
}

impl Drop for Download {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Downloads and unpacks the packages of application releases in the background, with one download per target
/// directory.
#[derive(Debug)]
pub(crate) struct Releases {
    control: Client,
    host: HostId,
    downloads: BTreeMap<PathBuf, Download>,
    /// Notified each time that a release has been downloaded and unpacked.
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

    /// Succeeds if the release is unpacked in `dir`. Otherwise starts or continues the download in the background, and
    /// returns an error with the download's last failure, if any.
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
            let release = Arc::new(Mutex::new(release.clone()));
            let latest_release = release.clone();
            let dir = dir.to_owned();
            let completed = self.completed.clone();
            let error = Arc::<Mutex<Option<String>>>::default();
            let last_error = error.clone();
            let task = tokio::spawn(async move {
                loop {
                    let release = lock(&latest_release).clone();
                    let Err(cause) = install(&control, &host, &release, &dir).await else {
                        break;
                    };

                    tracing::warn!(release = release.name, %cause, "cannot install a release");
                    *lock(&last_error) = Some(format!("cannot install {}: {cause}", release.name));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                completed.notify_one();
            });

            Download {
                task,
                error,
                release,
            }
        });

        lock(&download.release).clone_from(release);
        Err(lock(&download.error).clone())
    }

    /// Cancels the downloads whose target directory is not in `wanted`.
    pub(super) fn retain(&mut self, wanted: &[PathBuf]) {
        self.downloads.retain(|dir, _| wanted.contains(dir));
    }
}

async fn install(
    control: &Client,
    host: &HostId,
    release: &ReleaseRef,
    dir: &Path,
) -> Result<(), InstallError> {
    let staging = dir.with_extension("partial");
    let dir = dir.to_owned();
    let package = staging.join("package");
    let leftover = staging.clone();
    spawn_blocking(move || files::remove_dir(&leftover))
        .await?
        .map_err(InstallError::Move)?;

    let path = format!("/v1/agents/{host}/releases/{}/content", release.name);
    download(control, &path, &release.package_sha256, &package).await?;

    let finish = move || {
        unpack(&package, &staging.join("files"))?;
        // Remove the package before the flush, so that its data need not be written to the disk.
        files::remove_file(&package).map_err(InstallError::Move)?;
        flush(&staging)?;

        std::fs::rename(staging.join("files"), dir)
            .and_then(|()| files::remove_dir(&staging))
            .map_err(InstallError::Move)
    };

    spawn_blocking(finish).await?
}
