//! Creates, verifies and removes the artifacts of releases. Each artifact is stored as an OCI layout on every control
//! host, and as a copy in the registry.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use dujiang_api::Kind as _;
use dujiang_artifact::{
    ArtifactError, Layout, LayoutIndex, Metadata, PACKAGE_BYTES_MAX, SignedImage, contains,
    read_metadata, registry, sha256_of_file, validate,
};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::visibility::Visibility;
use dujiang_control_core::{Cluster, admission};
use dujiang_pki::ReleaseKey;
use dujiang_release::java::build_files;
use dujiang_release::pipeline::{PipelineSpec, subject_id};
use dujiang_release::release::{REGISTRY_NAME, RegistrySpec, ReleaseOrigin, ReleaseSpec};
use dujiang_service::disk_space::DiskSpace;
use dujiang_service::{files, lock};
use dujiang_standards::{Content, Enforcement, Finding, Input, SourceOptions};
use dujiang_standards_service::{Evaluator, reject_blocking, rulebook, team_and_zone};
use dujiang_store::Txn;
use dujiang_types::scope::name_of;
use dujiang_types::{Code, Scope, ScopeLevel};
use futures_util::{Stream, StreamExt as _};
use jiff::Timestamp;
use tempfile::TempDir;
use tokio::io::{AsyncWriteExt as _, BufWriter};
use tokio::time::timeout;

use crate::keys::DeliveryKeys;
use crate::support::build_zone;

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a directory without a release may still belong to an upload in progress.
const ORPHAN_AGE: Duration = Duration::from_secs(7 * 3600);
/// How long a verified package is trusted without being hashed again, if its file is unchanged. A rollout opens the
/// package a dozen times.
const HASH_TTL: Duration = Duration::from_secs(60);
const PACKAGE_FILE: &str = "package";
const DEPENDENCIES_FILE: &str = "dependencies";
const BUFFER_BYTES: usize = 1 << 20;
/// The disk space that uploaded packages must leave free. On a small file system, the reserve is a tenth of its size.
const RESERVED_BYTES: u64 = 2 << 30;

/// Runs file or process work on a blocking thread. An error of that work becomes a rejection of the request.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> ApiResult<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(ApiError::internal)?
        .map_err(rejected)
}

/// Why this server cannot store or provide a release's package.
#[derive(Debug, thiserror::Error)]
enum StorageError {
    #[error("cannot write to {dir}: {error}")]
    Stage { dir: PathBuf, error: io::Error },
    #[error("cannot store the release: {error}")]
    Install { error: io::Error },
    #[error("{release} cannot be trusted: {cause}; build a new release")]
    Untrusted { release: String, cause: Box<Self> },
    #[error(transparent)]
    Artifact(#[from] ArtifactError),
    #[error(transparent)]
    Remove(io::Error),
}

/// The digest, inode and change time of a layer's file, which reveal whether the file was modified since it was hashed.
/// Unlike the modification time, the change time cannot be set back.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FileState {
    sha256: String,
    inode: u64,
    changed_at: (i64, i64),
}

/// A control server's directory of releases, and the key that signs them.
#[derive(Debug)]
pub struct ArtifactStore {
    dir: PathBuf,
    pub(crate) keys: DeliveryKeys,
    /// Serializes the replacement of layouts, so that hosts that miss the same release pull it once.
    replacing: Mutex<()>,
    /// When each package file was last hashed and found to match its digest. An unchanged file is not hashed again
    /// within [`HASH_TTL`].
    hashed: Mutex<BTreeMap<FileState, Instant>>,
}

impl ArtifactStore {
    /// Creates a store for releases in `dir`. The directory is created when it is first needed.
    pub fn new(dir: PathBuf, keys: DeliveryKeys) -> Self {
        Self {
            dir,
            keys,
            replacing: Mutex::default(),
            hashed: Mutex::default(),
        }
    }

    fn key(&self) -> Result<ReleaseKey, ArtifactError> {
        self.keys.release_key().map_err(ArtifactError::Sign)
    }

    fn layout(&self, digest: &str) -> Layout {
        Layout(self.dir.join(digest.replace([':', '/'], "-")))
    }

