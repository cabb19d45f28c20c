//! An application's data outside its databases: buckets, volumes and durable caches.

pub mod bucket;
pub mod cache;
pub mod object_store;
pub mod replicated_volume;
