//! The control plane's side of host assignments: what each host is sent, the tasks that it runs, and where application
//! instances and durable caches are placed.

mod addresses;
mod buckets;
mod caches;
mod catalog;
mod change_feeds;
mod collector;
mod feed;
mod handlers;
mod interest;
mod key_delivery;
mod keys;
mod lockouts;
pub mod placement;
mod records;
mod removal;
mod reports;
pub mod sessions;
mod shared_documents;
mod singletons;
mod storage;
mod storage_keys;
pub mod store_recovery;
pub mod tasks;
mod zone_extensions;

use std::sync::Arc;

use dujiang_control_core::Extensions;
use dujiang_pki::KeyName;

use crate::addresses::AddressRecorder;
use crate::buckets::BucketController;
use crate::caches::CacheController;
use crate::collector::TaskCollector;
use crate::feed::AssignmentFeed;
use crate::key_delivery::KeyDelivery;
use crate::placement::InstancePlacer;
use crate::removal::KeepCacheHost;
use crate::reports::WorkReports;
use crate::singletons::SingletonController;
use crate::storage_keys::StorageKeys;

pub use crate::lockouts::Lockouts;
pub use crate::records::assigned_work;
pub use crate::reports::work_report;
pub use crate::storage::s3_gateways;
pub use crate::zone_extensions::allowed_extensions;
pub use shared_documents::shared_documents;

pub use crate::keys::AssignmentKeys;

/// Registers the host service with an API server: its routes, controllers, key consumers and the feed of assignments.
pub fn register(extensions: &mut Extensions, keys: AssignmentKeys) {
    extensions.state(keys);
    handlers::routes(&mut extensions.routes);
    extensions.record::<dujiang_assignment::Task>(dujiang_control_core::cache::TASKS_PREFIX);
    extensions.state(WorkReports::default());
    extensions.state(AssignmentFeed::default());
    extensions.admission.push(Box::new(KeepCacheHost));

    extensions.key_consumers.push(Arc::new(StorageKeys));
    for name in [KeyName::PlatformSecret, KeyName::TokenSigning] {
        extensions.key_consumers.push(Arc::new(KeyDelivery(name)));
    }

    extensions.controller(AddressRecorder::SETTINGS, |_| AddressRecorder);
    extensions.controller(TaskCollector::SETTINGS, |_| TaskCollector);
    extensions.controller(InstancePlacer::SETTINGS, |_| InstancePlacer::default());
    extensions.controller(CacheController::SETTINGS, |_| CacheController::default());
    extensions.controller(BucketController::SETTINGS, |_| BucketController);
    extensions.controller(SingletonController::SETTINGS, |_| {
        SingletonController::default()
    });
    extensions.task("assignment feed", |cluster| async move {
        match cluster.extension::<AssignmentFeed>().run(&cluster).await {}
    });
}
