//! Refuses the deletion of a backup repository that resources still use, or that holds their backups.

use std::collections::BTreeSet;

use dujiang_api::Kind;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::service::ServiceSpec;
use dujiang_api::storage::bucket::BucketSpec;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::archive::{ArchiveState, repository_of};
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_database::kinds::DatabaseSpec;
use dujiang_types::validation::join;

/// The most dependent resources that a refusal names.
const LISTED_MAX: usize = 20;

pub(crate) struct KeepUsedRepository;

impl AdmissionStep for KeepUsedRepository {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        if request.kind.info.kind != BackupRepositorySpec::KIND || request.new.is_some() {
            return Ok(());
        }

        let name = request.name;
        let users = users(&context.reader, name);
        if !users.is_empty() {
            return Err(rejected(format!(
                "{name} is in use by {}; change or delete those first",
                join(users.iter().take(LISTED_MAX))
            )));
        }

        let cluster = context.unguarded();
        let is_archive = repository_of(cluster)?.is_some_and(|archive| archive.id() == name);
        let state = ArchiveState::read(cluster).await?;
        if is_archive && state.is_some_and(|state| state.has_objects()) {
            return Err(rejected(format!(
                "{name} holds the control plane's archived records, store backups and disk backups; to move them, copy the repository and change its location"
            )));
        }
        Ok(())
    }
}

/// The resources that write to the repository `name`, or have backups there, as `PLURAL/PATH`.
fn users(reader: &Reader, name: &str) -> BTreeSet<String> {
    let mut users = BTreeSet::new();
    let mut add = |plural: &str, path: String| users.insert(format!("{plural}/{path}"));

    for unit in reader.list::<UnitSpec>() {
        if unit.spec.repository() == name {
            add(UnitSpec::PLURAL, unit.path());
        }
    }
    for database in reader.list::<DatabaseSpec>() {
        let status = &database.status;
        if status.series.is_some() && status.repository.as_deref() == Some(name) {
            add(DatabaseSpec::PLURAL, database.path());
        }
    }

    let repository = reader.get::<BackupRepositorySpec>(name);
    let files = repository.and_then(|repository| repository.spec.files.as_ref());
    for id in files.into_iter().flat_map(|files| &files.applications) {
        if let Some(application) = reader.get::<ApplicationSpec>(id.as_str()) {
            add(ApplicationSpec::PLURAL, application.path());
        }
    }

    if name == DEFAULT_REPOSITORY {
        for application in reader.list::<ApplicationSpec>() {
            if application.spec.backs_up_members() || application.status.member_backups.is_some() {
                add(ApplicationSpec::PLURAL, application.path());
            }
        }
        for plural in [
            BucketSpec::PLURAL,
            ReplicatedVolumeSpec::PLURAL,
            ServiceSpec::PLURAL,
            DurableCacheSpec::PLURAL,
            FinalBackupSpec::PLURAL,
        ] {
            for resource in reader.documents(plural) {
                add(plural, resource.path());
            }
        }
    }
    users
}
