//! The connection to an interbank clearing system.

pub(crate) mod adapter;
pub(crate) mod iso20022;
pub(crate) mod payment_identity;
pub(crate) mod simulated;
