//! The billing service of the control plane: records usage, issues invoices and serves cost reports.
//!
//! The arithmetic is in `dujiang_iaas::billing`; this crate connects it to the store and the API server.

mod controller;
mod handlers;
mod history;
mod invoicing;
mod usage;

use dujiang_apiserver::Extensions;
use dujiang_cluster::controller::Settings;

/// Adds the service to an API server that has the cloud's kinds.
pub fn register(extensions: &mut Extensions) {
    handlers::routes(&mut extensions.routes);
    extensions.collections.extend(history::COLLECTIONS);
    extensions.controller(Settings::new("metering"), |_| {
        controller::UsageRecorder::default()
    });
    extensions.controller(Settings::new("invoicing"), |_| invoicing::Invoicing);
}
