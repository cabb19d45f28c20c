//! The service catalog of the control plane: runs each `Service` as an application with members, connects applications
//! to the services that they use, and backs services up.
//!
//! The engines replicate and fail over by themselves, so nothing here is on the path of a failover.

mod admission;
mod backup_schedule;
mod bindings;
mod conditions;
mod controller;
mod final_backup;
mod keys;
mod members;
mod observation;
mod workflows;

use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;

pub use crate::keys::ServiceKeys;

/// Registers the service catalog with an API server: its admission step, routes, workflows and controllers.
pub fn register(extensions: &mut Extensions, keys: ServiceKeys) {
    extensions.state(keys);
    extensions
        .admission
        .push(Box::new(admission::ServiceAdmission));
    workflows::register(extensions);

    extensions.controller(Settings::new("services"), |_| controller::Services);
    extensions.controller(Settings::new("members"), |_| members::Members);
    extensions.controller(Settings::new("service-bindings"), |_| bindings::Bindings);
    extensions.controller(Settings::new("service-backups"), |_| {
        backup_schedule::BackupScheduler
    });
}
