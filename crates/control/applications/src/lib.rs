//! The application service of the control plane: rollouts, autoscaling, settings and API publication.

mod admission;
mod autoscaler;
mod canary;
pub mod commands;
mod controller;
mod domains;
mod exec;
mod handlers;
mod restart;
mod rollout;
mod scheduler;

pub use admission::{
    Privilege, check_privileges, check_routes, encrypt_values, required_privileges, zones,
};
use dujiang_apiserver::Extensions;
use dujiang_cluster::controller::Settings;

/// Adds the service to an API server.
pub fn register(extensions: &mut Extensions) {
    extensions
        .admission
        .push(Box::new(admission::ApplicationAdmission));
    extensions
        .admission
        .push(Box::new(domains::DomainAdmission));
    handlers::routes(&mut extensions.routes);
    exec::routes(&mut extensions.routes);

    extensions.workflows.register::<exec::ExecWorkflow>();
    extensions
        .workflows
        .register::<exec::ScheduledRunWorkflow>();
    extensions.workflows.register::<restart::RestartWorkflow>();

    extensions.controller(Settings::new("schedules"), |_| scheduler::Scheduler);
    extensions.controller(Settings::new("rollouts"), controller::Rollouts::new);
    extensions.controller(Settings::new("autoscaler"), autoscaler::Autoscaling::new);
}
