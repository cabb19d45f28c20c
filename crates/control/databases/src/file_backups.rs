//! The repository and the limits that the restic backups of volumes, buckets and services share.

use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_control_core::Cluster;
use dujiang_control_core::backup_history::SCHEDULED_MAX;
use dujiang_control_core::error::{ApiResult, rejected};

/// The number of backups at which a user cannot request another. Backups expire only by age, so that no user can
/// displace the good backups with new ones.
pub const BACKUPS_MAX: usize = SCHEDULED_MAX as usize + 32;
/// No scheduled backup starts while this many backups of the same kind are running.
pub const CONCURRENT_MAX: usize = 2;

/// The repository that holds all restic backups. Fails with 409 if the platform has none.
pub fn repository(cluster: &Cluster) -> ApiResult<BackupRepositorySpec> {
    let cache = cluster.unguarded_snapshot();
    let repository = cache.get::<BackupRepositorySpec>(DEFAULT_REPOSITORY);

    repository.map(|repository| repository.spec.clone()).ok_or_else(|| rejected("this backup needs the BackupRepository `default`; ask an administrator to apply one"))
}
