//! Input for the independent auditor.
//!
//! This module deliberately repeats the general ledger codes and interprets stored documents itself. Using the domain's rules
//! here would put their errors on both sides of the comparison.

mod agreements;
mod conditions;
pub(crate) mod extract;
pub(crate) mod queries;
mod servicing;
