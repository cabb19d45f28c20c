//! The harness of the end-to-end tests: complete platforms of real processes, a split-brain monitor and a list-append workload.

pub mod cluster;
pub mod etcd;
pub mod lists;
mod manifest;
pub mod primaries;
pub mod sharing;
