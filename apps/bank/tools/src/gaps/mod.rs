//! Closes the gaps that restores and promotions without proof have opened (ADR 0123), and books lost postings again (ADR 0131).

mod exports;
mod reapplication;
mod records;
mod rehearsal;
mod steps;

pub use reapplication::{Reapplication, approve_reapplication, order_reapplication};
pub(crate) use rehearsal::Officers;
pub use rehearsal::rehearse;
pub use steps::{approve, dismiss, verify};
