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
mod metrics;
mod offers;
mod ovn;
mod reconcile;
mod terminal;
mod upload;
mod workflows;
mod zstd;

use std::sync::Arc;

use dujiang_apiserver::Extensions;
use dujiang_cluster::controller::Settings;
use dujiang_pki::KeyStore;

/// Adds the service to an API server. `keys` authenticate it to Incus.
pub fn register(extensions: &mut Extensions, keys: KeyStore) {
    dujiang_iaas::kinds::register(&mut extensions.kinds);
    extensions
        .admission
        .push(Box::new(admission::CloudAdmission));
    workflows::register(&mut extensions.workflows);
    handlers::routes(&mut extensions.routes);
    offers::routes(&mut extensions.routes);
    terminal::routes(&mut extensions.routes);
    upload::routes(&mut extensions.routes);
    extensions.state(incus::Engines::new(keys));
    extensions
        .key_consumers
        .push(Arc::new(client_certificate::EngineTrust));
    extensions.controller(Settings::new("application-flows"), |_| {
        application_flows::FlowCompiler
    });
    extensions.controller(Settings::new(controller::NAME), |app| {
        controller::Cloud::resources(&app.cluster)
    });
    extensions.controller(backup_adoption::SETTINGS, |app| {
        backup_adoption::BackupAdoption(app.clone())
    });
    extensions.controller(controller::BACKUP_SETTINGS, |app| {
        controller::Cloud::backups(&app.cluster)
    });
}
