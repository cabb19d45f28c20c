//! The operations on services and on the members of applications.

mod backup;
mod cache;
mod import;
mod owner;
mod recover;
mod replace;
mod restore;
mod session;
mod task;

use dujiang_control_core::Extensions;

pub(crate) fn register(extensions: &mut Extensions) {
    let workflows = &mut extensions.workflows;
    workflows.register::<backup::BackupWorkflow>();
    workflows.register::<restore::RestoreWorkflow>();
    workflows.register::<cache::BackupCacheWorkflow>();
    workflows.register::<cache::RestoreCacheWorkflow>();
    workflows.register::<import::ImportWorkflow>();
    workflows.register::<session::SessionWorkflow>();
    workflows.register::<replace::ReplaceWorkflow>();
    workflows.register::<recover::RecoverWorkflow>();

    import::routes(&mut extensions.routes);
}
