//! Child processes that outlive their parent and are adopted by its successor.

mod activity;
mod crash_loop;
mod exception;
mod handle;
mod log;
mod output;
mod rate_limit;
mod startup;
mod supervisor;

pub use activity::{children_of, is_stopped};
pub use crash_loop::Exits;
pub use exception::last_exception;
pub use handle::{ENV_RECORD, Exit, Priority, Process, ProcessError, Record, Spec, exit_of};
pub(crate) use handle::{ISOLATION_EXTENSION, REFUSALS_EXTENSION};
pub use log::{append_log, remove_log, rotate, tail};
pub use output::{LimitedLog, OutputRelay};
pub use rate_limit::RateLimit;
pub use supervisor::{
    HEADER_REPORT, HEADER_UNREADY_REASON, ProcessSupervisor, Status, unready_reason,
};
