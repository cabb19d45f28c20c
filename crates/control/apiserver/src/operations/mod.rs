//! Runs workflows in the API server: their admission, four-eyes approval, execution and retention.

mod administration;
mod certify_operator;
mod controller;
mod handlers;
mod issue_token;
mod references;
mod requests;
mod retention;
mod runner;
mod submission;

pub(crate) use administration::{built_in, defer_write};
pub(crate) use certify_operator::OperatorCa;
pub use controller::CONTROLLER;
pub(crate) use controller::Runner;
pub(crate) use handlers::routes;
pub(crate) use issue_token::IssueToken;
pub(crate) use retention::COLLECTION;
pub use runner::{ServerDriver, StepError};
pub use submission::{Submitted, submit};

pub(crate) use requests::{action_for, is_own_transfer};
