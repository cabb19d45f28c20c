//! Deletion of resources: admission marks a resource, and the garbage collector purges it with its parts once
//! its retention period has ended.

pub mod final_backups;
mod graph;
mod rules;
mod tombstones;

pub use graph::{DependencyGraph, Impact, defined_scope, has_member_volumes};
pub use rules::{
    PURGE_FINALIZER, admit_deletion, admit_write, awaits_final_backup, check_restorable,
    is_complete, require_live, restore,
};
pub(crate) use rules::{require_no_parts, store_or_remove};
pub use tombstones::{is_reserved, reserve_name};
