//! The account lifecycle: opening, states and blocks, and closure.

pub(crate) mod closure;
pub(crate) mod linked;
pub(crate) mod opening;
pub(crate) mod states;
