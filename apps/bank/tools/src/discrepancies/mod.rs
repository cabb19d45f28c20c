//! Feeds the bank's list of discrepancies, and resolves its rows as officers (ADR 0143).
//!
//! The bank itself lists what the reconciliation of a restore finds. It cannot read the other evidence: the platform's loss
//! reports, and the exports of channels. This tool compares both with the ledger, and stores each difference in the bank as
//! a *finding*. For example, a forced promotion loses a transfer of 500 yuan. The first check stores `incomplete`, because
//! the former primary is down. When that primary is back, the next check replaces `incomplete` by `lost`. After two officers
//! have booked the transfer, a third check closes `lost`.

pub(crate) mod calls;
mod dismissal;
pub(crate) mod findings;
mod loss_reports;
mod reapplication;

pub use dismissal::{Selection, SelectionError, approve_dismissal, order_dismissal};
pub use findings::open_counts;
pub use loss_reports::check_loss_reports;
pub use reapplication::{Reapplication, approve_reapplication, order_reapplication};
