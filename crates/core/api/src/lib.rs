//! The platform's API: resource kinds with their validation, and the messages between processes.
//!
//! This crate is pure (no IO, clock or async runtime), so the server and its clients share one definition of each.
//! Each subject has a directory. [`kinds`] has the validation that spans subjects, and registers the built-in kinds.

pub mod application;
pub mod backup;
pub mod bindings;
pub mod config;
pub mod datacenter;
pub mod deletion;
pub mod host;
pub mod kinds;
pub mod net;
pub mod operation;
pub mod postgres;
pub mod protocol;
pub mod resource;
pub mod service;
pub mod settings;
pub mod status;
pub mod storage;
pub mod telemetry;
pub mod traffic;
pub mod unit;

pub use resource::access_class::AccessClass;
pub use resource::kind::{AuthzAttributes, Decoded, Kind, Object, Reference, ResourceSet};
pub use resource::registry::{DynKind, Registry};
pub use resource::{Condition, ConditionStatus, Document, Resource};
