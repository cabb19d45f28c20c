//! Child processes that outlive their parent and are adopted by its successor.

mod handle;
mod log;
pub mod sandbox;
mod supervisor;

pub use handle::{ENV_RECORD, Exit, Priority, Process, ProcessError, Record, Spec};
pub use log::{rotate, tail};
pub use supervisor::{ProcessSupervisor, Status};
