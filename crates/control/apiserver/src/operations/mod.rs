//! Runs workflows in the API server: their registry, admission, four-eyes approval, execution and retention.

mod administration;
mod certify_operator;
mod controller;
mod handlers;
mod issue_token;
mod references;
mod retention;
mod runner;
mod submission;
mod workflow;

pub(crate) use administration::{built_in, defer_write};
pub use controller::CONTROLLER;
pub(crate) use controller::Runner;
pub(crate) use handlers::routes;
pub(crate) use issue_token::IssueToken;
pub(crate) use retention::COLLECTION;
pub use runner::{ServerDriver, StepError};
pub use submission::{Submitted, child_operation, controller_operation, require_person, submit};
pub use workflow::{Admission, Context, Execution, Workflow, Workflows};
pub(crate) use workflow::{action_for, is_own_transfer};