    fn staging(&self) -> Result<TempDir, StorageError> {
        files::create_private_dir(&self.dir)
            .and_then(|()| TempDir::new_in(&self.dir))
            .map_err(|error| StorageError::Stage {
                dir: self.dir.clone(),
                error,
            })
    }

    /// Returns the path of the source package that was uploaded for a pipeline run. [`retain`] removes sources that a
    /// crash has left behind.
    pub(crate) fn source(&self, run: &str) -> PathBuf {
        self.dir.join(run).join(PACKAGE_FILE)
    }

    /// Moves an uploaded source package from its temporary directory to the path where it is kept for the pipeline run
    /// `run`; see [`Self::source`].
    pub(crate) fn keep_source(&self, staging: &TempDir, run: &str) -> ApiResult<()> {
        fs::rename(staging, self.dir.join(run)).map_err(ApiError::internal)
    }

    pub(crate) fn remove_source(&self, run: &str) -> ApiResult<()> {
        files::remove_dir(&self.dir.join(run)).map_err(ApiError::internal)
    }

    fn install(&self, staged: &Layout, digest: &str) -> Result<Layout, StorageError> {
        let layout = self.layout(digest);
        let moved = files::remove_dir(&layout.0)
            .and_then(|()| fs::rename(&staged.0, &layout.0))
            .and_then(|()| files::sync_dir(&self.dir));
        moved
            .map(|()| layout)
            .map_err(|error| StorageError::Install { error })
    }

    /// Verifies the signature and digests of this server's copy of a release, and returns the path of its package. The
    /// package is not hashed again if it was verified within the last minute and its file is unchanged.
    fn verify(&self, image: &SignedImage) -> Result<PathBuf, ArtifactError> {
        let layout = self.layout(&image.digest);
        let package = layout.verify_signature(image, &self.key()?)?;
        for layer in layout.layers(image)? {
            self.verify_layer(&layout.blob(&layer), &layer)?;
        }

        Ok(package)
    }

    fn verify_layer(&self, path: &Path, sha256: &str) -> Result<(), ArtifactError> {
        let state = fs::metadata(path).ok().map(|file| FileState {
            sha256: sha256.to_owned(),
            inode: file.ino(),
            changed_at: (file.ctime(), file.ctime_nsec()),
        });

        lock(&self.hashed).retain(|_, at| at.elapsed() < HASH_TTL);
        if state
            .as_ref()
            .is_some_and(|state| lock(&self.hashed).contains_key(state))
        {
            return Ok(());
        }
        if sha256_of_file(path)? != sha256 {
            return Err(ArtifactError::AlteredPackage);
        }

        lock(&self.hashed).extend(state.map(|state| (state, Instant::now())));
        Ok(())
    }

    /// Creates a layout in `staging` that holds the dependency layer of the package in `staging`, if the package names
    /// such a layer. Fails if the layer is missing, altered or unsafe to unpack.
    fn stage_layout(&self, staging: &Path) -> Result<Layout, ArtifactError> {
        let staged = Layout(staging.join("layout"));
        if let Some(sha256) = read_metadata(&staging.join(PACKAGE_FILE))?.dependencies()? {
            let layer = staging.join(DEPENDENCIES_FILE);
            validate(&layer)?;
            staged.add_layer(&layer, sha256)?;
            self.verify_layer(&staged.blob(sha256), sha256)?;
        }

        Ok(staged)
    }

    /// Returns the path of a release's verified package. A local copy that is missing or altered is first replaced from
    /// the registry.
    fn open(
        &self,
        release: &ReleaseSpec,
        remote: Option<&RegistrySpec>,
    ) -> Result<PathBuf, StorageError> {
        let image = SignedImage::from(release);
        let verify_local = || self.verify(&image);
        let local = verify_local();
        let remote = match remote {
            Some(remote) if local.is_err() => remote,
            _ => return Ok(local?),
        };

        let _guard = lock(&self.replacing);
        verify_local().or_else(|_| {
            let staging = self.staging()?;
            let staged = Layout(staging.path().join("layout"));
            registry::pull(&staged, remote, &release.pipeline, &release.digest)?;
            staged.verify(&image, &self.key()?)?;
            Ok(self
                .install(&staged, &release.digest)?
                .blob(&image.package_sha256))
        })
    }
}

