//! The types that every layer shares: identifiers, errors, scopes, and what the platform exchanges with applications.
//!
//! Nearly every crate is compiled again when this one changes. A type belongs here only if `service`, `pki` or the SDK
//! needs it; resource kinds belong in `dujiang-api`. The crate is pure: it has no IO, clock or async runtime.

pub mod app_report;
pub mod auth;
mod duration;
pub mod error;
mod excerpt;
pub mod failure;
pub mod headers;
pub mod hooks;
pub mod ids;
pub mod import;
pub mod isolation;
pub mod keys;
pub mod liveness;
pub mod loss;
mod metadata;
mod parse_error;
pub mod position;
pub mod read_lease;
pub mod routing_key;
pub mod rule;
pub mod scope;
pub mod secret;
pub mod shadow;
mod signature_algorithm;
pub mod text;
pub mod tolerant;
pub mod units_file;
pub mod validation;
pub mod version;
pub mod versioned_secret;
pub mod wrong_type;

pub use duration::{DurationError, parse_duration};
pub use error::{Code, ErrorCode, Problem};
pub use failure::Failure;
pub use ids::{
    AppId, DcId, Epoch, HostId, OperationId, PlatformId, RegionId, Revision, Slot, SlotRange,
    UnitId,
};
pub use metadata::{ObjectMeta, OwnerReference};
pub use parse_error::ParseError;
pub use position::{Lsn, Position};
pub use routing_key::slot_of;
pub use scope::{Scope, ScopeLevel};
pub use secret::Secret;
pub use signature_algorithm::SignatureAlgorithm;
pub use validation::{FieldError, FieldErrors};
