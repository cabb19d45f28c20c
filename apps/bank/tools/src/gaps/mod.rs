//! Closes the gaps that restores and promotions without proof have opened (ADR 0123).

mod exports;
mod records;
mod rehearsal;
mod steps;

pub(crate) use rehearsal::Officers;
pub use rehearsal::rehearse;
pub use steps::{approve, dismiss, verify};