pub(crate) fn store(cluster: &Cluster) -> Arc<ArtifactStore> {
    cluster.extension::<Arc<ArtifactStore>>().clone()
}

async fn remote(cluster: &Cluster) -> ApiResult<Option<RegistrySpec>> {
    Ok(cluster
        .resources
        .get::<RegistrySpec>(REGISTRY_NAME)
        .await?
        .map(|registry| registry.spec))
}

/// Verifies a release's signature and digests, and returns the path of its package on this server. If the local copy is
/// missing or altered, it is first pulled again from the registry, if one is configured.
pub(crate) async fn open(cluster: &Cluster, release: &ReleaseSpec) -> ApiResult<PathBuf> {
    let store = store(cluster);
    let remote = remote(cluster).await?;
    let release = release.clone();
    blocking(move || {
        store
            .open(&release, remote.as_ref())
            .map_err(|cause| StorageError::Untrusted {
                release: release.to_ref().name,
                cause: Box::new(cause),
            })
    })
    .await
}

/// Verifies this server's copy of a release, and returns the path of its package. Unlike [`open`], fails instead of
/// repairing the copy from the registry.
pub(crate) async fn open_local(cluster: &Cluster, image: SignedImage) -> ApiResult<PathBuf> {
    let store = store(cluster);
    blocking(move || Ok(store.verify(&image)?)).await
}

/// Returns the index of this server's copy of a release: everything besides the package that a peer needs to [`import`]
/// the release.
pub(crate) async fn index(cluster: &Cluster, image: SignedImage) -> ApiResult<LayoutIndex> {
    let store = store(cluster);
    blocking(move || Ok(store.layout(&image.digest).export_index(&image)?)).await
}

/// Installs a release that was downloaded from another control server, after verifying its signature and digests. An
/// intact local copy is left in place.
pub(crate) async fn import(
    cluster: &Cluster,
    staging: TempDir,
    index: LayoutIndex,
    image: SignedImage,
) -> ApiResult<()> {
    let store = store(cluster);
    blocking(move || {
        let staged = store.stage_layout(staging.path())?;
        staged.import(&index, &staging.path().join(PACKAGE_FILE), &image)?;
        staged.verify(&image, &store.key()?)?;

        // A concurrent import may have finished, and its copy may be in use.
        let _guard = lock(&store.replacing);
        if store.verify(&image).is_err() {
            store.install(&staged, &image.digest)?;
        }
        Ok(())
    })
    .await
}

/// Verifies a release, and reads the metadata files in its package, such as its project file, migrations and SBOM.
pub(crate) async fn metadata(cluster: &Cluster, release: &ReleaseSpec) -> ApiResult<Metadata> {
    let package = open(cluster, release).await?;
    blocking(move || Ok(read_metadata(&package)?)).await
}

/// Writes a package from `body` into a new temporary directory on this server, and returns that directory, which is
/// deleted when dropped. Fails if the transfer stalls, the package exceeds 1 GiB, or the disk is almost full.
pub(crate) async fn receive<E: std::error::Error>(
    cluster: &Cluster,
    body: impl Stream<Item = Result<Bytes, E>>,
) -> ApiResult<TempDir> {
    let staging = store(cluster).staging().map_err(rejected)?;
    let mut body = std::pin::pin!(body);
    let mut size = 0;
    let mut file = tokio::fs::File::create(staging.path().join(PACKAGE_FILE))
        .await
        .map(|file| BufWriter::with_capacity(BUFFER_BYTES, file))
        .map_err(ApiError::internal)?;
    let incomplete = |cause: &dyn std::fmt::Display| {
        ApiError::new(
            Code::RequestIncomplete,
            format!("the package did not arrive: {cause}"),
        )
    };

    while let Some(chunk) = timeout(IDLE_TIMEOUT, body.next())
        .await
        .map_err(|error| incomplete(&error))?
    {
        let chunk = chunk.map_err(|error| incomplete(&error))?;
        size += chunk.len() as u64;
        if size > PACKAGE_BYTES_MAX {
            return Err(ApiError::new(
                Code::RequestTooLarge,
                "the package exceeds 1 GiB",
            ));
        }

        check_free_space(staging.path())?;
        file.write_all(&chunk).await.map_err(ApiError::internal)?;
    }

    file.flush()
        .await
        .map_err(ApiError::internal)
        .map(|()| staging)
}

