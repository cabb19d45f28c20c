//! Upgrades Dujiang itself: host by host, with a rollback until the upgrade is finalized.

mod admission;
mod finalize;
mod hosts;
mod preflight;
mod record;
mod workflows;

use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;

pub(crate) fn register(extensions: &mut Extensions) {
    extensions
        .workflows
        .register::<workflows::UpgradeWorkflow>();
    extensions
        .workflows
        .register::<workflows::RollbackWorkflow>();
    extensions
        .workflows
        .register::<finalize::FinalizeWorkflow>();
    extensions.admission.push(Box::new(admission::NewFields));
    extensions.controller(Settings::new("platform-version"), |_| record::Initializer);
}
