//! The control plane's side of host assignments: what each host is sent, the tasks that it runs, and where application
//! instances and durable caches are placed (ADR 0079, ADR 0086).

mod buckets;
mod caches;
mod catalog;
mod collector;
mod feed;
mod handlers;
mod interest;
pub mod placement;
mod records;
mod reports;
mod storage;
pub mod tasks;

use dujiang_apiserver::Extensions;
use dujiang_pki::Keyring;

use crate::buckets::BucketController;
use crate::caches::CacheController;
use crate::collector::TaskCollector;
use crate::feed::AssignmentFeed;
use crate::placement::InstancePlacer;
pub use crate::records::assigned_work;
use crate::reports::WorkReports;
pub use crate::reports::work_report;
pub use crate::storage::s3_gateways;

/// Adds the service to an API server.
pub fn register(extensions: &mut Extensions) {
    handlers::routes(&mut extensions.routes);
    extensions.state(WorkReports::default());
    extensions.state(AssignmentFeed::default());

    extensions.controller(TaskCollector::SETTINGS, |_| TaskCollector);
    extensions.controller(InstancePlacer::SETTINGS, |_| InstancePlacer::default());
    extensions.controller(CacheController::SETTINGS, |_| CacheController::default());
    extensions.controller(BucketController::SETTINGS, |_| BucketController);
    extensions.task("assignment feed", |app| async move {
        let keyring = Keyring::new(app.trust.secret.0.as_bytes());
        match app.extension::<AssignmentFeed>().run(&app, keyring).await {}
    });
}
