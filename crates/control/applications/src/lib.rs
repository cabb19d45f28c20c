//! The application service of the control plane: rollouts, autoscaling, settings and API publication.

mod admission;
mod autoscaler;
mod canary;
mod certificates;
pub mod commands;
mod controller;
mod documents;
mod domains;
mod exec;
mod handlers;
mod instance_faults;
mod keys;
mod restart;
mod rollout;
mod scheduler;
mod session;
mod singletons;

pub use admission::{
    Privilege, check_command, check_not_service, check_privileges, check_routes, encrypt_values,
    required_privileges,
};
use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;

pub use crate::keys::ApplicationCredentials;
pub use crate::singletons::check_new_singletons;

/// Registers the application service with an API server: its admission steps, routes, workflows and controllers.
pub fn register(extensions: &mut Extensions, credentials: ApplicationCredentials) {
    extensions.state(credentials);
    extensions
        .admission
        .push(Box::new(admission::ApplicationAdmission));
    extensions
        .admission
        .push(Box::new(domains::DomainAdmission));
    extensions
        .admission
        .push(Box::new(certificates::CertificateAdmission));
    certificates::routes(&mut extensions.routes);
    handlers::routes(&mut extensions.routes);
    exec::routes(&mut extensions.routes);
    dujiang_hosts::sessions::routes(&mut extensions.routes);

    extensions.workflows.register::<exec::ExecWorkflow>();
    extensions
        .workflows
        .register::<exec::ScheduledRunWorkflow>();
    extensions.workflows.register::<session::SessionWorkflow>();
    extensions.workflows.register::<restart::RestartWorkflow>();

    extensions.controller(Settings::new("schedules"), |_| scheduler::Scheduler);
    extensions.controller(Settings::new("rollouts"), |_| {
        controller::Rollouts::default()
    });
    extensions.controller(Settings::new("autoscaler"), |_| {
        autoscaler::Autoscaling::default()
    });
}
