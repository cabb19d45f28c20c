//! The admission chain that every resource write passes through before it commits.
//!
//! A service adds an [`AdmissionStep`]. The API server puts its own steps around those of the services, and runs the chain
//! for each client's write. Controllers and workflows run the same chain with [`create`], [`prepare`] and [`delete`].

mod chain;
mod request;
mod step;

pub use chain::{Chain, admit, admit_created, create, delete, new_object, prepare};
pub use request::AdmissionRequest;
pub use step::{AdmissionContext, AdmissionStep, DynAdmissionStep};
