//! Gives each backup repository an identity, by which all its writers recognize its directory or its prefix in a bucket.
//!
//! 1. Admission sets `spec.identity` to `new` when a repository is created or moves to another directory, and otherwise
//!    keeps the stored value. A mistyped directory does not exist, but a mistyped prefix is merely empty. A move to
//!    another place in S3 must therefore state the identity.
//! 2. The controller adopts the identity that the location already has, as after the restore of a whole platform, or
//!    writes a new identity there. It then records the identity in the spec.
//!
//! The identity is part of the spec, because hosts receive only the spec with a backup or a restore.

use std::time::Duration;

use dujiang_api::backup::{BackupRepositorySpec, NEW_IDENTITY};
use dujiang_api::{Kind as _, Object};
use dujiang_backup::{Error, Repository};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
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

/// Keeps a repository's identity when a write omits it, and asks for a new identity at a new location.
pub(crate) struct KeepIdentity;

impl AdmissionStep for KeepIdentity {
    async fn admit(
        &self,
        _: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let old = request.old.as_ref();
        let Some(new) = request.new.as_mut() else {
            return Ok(());
        };
        if new.kind != BackupRepositorySpec::KIND {
            return Ok(());
        }

        let stored = old.and_then(|old| old.spec.get(FIELD));
        let written = new.spec.get(FIELD);
        if written.is_some() && written != stored {
            return Ok(());
        }

        let at_same_place = old.filter(|old| location(&old.spec) == location(&new.spec));
        match (at_same_place, stored) {
            // The writers check that the stated identity is at the new place.
            (None, Some(stored)) if *stored != NEW_IDENTITY && !new.spec["s3"].is_null() => {
                if written.is_none() {
                    let identity = stored.as_str().unwrap_or_default();
                    return Err(rejected(format!(
                        "spec.identity: the repository's location changes; set the field to `{identity}` if the new location has the repository's data, or once to `new` to begin without the earlier backups"
                    )));
                }
            }
            (None, _) => new.spec[FIELD] = json!(NEW_IDENTITY),
            (Some(old), Some(stored)) => {
                new.spec[FIELD] = stored.clone();
                if new.spec == old.spec {
                    new.metadata.generation = old.metadata.generation;
                }
            }
            (Some(_), None) => {}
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
