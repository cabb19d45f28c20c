//! The database service of the control plane: backups, restores, parameters, upgrades, migrations and splits, for one
//! unit or a fleet.
//!
//! Agents do the work as tasks, which the workflows poll. Scheduled backups and WAL archiving do not depend on this service.

mod admission;
mod agents;
mod applied;
mod catalog;
mod discard;
mod final_backup;
mod handlers;
mod lineage;
mod scheduler;
mod secret_rotation;
mod workflows;

use std::sync::Arc;

pub use agents::schema_states;
pub use applied::check_migration_change;
use dujiang_apiserver::Extensions;
use dujiang_cluster::controller::Settings;
use dujiang_database::kinds::{BackupSpec, DatabaseSpec};

/// Adds the service to an API server.
pub fn register(extensions: &mut Extensions) {
    extensions.kinds.register::<DatabaseSpec>();
    extensions.kinds.register::<BackupSpec>();
    extensions
        .admission
        .push(Box::new(admission::AppliedMigrations));
    extensions
        .key_consumers
        .push(Arc::new(secret_rotation::DatabaseSecrets));
    handlers::routes(&mut extensions.routes);
    workflows::register(&mut extensions.workflows);
    extensions.controller(Settings::new("database-catalog"), |_| catalog::Catalog);
    extensions.controller(Settings::new("test-restores"), |_| {
        scheduler::TestRestores::default()
    });
    extensions.controller(Settings::new("final-backups"), |_| {
        final_backup::FinalBackups
    });
}
