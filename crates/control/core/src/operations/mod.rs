//! What a service needs to define an operation type, and to start operations. The API server admits and runs them.

mod creation;
mod exclusion;
mod locks;
mod state;
mod workflow;

pub use creation::{child_operation, controller_operation, generate_name, require_person};
pub use exclusion::LockQueue;
pub use locks::{Lock, PLATFORM_UPGRADE};
pub use state::{WAITING_EVENT, recorded, state_of, wait};
pub use workflow::{
    Admission, Context, DynWorkflow, Execution, Registration, Workflow, Workflows, lookup,
};
