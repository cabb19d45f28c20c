//! The archive service of the control plane: moves finished records to the repository, and backs up the store (ADR 0095).
//!
//! The layout of the archive and its readers are in `dujiang_apiserver::archive`.

mod backups;
mod controller;
mod expiry;
mod handlers;
mod location;
mod records;
mod status;

use dujiang_apiserver::Extensions;
use dujiang_cluster::controller::Settings;

/// Adds the service to an API server.
pub fn register(extensions: &mut Extensions) {
    handlers::routes(&mut extensions.routes);
    extensions.record::<backups::BackupState>(backups::STATE_KEY);
    extensions.state(backups::BackupLock::default());
    extensions.controller(controller::SETTINGS, |app| {
        controller::Archiver(app.clone())
    });
    extensions.controller(
        Settings::new("archive-heartbeat").on_every_server(),
        location::heartbeat,
    );
}
