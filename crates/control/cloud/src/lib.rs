//! The IaaS service of the control plane: admits cloud resources and provisions them on Incus.
//!
//! Decisions come from the pure model in `dujiang-iaas`; this crate connects it to the API server and the engines.

mod admission;
mod application_flows;
mod backup_adoption;
mod backup_objects;
mod client_certificate;
mod controller;
mod export;
mod flow_check;
mod handlers;
mod incus;
mod inventory;
mod keys;
mod metrics;
mod offers;
mod outbound_access;
mod ovn;
mod reconcile;
mod terminal;
mod upload;
mod workflows;
mod zstd;

use std::sync::Arc;

use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;

pub use crate::keys::CloudKeys;

/// Registers the cloud service with an API server: its resource kinds, admission step, workflows, routes and
/// controllers.
pub fn register(extensions: &mut Extensions, keys: CloudKeys) {
    extensions.state(keys);
    dujiang_iaas::kinds::register(&mut extensions.kinds);
    extensions
        .admission
        .push(Box::new(outbound_access::OutboundAdmission));
    extensions
        .admission
        .push(Box::new(admission::CloudAdmission));
    workflows::register(&mut extensions.workflows);
    handlers::routes(&mut extensions.routes);
    offers::routes(&mut extensions.routes);
    terminal::routes(&mut extensions.routes);
    upload::routes(&mut extensions.routes);
    extensions.state(incus::Engines::default());
    extensions
        .key_consumers
        .push(Arc::new(client_certificate::EngineTrust));
    extensions.controller(Settings::new("application-flows"), |_| {
        application_flows::FlowCompiler
    });
    extensions.controller(Settings::new(controller::NAME), |cluster| {
        controller::Cloud::resources(&cluster.handle())
    });
    extensions.controller(backup_adoption::SETTINGS, |_| {
        backup_adoption::BackupAdoption
    });
    extensions.controller(controller::BACKUP_SETTINGS, |cluster| {
        controller::Cloud::backups(&cluster.handle())
    });
}
