//! What a service needs to define an operation type, and to start operations. The API server admits and runs them.

mod creation;
mod workflow;

pub use creation::{child_operation, controller_operation, generate_name, require_person};
pub use workflow::{
    Admission, Context, DynWorkflow, Execution, Registration, Workflow, Workflows, lookup,
};
