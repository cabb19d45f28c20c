//! Payment processing beyond the initial posting: settlement, returns, reversals, holds and suspense.

pub(crate) mod cross_unit;
pub(crate) mod files;
pub(crate) mod holds;
pub(crate) mod interbank_in;
pub(crate) mod interbank_out;
pub(crate) mod recalls;
pub(crate) mod reference_claims;
mod returns;
pub(crate) mod reversals;
pub(crate) mod status;
pub(crate) mod suspense;
