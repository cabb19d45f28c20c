//! Moves mainframe datasets into an application: maps, loads and reconciles them, and replays legacy transactions.
//!
//! This crate is not specific to any application. A [`Mapping`] names the fields, and the application describes its
//! record types (`dujiang_types::import`). All passes stream their datasets; memory grows only by a hash per key and by
//! lookup tables.

mod breaks;
mod conditions;
mod control_totals;
mod coverage;
mod dataset;
mod decimal;
mod earlier_defaults;
mod error;
mod export;
mod http;
mod items;
mod load;
mod mapping;
mod mapping_file;
mod reconcile;
mod replay;
mod source;
mod target;
mod template;

pub use breaks::Break;
pub use coverage::{Coverage, RuleCount};
pub use dataset::Dataset;
pub use error::{Error, FilterError, MappingError, RecordError, TemplateError};
pub use export::export;
pub use http::Endpoints;
pub use load::{LoadReport, TypeLoad, load};
pub use mapping::Mapping;
pub use reconcile::{DifferenceTotal, Reconciliation, Scope, Total, reconcile};
pub use replay::{Cause, Difference, ReplayReport, replay};
pub use source::{Extract, Observer, RejectedRecord};
pub use target::Target;