/// Adds the dependency layer that the package in `staging` names, if any. The layer is linked from an earlier release
/// in `scope`, and `download` is awaited only if no such release has an intact copy.
///
/// The scope keeps a build from obtaining another team's layer by naming its digest.
pub(crate) async fn receive_dependencies(
    cluster: &Cluster,
    staging: &TempDir,
    scope: &Scope,
    download: impl Future<Output = ApiResult<reqwest::Response>>,
) -> ApiResult<()> {
    let package = staging.path().join(PACKAGE_FILE);
    let metadata = blocking(move || Ok(read_metadata(&package)?)).await?;
    let Some(sha256) = metadata
        .dependencies()
        .map_err(rejected)?
        .map(str::to_owned)
    else {
        return Ok(());
    };

    let store = store(cluster);
    let copies: Vec<PathBuf> = cluster
        .unguarded_snapshot()
        .list::<ReleaseSpec>()
        .filter(|release| {
            scope.contains(release.scope())
                && release.spec.dependencies_sha256.as_ref() == Some(&sha256)
        })
        .map(|release| store.layout(&release.spec.digest).blob(&sha256))
        .collect();
    let target = staging.path().join(DEPENDENCIES_FILE);
    let link = move |copy: &PathBuf| {
        store.verify_layer(copy, &sha256).is_ok() && fs::hard_link(copy, &target).is_ok()
    };
    if blocking(move || Ok(copies.iter().any(link))).await? {
        return Ok(());
    }

    let received = receive(cluster, download.await?.bytes_stream()).await?;
    fs::rename(
        received.path().join(PACKAGE_FILE),
        staging.path().join(DEPENDENCIES_FILE),
    )
    .map_err(ApiError::internal)
}

/// Whether the uploaded source in `staging` is a project of Maven or Gradle. The run reports an upload that cannot be read.
pub(crate) async fn is_java_project(staging: &TempDir) -> ApiResult<bool> {
    let source = staging.path().join(PACKAGE_FILE);
    let names: Vec<&str> = build_files().collect();
    blocking(move || Ok(contains(&source, &names).unwrap_or(false))).await
}

/// Fails if the disk that holds `dir` has less than the reserved space free. This keeps uploaded packages from filling
/// the disk of the control store.
fn check_free_space(dir: &Path) -> ApiResult<()> {
    let disk = DiskSpace::of(dir).map_err(ApiError::internal)?;
    if disk.is_below(RESERVED_BYTES) {
        return Err(rejected(
            "the control host's disk is almost full; an operator must free space for packages",
        ));
    }

    Ok(())
}

/// Fails if a tenant's packages, plus its sources that wait for a build, are larger than the remaining free disk space.
/// This keeps one tenant from taking the space of all others.
pub(crate) fn check_share(cluster: &Cluster, scope: &Scope) -> ApiResult<()> {
    let store = store(cluster);
    let tenant = scope.truncate(ScopeLevel::Tenant);
    let cache = cluster.unguarded_snapshot();
    let sources = cache
        .operations
        .values()
        .filter(|operation| tenant.contains(operation.scope()))
        .map(|operation| store.source(operation.id()));
    let bytes_by_inode: BTreeMap<u64, u64> = cache
        .list::<ReleaseSpec>()
        .filter(|release| tenant.contains(release.scope()))
        .flat_map(|release| {
            let layout = store.layout(&release.spec.digest);
            let layers = release
                .spec
                .dependencies_sha256
                .iter()
                .chain([&release.spec.package_sha256]);
            layers.map(move |layer| layout.blob(layer))
        })
        .chain(sources)
        .flat_map(fs::metadata)
        .map(|file| (file.ino(), file.len()))
        .collect();
    let used: u64 = bytes_by_inode.values().sum();

    let disk = DiskSpace::of(&store.dir).map_err(ApiError::internal)?;
    if used > disk.available_bytes {
        return Err(rejected(format!(
            "the releases of {tenant} use {} MiB, which is more than the control host has left; delete unused applications \
             and pipelines, or ask an operator for a larger disk",
            used >> 20
        )));
    }

    Ok(())
}

