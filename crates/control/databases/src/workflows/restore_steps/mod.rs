//! The steps that an application restore and a test restore share, and the steps that put restored copies into service.
//!
//! The module `restore_application` lists the steps in order, with a worked example.

mod attempt;
mod closing;
mod commands;
mod copies;
mod fencing;
mod integrity;
mod planning;
mod precheck;
mod programs;
mod state;
mod switching;

pub(super) use attempt::{Attempt, Job, decode};
pub(super) use closing::undo_close;
pub(super) use copies::{LaterMigrations, delete_copies, undo_restore};
pub(super) use fencing::{check_former_hosts, unconfirmed_gateways};
pub(super) use planning::{Request, owners};
pub(super) use state::RestoreState;
