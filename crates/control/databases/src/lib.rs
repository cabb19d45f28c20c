//! The database service of the control plane: backups, restores, parameters, upgrades, migrations and splits, for one
//! unit or a fleet.
//!
//! Agents do the work as tasks, which the workflows poll. Scheduled backups and WAL archiving do not depend on this service.

mod admission;
mod agents;
mod applied;
mod catalog;
mod change_feeds;
mod conditions;
mod dependencies;
pub mod dump_relay;
mod earlier_exports;
mod expiry;
pub mod file_backups;
mod file_usage;
pub mod final_backup;
mod handlers;
mod health;
mod import_adoption;
mod import_source;
pub mod instances;
mod keys;
mod lineage;
mod lineage_objects;
mod masking;
mod platform_restore;
mod reconciliation;
mod recorder;
mod replication;
mod repository_deletion;
mod repository_identity;
mod scheduler;
mod secret_rotation;
mod sources;
mod volumes;
mod workflows;

use std::sync::Arc;

use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;
use dujiang_database::kinds::{BackupSpec, DatabaseSpec};
use dujiang_database::masking::MaskingPolicySpec;

pub use agents::schema_states;
pub use applied::check_migration_change;
pub use conditions::set_fault;
pub use workflows::barrier;

pub use crate::keys::DatabaseKeys;

/// Registers the database service with an API server: its resource kinds, admission steps, routes, workflows and
/// controllers.
pub fn register(extensions: &mut Extensions, keys: DatabaseKeys) {
    extensions.state(keys);
    extensions.kinds.register::<DatabaseSpec>();
    extensions.kinds.register::<BackupSpec>();
    extensions.kinds.register::<MaskingPolicySpec>();
    extensions
        .admission
        .push(Box::new(admission::AppliedMigrations));
    extensions.admission.push(Box::new(admission::AllowedAudit));
    extensions
        .admission
        .push(Box::new(repository_identity::KeepIdentity));
    extensions
        .admission
        .push(Box::new(repository_deletion::KeepUsedRepository));
    extensions
        .admission
        .push(Box::new(platform_restore::AwaitRestore));
    extensions
        .key_consumers
        .push(Arc::new(secret_rotation::DatabaseSecrets));
    handlers::routes(&mut extensions.routes);
    extensions.record::<applied::Checksums>(dujiang_control_core::cache::APPLIED_MIGRATIONS_PREFIX);
    health::routes(&mut extensions.routes);
    masking::routes(&mut extensions.routes);
    import_source::routes(&mut extensions.routes);
    dump_relay::routes(&mut extensions.routes);
    extensions.state(dump_relay::DumpRelays::default());
    workflows::register(&mut extensions.workflows);
    extensions
        .workflows
        .register::<volumes::backup::BackupVolumeWorkflow>();
    extensions
        .workflows
        .register::<volumes::recover::RecoverFilesWorkflow>();
    extensions.controller(Settings::new("volume-backups"), |_| {
        volumes::schedule::VolumeBackupScheduler
    });
    extensions.controller(Settings::new(catalog::NAME), |_| catalog::Catalog);
    extensions.controller(Settings::new(recorder::NAME), |_| recorder::Recorder);
    extensions.controller(Settings::new("platform-restore"), |_| {
        platform_restore::PlatformRestore
    });
    extensions.controller(Settings::new("repository-identities"), |_| {
        repository_identity::RepositoryIdentities
    });
    extensions.controller(Settings::new("file-usage"), |_| {
        file_usage::FileUsageMetrics
    });
    extensions.controller(Settings::new("earlier-exports"), |_| {
        earlier_exports::EarlierExports
    });
    extensions.controller(Settings::new("backup-expiry"), |_| expiry::Expiry);
    extensions.controller(Settings::new("test-restores"), |_| {
        scheduler::TestRestores::default()
    });
    extensions.controller(Settings::new("logical-replication"), |_| {
        replication::ReplicationMonitor::default()
    });
    extensions.controller(Settings::new("change-feeds"), |_| change_feeds::FeedMonitor);
    extensions.controller(Settings::new("integrity-metrics"), |_| {
        dependencies::IntegrityMetrics
    });
    extensions.controller(Settings::new("final-backups"), |_| {
        final_backup::FinalBackups
    });
}
