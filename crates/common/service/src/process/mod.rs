//! Child processes that outlive their parent and are adopted by its successor.

mod activity;
mod handle;
mod log;
mod supervisor;

pub use activity::{activity_of_tree, children_of, is_stopped};
pub(crate) use handle::ISOLATION_EXTENSION;
pub use handle::{ENV_RECORD, Exit, Priority, Process, ProcessError, Record, Spec};
pub use log::{rotate, tail};
pub use supervisor::{ProcessSupervisor, Status};
