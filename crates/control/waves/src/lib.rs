//! The migration service of the control plane: cuts customers over from a legacy system in waves, and back.
//!
//! A wave's migration is an ordinary cutover, with reconciliation as the proof that the target has caught up. Both
//! systems fence themselves: the legacy system refuses requests for a sealed wave, and the application refuses requests
//! for an import that is not live. So at most one system accepts a request.

mod fallback;
mod imports;
mod jobs;
mod keys;
mod kind;
mod legacy;
mod migrate;
mod migrate_jobs;
mod monitor;
mod resolve;
mod restores;
mod session;

use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;

pub use imports::IMPORT_PREFIX;
pub use kind::{FallBack, MigrateWave, ResolveWave, WavePhase, WaveProgress, WaveSpec, WaveStatus};

pub use crate::keys::MigrationCredentials;

/// Registers the migration service with an API server that has the cloud's kinds: the kind `Wave`, its workflows, its
/// controller and its admission step.
pub fn register(extensions: &mut Extensions, credentials: MigrationCredentials) {
    extensions.state(credentials);
    extensions.kinds.register::<WaveSpec>();
    extensions.workflows.register::<migrate::MigrateWorkflow>();
    extensions
        .workflows
        .register::<fallback::FallbackWorkflow>();
    extensions.workflows.register::<resolve::ResolveWorkflow>();
    extensions.controller(Settings::new("waves"), |_| monitor::WaveMonitor);
    extensions.admission.push(Box::new(restores::KeepCutovers));
    extensions.state(jobs::Jobs::default());
}
