//! Gives each backup repository an identity, by which all its writers recognize its directory or its prefix in a bucket.
//!
//! 1. Admission sets `spec.identity` to `new` when a repository is created, and otherwise keeps the stored value. A
//!    mount point or a mistyped prefix is merely empty, so a move must state the identity. So must a repository
//!    `archive` that takes over the archive from `default`.
//! 2. The controller adopts the identity that the location already has, as after the restore of a whole platform, or
//!    writes a new identity there. It then records the identity in the spec.
//!
//! The identity is part of the spec, because hosts receive only the spec with a backup or a restore.

use std::time::Duration;

use dujiang_api::backup::archive::ARCHIVE_REPOSITORY;
use dujiang_api::backup::{BackupRepositorySpec, NEW_IDENTITY};
use dujiang_api::{Kind as _, Object};
use dujiang_backup::{Error, Repository};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::archive::{ArchiveState, repository_of};
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_database::kinds::DatabaseSpec;
use serde_json::{Value, json};
use tokio::time::timeout;
use uuid::Uuid;

const FIELD: &str = "identity";
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(10);

/// The fields of a repository's spec that say where its data is.
fn location(spec: &Value) -> [&Value; 3] {
    [
        &spec["path"],
        &spec["s3"]["endpoint"],
        &spec["s3"]["bucket"],
    ]
}

/// Refuses the creation of the repository `archive` while `default` holds the archive, unless the `written` identity is
/// the identity of `default`, or `new`. Nothing reads the archive in `default` afterwards.
async fn check_takeover(cluster: &Cluster, written: Option<&str>) -> ApiResult<()> {
    let state = ArchiveState::read(cluster).await?;
    if written == Some(NEW_IDENTITY) || !state.is_some_and(|state| state.has_objects()) {
        return Ok(());
    }

    match repository_of(cluster)? {
        Some(holder) if written.is_none() || written != holder.spec.known_identity() => {
            Err(rejected(
                "spec.identity: the repository `default` holds the archived records, store backups and disk backups, which `archive` would hide; copy `_control/` and `_identity` to the new location and set the field to the identity of `default`, or set it once to `new` to begin without them",
            ))
        }
        _ => Ok(()),
    }
}

/// Keeps a repository's identity when a write omits it, and asks for the identity when backups move.
pub(crate) struct KeepIdentity;

impl AdmissionStep for KeepIdentity {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let Some(new) = request.new.as_mut() else {
            return Ok(());
        };
        if new.kind != BackupRepositorySpec::KIND {
            return Ok(());
        }

        let written = new.spec[FIELD].as_str();
        if request.old.is_none() && request.name == ARCHIVE_REPOSITORY {
            check_takeover(context.unguarded(), written).await?;
        }
        // The writers check that the location has the stated identity.
        if written.is_some() {
            return Ok(());
        }

        let Some(old) = &request.old else {
            new.spec[FIELD] = json!(NEW_IDENTITY);
            return Ok(());
        };
        let Some(identity) = old.spec[FIELD].as_str() else {
            return Ok(());
        };
        if identity != NEW_IDENTITY && location(&old.spec) != location(&new.spec) {
            return Err(rejected(format!(
                "spec.identity: the repository's location changes; set the field to `{identity}` if the new location has the repository's data, or once to `new` to begin without the earlier backups"
            )));
        }

        new.spec[FIELD] = json!(identity);
        if new.spec == old.spec {
            new.metadata.generation = old.metadata.generation;
        }
        Ok(())
    }
}

/// The controller that marks the locations of repositories. Its queue keys are the repositories' names.
pub(crate) struct RepositoryIdentities;

/// Whether an earlier version, which had no identities, has stored backups in the repository.
fn has_unmarked_backups(cluster: &Cluster, repository: &Object<BackupRepositorySpec>) -> bool {
    let cache = cluster.unguarded_snapshot();
    repository.spec.identity.is_none()
        && cache.list::<DatabaseSpec>().any(|database| {
            database.status.series.is_some()
                && database.status.repository.as_deref() == Some(repository.id())
        })
}

/// Returns the identity of a repository's location, after writing a new one if necessary.
///
/// An empty location that `has_backups` is a mount point or an emptied prefix. It stays unmarked, so that the writers
/// refuse it.
async fn identify(spec: &BackupRepositorySpec, has_backups: bool) -> Result<String, Error> {
    let repository = Repository::open(spec)?;
    if let Some(existing) = repository.read_identity().await? {
        return Ok(existing);
    }

    let created = Uuid::new_v4().to_string();
    if !(has_backups && repository.is_empty().await?) {
        repository.write_identity(&created).await?;
    }
    Ok(created)
}

impl Controller for RepositoryIdentities {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[BackupRepositorySpec::PLURAL]) {
            let cache = cluster.unguarded_snapshot();
            queue.add_all(cache.list::<BackupRepositorySpec>().map(Object::id));
        }
    }

    async fn reconcile(&self, cluster: &Cluster, name: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let Some(repository) = cache.get::<BackupRepositorySpec>(name) else {
            return Ok(Action::Done);
        };
        if repository.spec.known_identity().is_some() {
            return Ok(Action::Done);
        }

        let has_backups = has_unmarked_backups(cluster, repository);
        match timeout(TIMEOUT, Box::pin(identify(&repository.spec, has_backups))).await {
            Ok(Ok(identity)) => {
                let mut marked = repository.clone();
                marked.spec.identity = Some(identity);
                cluster.save(marked).await?;
                Ok(Action::Done)
            }
            // The repository's writers report a location that is missing or read-only.
            Ok(Err(_)) | Err(_) => Ok(Action::RequeueAfter(RETRY_INTERVAL)),
        }
    }
}
