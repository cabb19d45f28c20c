//! Deletion of resources (ADR 0075): admission marks a resource, and the garbage collector purges it with its parts once
//! its retention period has ended.

mod collector;
mod graph;
mod rules;
mod tombstones;

pub(crate) use collector::GarbageCollector;
pub use collector::PURGE_FINALIZER;
pub use graph::{DependencyGraph, Impact};
pub use rules::require_live;
pub(crate) use rules::{
    admit_deletion, admit_write, is_complete, require_no_parts, store_or_remove,
};
pub use rules::{check_restorable, restore};
pub use tombstones::{is_reserved, reserve_name};
