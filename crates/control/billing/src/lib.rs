//! The billing service of the control plane: records usage, issues invoices and serves cost reports.
//!
//! The arithmetic is in `dujiang_iaas::billing`; this crate connects it to the store and the API server.

mod clock;
mod controller;
mod handlers;
mod history;
mod invoicing;
mod usage;

use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;
use dujiang_iaas::billing::metering::Interval;

/// Registers the billing service with an API server: its routes, and the controllers that record usage and issue
/// invoices. The server must also have the cloud's resource kinds.
pub fn register(extensions: &mut Extensions) {
    handlers::routes(&mut extensions.routes);
    extensions
        .record::<i64>(usage::CLOCK_KEY)
        .record::<i64>(usage::PROGRESS_KEY)
        .record::<Interval>(Interval::PREFIX)
        .record::<history::Page>(history::USAGE.name);
    extensions.collections.extend(history::COLLECTIONS);
    extensions.controller(Settings::new("metering"), |_| {
        controller::UsageRecorder::default()
    });
    extensions.controller(Settings::new("invoicing"), |_| invoicing::Invoicing);
}
