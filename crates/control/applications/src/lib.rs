//! The application service of the control plane: rollouts, autoscaling, settings and API publication.

mod admission;
mod autoscaler;
mod canary;
mod controller;
mod domains;
mod handlers;
mod rollout;

pub use admission::{Privilege, encrypt_values, required_privileges, zones};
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
    extensions.controller(Settings::new("rollouts"), controller::Rollouts::new);
    extensions.controller(Settings::new("autoscaler"), autoscaler::Autoscaling::new);
}
