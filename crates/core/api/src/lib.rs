//! The platform's API: resource kinds with their validation, the messages between processes, and error codes.
//!
//! This crate is pure (no IO, clock or async runtime), so the server and its clients share one definition of each.

pub mod access_class;
pub mod app_report;
pub mod auth;
pub mod backend;
pub mod backup;
pub mod bindings;
pub mod bucket;
pub mod cache;
pub mod canary;
pub mod command;
pub mod config;
pub mod controller;
pub mod cutover;
pub mod database_access;
pub mod database_options;
pub mod deletion;
pub mod diff;
pub mod discovery;
pub mod dns;
pub mod domain;
pub mod drill;
pub mod error;
pub mod health;
pub mod hooks;
pub mod host;
pub mod ids;
pub mod import;
pub mod instances;
pub mod isolation;
pub mod join;
pub mod keys;
pub mod kind;
pub mod kinds;
pub mod loss;
pub mod member;
pub mod migration;
mod network;
pub mod object_store;
pub mod operation;
pub mod ownership;
pub mod parameters;
mod parse_error;
pub mod platform;
pub mod position;
pub mod process;
pub mod protocol;
pub mod publication;
pub mod rate_limit;
pub mod readiness;
pub mod registry;
pub mod report;
pub mod resource;
pub mod rollout;
pub mod rpo;
pub mod scope;
pub mod selector;
pub mod settings;
mod signature_algorithm;
pub mod status;
pub mod storage_ports;
pub mod telemetry;
pub mod tolerant;
pub mod unit;
pub mod units_file;
pub mod unknown_fields;
pub mod upgrade;
pub mod validation;
pub mod variables;
pub mod version;
pub mod versioned_secret;
pub mod workload;

pub use access_class::AccessClass;
pub use error::{Code, ErrorCode, Problem};
pub use ids::{
    AppId, DcId, Epoch, HostId, OperationId, PlatformId, RegionId, Revision, Slot, SlotRange,
    UnitId,
};
pub use kind::{AuthzAttributes, Decoded, Kind, Object, Reference, ResourceSet};
pub use parse_error::ParseError;
pub use position::{Lsn, Position};
pub use registry::{DynKind, Registry};
pub use resource::{Condition, ConditionStatus, Document, ObjectMeta, Resource};
pub use scope::{Scope, ScopeLevel};
pub use validation::{FieldError, FieldErrors};