/// The SHA-256 of a received package, in hexadecimal.
pub(crate) async fn digest(staging: &TempDir) -> ApiResult<String> {
    let package = staging.path().join(PACKAGE_FILE);
    blocking(move || Ok(sha256_of_file(&package)?)).await
}

/// Checks a release's files, and further `inputs` such as the resulting application, against the standards. Fails on a
/// blocking finding, and returns the warnings.
pub(crate) async fn check_standards(
    cluster: &Cluster,
    metadata: &Metadata,
    options: SourceOptions,
    mut inputs: Vec<Input>,
) -> ApiResult<Vec<Finding>> {
    let scope = options.environment.clone().unwrap_or_default();
    inputs.push(Input {
        scope: scope.clone(),
        team: String::new(),
        content: Content::Files {
            files: metadata.0.clone(),
            options,
        },
    });

    let rulebook = rulebook(&cluster.cache.read().await?, &scope)?;
    let mut findings = Evaluator::new(cluster, &scope)
        .check(rulebook, inputs)
        .await?
        .findings;
    reject_blocking(findings.iter().filter(|finding| finding.is_blocking()))?;
    findings.retain(|finding| finding.reaches(Enforcement::Warn));
    Ok(findings)
}

/// Turns a received package into a release: checks its tests and the standards, signs it, stores it on this server, and
/// pushes it to the registry if one is configured. Returns the release's spec with the number 0. The caller creates the
/// resource with [`number`].
pub(crate) async fn create(
    cluster: &Cluster,
    pipeline: &str,
    staging: TempDir,
    origin: ReleaseOrigin,
    created_by: &str,
    trusted: bool,
) -> ApiResult<ReleaseSpec> {
    let package = staging.path().join(PACKAGE_FILE);
    let path = package.clone();
    let (metadata, provenance, tests) = blocking(move || {
        validate(&path)?;
        let metadata = read_metadata(&path)?;
        metadata.migrations()?;
        Ok((metadata.clone(), metadata.provenance()?, metadata.tests()?))
    })
    .await?;

    if tests.failed > 0 {
        return Err(rejected(format!(
            "{} tests failed; a release needs all to pass",
            tests.failed
        )));
    }

    let stored = cluster.require::<PipelineSpec>(pipeline).await?;
    check_share(cluster, stored.scope())?;

    let environment = stored
        .spec
        .stages
        .last()
        .map(|stage| stage.scope(stored.scope()));
    let options = SourceOptions {
        name: Some(subject_id(&stored).to_owned()),
        zone: build_zone(cluster, &stored).await?,
        environment,
        ..SourceOptions::default()
    };

    let findings = check_standards(cluster, &metadata, options, Vec::new())
        .await?
        .len();
    let dependencies_sha256 = metadata
        .dependencies()
        .map_err(rejected)?
        .map(str::to_owned);
    // The server parses YAML and SBOMs only after the sandbox has done so within its limits.
    let components = blocking(move || {
        metadata.project()?;
        // The zone of a deployment decides whether a tag suffices.
        if origin != ReleaseOrigin::BuiltFromUpload {
            metadata.check_pinned()?;
        }
        Ok(metadata.components()?)
    })
    .await?;

    let store = store(cluster);
    let remote = remote(cluster).await?;
    let pipeline = pipeline.to_owned();
    let created_by = created_by.to_owned();

    blocking(move || {
        let staged = store.stage_layout(staging.path())?;
        let creator = format!("{} by {created_by} at {}", origin.label(), Timestamp::now());
        let SignedImage {
            digest,
            package_sha256,
        } = staged.create(&package, (&pipeline, &creator), &provenance, &store.key()?)?;
        remote
            .iter()
            .try_for_each(|remote| registry::push(&staged, remote, &pipeline, &digest))?;

        let local = format!(
            "oci:{}:release",
            store.install(&staged, &digest)?.0.display()
        );
        let reference = remote.map_or(local, |remote| {
            registry::reference(&remote, &pipeline, &digest)
        });
        Ok(ReleaseSpec {
            pipeline,
            number: 0,
            digest,
            package_sha256,
            dependencies_sha256,
            fingerprint: None,
            reference,
            origin,
            provenance,
            tests,
            components,
            findings,
            created_by,
            trusted,
        })
    })
    .await
}

