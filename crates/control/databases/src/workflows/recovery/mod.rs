//! The steps that a restore of an application and a test restore share, and those that put its copies into service (ADR 0097).

mod attempt;
mod closing;
mod copies;
mod fencing;
mod integrity;
mod planning;
mod state;
mod switching;

pub(super) use attempt::{Attempt, Job, decode};
pub(super) use closing::undo_close;
pub(super) use copies::{delete_copies, undo_restore};
pub(super) use fencing::{check_former_hosts, unconfirmed_gateways};
pub(super) use planning::{Request, owners};
pub(super) use state::Recovery;
