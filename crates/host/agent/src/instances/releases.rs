//! Downloads the packages of releases from the control plane, verifies their digests and unpacks them.
//!
//! A release is unpacked into `releases/PACKAGE`, and its dependency layer into `releases/PACKAGE.LAYER`, where both
//! names are digests. The next release with the same layer links these files instead of downloading them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::application::instances::ReleaseRef;
use dujiang_artifact::{flush, link_layer, read_metadata, unpack};
use dujiang_client::Client;
use dujiang_service::{files, lock};
use dujiang_types::HostId;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::control_plane::download::{DownloadError, download};

const STAGED_LAYER: &str = "dependencies";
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

/// Puts the files of the dependency layer `sha256` into `staging`: from another release of the application if
/// possible, and otherwise from the release's download `path`.
async fn stage_layer(
    control: &Client,
    path: &str,
    sha256: &str,
    staging: &Path,
) -> Result<(), InstallError> {
    let target = staging.join(STAGED_LAYER);
    let existing = std::fs::read_dir(files::parent(staging))
        .map_err(InstallError::Move)?
        .flatten()
        .map(|entry| entry.path())
        .find(|sibling| sibling.extension().is_some_and(|layer| layer == sha256));

    if let Some(existing) = existing {
        // If the other release was discarded meanwhile, the links may be incomplete, and the attempt must fail.
        let link =
            move || link_layer(&existing, &target).and_then(|()| existing.metadata().map(drop));
        return spawn_blocking(link).await?.map_err(InstallError::Move);
    }

    let archive = target.with_extension("tar");
    download(
        control,
        &format!("{path}?dependencies=true"),
        sha256,
        &archive,
    )
    .await?;
    spawn_blocking(move || {
        unpack(&archive, &target)?;
        files::remove_file(&archive).map_err(InstallError::Move)
    })
    .await?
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

    let downloaded = package.clone();
    let metadata = spawn_blocking(move || read_metadata(&downloaded)).await??;
    let mut layer_dir = None;
    if let Some(sha256) = metadata.dependencies()? {
        stage_layer(control, &path, sha256, &staging).await?;
        layer_dir = Some(dir.with_extension(sha256));
    }

    let finish = move || {
        unpack(&package, &staging.join("files"))?;
        let staged_layer = staging.join(STAGED_LAYER);
        if layer_dir.is_some() {
            link_layer(&staged_layer, &staging.join("files")).map_err(InstallError::Move)?;
        }

        // Remove the package before the flush, so that its data need not be written to the disk.
        files::remove_file(&package).map_err(InstallError::Move)?;
        flush(&staging)?;

        // An interrupted attempt may have left the complete layer.
        if let Some(layer_dir) = layer_dir.filter(|layer_dir| !layer_dir.exists()) {
            std::fs::rename(staged_layer, layer_dir).map_err(InstallError::Move)?;
        }
        std::fs::rename(staging.join("files"), dir)
            .and_then(|()| files::remove_dir(&staging))
            .map_err(InstallError::Move)
    };

    spawn_blocking(finish).await?
}
