//! The state with which the gateway turns requests away: rate limits, traffic policies and load shedding.

mod address_limit;
pub(crate) mod policies;
pub(crate) mod shedding;