/// Gives a release the next unused number of its pipeline. Returns the release's id, and the uncommitted transaction
/// that stores the release and the pipeline's new count.
pub(crate) async fn number(
    cluster: &Cluster,
    mut release: ReleaseSpec,
) -> ApiResult<(String, Txn)> {
    let mut pipeline = cluster.require::<PipelineSpec>(&release.pipeline).await?;
    let mut txn = Txn::new();
    release.number = pipeline.status.releases + 1;

    // Releases outlast a deleted pipeline of the same name while they run.
    while cluster
        .store()
        .get(&ReleaseSpec::key(&release.to_ref().name))
        .await?
        .is_some()
    {
        release.number += 1;
    }

    pipeline.status.releases = release.number;
    let mut object =
        admission::new_object(name_of(&release.to_ref().name), release).in_scope(pipeline.scope());
    object.metadata.created_at = Some(cluster.now());
    object
        .metadata
        .labels
        .insert("pipeline".to_owned(), object.spec.pipeline.clone());
    txn.save(&object)?;
    txn.save(&pipeline)?;

    Ok((object.id().to_owned(), txn))
}

/// Removes this server's copies of all releases except the releases in `digests`, and any uploaded sources that were
/// left behind. Directories younger than `ORPHAN_AGE` are kept, because they may belong to an upload in progress.
pub(crate) async fn retain(cluster: &Cluster, digests: Vec<String>) -> ApiResult<()> {
    let store = store(cluster);
    blocking(move || {
        let kept: BTreeSet<PathBuf> = digests
            .iter()
            .map(|digest| store.layout(digest).0)
            .collect();
        let is_old = |entry: &fs::DirEntry| {
            entry
                .metadata()
                .and_then(|metadata| metadata.modified())
                .is_ok_and(|at| at.elapsed().is_ok_and(|age| age > ORPHAN_AGE))
        };

        let mut orphans = fs::read_dir(&store.dir)
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| !kept.contains(&entry.path()) && is_old(entry));
        orphans
            .try_for_each(|entry| files::remove_dir(&entry.path()))
            .map_err(StorageError::Remove)
    })
    .await
}

/// Returns the SBOM of the release that each visible application runs, as inputs for the standards. A release that
/// cannot be verified becomes an input that reports the error.
pub(crate) async fn running_releases(
    cluster: &Cluster,
    visibility: Visibility,
) -> ApiResult<Vec<Input>> {
    let mut inputs = Vec::new();
    for application in cluster.unguarded_snapshot().applications.values() {
        let (Some(release), spec) = (&application.spec.release, &application.spec) else {
            continue;
        };

        if !visibility.includes(application.scope()) {
            continue;
        }

        let read = async {
            metadata(
                cluster,
                &cluster.require::<ReleaseSpec>(&release.name).await?.spec,
            )
            .await?
            .sbom()
            .map_err(rejected)
        };
        let (team, zone) = team_and_zone(
            &cluster.cache.read().await?,
            application.scope(),
            spec.owner.clone(),
        )?;

        let pipeline = dujiang_release::release::pipeline_of(&release.name);
        let name = name_of(
            cluster
                .unguarded_snapshot()
                .get::<PipelineSpec>(&pipeline)
                .map_or(pipeline.as_str(), subject_id),
        )
        .to_owned();
        let options = SourceOptions {
            name: Some(name.clone()),
            zone: Some(zone),
            environment: Some(application.scope().clone()),
            previous_openapi: None,
        };
        let content = match read.await {
            Ok((file, text)) => Content::Files {
                files: [(format!("{}/{file}", release.name), text)].into(),
                options,
            },
            Err(error) => Content::UnreadableRelease {
                name,
                cause: error.0.detail,
            },
        };

        inputs.push(Input {
            scope: application.scope().clone(),
            team,
            content,
        });
    }

    Ok(inputs)
}
